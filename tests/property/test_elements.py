"""Whatever three replicas do, typed values read the same as in a model that keeps the whole history.

Each increment adds its own power of 4, so a total shows how many times it includes each increment.
"""

import random
from contextlib import suppress
from dataclasses import dataclass
from itertools import permutations

import pytest

from quorate.base.errors import CallerError
from quorate.base.limits import ELEMENTS_BYTES_MAX
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import (
    TOMBSTONE,
    VALUE,
    Context,
    Element,
    Record,
    Sibling,
    decode_record,
    encode_record,
)
from quorate.node.upkeep.tombstones.rules import after_collection
from quorate.values.crdt.sums import (
    CATCH_UP_MS,
    DELIVERY_MS,
    OLD_RESETS_MAX,
    REPAIR_MS,
    RESETS_KEPT_MS,
    reset_elements,
    with_observed_resets,
)
from quorate.values.crdt.writes import ElementWrite
from quorate.values.elements.changes import ADD, ASSIGN, CLEAR, EXCHANGE, IF_KEY_PRESENT, REMOVE, Change
from quorate.values.elements.elements import COUNTER, EXPIRY, HASH, has_data_elements, values
from quorate.values.expiry.strings import change_expiry
from quorate.values.plain.results import get_result
from quorate.values.versions.algebra import sync, update
from quorate.values.versions.context_tokens import decode_context, encode_context
from quorate.values.versions.contexts import context_of
from quorate.values.versions.write_rules import SUPERSEDED_KEPT_MS, WriteRules
from quorate_testing.sim.observers.record_invariants import check
from tests.support.project.sampling import first_of

SEEDS = first_of(range(16))
HISTORIES_PER_SEED = 12
"""The number of random histories for each seed."""
INCREMENTS_MAX = 30
EMPTY_RECORD = Record({}, [])
FIELDS = (HASH + b"a", HASH + b"b")
NEVER_MS = 1 << 62


@dataclass(frozen=True, eq=False)
class Event:
    """One write. `past` holds the events that its writer had seen."""

    now_ms: int
    past: frozenset[Event]
    name: bytes = b""
    amount: int = 0
    resets: tuple[bytes, ...] = ()
    expiry_ms: int = NEVER_MS
    """The key's expiry after this write, as its replica saw it."""
    sets_expiry: bool = False
    spares: frozenset[Event] = frozenset()
    """For a pop: the increments that it did not return. It need not remove those that had merely expired."""


KnownEvents = frozenset[Event]


def counter_totals(found: GetResult) -> dict[bytes, int]:
    if found.collection is not None:
        return {HASH + name: int(value or 0) for name, value in values(found.collection.elements)}
    return {COUNTER: int(found.siblings[-1].value)} if found.siblings else {}


def expiry_of(found: GetResult) -> int:
    return (found.collection or found.siblings[-1]).expiry_ms or NEVER_MS if found.found else NEVER_MS


class Replica:
    def __init__(self, number: int, rules: WriteRules) -> None:
        self.actor = number << 48
        self.rules = rules
        self.record = EMPTY_RECORD
        self.known: KnownEvents = frozenset()

    def time(self, now_ms: int) -> int:
        return max(now_ms << 16, context_of(self.record).time + 1)

    def read(self, now_ms: int) -> GetResult:
        return get_result(self.record, 1, now_ms)

    def write(self, now_ms: int, *changes: Change) -> bool:
        write = ElementWrite(self.record, self.actor, self.time(now_ms), now_ms, self.rules)
        write.apply(changes)
        self.record = write.result()
        return write.changed

    def put(self, now_ms: int, seen: Context, kind: int) -> None:
        """Update the record as a coordinator does for a put of 0, or a delete, with the context `seen`."""
        self.actor += 1
        time = max(self.time(now_ms), seen.time + 1)
        new = update(self.record, seen, self.actor, time, b"0", "", kind, 0, 0)
        elements = with_observed_resets(
            self.record.elements, new.elements, seen.marks, (self.actor, new.clock[self.actor]), time
        )
        self.record = Record(new.clock, new.siblings, elements)

    def set_lifetime(self, now_ms: int, expiry_ms: int) -> None:
        if has_data_elements(self.record.elements):
            self.write(now_ms, Change(ASSIGN, EXPIRY, expiry_ms, IF_KEY_PRESENT))
        else:
            self.record = change_expiry(self.record, expiry_ms, now_ms, self.rules.ttl_ms > 0)


class History:
    """Random writes of three replicas, which exchange records occasionally and sometimes late."""

    def __init__(self, rng: random.Random, lifetimes: bool) -> None:
        self.rng = rng
        self.lifetimes = lifetimes
        self.names = rng.choice([(COUNTER,), FIELDS])
        rules = WriteRules(rng.choice([0, 0, 60]) if lifetimes else 0, apart_since_ms=rng.choice([0, 1]))
        self.replicas = [Replica(number, rules) for number in (1, 2, 3)]
        self.now_ms = 1_000
        self.increments = 0
        self.copies: list[tuple[Record, KnownEvents]] = [(EMPTY_RECORD, frozenset())]
        if rng.random() < 0.3:
            self.begin_with_old_record(self.replicas[0])

    def begin_with_old_record(self, replica: Replica) -> None:
        """Start with two increments in the second release's format, which has no generations, runs or marks."""
        totals: dict[bytes, Element] = {}
        for counter, amount in ((1, 1), (65, 4)):
            name, event = self.rng.choice(self.names), (replica.actor, counter, replica.time(self.now_ms))
            totals[name] = Element(name, *event, amount + (totals[name].value if name in totals else 0))
            lifetime = [Element(EXPIRY, *event, -(self.now_ms + replica.rules.ttl_ms))] if replica.rules.ttl_ms else []
            elements = (Element(b"", *event, None), *lifetime, *[totals[one] for one in sorted(totals)])
            replica.record = Record({replica.actor: counter}, [], elements)
            self.increments += 1
            self.record_event(replica, name=name, amount=amount)

    def record_event(self, replica: Replica, past: KnownEvents | None = None, **fields: object) -> None:
        expiry_ms = expiry_of(replica.read(self.now_ms))
        event = Event(self.now_ms, replica.known if past is None else past, expiry_ms=expiry_ms, **fields)
        replica.known |= {event, *event.past}

    def increment(self, replica: Replica) -> None:
        name, amount = self.rng.choice(self.names), 4**self.increments
        self.increments += 1
        replica.write(self.now_ms, Change(ADD, name, amount))
        self.record_event(replica, name=name, amount=amount)

    def reset(self, replica: Replica) -> None:
        rng, name = self.rng, self.rng.choice(self.names)
        if name == COUNTER and rng.random() < 0.4:
            record, known = rng.choice(self.copies[-12:])
            seen = decode_context(encode_context(get_result(record, 1, self.now_ms).context))
            replica.put(self.now_ms, seen, rng.choice([VALUE, TOMBSTONE]))
            self.record_event(replica, known, resets=self.names)
            return
        if name == COUNTER:
            change = rng.choice([Change(EXCHANGE, b"", b"0"), Change(EXCHANGE, b""), Change(CLEAR, b"")])
        else:
            change = rng.choice([Change(ASSIGN, name, b"0"), Change(REMOVE, name), Change(CLEAR, b"")])
        read, is_take = counter_totals(replica.read(self.now_ms)), change.action == EXCHANGE
        spares = frozenset(one for one in replica.known if is_take and one.amount and not times_counted(one, read))
        if replica.write(self.now_ms, change):
            self.record_event(replica, resets=(name,) if change.name else self.names, spares=spares)

    def step(self) -> Replica:
        rng, replica = self.rng, self.rng.choice(self.replicas)
        self.now_ms += rng.choice([1, 1, 5, 30])
        choice = rng.random()
        if choice < 0.35 and self.increments < INCREMENTS_MAX:
            self.increment(replica)
        elif choice < 0.5:
            self.reset(replica)
        elif choice < 0.52:
            replica.actor += 1  # The replica has restarted.
        elif choice < 0.65 and self.lifetimes and replica.read(self.now_ms).found:
            replica.set_lifetime(self.now_ms, rng.choice([0, self.now_ms + 3, self.now_ms + 40, self.now_ms + 200]))
            self.record_event(replica, sets_expiry=True)
        else:
            record, known = rng.choice(self.copies[-8:])
            replica.record, replica.known = sync(replica.record, record), replica.known | known
        self.copies.append((replica.record, replica.known))
        return replica


def times_counted(event: Event, read: dict[bytes, int]) -> int:
    return read.get(event.name, 0) // event.amount % 4


def is_reset(event: Event, known: KnownEvents) -> bool:
    return any(event in later.past and event.name in later.resets and event not in later.spares for later in known)


def assert_merges_alike(records: list[Record]) -> None:
    results = {encode_record(sync(sync(one, two), three)) for one, two, three in permutations(records)}
    [body] = results
    merged = decode_record(body)
    assert encode_record(sync(records[0], sync(records[1], records[2]))) == body
    assert all(sync(merged, record) == merged for record in records)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_counter_is_the_sum_of_the_increments_that_no_reset_has_seen(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(HISTORIES_PER_SEED):
        history = History(rng, lifetimes=False)
        for _ in range(60):
            replica = history.step()
            read = counter_totals(replica.read(history.now_ms))
            for name in history.names:
                counting = [one for one in replica.known if one.name == name and not is_reset(one, replica.known)]
                assert read.get(name, 0) == sum(one.amount for one in counting)
            assert_merges_alike([record for record, _ in rng.choices(history.copies, k=3)])


@pytest.mark.parametrize("seed", SEEDS)
def test_increments_expire_with_their_key_and_not_before(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(HISTORIES_PER_SEED):
        history = History(rng, lifetimes=True)
        for _ in range(60):
            replica = history.step()
            now_ms, known = history.now_ms + rng.choice([0, 0, 50]), replica.known
            read = counter_totals(replica.read(now_ms))
            for event in [one for one in known if one.amount]:
                count = times_counted(event, read)
                assert count <= (not is_reset(event, known))
                ends = [one.expiry_ms for one in known if event.now_ms < one.expiry_ms <= now_ms]
                if not ends and not is_reset(event, known):
                    assert count == 1, "no lifetime has ended since it was written"
                could_extend = [
                    one
                    for one in known - event.past - {event}
                    if event not in one.past or one.now_ms < event.expiry_ms or not is_totally_ordered(known)
                ]
                if event.expiry_ms <= now_ms and not could_extend:
                    assert count == 0, "its lifetime has ended"
            assert_merges_alike([record for record, _ in rng.choices(history.copies, k=3)])
            if after_collection(replica.record, history.now_ms) is None:
                assert not read


def is_totally_ordered(known: KnownEvents) -> bool:
    return sorted(len(one.past) for one in known) == list(range(len(known)))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("linear", [False, True])
def test_a_single_replica_keeps_the_same_values_and_ttls_as_a_dictionary(seed: int, linear: bool) -> None:
    rng = random.Random(seed)
    for _ in range(HISTORIES_PER_SEED):
        replica, names = (
            Replica(1, WriteRules(linear=linear, apart_since_ms=rng.choice([0, 1]))),
            rng.choice([(COUNTER,), FIELDS]),
        )
        now_ms, held, expiry_ms, own = 1_000, {}, NEVER_MS, False
        for _ in range(80):
            now_ms += rng.choice([0, 1, 10, 40])
            if expiry_ms <= now_ms or not held:
                held, expiry_ms, own = {}, NEVER_MS, False
            name, choice, wrote = rng.choice(names), rng.random(), True
            if choice < 0.5:
                replica.write(now_ms, Change(ADD, name, 3))
                held[name] = held.get(name, 0) + 3
            elif choice < 0.6:
                replica.write(now_ms, Change(EXCHANGE, b"", b"7") if name == COUNTER else Change(ASSIGN, name, b"7"))
                held[name], own = 7, own and name != COUNTER
            elif choice < 0.7:
                replica.write(now_ms, Change(CLEAR, b"") if name == COUNTER else Change(REMOVE, name))
                wrote = held.pop(name, None) is not None
            elif choice < 0.8 and held:
                expiry_ms, own = rng.choice([NEVER_MS, now_ms + 5, now_ms + 100]), True
                replica.write(now_ms, Change(ASSIGN, EXPIRY, expiry_ms % NEVER_MS))
            else:
                replica.rules.ttl_ms, wrote = rng.choice([0, 30, 90]), False
            if wrote and not own:
                expiry_ms = now_ms + replica.rules.ttl_ms if replica.rules.ttl_ms else NEVER_MS
            found = replica.read(now_ms)
            assert (counter_totals(found), expiry_of(found)) == (held, expiry_ms if held else NEVER_MS)
            check(replica.record)


def test_repeated_expiries_and_resets_keep_a_counter_record_small() -> None:
    here, there = Replica(1, WriteRules()), Replica(2, WriteRules())
    for now_ms in range(1_000, 30_000, 50):
        here.write(now_ms, Change(ADD, COUNTER, 1), Change(ASSIGN, EXPIRY, now_ms + 5))
        if now_ms % 350 == 0:
            there.record = sync(there.record, here.record)
            there.write(now_ms, Change(EXCHANGE, b"", b"0"))
            here.record = sync(here.record, there.record)
        assert len(here.record.elements) + len(here.record.siblings) <= 100


@pytest.mark.parametrize("writers", first_of([2, 1]))
@pytest.mark.parametrize(
    ("lifetime_ms", "elements_max"),
    [pytest.param(10, 370, marks=pytest.mark.extended), (100, 60), (1_000, 30), (60_000, 5)],
)
@pytest.mark.extended
def test_the_record_of_a_rate_limiter_key_stays_small(lifetime_ms: int, elements_max: int, writers: int) -> None:
    replicas = [Replica(number + 1, WriteRules()) for number in range(writers)]
    for step in range(1, 600):
        now_ms, copies = 100_000 + step * lifetime_ms, [replica.record for replica in replicas]
        for replica in replicas:
            replica.record = sync(replica.record, copies[step % writers])
            replica.write(now_ms, Change(ADD, COUNTER, 1), Change(ASSIGN, EXPIRY, now_ms + lifetime_ms))
            assert counter_totals(replica.read(now_ms)) == {COUNTER: 1}
            assert len(replica.record.elements) <= elements_max * writers
    check(replicas[0].record)


@pytest.mark.parametrize("seed", SEEDS[:4])
@pytest.mark.parametrize("apart_since_ms", [0, 1_000])
@pytest.mark.parametrize(
    ("pauses_ms", "delay_ms"), [((2, 2, 3, 7, 30), 950), ((700, 900, 4_000), SUPERSEDED_KEPT_MS), ((2, 90, 6_000), 950)]
)
def test_expired_elements_are_retained_until_any_ttl_extension_must_have_arrived(
    seed: int, apart_since_ms: int, pauses_ms: tuple[int, ...], delay_ms: int
) -> None:
    rng, here, now_ms = random.Random(seed), Replica(1, WriteRules(apart_since_ms=apart_since_ms)), 100_000
    under_way: list[tuple[int, int, Record]] = []
    for number in range(0, 240, 2):
        for field in (number, number + 1):
            here.write(now_ms, Change(ASSIGN, HASH + b"%03d" % field, b"1"))
            now_ms += rng.choice(pauses_ms)
            under_way = [one for one in under_way if now_ms <= one[0] + delay_ms]
            for _, first, record in under_way[:1]:
                names = counter_totals(get_result(sync(here.record, record), 1, now_ms))
                assert list(names) == [HASH + b"%03d" % one for one in range(first, field + 1)]
        here.write(now_ms - 1, Change(ASSIGN, EXPIRY, now_ms))
        there = Replica(2, WriteRules())
        there.record = here.record
        there.set_lifetime(now_ms - 1, 0)
        under_way.append((now_ms, number, there.record))


def test_repeated_expiries_in_a_partition_keep_a_record_small_and_its_persisted_data_intact() -> None:
    here, there = Replica(1, WriteRules()), Replica(2, WriteRules())
    here.write(1_000, Change(ADD, FIELDS[0], 1), Change(ASSIGN, EXPIRY, 1_010))
    there.record, here.rules.apart_since_ms = here.record, 1_001
    there.set_lifetime(1_002, 0)
    for now_ms in range(1_010, 10_000, 10):
        here.write(now_ms, Change(ADD, FIELDS[1], 1), Change(ASSIGN, EXPIRY, now_ms + 5))
        assert len(here.record.elements) < 520
    assert counter_totals(get_result(sync(here.record, there.record), 1, 7_000))[FIELDS[0]] == 1


@pytest.mark.parametrize("other", ["repaired", "unreachable", "just back"])
def test_old_counter_reset_markers_are_pruned_only_once_all_replicas_are_repaired(other: str) -> None:
    gone, here = Replica(1, WriteRules()), Replica(2, WriteRules(apart_since_ms=1_000 if other == "unreachable" else 0))
    here.rules.contact_changed_ms = RESETS_KEPT_MS if other == "just back" else 0
    fields = [HASH + b"%d" % number for number in range(2 * OLD_RESETS_MAX)]
    gone.write(1_000, *[Change(ADD, field, 1) for field in fields])
    here.record = gone.record
    here.write(1_001, *[Change(ASSIGN, field, b"0") for field in fields])
    here.write(1_002 + RESETS_KEPT_MS, Change(ADD, FIELDS[0], 1))
    assert len(reset_elements(here.record.elements)) == (OLD_RESETS_MAX if other == "repaired" else len(fields))


def test_old_reset_markers_are_kept_if_later_increments_depend_on_them() -> None:
    there, here = Replica(1, WriteRules()), Replica(2, WriteRules())
    fields = [HASH + b"%d" % number for number in range(2 * OLD_RESETS_MAX)]
    there.write(1_000, *[Change(ADD, field, 50) for field in fields])
    here.record = there.record
    here.write(1_001, Change(CLEAR, b""))
    there.write(1_002, *[Change(ADD, field, 1) for field in fields])
    here.record = sync(here.record, there.record)
    here.write(2 * RESETS_KEPT_MS, Change(ADD, FIELDS[0], 1))
    assert set(counter_totals(here.read(2 * RESETS_KEPT_MS)).values()) == {1}


def with_too_many_counters() -> tuple[Replica, Replica, list[bytes]]:
    """Return two replicas of a hash that is too large for all its reset markers, and its fields, each incremented to
    50."""
    there, here = Replica(1, WriteRules()), Replica(2, WriteRules())
    fields = [HASH + b"%d" % number + b"." * 9_000 for number in range(ELEMENTS_BYTES_MAX // 9_060)]
    there.write(1_000, *[Change(ADD, field, 50) for field in fields])
    here.record = there.record
    return there, here, fields


@pytest.mark.parametrize("apart_since_ms", [0, 1_000])
@pytest.mark.parametrize("change", [Change(CLEAR, b""), Change(ASSIGN, EXPIRY, 9_000)])
def test_a_write_whose_reset_markers_do_not_fit_is_refused(change: Change, apart_since_ms: int) -> None:
    there, here, _ = with_too_many_counters()
    here.rules.apart_since_ms = apart_since_ms
    with pytest.raises(CallerError):
        here.write(1_001, change)
    assert there.write(1_001, change), "an actor needs no marks for its own sums"


def test_a_large_collection_of_counters_can_be_reset_in_batches() -> None:
    there, here, fields = with_too_many_counters()
    half = len(fields) // 2
    here.write(1_001, *[Change(REMOVE, field) for field in fields[:half]])
    there.write(1_002, Change(ADD, fields[0], 1))
    with pytest.raises(CallerError):
        here.write(1_003, Change(CLEAR, b""))
    here.record = sync(here.record, there.record)
    now_ms = 1_002 + DELIVERY_MS
    here.write(now_ms, *[Change(REMOVE, field) for field in fields[half:]])
    there.write(now_ms, *[Change(ADD, field, 1) for field in fields[half:]])
    assert counter_totals(get_result(sync(here.record, there.record), 1, now_ms)) == dict.fromkeys(
        [fields[0], *fields[half:]], 1
    )


@pytest.mark.parametrize("away_ms", [2 * DELIVERY_MS, REPAIR_MS])
def test_reset_markers_are_kept_until_a_returned_replica_has_caught_up(away_ms: int) -> None:
    there, here, fields = with_too_many_counters()
    first, second = [[Change(REMOVE, field) for field in half] for half in (fields[::2], fields[1::2])]
    here.write(1_001, *first)
    there.write(1_002, *[Change(ADD, field, 1) for field in fields[::2]])
    here.rules.contact_changed_ms = back_ms = 1_002 + away_ms
    with suppress(CallerError):
        here.write(back_ms + 1, *second)
    here.record = sync(here.record, there.record)
    read = counter_totals(here.read(back_ms + 2))
    assert {read[field] for field in fields[::2]} == {1}


def test_reset_markers_are_dropped_once_a_returned_replica_has_caught_up() -> None:
    _, here, fields = with_too_many_counters()
    here.write(1_001, *[Change(REMOVE, field) for field in fields[::2]])
    here.rules.contact_changed_ms = 2_000
    with pytest.raises(CallerError):
        here.write(1_999 + CATCH_UP_MS, Change(CLEAR, b""))
    assert here.write(2_000 + CATCH_UP_MS, Change(CLEAR, b""))


def test_a_nearly_full_counter_record_can_be_deleted_after_a_ttl_change() -> None:
    there, here, fields = with_too_many_counters()
    there.write(1_001, *[Change(REMOVE, field) for field in fields[:100]])
    here.record = there.record
    here.set_lifetime(1_002, 9_000)
    here.write(1_003, Change(CLEAR, b""))
    there.write(1_004, Change(ADD, fields[-1], 1))
    assert counter_totals(get_result(sync(here.record, there.record), 1, 1_005)) == {fields[-1]: 1}


def test_a_counter_reset_stays_exact_however_late_the_other_side_of_a_partition_returns() -> None:
    away, here = Replica(1, WriteRules()), Replica(2, WriteRules())
    away.write(1_000, Change(ADD, FIELDS[0], 50))
    here.record = away.record
    here.write(1_001, Change(ASSIGN, FIELDS[0], b"0"))
    away.write(1_002, Change(ADD, FIELDS[0], 1))
    here.write(10 * RESETS_KEPT_MS, Change(ADD, FIELDS[0], 1))
    assert counter_totals(get_result(sync(here.record, away.record), 1, 10 * RESETS_KEPT_MS))[FIELDS[0]] == 2


def test_old_format_increments_expire_only_with_their_string() -> None:
    time = 1_000 << 16
    elements = tuple(
        Element(name, 1, 257, time + 1, value) for name, value in ((b"", None), (EXPIRY, -2_000), (COUNTER, -70))
    )
    here = Replica(2, WriteRules(1_000))
    here.record = Record({1: 257}, [Sibling(1, 1, time, b"100")], elements)
    assert [(one.value, one.expiry_ms) for one in get_result(here.record, 1, 5_000).siblings] == [(b"30", 0)]
    here.write(5_000, Change(ADD, COUNTER, 1))
    assert [(one.value, one.expiry_ms) for one in get_result(here.record, 1, 50_000).siblings] == [(b"31", 0)]
