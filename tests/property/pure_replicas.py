"""Replicas of one key as pure values: stores that run the production algebra, each beside its exact history.

No network and no node: a test copies records between stores directly. How a store chooses the actor of its next event
is a parameter, so that tests can show what goes wrong without the rule of `quorate.dynamo.versions.actor`.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from math import inf

from quorate.dynamo.versions.actor import (
    EpochCounter,
    first_epoch,
    includes_own_writes,
    make_actor,
    may_reuse_marker,
    reusable_actor,
)
from quorate.dynamo.versions.hybrid_logical_clock import HybridLogicalClock
from quorate.dynamo.versions.kinds import EXPIRY_CHANGED
from quorate.dynamo.versions.record import EMPTY_CONTEXT, TOMBSTONE, VALUE, Actor, Context, Record, VersionVector
from quorate.values.expiry.strings import change_expiry
from quorate.values.versions.algebra import resolve_last_write_wins, sync, update
from quorate.values.versions.contexts import context_of
from quorate.values.versions.losers import without_losers
from quorate_testing.sim.observers.record_invariants import check
from tests.property.causal_graph import EMPTY_HISTORY, CausalGraph, Event, History

BIRTH_MS = 1_750_000_000_000
NEVER_MS = 1 << 43
COUNTS_PER_MS = 1_024
SKEW_MAX_MS = 60_000


@dataclass(frozen=True)
class ReadResult:
    """The result of a read: the context, and the exact history that it represents."""

    context: Context = EMPTY_CONTEXT
    seen: History = EMPTY_HISTORY


Expiry = tuple[Event, int, int]
"""A TTL change: (the event that it applies to, its change count, the new expiry time or 0 for never)."""


@dataclass(frozen=True)
class Disk:
    """One store's state of the key."""

    record: Record | None = None
    marker: Actor = 0
    known: History = EMPTY_HISTORY
    lifetimes: frozenset[Expiry] = frozenset()
    """Every TTL change that the store has ever received."""


def _ttl_precedence(lifetime: Expiry) -> tuple[int, float]:
    """The later change wins. Of two concurrent changes, the one with the longer TTL wins."""
    _, count, expiry_ms = lifetime
    return count, expiry_ms or inf


class PureStore:
    """One member's store. `disk` is replaced, never changed, so a test can put an older one back."""

    def __init__(self, member: int, choose_actor: ActorChoice) -> None:
        self.member = member
        self.choose_actor = choose_actor
        self.disk = Disk()
        self.floor_epoch = 0
        self.clock = HybridLogicalClock(SKEW_MAX_MS)
        self.incarnations = 0
        self.epochs = EpochCounter(member, first_epoch(BIRTH_MS, 0))

    def wipe(self) -> None:
        """Replace the disk with an empty one, whose epochs start ten seconds after those of the previous disk."""
        self.incarnations += 1
        self.disk = Disk()
        self.floor_epoch = 0
        self.epochs = EpochCounter(self.member, first_epoch(BIRTH_MS + 10_000 * self.incarnations, 0))

    def lose_unsynced(self, older: Disk) -> None:
        """Simulate a power loss: revert the disk to `older`. Reserved epochs survive, because they were synced."""
        self.disk = older
        self.epochs = EpochCounter(self.member, self.epochs.reserve(1))
        self.floor_epoch = self.epochs.next_epoch

    def mint(self) -> Actor:
        if self.epochs.needs_reservation(1):
            self.epochs.reserve(4)
        return self.epochs.mint()


ActorChoice = Callable[[PureStore, VersionVector], Actor]
"""A rule that chooses the actor of a store's next event, given the version vector that the store has seen."""


def production_actor_rule(store: PureStore, seen: VersionVector) -> Actor:
    """The production rule: reuse an actor if the store is sure to have all its events, and otherwise create a new
    one."""
    disk = store.disk
    if (
        disk.record is not None
        and may_reuse_marker(disk.marker, store.floor_epoch, store.member)
        and includes_own_writes(disk.marker, disk.record.clock, seen)
    ):
        return reusable_actor(disk.marker, disk.record, seen) or store.mint()
    store.disk = replace(disk, marker=0)
    return store.mint()


def actor_without_epochs(store: PureStore, seen: VersionVector) -> Actor:
    """A deliberately wrong rule: use the member as the actor, without epochs."""
    return make_actor(store.member, 0)


def epoch_per_key(store: PureStore, seen: VersionVector) -> Actor:
    """A deliberately wrong rule: start a new epoch only if there is no record, else reuse this member's latest
    actor."""
    clock = store.disk.record.clock if store.disk.record is not None else {}
    own = [actor for actor in clock if make_actor(store.member, 0) <= actor < make_actor(store.member + 1, 0)]
    return max(own) if own else store.mint()


def floor_never_raised(store: PureStore, seen: VersionVector) -> Actor:
    """A deliberately wrong rule: trust epoch markers even after the disk has lost writes."""
    disk = store.disk
    if disk.record is not None and may_reuse_marker(disk.marker, 0, store.member):
        return reusable_actor(disk.marker, disk.record, seen) or store.mint()
    return store.mint()


class PureReplicas:
    """The stores of members 1, 2, 3 … for one key, and the reference model."""

    def __init__(
        self, count: int, choose_actor: ActorChoice = production_actor_rule, *, last_write_wins: bool = False
    ) -> None:
        self.graph = CausalGraph()
        self.stores = [PureStore(member, choose_actor) for member in range(1, count + 1)]
        self.last_write_wins = last_write_wins
        self.event_times: list[int] = []

    def put(
        self, at: PureStore, reading: ReadResult | None = None, wall_ms: int = BIRTH_MS, *, delete: bool = False
    ) -> Event:
        """Coordinate a put; its value is the event's number."""
        reading = reading or ReadResult()
        event = self.graph.add(reading.seen)
        actor = at.choose_actor(at, reading.context.clock)
        disk = at.disk
        time = at.clock.tick(wall_ms, max(reading.context.time, context_of(disk.record).time))
        kind = TOMBSTONE if delete else VALUE
        value = b"" if delete else b"%d" % event
        record = update(disk.record, reading.context, actor, time, value, "", kind, 0, event + 1)
        self.event_times.append(time)
        known = disk.known | reading.seen | {event}
        at.disk = Disk(self._resolve_conflicts(record), disk.marker or actor, known, disk.lifetimes)
        return event

    def change_expiry(self, at: PureStore, source: PureStore, expiry_ms: int) -> None:
        """Let the store `at` read the record of `source`, change its TTL, and merge the result into its own record."""
        read = source.disk
        if read.record is None:
            return
        # A change's count is at least its scaled expiry time, so the longer of two concurrent TTLs wins.
        least = (expiry_ms or NEVER_MS) * COUNTS_PER_MS
        changed = change_expiry(read.record, expiry_ms, BIRTH_MS, bucket_has_ttl=False)
        changes = {
            (
                sibling.operation - 1,
                max(least, 1 + max(self._ttl_change_counts(read, sibling.operation - 1))),
                expiry_ms,
            )
            for sibling in read.record.siblings
            if sibling.kind != TOMBSTONE and (expiry_ms or sibling.expiry_ms)
        }
        self._merge(at, Disk(changed, 0, read.known, read.lifetimes | changes))

    @staticmethod
    def _ttl_change_counts(disk: Disk, event: Event) -> list[int]:
        return [0, *(count for of, count, _ in disk.lifetimes if of == event)]

    def send(self, source: PureStore, target: PureStore) -> None:
        """Merge the source's record into the target's, as a replica write, a hint, repair and transfer all do."""
        self._merge(target, source.disk)

    def _merge(self, target: PureStore, sent: Disk) -> None:
        held = target.disk
        if sent.record is None:
            return
        record = sent.record if held.record is None else self._resolve_conflicts(sync(held.record, sent.record))
        marker = held.marker
        if held.record is not None and not includes_own_writes(marker, held.record.clock, record.clock):
            marker = 0
        target.disk = Disk(record, marker, held.known | sent.known, held.lifetimes | sent.lifetimes)

    def read(self, *stores: PureStore) -> ReadResult:
        """Return what a client gets from a read of all `stores`."""
        merged: Record | None = None
        seen = EMPTY_HISTORY
        for store in stores:
            record = store.disk.record
            seen |= store.disk.known
            if record is not None:
                merged = record if merged is None else self._resolve_conflicts(sync(merged, record))
        return ReadResult(context_of(merged), seen)

    def exchange_all(self) -> None:
        """Send every store's record to every other, twice. All replicas must then be identical."""
        for _ in range(2):
            for source in self.stores:
                for target in self.stores:
                    if source is not target:
                        self.send(source, target)

    def standing(self, store: PureStore) -> set[Event]:
        """Return the events that the store's record holds as siblings. A sibling's operation id identifies its
        event."""
        record = store.disk.record
        return set() if record is None else {sibling.operation - 1 for sibling in without_losers(record.siblings)}

    def expected(self, store: PureStore) -> set[Event]:
        """Return the events that the store should hold according to the reference model."""
        known = store.disk.known
        if not self.last_write_wins:
            return self.graph.standing(known)
        latest = max((self.event_times[event] for event in known), default=0)
        return {event for event in self.graph.standing(known) if self.event_times[event] == latest}

    def verify(self, store: PureStore) -> None:
        """Compare one store with the reference model."""
        record = store.disk.record
        if record is None:
            assert store.disk.known == EMPTY_HISTORY
            return
        check(record)
        held, expected = self.standing(store), self.expected(store)
        if self.last_write_wins:
            assert len(held) == 1 and held <= expected, "one of the latest standing events"
        else:
            assert held == expected
        assert context_of(record).time == max(self.event_times[event] for event in store.disk.known)
        for sibling in without_losers(record.siblings):
            changes = [change for change in store.disk.lifetimes if change[0] == sibling.operation - 1]
            _, count, expiry_ms = max(changes, key=_ttl_precedence, default=(0, 0, 0))
            assert (sibling.kind // EXPIRY_CHANGED, sibling.expiry_ms) == (count, expiry_ms), "the last change counts"

    def _resolve_conflicts(self, record: Record) -> Record:
        return resolve_last_write_wins(record, True) if self.last_write_wins else record
