"""Renumbers the actors and counters of data format 1 for format 2.

Format 1 numbered an actor's writes 1, 2, 3. Now each put takes a block of counters, and a context that covers one
counter covers its block. So each old write gets its own block, or an old context would replace siblings that it has not
seen.

Format 1 also derived actors' epochs from the clock at a higher rate, which puts them about two months ahead of format
2's epochs. So the old epochs are moved back, because a member's later epochs must be higher, even if it has lost its
disk.
"""

from typing import Final

from quorate.base.ranges import COUNT_MAX
from quorate.dynamo.versions.actor import epoch_of
from quorate.dynamo.versions.record_types import Context, VersionVector
from quorate.dynamo.versions.version_vectors import COUNTERS_PER_PUT

_EPOCHS_BACK: Final = 1 << 44
"""How far old epochs are moved back: about four years."""
_TWO_FIELD_ARRAY_HEADER: Final = 0x92
"""The first byte of a msgpack array of two elements."""


def is_format_1(encoded: bytes) -> bool:
    """True for a record or context of format 1. Both had two fields, and have more now."""
    return len(encoded) > 0 and encoded[0] == _TWO_FIELD_ARRAY_HEADER


def renumbered_actor(actor: int) -> int:
    return actor - _EPOCHS_BACK if epoch_of(actor) >= _EPOCHS_BACK else actor


def renumbered_counter(counter: int) -> int:
    """The first counter of the block for the old `counter`. Only a forged context can reach the upper limit."""
    return min((counter - 1) * COUNTERS_PER_PUT, COUNT_MAX - COUNTERS_PER_PUT) + 1


def renumbered_clock(clock: VersionVector) -> VersionVector:
    return {renumbered_actor(actor): renumbered_counter(counter) for actor, counter in clock.items()}


def renumbered_context(context: Context) -> Context:
    return Context(renumbered_clock(context.clock), context.time)
