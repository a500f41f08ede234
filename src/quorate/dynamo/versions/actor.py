"""Actors: the ids under which a node appears in version vectors.

Each write is identified by its *dot*: (actor, counter). A node that has lost a record would count from 1 again and
repeat a dot, so it must then write as a new actor. An actor is a member's number and an actor epoch.

Beside each record, the store keeps a *marker*, which is one of this node's actors. The record is known to include every
write to the key by that actor and by the node's later ones, so a put may reuse those actors. A put instead creates
(*mints*) an actor with a new epoch, which becomes the marker, if:

- the store holds no record of the key (a wiped disk, a dropped partition, a damaged record);
- the record came only by replication, and so has no marker;
- the marker's epoch is below the *floor*, the first epoch since a crash that may have lost writes;
- a peer's record or a context covers writes by those actors that the local record lacks (`includes_own_writes`).

The last rule also keeps dots unique if one store has several records of a key, such as hints for different replicas.

A put does not reuse an actor that has a sibling which the writer has not seen: the context in the reply would cover
that sibling. It takes another actor (`reusable_actor`). So each sibling is its actor's latest write, and a store adds
no more entries to a clock than the key had siblings at one time.

Two alternatives would not work. An epoch stored with each key would be lost with the key, and random epochs have no
order, so there could be no floor.
"""

from typing import Final

from quorate.base.errors import StartupError
from quorate.dynamo.versions.record import Actor, Record, VersionVector
from quorate.dynamo.versions.version_vectors import end_of_block

MEMBER_BITS: Final = 16
EPOCH_BITS: Final = 48
EPOCH_MASK: Final = (1 << EPOCH_BITS) - 1
ACTOR_MAX: Final = (1 << (MEMBER_BITS + EPOCH_BITS)) - 1

EPOCH_ADOPTED_MAX: Final = EPOCH_MASK - (1 << 44)
"""The highest epoch to which a wall clock or a peer's report can advance a store. The limit ensures that the store
never runs out of epochs."""

FIRST_EPOCH_RANDOM_BITS: Final = 7
"""The number of random low bits in a new store's first epoch (`first_epoch`)."""
_MS_SINCE_2020_MAX: Final = EPOCH_ADOPTED_MAX >> FIRST_EPOCH_RANDOM_BITS
"""The latest time at which a new store can be created, in milliseconds since 2020."""
_UNIX_MS_2020: Final = 1_577_836_800_000


def make_actor(member: int, epoch: int) -> Actor:
    """The actor of `member` (its number in the ring, from 1) in `epoch`. It is never 0, which means "no actor"."""
    assert 1 <= member < 1 << MEMBER_BITS, "a member's number has 16 bits and starts at 1"
    assert 0 <= epoch <= EPOCH_MASK, "an epoch has 48 bits"
    return member << EPOCH_BITS | epoch


def memberless_actor(number: int) -> Actor:
    """An actor for records that no member has written, such as bulk-loaded ones.

    It uses the member number 32,767, far above the numbers that clusters reach in practice.
    """
    return make_actor(0x7FFF, number & EPOCH_MASK)


def member_of(actor: Actor) -> int:
    """The number of the member that issues dots as `actor`."""
    return actor >> EPOCH_BITS


def epoch_of(actor: Actor) -> int:
    return actor & EPOCH_MASK


def may_reuse_marker(local_actor: Actor, floor_epoch: int, member: int) -> bool:
    """True if `member` may write as `local_actor` again: the actor is its own, and its epoch is at least
    `floor_epoch`."""
    return local_actor >> EPOCH_BITS == member and local_actor & EPOCH_MASK >= floor_epoch and local_actor != 0


def includes_own_writes(marker: Actor, known: VersionVector, told: VersionVector) -> bool:
    """True unless `told`, a peer's or a client's clock, has a write by this node that the local clock `known` lacks.

    Only `marker` and this node's later actors are compared. If the result is False, reusing them could repeat a dot.
    """
    end = (marker >> EPOCH_BITS) + 1 << EPOCH_BITS
    for actor, counter in told.items():  # noqa: SIM110 - as in `version_vectors`
        if marker <= actor < end and known.get(actor, 0) < counter:
            return False
    return True


def reusable_actor(marker: Actor, record: Record, seen: VersionVector) -> Actor:
    """Return an actor that a put may reuse, or 0 if there is none.

    It is `marker` or a later actor of the same member. The writer's context `seen` must cover all of that actor's
    writes in `record`.
    """
    obstructed = {s.actor for s in record.siblings if end_of_block(seen.get(s.actor, 0)) < s.counter}
    if record.elements:
        obstructed |= {
            element.actor for element in record.elements if end_of_block(seen.get(element.actor, 0)) < element.counter
        }
    if marker not in obstructed:
        return marker
    end = (marker >> EPOCH_BITS) + 1 << EPOCH_BITS
    for actor in record.clock:
        if marker < actor < end and actor not in obstructed:
            return actor
    return 0


def first_epoch(wall_ms: int, random_bits: int) -> int:
    """The first epoch of a new store: milliseconds since 2020, followed by 7 random bits.

    A wiped disk loses its epoch counter, so the wall clock provides a start above all earlier epochs. That fails only
    if the old store used over 128 epochs per millisecond, or if the clock was set back. The random bits make a
    collision less likely then. Raises `StartupError` if the clock is clearly wrong.
    """
    since_2020_ms = wall_ms - _UNIX_MS_2020
    if not 0 <= since_2020_ms < _MS_SINCE_2020_MAX:
        raise StartupError(
            f"the clock shows {wall_ms} ms since 1970, but a new store needs a date between 2020 and 2085. Set the "
            "clock, and start again"
        )
    return since_2020_ms << FIRST_EPOCH_RANDOM_BITS | random_bits & (1 << FIRST_EPOCH_RANDOM_BITS) - 1


class EpochCounter:
    """Issues a node's epochs in ascending order, up to a reserved limit, the *ceiling*. The ceiling is stored in
    advance, so no epoch is issued twice after a crash."""

    def __init__(self, member: int, next_epoch: int) -> None:
        """`next_epoch` is the last durable ceiling, or `first_epoch` for a new store."""
        self._member = member
        self.next_epoch = next_epoch
        self.ceiling = next_epoch
        """The first epoch that is not reserved."""

    def needs_reservation(self, margin: int) -> bool:
        """True if fewer than `margin` reserved epochs are left."""
        return self.ceiling - self.next_epoch < margin

    def reserve(self, count: int) -> int:
        """Raise the ceiling by `count`, and return it. It must be durable before the next call of `mint`."""
        assert count >= 1
        self.ceiling += count
        assert self.ceiling <= EPOCH_MASK, "epochs are used up"
        return self.ceiling

    def mint(self) -> Actor:
        """Return an actor that this member has never used."""
        assert self.next_epoch < self.ceiling, "an epoch is reserved durably before it is minted"
        epoch = self.next_epoch
        self.next_epoch = epoch + 1
        return make_actor(self._member, epoch)
