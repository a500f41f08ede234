"""Collecting tombstones commutes with merging, and revives no deleted value, whatever messages and hints are in flight,
provided that a removal waits until all replicas have confirmed it, and until those messages have arrived.
"""

from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.dynamo.versions.record import EMPTY_CONTEXT, TOMBSTONE, VALUE, Record, Sibling
from quorate.node.upkeep.tombstones.rules import (
    NEVER_MS,
    after_collection,
    dead_since_ms,
    is_collectable,
    may_be_collected,
)
from quorate.values.versions.algebra import sync, update
from quorate.values.versions.contexts import context_of
from quorate_testing.sim.observers.record_invariants import check
from tests.property.pure_replicas import BIRTH_MS, Disk, PureReplicas, PureStore
from tests.support.project.sampling import examples

# --- the algebra ---


@st.composite
def replica_records(draw: st.DrawFn) -> list[Record]:
    """What three replicas hold of one key after some puts, deletes and merges, at milliseconds 1, 2, 3 …"""
    held: list[Record | None] = [None, None, None]
    for now_ms in range(1, draw(st.integers(1, 12)) + 1):
        here, other = draw(st.integers(0, 2)), draw(st.integers(0, 2))
        mine, theirs = held[here], held[other]
        if here != other and theirs is not None and draw(st.booleans()):
            held[here] = theirs if mine is None else sync(mine, theirs)
            continue
        context = context_of(theirs) if draw(st.booleans()) else EMPTY_CONTEXT
        time = max(now_ms << 16, context.time + 1)
        kind = draw(st.sampled_from([VALUE, TOMBSTONE]))
        expiry_ms = draw(st.sampled_from([0, now_ms, now_ms + 3])) if kind == VALUE else 0
        held[here] = update(mine, context, 100 * here + now_ms, time, b"%d" % now_ms, "", kind, expiry_ms, 0)
    return [record for record in held if record is not None]


def is_dead(sibling: Sibling, horizon_ms: int) -> bool:
    """The reference implementation, which follows the definition directly."""
    if sibling.kind == TOMBSTONE:
        return sibling.time >> 16 < horizon_ms
    return sibling.expiry_ms != 0 and sibling.expiry_ms < horizon_ms and sibling.time >> 16 < horizon_ms


@examples(30)
@given(records=replica_records(), horizon_ms=st.integers(0, 16))
def test_collection_removes_only_dead_siblings_and_keeps_the_version_vector(
    records: list[Record], horizon_ms: int
) -> None:
    for record in records:
        living = [sibling for sibling in record.siblings if not is_dead(sibling, horizon_ms)]
        left = after_collection(record, horizon_ms)
        assert is_collectable(record, horizon_ms) == (len(living) < len(record.siblings))
        if left is None:
            assert living == []
        else:
            assert (left.clock, left.siblings) == (record.clock, living)
            check(left)
            assert after_collection(left, horizon_ms) is left


@examples(30)
@given(records=replica_records(), horizon_ms=st.integers(0, 16))
def test_replicas_converge_whichever_collects_a_tombstone_first(records: list[Record], horizon_ms: int) -> None:
    """Replicas collect before or after a merge, on one side or on both. Once all have collected, they are identical."""
    for left in records:
        for right in records:
            expected = after_collection(sync(left, right), horizon_ms)
            for one in (left, after_collection(left, horizon_ms)):
                for other in (right, after_collection(right, horizon_ms)):
                    if one is None or other is None:
                        # The whole record is removed. That needs the replicas' confirmation, which the tests below
                        # cover.
                        continue
                    merged = sync(one, other)
                    assert merged.clock == sync(left, right).clock
                    assert after_collection(merged, horizon_ms) == expected


@examples(30)
@given(records=replica_records(), horizon_ms=st.integers(0, 16))
def test_collecting_tombstones_revives_no_value(records: list[Record], horizon_ms: int) -> None:
    for left in records:
        for right in records:
            shorter = after_collection(left, horizon_ms)
            if shorter is not None:
                whole = sync(left, right)
                merged = sync(shorter, right)
                assert all(sibling in whole.siblings for sibling in merged.siblings)
                gone = [sibling for sibling in whole.siblings if sibling not in merged.siblings]
                assert all(is_dead(sibling, horizon_ms) for sibling in gone)


@examples(30)
@given(records=replica_records())
def test_no_replaced_version_is_newer_than_the_latest_sibling_of_its_record(records: list[Record]) -> None:
    """The horizon relies on this: if all siblings of a record predate it, so does everything that the clock covers."""
    for record in records:
        latest = max(sibling.time for sibling in record.siblings)
        for other in records:
            for sibling in other.siblings:
                if record.clock.get(sibling.actor, 0) >= sibling.counter:
                    assert sibling.time <= latest


def test_a_value_never_counts_as_dead_before_it_was_written() -> None:
    assert dead_since_ms(Sibling(1, 1, 100 << 16, b"v", expiry_ms=7)) == 100
    assert dead_since_ms(Sibling(1, 1, 100 << 16, b"v", expiry_ms=700)) == 700
    assert dead_since_ms(Sibling(1, 1, 100 << 16, b"v")) == NEVER_MS
    assert dead_since_ms(Sibling(1, 1, 100 << 16, b"", kind=TOMBSTONE)) == 100


@examples(30)
@given(records=replica_records(), horizon_ms=st.integers(0, 16))
def test_every_collected_write_is_earlier_than_the_collection_timestamp(records: list[Record], horizon_ms: int) -> None:
    """So a restored store may keep any record with a later event, because that record cannot have been collected."""
    for record in records:
        if after_collection(record, horizon_ms) is None:
            older = [one for one in records if all(record.clock.get(actor, 0) >= n for actor, n in one.clock.items())]
            assert all(may_be_collected(one, horizon_ms) for one in older)
            assert not may_be_collected(record, 0)


# --- The model.

GRACE_MS = 100
IN_FLIGHT_MS_MAX = 10


@dataclass(frozen=True)
class RecordInFlight:
    """A record in flight, which arrives by `until_ms` or never."""

    disk: Disk
    until_ms: int


class CollectionModel:
    """A model of three replicas, their messages and hints, and a minimal tombstone collector."""

    def __init__(self, quiet_ms: int, replicas_asked: int = 3, fallbacks_asked: bool = True) -> None:
        self.replicas = PureReplicas(3)
        self.stores = self.replicas.stores
        self.quiet_ms = quiet_ms
        self.replicas_asked = replicas_asked
        self.fallbacks_asked = fallbacks_asked
        self.now_ms = 0
        self.records_in_flight: list[RecordInFlight] = []
        self.hints: list[Disk] = []
        self.proofs: list[tuple[int, int, Record, list[PureStore]]] = []

    def step(self, action: int, one: int, other: int, choice: int) -> None:
        """Perform one random event."""
        store = self.stores[one]
        if action == 0:
            self._put(store, delete=False, seen=choice % 2 == 1)
        elif action == 1:
            self._put(store, delete=True, seen=True)
        elif action == 2:
            self.records_in_flight.append(RecordInFlight(store.disk, self.now_ms + IN_FLIGHT_MS_MAX))
        elif action == 3:
            self._deliver(self.stores[other], choice)
        elif action == 4:
            self.now_ms += (1, IN_FLIGHT_MS_MAX, GRACE_MS // 2, GRACE_MS)[choice % 4]
        elif action == 5:
            self.replicas.exchange_all()
        elif action == 6:
            self._confirm_tombstone()
        else:
            self._collect(choice)
        self.verify()

    def _put(self, store: PureStore, *, delete: bool, seen: bool) -> None:
        if delete and store.disk.record is None:
            return
        reading = self.replicas.read(store) if seen else None
        self.replicas.put(store, reading, BIRTH_MS + self.now_ms, delete=delete)
        if self.now_ms % 2:
            self.hints.append(store.disk)

    def _deliver(self, target: PureStore, choice: int) -> None:
        """Deliver a message in flight, or a hint, which its holder then deletes."""
        self.records_in_flight = [parcel for parcel in self.records_in_flight if parcel.until_ms >= self.now_ms]
        disks = [parcel.disk for parcel in self.records_in_flight] + self.hints
        if disks:
            carrier = PureStore(9, self.stores[0].choose_actor)
            carrier.disk = disks[choice % len(disks)]
            self.replicas.send(carrier, target)
            self.hints = [disk for disk in self.hints if disk is not carrier.disk]

    def _confirm_tombstone(self) -> None:
        first = self.stores[0].disk.record
        horizon_ms = BIRTH_MS + self.now_ms - GRACE_MS
        if first is not None and after_collection(first, horizon_ms) is None and self._all_confirm(first):
            self.proofs.append((self.now_ms + self.quiet_ms, horizon_ms, first, []))

    def _all_confirm(self, record: Record) -> bool:
        """Return whether the replicas hold exactly that record, and no node keeps a hint."""
        asked = self.stores[: self.replicas_asked]
        return all(store.disk.record == record for store in asked) and not (self.fallbacks_asked and self.hints)

    def _collect(self, choice: int) -> None:
        """Recheck the oldest confirmed tombstone that is due, and collect it at one random replica for each call."""
        for proof in self.proofs[:]:
            due_ms, _, record, left = proof
            if due_ms <= self.now_ms and not left:
                self.proofs.remove(proof)
                if self._all_confirm(record):
                    left += self.stores
                    self.proofs.append((due_ms, 0, record, left))
            if due_ms <= self.now_ms and left:
                store = left.pop(choice % len(left))
                if store.disk.record == record:
                    store.disk = Disk(None, 0, store.disk.known)
                return

    def verify(self) -> None:
        """Check that no store holds a value that its own history has overwritten or deleted."""
        for store in self.stores:
            record = store.disk.record
            if record is not None:
                values = {sibling.operation - 1 for sibling in record.siblings if sibling.kind == VALUE}
                assert values <= self.replicas.graph.standing(store.disk.known), "a deleted value is back"


steps = st.lists(
    st.tuples(st.integers(0, 7), st.integers(0, 2), st.integers(0, 2), st.integers(0, 7)), min_size=1, max_size=60
)


@examples(75)
@given(steps=steps)
def test_collecting_tombstones_never_revives_a_deleted_value_in_any_order_of_events(
    steps: list[tuple[int, int, int, int]],
) -> None:
    world = CollectionModel(quiet_ms=IN_FLIGHT_MS_MAX + 1)
    for step in steps:
        world.step(*step)


PUT, DELETE, SEND, DELIVER, TICK, EXCHANGE, PROVE, COLLECT = range(8)
LAGGING_REPLICA_STEPS = [
    (PUT, 0, 0, 0),
    (EXCHANGE, 0, 0, 0),
    (DELETE, 0, 0, 0),
    (TICK, 0, 0, 3),
    (TICK, 0, 0, 0),
    (SEND, 2, 0, 0),  # The third replica still holds the value, and has just sent it, as a read repair.
]
COLLECT_THEN_DELIVER_STEPS = [(COLLECT, 0, 0, 0), (COLLECT, 0, 0, 0), (COLLECT, 0, 0, 0), (DELIVER, 0, 0, 0)]


def run_steps(world: CollectionModel, steps: list[tuple[int, int, int, int]]) -> None:
    for step in steps:
        world.step(*step)


def test_without_the_quiet_period_a_late_read_repair_revives_a_deleted_value() -> None:
    """The model shows why the safeguard is needed: the replicas' confirmations alone are not enough."""
    proven = [*LAGGING_REPLICA_STEPS, (EXCHANGE, 0, 0, 0), (PROVE, 0, 0, 0), *COLLECT_THEN_DELIVER_STEPS]
    with pytest.raises(AssertionError, match="a deleted value is back"):
        run_steps(CollectionModel(quiet_ms=0), proven)
    waiting = [*proven[:-4], (TICK, 0, 0, 1), (TICK, 0, 0, 0), *COLLECT_THEN_DELIVER_STEPS]
    run_steps(CollectionModel(quiet_ms=IN_FLIGHT_MS_MAX + 1), waiting)


def test_collecting_after_only_a_majority_confirms_lets_a_lagging_replica_revive_a_value() -> None:
    two_agree = [
        *LAGGING_REPLICA_STEPS,
        (SEND, 0, 0, 0),
        (DELIVER, 0, 1, 1),
        (PROVE, 0, 0, 0),
        (TICK, 0, 0, 1),
        (TICK, 0, 0, 0),
    ]
    removed = [(COLLECT, 0, 0, 0), (COLLECT, 0, 0, 0), (EXCHANGE, 0, 0, 0)]
    with pytest.raises(AssertionError, match="a deleted value is back"):
        run_steps(CollectionModel(IN_FLIGHT_MS_MAX + 1, replicas_asked=2), [*two_agree, *removed])
    run_steps(CollectionModel(IN_FLIGHT_MS_MAX + 1), [*two_agree, *removed])


def test_collecting_without_checking_hints_lets_a_hint_revive_a_deleted_value() -> None:
    kept = [(TICK, 0, 0, 0), (PUT, 0, 0, 0), (EXCHANGE, 0, 0, 0), (TICK, 0, 0, 0), (DELETE, 0, 0, 0)]
    proven = [(EXCHANGE, 0, 0, 0), (TICK, 0, 0, 3), (TICK, 0, 0, 0), (PROVE, 0, 0, 0), (TICK, 0, 0, 1), (TICK, 0, 0, 0)]
    with pytest.raises(AssertionError, match="a deleted value is back"):
        run_steps(
            CollectionModel(IN_FLIGHT_MS_MAX + 1, fallbacks_asked=False), [*kept, *proven, *COLLECT_THEN_DELIVER_STEPS]
        )
    run_steps(CollectionModel(IN_FLIGHT_MS_MAX + 1), [*kept, *proven, *COLLECT_THEN_DELIVER_STEPS])
