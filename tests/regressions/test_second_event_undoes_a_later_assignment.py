"""Another coordinator replaces a member whose assignment has no reply yet. Then that one has its second round."""

from __future__ import annotations

from quorate.core.causality.cell_writes import CellWrite
from quorate.core.causality.dotted_version_vectors import sync
from quorate.core.causality.missed_writes import FirstEvent, replies_of
from quorate.core.causality.write_rules import Rules
from quorate.core.cells import value_cells
from quorate.core.changes import ASSIGN, Change
from quorate.core.record_types import Record


def written(record: Record, actor: int, time: int, *changes: Change) -> tuple[CellWrite, list, Record]:
    write = CellWrite(record, actor, time, 0)
    replies = replies_of(write, [changes])
    return write, replies, write.result()


def test_only_the_members_that_still_stand_are_assigned_again() -> None:
    *_, base = written(Record({}, []), 1, 1, Change(ASSIGN, b"hc", b"0"))
    *_, missed = written(base, 3, 2, Change(ASSIGN, b"hb", b"missed"))
    changes = (Change(ASSIGN, b"ha", b"first"), Change(ASSIGN, b"hb", b"first"))
    write, replies, sent = written(base, 1, 3, *changes)
    *_, later = written(sent, 2, 4, Change(ASSIGN, b"ha", b"later"))
    second = CellWrite(sync(later, missed), 1, 5, 0)
    FirstEvent(write, base, sent, replies).complete(second, [changes], [later, missed], Rules())
    assert [cell.value for cell in value_cells(second.result().cells)] == [b"later", b"first", b"0"]
