"""Decides whether DynamoDB's exports continue those that earlier commands have imported."""

from datetime import datetime
from typing import NamedTuple

import msgspec

from quorate.cli.import_export.lost_rows import LostRows, Note


class Position(msgspec.Struct, frozen=True, rename="pascal"):
    """How far the exports of a table of DynamoDB have been imported. This is a stored format."""

    table_id: str | None
    end: datetime


class Period(NamedTuple):
    """The time that a series of exports covers."""

    table_id: str | None
    start: datetime | None
    """None if the first export is a full one."""
    ends: list[datetime]
    """The end of each export, in order."""

    @property
    def position(self) -> Position:
        return Position(self.table_id, self.ends[-1])


def check_continuity(period: Period, imported: Position | None) -> Note:
    """Return what an import of `period` would lose, or nothing. Repeating the last export loses nothing."""
    start = period.start
    if imported is None or imported.table_id != period.table_id:
        if start is None:
            return ""
        return LostRows(
            f"this export has only the changes since {start.isoformat()}, and no earlier export of its table is known "
            "to be completely imported. Import the full export first"
        )
    until, until_s = imported.end.isoformat(), imported.end.timestamp()
    if until_s in [time.timestamp() for time in (start, *period.ends) if time]:
        return ""
    if period.ends[-1].timestamp() < until_s:
        problem = f"ends at {period.ends[-1].isoformat()}, so it would undo later changes"
    elif start is None:
        problem = "is a later full export, so it lacks the deletes since then"
    elif start.timestamp() > until_s:
        problem = f"begins at {start.isoformat()}, so the changes in between are missing"
    else:
        problem = f"begins at {start.isoformat()}, so it can lack the deletes of items created during the overlap"
    return LostRows(
        f"the last complete import ends at {until}, and this export {problem}. Import an incremental export that "
        f"begins at {until}"
    )
