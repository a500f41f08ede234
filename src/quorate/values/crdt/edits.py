"""Computes and applies binary diffs of encoded records, so that a replica need not receive the whole record.

A command on a collection changes few bytes: one element, and the clock at the start of the record. The diff compares
bytes, not elements, so it works for any record and the replica decodes nothing. The replica applies the edits, and a
digest proves that its result equals the coordinator's.

The diff need not be minimal: finding the shortest one would take longer than sending the whole record.
"""

from typing import TYPE_CHECKING, Final

from quorate.base.errors import PeerError
from quorate.values.crdt.messages import EDITS_MAX, Edit

if TYPE_CHECKING:
    from mypy_extensions import i64

_PROBE_BYTES: Final = 48
"""The length of a *probe*: a slice of the old record that is searched for in the new one. It is long enough not to
match a different element."""
_BLOCK_BYTES: Final = 32
"""Shorter ranges are compared byte by byte, which is cheaper than slicing them."""
_FORWARDS: Final = 1
_BACKWARDS: Final = -1
_PROBE_DISTANCES: Final = (0, 16, 64, 256, 1_024)
"""The distances after a difference at which probes are taken from the old record. A probe that also occurs in the new
record shows where the two records agree again."""
_SEARCH_WINDOW_BYTES: Final = 16 * 1_024
"""How far ahead in the new record to search for a probe."""


def edits_between(before: bytes, after: bytes) -> tuple[Edit, ...]:
    """The edits that turn `before` into `after`; empty if they would take more than half the size of `after`."""
    whole_bytes = len(after)
    tail = _count_equal_bytes(before, after, len(before), len(after), _BACKWARDS)
    # Cut off the common suffix, so that the searches below skip it.
    before, after = before[: len(before) - tail], after[: len(after) - tail]
    edits: list[Edit] = []
    at = at_after = inserted_bytes = 0
    while True:
        equal = _count_equal_bytes(before, after, at, at_after, _FORWARDS)
        at += equal
        at_after += equal
        if at == len(before) and at_after == len(after):
            return tuple(edits)
        end, end_after = len(before), len(after)
        if len(edits) < EDITS_MAX - 1:
            end, end_after = _next_equal_offsets(before, after, at, at_after)
        inserted_bytes += end_after - at_after + 32
        if 2 * inserted_bytes > whole_bytes:
            return ()
        edits.append((at, end, after[at_after:end_after]))
        at, at_after = end, end_after


def _count_equal_bytes(one: bytes, other: bytes, at: int, at_other: int, direction: int) -> int:
    """Count the consecutive bytes that `one` and `other` share, going in `direction` from the offsets `at` and
    `at_other`."""
    left = min(len(one) - at, len(other) - at_other) if direction == _FORWARDS else min(at, at_other)
    equal, step, grows = 0, 64, True
    while step >= _BLOCK_BYTES and equal < left:
        size = min(step, left - equal)
        offset = equal if direction == _FORWARDS else -equal - size
        if one[at + offset : at + offset + size] == other[at_other + offset : at_other + offset + size]:
            equal += size
            step = 2 * step if grows else step // 2
        else:
            grows = False
            step = size // 2
    offset = equal if direction == _FORWARDS else -equal - 1
    return equal + _count_equal_bytewise(one, other, at + offset, at_other + offset, direction, left - equal)


def _count_equal_bytewise(one: bytes, other: bytes, at: i64, at_other: i64, direction: i64, limit: i64) -> int:
    """Count consecutive equal bytes one by one, up to `limit`."""
    count: i64 = 0
    while count < limit and one[at] == other[at_other]:
        count, at, at_other = count + 1, at + direction, at_other + direction
    return count


def _next_equal_offsets(before: bytes, after: bytes, at: int, at_after: int) -> tuple[int, int]:
    """The offsets at which both records agree again after a difference, or their ends if the search finds none."""
    for skip in _PROBE_DISTANCES:
        begin = at + skip
        probe = before[begin : begin + _PROBE_BYTES]
        if len(probe) < _PROBE_BYTES:
            break
        found = after.find(probe, at_after, at_after + skip + _SEARCH_WINDOW_BYTES)
        if found >= 0:
            back = _count_equal_bytewise(
                before, after, begin - 1, found - 1, _BACKWARDS, min(begin - at, found - at_after)
            )
            return begin - back, found - back
    return len(before), len(after)


def apply_edits(before: bytes, edits: tuple[Edit, ...]) -> bytes:
    """Apply `edits` to `before`. Raises `PeerError` if they are out of order."""
    pieces: list[bytes] = []
    at = 0
    for begin, end, replacement in edits:
        if not at <= begin <= end <= len(before):
            raise PeerError("a peer sent a record's edits out of order")
        pieces += [before[at:begin], replacement]
        at = end
    pieces.append(before[at:])
    return b"".join(pieces)
