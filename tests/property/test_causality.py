"""Whatever the replicas do, their records keep exactly the values that the full causal history keeps."""

from hypothesis import given
from hypothesis import strategies as st

from quorate.dynamo.versions.record import Dot, Record, Sibling, VersionVector, encode_record
from quorate.dynamo.versions.version_vectors import covers, descends, join
from quorate.values.versions.algebra import resolve_last_write_wins, sync
from tests.property.pure_replicas import BIRTH_MS, Disk, PureReplicas, ReadResult
from tests.support.project.sampling import examples

STORE_COUNT = 3

# (action, store, other store, index of an earlier read, wall clock offset in ms)
Step = tuple[str, int, int, int, int]
STEP_KINDS = (*("put",) * 4, *("send",) * 3, *("read",) * 2, *("lifetime",) * 2, "delete", "wipe", "crash")
steps = st.lists(
    st.tuples(
        st.sampled_from(STEP_KINDS),
        st.integers(0, STORE_COUNT - 1),
        st.integers(0, STORE_COUNT - 1),
        st.integers(0, 5),
        st.sampled_from([0, 0, 0, 1, 2, -5, 30_000, 3_600_000, -3_600_000]),
    ),
    max_size=40,
)
clocks = st.dictionaries(st.integers(1, 5), st.integers(1, 5), max_size=5)
algebra_test_settings = examples(40)


def run_history(history: list[Step], *, last_write_wins: bool) -> tuple[PureReplicas, list[Record]]:
    """Run a history, verifying after every step; returns the replicas and every record that ever existed."""
    replicas = PureReplicas(STORE_COUNT, last_write_wins=last_write_wins)
    readings = [ReadResult()]
    disks: list[list[Disk]] = [[Disk()] for _ in range(STORE_COUNT)]
    records: list[Record] = []
    for what, here, there, choice, wall_offset_ms in history:
        store, other = replicas.stores[here], replicas.stores[there]
        if what in {"put", "delete"}:
            reading = readings[-1 - choice % len(readings)]
            replicas.put(store, reading, BIRTH_MS + wall_offset_ms, delete=what == "delete")
        elif what == "send":
            replicas.send(other, store)
        elif what == "read":
            readings.append(replicas.read(store, other) if choice % 2 else replicas.read(store))
        elif what == "lifetime":
            replicas.change_expiry(store, other, choice and BIRTH_MS + choice)
        elif what == "wipe":
            store.wipe()
            disks[here] = [Disk()]
        else:
            store.lose_unsynced(disks[here][-1 - choice % len(disks[here])])
        disks[here].append(store.disk)
        replicas.verify(store)
        if store.disk.record is not None:
            records.append(store.disk.record)
    return replicas, records


@algebra_test_settings
@given(steps)
def test_siblings_are_exactly_the_writes_that_no_later_write_has_seen(history: list[Step]) -> None:
    replicas, _ = run_history(history, last_write_wins=False)
    replicas.exchange_all()
    for store in replicas.stores:
        replicas.verify(store)


@algebra_test_settings
@given(steps)
def test_last_write_wins_keeps_the_latest_surviving_write(history: list[Step]) -> None:
    replicas, _ = run_history(history, last_write_wins=True)
    replicas.exchange_all()
    for store in replicas.stores:
        replicas.verify(store)


@algebra_test_settings
@given(steps, st.booleans())
def test_replicas_that_exchanged_everything_hold_the_same_bytes(history: list[Step], last_write_wins: bool) -> None:
    replicas, _ = run_history(history, last_write_wins=last_write_wins)
    replicas.exchange_all()
    held = [store.disk.record for store in replicas.stores]
    assert len({None if record is None else encode_record(record) for record in held}) == 1


@algebra_test_settings
@given(steps, st.booleans(), st.data())
def test_merging_records_is_commutative_associative_and_idempotent(
    history: list[Step], last_write_wins: bool, data: st.DataObject
) -> None:
    _, records = run_history(history, last_write_wins=last_write_wins)
    if not records:
        return

    def merge(left: Record, right: Record) -> Record:
        merged = sync(left, right)
        return resolve_last_write_wins(merged, True) if last_write_wins else merged

    a, b, c = (data.draw(st.sampled_from(records)) for _ in range(3))
    assert merge(a, a) is a
    assert merge(a, b) == merge(b, a)
    assert merge(a, merge(b, c)) == merge(merge(a, b), c)
    assert merge(merge(a, b), b) == merge(a, b)


@algebra_test_settings
@given(steps, st.data())
def test_merging_two_records_returns_an_input_object_if_the_result_equals_it(
    history: list[Step], data: st.DataObject
) -> None:
    _, records = run_history(history, last_write_wins=False)
    if not records:
        return
    left = data.draw(st.sampled_from(records))
    right = data.draw(st.sampled_from(records))
    right = Record(dict(right.clock), list(right.siblings))
    merged = sync(left, right)
    assert merged is left or merged != left, "equal to left, yet another object"
    assert merged is left or merged is right or merged != right, "equal to right, yet another object"


@st.composite
def any_records(draw: st.DrawFn) -> Record:
    """A clock and any siblings that it covers. That includes states that arise only when a bucket changes `conflicts`
    and some replicas have not resolved theirs. An event's content depends only on its dot."""
    clock = draw(st.dictionaries(st.integers(1, 3), st.integers(1, 3), max_size=3))
    siblings = [
        Sibling(actor, counter, actor * 10 + counter, b"")
        for actor in sorted(clock)
        for counter in range(1, clock[actor] + 1)
        if draw(st.booleans())
    ]
    return Record(clock, siblings)


@algebra_test_settings
@given(any_records(), any_records(), any_records())
def test_a_merge_keeps_the_causal_history_of_both_records(a: Record, b: Record, c: Record) -> None:
    def known(record: Record) -> set[Dot]:
        return {(actor, number) for actor, last in record.clock.items() for number in range(1, last + 1)}

    def overwritten(record: Record) -> set[Dot]:
        return known(record) - {sibling.dot for sibling in record.siblings}

    merged = sync(a, b)
    assert known(merged) == known(a) | known(b)
    assert overwritten(merged) == overwritten(a) | overwritten(b)
    assert merged is a or merged != a, "equal to left, yet another object"
    assert merged is a or merged is b or merged != b, "equal to right, yet another object"
    assert merged == sync(b, a)
    assert sync(merged, c) == sync(a, sync(b, c))


@algebra_test_settings
@given(clocks, clocks, st.integers(1, 5), st.integers(1, 6))
def test_version_vectors_compare_and_join_like_the_sets_that_they_represent(
    left: VersionVector, right: VersionVector, actor: int, counter: int
) -> None:
    def events(clock: VersionVector) -> set[tuple[int, int]]:
        return {(who, number) for who, last in clock.items() for number in range(1, last + 1)}

    assert covers(left, actor, counter) == ((actor, counter) in events(left))
    assert descends(left, right) == (events(left) >= events(right))
    assert events(join(left, right)) == events(left) | events(right)
