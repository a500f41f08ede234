"""Actors: under which name a store may issue dots, so that no dot is ever issued twice.

An actor is (member, epoch): one incarnation of one store, as far as it can vouch for its own memory. Beside each record
the store keeps a *marker*: the oldest of its actors for which it vouches, which is to say that the record's clock
covers every event that this member has issued for the key as the marker or as any later actor. Those actors it may go
on with. When it cannot vouch, it mints a new epoch, which becomes the marker; the events of its former incarnations are
then another actor's: never reissued, never claimed. It cannot vouch when
- it holds no record of the key (a wiped disk, a dropped partition, a damaged record), or
- the record came by replication alone, so there is no marker, or
- the marker is of an epoch before the *floor*, which an unclean stop that may have lost writes raises, or
- a peer's record or a context covers events of the marker or a later actor that the record does not (`remembers`).

One store keeps several records of one key when it holds hints for several homes, or still has the record of a partition
that moved away. Each has its own marker, and the last rule keeps them apart: an actor that was minted for one of them
and comes to another by a merge is an event that the other did not know, so that one loses its marker.

A put may not go on with an actor of which an event still stands that its writer has not seen: the context that the
writer gets back is a version vector, and would cover that event too. It takes another actor for which
the store vouches, and only if there is none a new one, while the marker stays. So a sibling is always the last event of
its actor, and a clock has no more entries for one incarnation of a store than there ever were siblings at a time,
however many writers go on side by side.

Invariants: epochs of a member only grow, over all its incarnations; an epoch is minted only below a ceiling that was
made durable first, so a crash may waste epochs and cannot repeat one.

Rejected: an epoch a key, kept with the key: it is lost with the key, and a record that a handoff merges into nothing
then continues under dots that were already issued. Random epochs alone: nothing could be told
about their order, so the floor could not exist, and old clock entries could not be recognised as old. The latest actor
as the marker: two writers that each go on from their own last put would mint an epoch with every put.
"""

from __future__ import annotations

from typing import Final

from quorate.base.errors import StartupError
from quorate.dynamo.versions.record import Actor, Record, VersionVector
from quorate.dynamo.versions.version_vectors import end_of_block

MEMBER_BITS: Final = 16
EPOCH_BITS: Final = 48
EPOCH_MASK: Final = (1 << EPOCH_BITS) - 1
ACTOR_MAX: Final = (1 << (MEMBER_BITS + EPOCH_BITS)) - 1

EPOCH_GIVEN_MAX: Final = EPOCH_MASK - (1 << 44)
"""No clock gives a store a later epoch to go on from, nor does a peer: those above are there to be counted through, by
millions of restarts."""

BIRTH_RANDOM_BITS: Final = 7
_BIRTH_MS_MAX: Final = EPOCH_GIVEN_MAX >> BIRTH_RANDOM_BITS
_UNIX_MS_2020: Final = 1_577_836_800_000


def make_actor(member: int, epoch: int) -> Actor:
    """The actor of `member` (its number in the ring, from 1) in `epoch`. Never 0, which stands for no actor."""
    assert 1 <= member < 1 << MEMBER_BITS, "a member's number has 16 bits and starts at 1"
    assert 0 <= epoch <= EPOCH_MASK, "an epoch has 48 bits"
    return member << EPOCH_BITS | epoch


def memberless_actor(number: int) -> Actor:
    """An actor for records that no member has coordinated. No cluster has had as many members as its member number."""
    return make_actor(0x7FFF, number & EPOCH_MASK)


def member_of(actor: Actor) -> int:
    """The number of the member that issues dots as `actor`."""
    return actor >> EPOCH_BITS


def epoch_of(actor: Actor) -> int:
    return actor & EPOCH_MASK


def vouches(local_actor: Actor, floor_epoch: int, member: int) -> bool:
    """May the store of `member` go on as `local_actor`, the marker beside a record it holds (0: no marker)?

    `floor_epoch` is the first epoch since this store last may have lost writes.
    """
    return local_actor >> EPOCH_BITS == member and local_actor & EPOCH_MASK >= floor_epoch and local_actor != 0


def remembers(marker: Actor, known: VersionVector, told: VersionVector) -> bool:
    """Does `known`, the clock of the record beside `marker`, cover all that `told` has of the marker and later actors?

    If it does not, this store has issued events that the record has forgotten, or never knew.
    """
    end = (marker >> EPOCH_BITS) + 1 << EPOCH_BITS
    for actor, counter in told.items():  # noqa: SIM110 - as in `version_vectors`
        if marker <= actor < end and known.get(actor, 0) < counter:
            return False
    return True


def unobstructed(marker: Actor, record: Record, seen: VersionVector) -> Actor:
    """An actor to go on with for a writer that has seen `seen`: the marker or a later one, of which no event stands in
    `record` that the writer has not seen. 0: there is none."""
    obstructed = [s.actor for s in record.siblings if end_of_block(seen.get(s.actor, 0)) < s.counter]
    if record.elements:
        obstructed += [
            element.actor for element in record.elements if end_of_block(seen.get(element.actor, 0)) < element.counter
        ]
    if marker not in obstructed:
        return marker
    end = (marker >> EPOCH_BITS) + 1 << EPOCH_BITS
    for actor in record.clock:
        if marker < actor < end and actor not in obstructed:
            return actor
    return 0


def first_epoch(wall_ms: int, random_bits: int) -> int:
    """Where a fresh store's epochs begin: milliseconds since 2020 << 7 | 7 random bits.

    A wiped disk takes the counter with it, so the beginning comes from the clock: it lies above every epoch of the
    former incarnation unless that minted more than 128 a millisecond throughout, or the clock has been set back since;
    for that case there are the random bits. Raises `StartupError` if the clock cannot be right.
    """
    since_2020_ms = wall_ms - _UNIX_MS_2020
    if not 0 <= since_2020_ms < _BIRTH_MS_MAX:
        raise StartupError(
            f"a new store needs a clock that is roughly right, and this one says {wall_ms} ms since 1970, which is"
            " not between 2020 and 2085: set the clock and start again"
        )
    return since_2020_ms << BIRTH_RANDOM_BITS | random_bits & (1 << BIRTH_RANDOM_BITS) - 1


class EpochCounter:
    """The node-wide source of epochs. Pure: the caller makes each reserved ceiling durable before it mints below it."""

    __slots__ = ("_ceiling", "_member", "_next")

    def __init__(self, member: int, next_epoch: int) -> None:
        """`next_epoch`: the ceiling that was last made durable, or `first_epoch` for a fresh store."""
        self._member = member
        self._next = next_epoch
        self._ceiling = next_epoch

    @property
    def next_epoch(self) -> int:
        """The epoch that will be minted next; as a floor, it distrusts every marker made so far."""
        return self._next

    @property
    def ceiling(self) -> int:
        """The first epoch that is not reserved."""
        return self._ceiling

    def needs_reservation(self, margin: int) -> bool:
        """Are fewer than `margin` epochs left below the ceiling?"""
        return self._ceiling - self._next < margin

    def reserve(self, count: int) -> int:
        """Raise the ceiling by `count` and return it: it must be durable before `mint` is called again."""
        assert count >= 1
        self._ceiling += count
        assert self._ceiling <= EPOCH_MASK, "epochs are used up"
        return self._ceiling

    def mint(self) -> Actor:
        """An actor that this member has never been."""
        assert self._next < self._ceiling, "an epoch is reserved durably before it is minted"
        epoch = self._next
        self._next = epoch + 1
        return make_actor(self._member, epoch)
