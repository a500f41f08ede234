"""Version vectors: for each actor, the highest counter that is known.

A vector with the entry (actor, n) covers all of that actor's writes up to n. There are no gaps, because replicas send
whole records. Unknown actors have no entry, so equal histories are equal dicts. A vector in a record or a context is
never changed in place.

A vector never covers a counter that has not been issued yet. Otherwise three writes could replace each other in a
circle, and leave nothing.

Entries are per node, not per client. Per-client vectors must be truncated, which creates false conflicts (the paper's
§4.4).
"""

from typing import Final

from quorate.dynamo.versions.record import Actor, VersionVector

COUNTERS_PER_PUT: Final = 64
"""Each put reserves this many consecutive counters in the version vector. It uses the first, and takes the next if it
must be written again (`values.plain.second_round`). All counters of a block stand for the same put."""


def end_of_block(counter: int) -> int:
    """The last counter of the block that contains `counter`, or 0 for 0."""
    return counter + -counter % COUNTERS_PER_PUT


def covers(clock: VersionVector, actor: Actor, counter: int) -> bool:
    """True if `clock` includes the write with the dot (actor, counter)."""
    return clock.get(actor, 0) >= counter


def descends(left: VersionVector, right: VersionVector) -> bool:
    """True if `left` covers every write that `right` covers."""
    if len(right) > len(left):
        return False
    for actor, counter in right.items():  # noqa: SIM110 - a generator costs twice as much on the hot path
        if left.get(actor, 0) < counter:
            return False
    return True


def join(left: VersionVector, right: VersionVector) -> VersionVector:
    """The smallest vector that covers both. It may be one of the arguments, so do not change it."""
    if descends(left, right):
        return left
    if descends(right, left):
        return right
    joined = dict(left)
    for actor, counter in right.items():
        if joined.get(actor, 0) < counter:
            joined[actor] = counter
    return joined


def writes_after(clock: VersionVector, known: VersionVector) -> int:
    """The number of writes that `clock` covers and `known` does not."""
    writes = 0
    for actor, counter in clock.items():
        seen = known.get(actor, 0)
        if seen < counter:
            writes += (end_of_block(counter) - end_of_block(seen)) // COUNTERS_PER_PUT
    return writes
