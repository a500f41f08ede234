"""Hashes, sets, sorted sets and counters on a small cluster: acknowledged writes count, whichever node coordinates."""

from math import inf
from typing import Any

import pytest

from quorate.base.errors import CallerError, PeerError, WrongType
from quorate.base.failure import Failure
from quorate.base.limits import ELEMENTS_BYTES_MAX, ELEMENTS_MAX
from quorate.base.options import NodeOptions
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import Element, Record, encode_record, record_of_peer
from quorate.values.crdt.writes import ElementWrite
from quorate.values.elements.changes import (
    ADD,
    ADDED,
    ASSIGN,
    CHANGED,
    CLEAR,
    IF_ABSENT,
    IF_GREATER,
    IF_KEY_PRESENT,
    REMOVE,
    UNCHANGED,
    Change,
)
from quorate.values.elements.elements import EXPIRY, HASH, SET, SORTED_SET, decode_score, encode_score
from quorate.values.requests import ChangeElements
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.element_changes import (
    TIMEOUT_MS,
    add_member,
    assert_equal_copies,
    change_elements,
    increment,
    read_value,
    remove_member,
    set_field,
)

pytestmark = pytest.mark.cheap_cases


def test_hashes_sets_sorted_sets_and_counters_can_be_written_and_read() -> None:
    cluster = SmallCluster()
    assert change_elements(cluster, 1, set_field(b"a", b"1"), set_field(b"b", b"2")) == [ADDED, ADDED]
    assert change_elements(cluster, 2, set_field(b"a", b"1"), set_field(b"b", b"3")) == [UNCHANGED, CHANGED]
    assert change_elements(cluster, 3, Change(REMOVE, HASH + b"a"), Change(REMOVE, HASH + b"x")) == [1, 0]
    assert read_value(cluster) == {b"b": b"3"}
    assert change_elements(cluster, 1, add_member(b"x"), add_member(b"y"), add_member(b"x"), key=b"s") == [
        ADDED,
        ADDED,
        UNCHANGED,
    ]
    assert read_value(cluster, 2, b"s") == {b"x": None, b"y": None}
    score = Change(ASSIGN, SORTED_SET + b"m", encode_score(1.5))
    assert change_elements(cluster, 1, score, Change(ADD, SORTED_SET + b"m", encode_score(2)), key=b"z") == [
        ADDED,
        encode_score(3.5),
    ]
    assert change_elements(cluster, 3, Change(ASSIGN, SORTED_SET + b"m", encode_score(3), IF_GREATER), key=b"z") == [
        None
    ]
    assert read_value(cluster, 2, b"z") == {b"m": 3.5}
    for total in range(1, 10):
        assert change_elements(cluster, 1 + total % 3, increment(), key=b"c") == [total]
    assert read_value(cluster, 2, b"c") == b"9"
    for key in (b"k", b"s", b"z", b"c"):
        assert_equal_copies(cluster, key)


def test_scores_may_be_infinite() -> None:
    cluster = SmallCluster()
    name = SORTED_SET + b"m"
    change_elements(cluster, 1, Change(ASSIGN, name, encode_score(1)))
    assert change_elements(cluster, 2, Change(ADD, name, encode_score(inf))) == [encode_score(inf)]
    assert change_elements(cluster, 3, Change(ADD, name, encode_score(-5))) == [encode_score(inf)]
    assert read_value(cluster) == {b"m": inf}
    assert change_elements(cluster, 1, Change(ADD, name, encode_score(-inf))) == Failure(
        "caller", "resulting score is not a number (NaN)"
    )
    assert change_elements(cluster, 1, Change(ASSIGN, name, encode_score(1e308))) == [CHANGED]
    assert change_elements(
        cluster, 1, Change(ADD, name, encode_score(1e308)), Change(ADD, name, encode_score(-1e308))
    ) == [
        encode_score(inf),
        encode_score(inf),
    ]
    assert_equal_copies(cluster)


def test_the_score_that_a_write_returns_equals_the_one_that_readers_get() -> None:
    """Floating-point sums depend on their order, and the increments of one node are added first."""
    cluster = SmallCluster()
    name = SORTED_SET + b"m"
    change_elements(cluster, 1, Change(ASSIGN, name, encode_score(0.1)))
    change_elements(cluster, 1, Change(ADD, name, encode_score(0.2)))
    [answered] = change_elements(cluster, 1, Change(ADD, name, encode_score(0.3)))
    assert read_value(cluster) == {b"m": decode_score(answered)}


def test_clearing_an_absent_element_writes_nothing() -> None:
    cluster = SmallCluster()
    assert change_elements(cluster, 1, Change(CLEAR, SET)) == [0]
    assert cluster.bodies(b"k") == [None, None, None]


def test_a_numeric_string_can_be_incremented() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"41")
    assert change_elements(cluster, 2, increment()) == [42]
    assert read_value(cluster) == b"42"
    assert change_elements(cluster, 2, increment(0.1), increment(0.2)) == [b"42.1", b"42.3"]
    assert change_elements(cluster, 2, increment()) == Failure("caller", "value is not an integer or out of range")
    cluster.put(3, b"k", b"7")
    assert change_elements(cluster, 1, increment(-10)) == [-3]
    cluster.put(3, b"k", b"text")
    assert change_elements(cluster, 1, increment()) == Failure("caller", "value is not an integer or out of range")
    cluster.put(3, b"k", b"%d" % (2**63 - 1))
    assert change_elements(cluster, 1, increment()) == Failure("caller", "increment or decrement would overflow")
    assert read_value(cluster) == b"%d" % (2**63 - 1)


def test_a_key_has_only_one_type_at_a_time() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"text")
    failure = change_elements(cluster, 2, add_member(b"x"))
    assert isinstance(failure, Failure) and failure.kind == "wrong type"
    assert change_elements(cluster, 2, Change(CLEAR, SET), add_member(b"x")) == [1, ADDED]
    assert read_value(cluster) == {b"x": None}
    assert isinstance(change_elements(cluster, 3, set_field(b"a", b"1")), Failure)
    cluster.put(3, b"k", b"again")
    assert read_value(cluster) == b"again"
    assert_equal_copies(cluster)


def test_an_emptied_collection_is_deleted_and_leaves_a_tombstone() -> None:
    cluster = SmallCluster()
    change_elements(cluster, 1, add_member(b"x"), add_member(b"y"))
    assert change_elements(cluster, 2, remove_member(b"x"), remove_member(b"y")) == [1, 1]
    assert read_value(cluster) is None
    assert change_elements(cluster, 3, remove_member(b"x")) == [0]
    assert change_elements(cluster, 3, Change(ASSIGN, EXPIRY, 1, IF_KEY_PRESENT)) == [None]
    assert change_elements(cluster, 3, set_field(b"a", b"1")) == [ADDED]
    assert read_value(cluster) == {b"a": b"1"}
    cluster.delete(1, b"k", None)
    assert read_value(cluster) is None
    assert_equal_copies(cluster)


def test_a_buckets_ttl_counts_from_the_last_element_write() -> None:
    cluster = SmallCluster()
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"ttl": 10}, reply))
    cluster.world.run(2_000)
    change_elements(cluster, 1, add_member(b"first"))
    for turn in range(4):
        cluster.world.run(6_000)
        assert change_elements(cluster, 1 + turn % 3, add_member(b"%d" % turn)) == [2]
    assert len(read_value(cluster)) == 5
    change_elements(cluster, 1, Change(ASSIGN, EXPIRY, cluster.ports[1].wall_ms() + 7_000, IF_KEY_PRESENT))
    cluster.world.run(6_000)
    change_elements(cluster, 2, add_member(b"late"))
    cluster.world.run(2_000)
    assert read_value(cluster) is None, "a lifetime that was set is not put off"
    change_elements(cluster, 1, add_member(b"new"))
    cluster.world.run(11_000)
    assert read_value(cluster) is None


def test_a_collection_expires_as_a_whole_and_can_then_be_recreated() -> None:
    cluster = SmallCluster()
    now_ms = cluster.ports[1].wall_ms()
    assert change_elements(cluster, 1, add_member(b"x"), Change(ASSIGN, EXPIRY, now_ms + 1_000)) == [ADDED, ADDED]
    change_elements(cluster, 2, add_member(b"y"))
    assert read_value(cluster) == {b"x": None, b"y": None}
    cluster.world.run(1_000)
    assert read_value(cluster) is None
    assert change_elements(cluster, 3, add_member(b"z")) == [ADDED]
    assert read_value(cluster) == {b"z": None}
    cluster.put(1, b"n", b"5", ttl_ms=1_000)
    assert change_elements(cluster, 2, increment(), key=b"n") == [6]
    cluster.world.run(1_001)
    assert change_elements(cluster, 2, increment(), key=b"n") == [1]


@pytest.mark.parametrize("behind", [1, 2, 3])
def test_a_coordinator_that_missed_a_write_still_replies_from_the_current_value(behind: int) -> None:
    """The replica `behind` misses some writes while it is cut off, and then coordinates the next ones."""
    cluster = SmallCluster()
    change_elements(cluster, 1, add_member(b"old"), add_member(b"kept"))
    change_elements(cluster, 1, set_field(b"f", b"old"), key=b"h")
    others = [number for number in (1, 2, 3) if number != behind]
    for other in others:
        cluster.cut(behind, other)
    assert change_elements(cluster, others[0], add_member(b"new"), remove_member(b"old")) == [ADDED, 1]
    assert change_elements(cluster, others[1], increment(10), key=b"c") == [10]
    change_elements(cluster, others[1], set_field(b"f", b"new"), key=b"h")
    cluster.heal(introduced=True)
    assert change_elements(cluster, behind, remove_member(b"new"), remove_member(b"old"), add_member(b"kept")) == [
        1,
        0,
        UNCHANGED,
    ]
    assert change_elements(cluster, behind, increment(), increment(), key=b"c") == [11, 12]
    assert change_elements(cluster, behind, Change(ASSIGN, HASH + b"f", b"x", IF_ABSENT), key=b"h") == [None]
    assert change_elements(cluster, behind, set_field(b"f", b"last"), key=b"h") == [CHANGED]
    for node in (1, 2, 3):
        assert read_value(cluster, node) == {b"kept": None}
        assert read_value(cluster, node, b"c") == b"12"
        assert read_value(cluster, node, b"h") == {b"f": b"last"}


@pytest.mark.extended
def test_increments_and_additions_on_both_sides_of_a_partition_all_count() -> None:
    cluster = SmallCluster(size=5)
    change_elements(cluster, 1, add_member(b"both"), add_member(b"removed"))
    change_elements(cluster, 1, increment(100), key=b"c")
    for one in (1, 2):
        for other in (3, 4, 5):
            cluster.cut(one, other)
    for turn in range(10):
        for node in (1, 2, 3, 4, 5):
            assert isinstance(change_elements(cluster, node, increment(), key=b"c"), list)
            assert change_elements(cluster, node, add_member(b"%d-%d" % (node, turn))) == [ADDED]
    change_elements(cluster, 1, remove_member(b"removed"))
    change_elements(cluster, 1, remove_member(b"both"))
    change_elements(cluster, 5, add_member(b"both"))
    cluster.heal(introduced=True)
    cluster.world.run(5_000)
    assert read_value(cluster, 2, b"c") == b"150"
    expected = {b"%d-%d" % (node, turn) for node in range(1, 6) for turn in range(10)}
    assert set(read_value(cluster, 4)) == expected | {b"both"}, "an add wins over a remove that has not seen it"


def test_many_writes_to_one_key_are_combined() -> None:
    cluster = SmallCluster()
    sent = len(cluster.sent)
    results: list[Any] = []
    for _ in range(100):
        cluster.coordinate(1, ChangeElements(b"b", b"c", (increment(),)), results.append, TIMEOUT_MS)
    cluster.world.run(20)
    assert sorted(result.outcomes[0] for result in results) == list(range(1, 101))
    assert len(cluster.sent) - sent < 20, "two writes, and their acknowledgements"


def test_repeated_reads_of_a_large_unpaged_set_decode_it_only_once() -> None:
    cluster = SmallCluster(options=NodeOptions(page_fanout=0))
    members = [b"%d" % number for number in range(1_000)]
    change_elements(cluster, 1, *[add_member(member) for member in members])
    first = cluster.get(1, b"k")
    assert isinstance(first, GetResult) and first.collection is not None
    again = cluster.get(1, b"k")
    assert isinstance(again, GetResult) and again.collection is not None
    assert again.collection.elements[500] is first.collection.elements[500]
    assert change_elements(cluster, 2, remove_member(b"7")) == [1]
    assert sorted(read_value(cluster)) == sorted(set(members) - {b"7"})


@pytest.mark.sample(15)
@pytest.mark.parametrize("gap_ms", range(6))
@pytest.mark.parametrize("slow_ms", [1, 2, 5])
@pytest.mark.parametrize(
    ("before", "written", "told"),
    [
        ([add_member(b"m"), add_member(b"n")], remove_member(b"m"), 1),
        ([add_member(b"m")], remove_member(b"m"), 1),
        ([], add_member(b"m"), ADDED),
        ([set_field(b"n", b"")], Change(ASSIGN, HASH + b"m", b"v", IF_ABSENT), ADDED),
    ],
    ids=["remove", "remove the last", "add", "assign if absent"],
)
def test_at_least_one_of_two_concurrent_writers_is_told_that_it_made_the_change(
    before: list[Change], written: Change, told: int, slow_ms: int, gap_ms: int
) -> None:
    """If neither were told, no worker would run a job that both have removed from a set."""
    cluster = SmallCluster()
    if before:
        change_elements(cluster, 3, *before)
    cluster.world.run(20)
    cluster.delay_ms = {1: slow_ms}
    results: list[Any] = []
    cluster.coordinate(1, ChangeElements(b"b", b"k", (written,)), results.append, TIMEOUT_MS)
    cluster.world.run(gap_ms)
    cluster.coordinate(2, ChangeElements(b"b", b"k", (written,)), results.append, TIMEOUT_MS)
    cluster.world.run(100)
    assert told in [result.outcomes[0] for result in results]
    assert (b"m" in (read_value(cluster) or {})) == (written.action == ASSIGN)
    assert_equal_copies(cluster)


@pytest.mark.extended
def test_an_unpaged_collection_has_a_size_limit_and_can_shrink_while_above_it() -> None:
    cluster = SmallCluster(size=1, options=NodeOptions(page_fanout=0))
    value = bytes(ELEMENTS_BYTES_MAX // 8)
    fields = [set_field(b"%d" % number, value) for number in range(8)]
    assert change_elements(cluster, 1, *fields[:7]) == [ADDED] * 7
    refused = change_elements(cluster, 1, fields[7])
    assert (
        isinstance(refused, Failure)
        and f"at most {ELEMENTS_MAX} members or {ELEMENTS_BYTES_MAX} bytes" in refused.message
    )
    assert change_elements(cluster, 1, set_field(b"7", value[1_000:])) == [ADDED]
    assert isinstance(change_elements(cluster, 1, set_field(b"8", value[:1_000])), Failure)
    assert change_elements(cluster, 1, Change(REMOVE, HASH + b"0")) == [1]
    assert change_elements(cluster, 1, set_field(b"8", value[:1_000])) == [ADDED]


@pytest.mark.slow
def test_many_small_writes_in_one_operation_are_checked_against_the_collection_limit() -> None:
    """Members are counted only when the last known headroom runs out, not on each write."""
    write = ElementWrite(None, actor=1 << 48, time=1, now_ms=1)
    for begin in range(0, ELEMENTS_MAX, 20_000):
        write.apply(tuple([add_member(b"%d" % number) for number in range(begin, begin + 20_000)]))
    with pytest.raises(CallerError, match=f"this one would have {ELEMENTS_MAX + 1} members and"):
        write.apply((add_member(b"one more"),))
    assert write.apply((add_member(b"0"),)) == [UNCHANGED]
    assert write.apply((remove_member(b"0"), add_member(b"one more"))) == [1, ADDED]
    assert write.apply((remove_member(b"1"),)) == [1]
    assert write.apply((add_member(b"another"),)) == [ADDED]


def test_a_combined_write_may_change_the_keys_type_for_later_writes() -> None:
    write = ElementWrite(None, actor=1 << 48, time=1, now_ms=1)
    write.apply((add_member(b"a"), add_member(b"b")))
    with pytest.raises(WrongType):
        write.apply((set_field(b"a", b""),))
    write.apply((remove_member(b"a"),))
    with pytest.raises(WrongType):
        write.apply((set_field(b"a", b""),))
    write.apply((remove_member(b"b"),))
    write.apply((set_field(b"a", b""),))
    with pytest.raises(WrongType):
        write.apply((add_member(b"a"),))
    write.apply((Change(CLEAR, b""), add_member(b"a")))
    write.apply((add_member(b"b"),))


A, B = 1 << 48, 2 << 48


@pytest.mark.parametrize(
    ("places", "valid"),
    [
        ([(b"", A, 1), (b"sa", A, 1), (b"sb", A, 1)], True),
        ([(b"sa", A, 1), (b"sa", A, 2), (b"sa", B, 1)], True),
        ([(b"sb", A, 1), (b"sa", A, 1)], False),
        ([(b"sa", A, 1), (b"sa", A, 1)], False),
        ([(b"sa", A, 2), (b"sa", A, 1)], False),
        ([(b"sa", B, 1), (b"sa", A, 2)], False),
        ([(b"sa", A, 3)], False),
        ([(b"sa", 3 << 48, 1)], False),
    ],
)
def test_a_record_from_a_peer_is_refused_if_its_elements_are_out_of_order(
    places: list[tuple[bytes, int, int]], valid: bool
) -> None:
    record = Record({A: 2, B: 1}, [], tuple([Element(name, actor, counter, 1) for name, actor, counter in places]))
    if valid:
        assert record_of_peer(encode_record(record)) == record
    else:
        with pytest.raises(PeerError, match="do not match its clock"):
            record_of_peer(encode_record(record))
