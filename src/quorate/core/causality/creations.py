"""Writes that create a key only if it is absent, in an always-writable bucket: COPY without REPLACE.

The coordinator checks that condition, but any replica can coordinate a SET at the same moment. The later time then
wins, or decides what GET shows. So a creation gets an earlier time than the writes that may still be on their way.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from quorate.core.causality.dotted_version_vectors import context_of
from quorate.core.causality.hybrid_logical_clock import LOGICAL_BITS
from quorate.core.cells import lifetime_cells
from quorate.core.changes import ONLY_IF_ABSENT, Change, adopts
from quorate.core.generations import lives
from quorate.core.pages.adoption import is_conditional
from quorate.core.record_types import Lifetime, Record

BACKDATED_MS: Final = 250
"""Covers a write's way within a region. In an `lww` bucket, an unseen delete of this age wins too."""


def time_of(requests: Sequence[tuple[Change, ...]], record: Record | None, time: int, now_ms: int) -> int:
    """The HLC time of an event that applies `requests` to `record`. `time`: the present one."""
    for changes in requests:
        if not (changes[0] == ONLY_IF_ABSENT or (adopts(changes) and is_conditional(changes[1]))):
            return time
    earliest = (now_ms - BACKDATED_MS) << LOGICAL_BITS
    if record is None:
        return earliest
    if lives(record, now_ms):
        return time
    # A value from before an expiry would end with it.
    return min(time, max(earliest, context_of(record).time + 1, (_last_expiry_ms(record) + 1) << LOGICAL_BITS))


def _last_expiry_ms(record: Record) -> int:
    ends = [0, *[one.expiry_ms for one in record.siblings]]
    for cell in lifetime_cells(record.cells):
        if isinstance(cell.value, Lifetime):
            ends.append(cell.value.expiry_ms)
        elif isinstance(cell.value, int):
            ends.append(abs(cell.value))
    return max(ends)
