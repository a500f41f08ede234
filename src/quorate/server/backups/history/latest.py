"""Chooses the second that `restore --to latest` loads, and finds the later writes that it leaves out."""

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from quorate.base.errors import DamagedRecord
from quorate.interface.backups.history import SEGMENT_S, Interval, utc_text
from quorate.server.backups.encryption import BackupKey
from quorate.server.backups.history.moments import Catalog
from quorate.server.backups.history.segment_reader import SegmentReader
from quorate.server.backups.parts import id_at, read_existing


class Latest(NamedTuple):
    second: int
    caveats: list[str]
    """Describes the later writes that the destination has."""


def find_latest(catalog: Catalog, keys: Sequence[BackupKey], scratch: Path, now_s: float) -> Latest | None:
    """Return the latest usable second, or None if there is none. Raises `CallerError` for a missing key.

    Nodes stop at different times. If nothing was written after the last second that covers all buckets, that one is
    returned instead.
    """
    usable, covered = catalog.covered(Interval.is_usable), catalog.covered()
    if not usable:
        return None
    second, caveats = usable[-1][1], []
    if covered and not _has_writes_after(catalog, covered[-1][1], keys, scratch):
        second = covered[-1][1]
    elif _has_writes_after(catalog, second, keys, scratch):
        end = utc_text(max(one.last_s for found in catalog.segments.values() for one in found))
        reached_s = max(span.last_s for span in catalog.spans())
        advice = (
            f"`--to {utc_text(reached_s)} --incomplete` loads what is there"
            if reached_s > second
            else "A gap precedes them"
        )
        caveats.append(
            f"writes after {utc_text(second)} are left out: too few nodes have archived them up to {end}. {advice}"
        )
    if second > now_s + SEGMENT_S:
        caveats.append(
            f"{utc_text(second)} is in the future, so a clock is or was wrong. A backup may have later writes: see "
            "`quorate backup list`"
        )
    elif backup_id := _later_backup(catalog, second):
        caveats.append(f"backup {backup_id} is later than {utc_text(second)}. `--id {backup_id}` loads it")
    return Latest(second, caveats)


def _later_backup(catalog: Catalog, second: int) -> str:
    later = (one for one in reversed(catalog.archive.ids()) if one >= id_at(second))
    return next((one for one in later if read_existing(catalog.archive, one).is_usable), "")


def _has_writes_after(catalog: Catalog, second: int, keys: Sequence[BackupKey], scratch: Path) -> bool:
    """True if any node has archived a write after `second`, or may have."""
    for folder, found in catalog.segments.items():
        later = [one for one in found if one.last_s > second]
        with closing(SegmentReader(catalog.files, folder, keys, scratch, later)) as reader:
            try:
                if any(step.second > second and step.has_writes() for one in later for step in reader.steps(one)):
                    return True
            except DamagedRecord:
                return True
    return False
