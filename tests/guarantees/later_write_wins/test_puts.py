"""Of two acknowledged puts the later one stays, whatever the clocks show and whichever nodes coordinate."""

import random
from collections.abc import Callable
from functools import reduce
from itertools import permutations, product
from typing import Any

import pytest

from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.versions.actor import make_actor, member_of
from quorate.dynamo.versions.record import (
    EMPTY_CONTEXT,
    TOMBSTONE,
    VALUE,
    Context,
    Record,
    decode_record,
    encode_record,
)
from quorate.net.messages import PeerMessage
from quorate.values.requests import PutRequest
from quorate.values.versions.algebra import resolve_last_write_wins, sync, update
from quorate.values.versions.contexts import context_of
from quorate_testing.sim.observers.record_invariants import check
from tests.support.clusters.redis_cluster import on_numbered_key, race, tagged_cluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.commands import each_always_writable_kind
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.steps import configure_bucket, read_and_delete

pytestmark = pytest.mark.cheap_cases

# --- A put is ordered after every write that was acknowledged before it began.


CLOCK_LEADS_MS = [20, 30_000, 3_600_000]


def last_write_wins_cluster() -> SmallCluster:
    cluster = SmallCluster()
    configure_bucket(cluster, conflicts="lww", strict="true")
    cluster.world.run(20)
    return cluster


@pytest.mark.parametrize("ahead_ms", CLOCK_LEADS_MS)
@pytest.mark.parametrize("context", [None, EMPTY_CONTEXT])
@pytest.mark.parametrize("late_ms", [1, 40])
def test_the_later_of_two_puts_wins(ahead_ms: int, context: Context | None, late_ms: int) -> None:
    """With `late_ms` 40, the first put has not reached the second coordinator."""
    cluster = last_write_wins_cluster()
    cluster.ports[1].skew_ms = ahead_ms
    cluster.delay_ms[2] = late_ms
    assert isinstance(cluster.put(1, b"k", b"first"), PutResult)
    assert isinstance(cluster.put(2, b"k", b"second", context), PutResult)
    assert cluster.values(3, b"k") == [b"second"]
    cluster.world.run(200)
    assert cluster.values(3, b"k", r=3) == [b"second"]


@pytest.mark.parametrize("ahead_ms", CLOCK_LEADS_MS)
def test_a_key_can_be_created_again_after_a_delete(ahead_ms: int) -> None:
    cluster = last_write_wins_cluster()
    cluster.ports[1].skew_ms = ahead_ms
    cluster.put(1, b"k", b"old", w=3)
    read_and_delete(cluster, 1, b"k")
    cluster.delay_ms[2] = 40
    assert isinstance(cluster.put(2, b"k", b"new"), PutResult)
    cluster.world.run(200)
    assert cluster.values(3, b"k", r=3) == [b"new"]


@pytest.mark.parametrize("known", [True, False])
@pytest.mark.parametrize(
    ("line", "left"),
    [
        ("DEL b:k", []),
        ("UNLINK b:k", []),
        ("GETDEL b:k", []),
        ("EXPIRE b:k 0", []),
        ("GETSET b:k newest", [b"newest"]),
        ("SET b:k newest GET", [b"newest"]),
    ],
)
def test_a_read_modify_write_replaces_acknowledged_values_even_with_r_1(
    line: str, left: list[bytes], known: bool
) -> None:
    """The coordinator has missed the latest value or, if `known` is false, the whole key."""
    cluster = SmallCluster(defaults=BucketProperties(n=3, r=1, w=2))
    if known:
        assert isinstance(cluster.put(1, b"k", b"old", w=3), PutResult)
    cluster.delay_ms[3] = 40
    assert isinstance(cluster.put(1, b"k", b"new"), PutResult)
    assert session_of(cluster, 3).pipeline(line) in ([1], [b"new"])
    cluster.world.run(200)
    assert cluster.values(1, b"k", r=3) == left


def test_set_keepttl_keeps_a_ttl_that_its_coordinator_has_missed() -> None:
    cluster = SmallCluster(defaults=BucketProperties(n=3, r=1, w=2))
    cluster.delay_ms[3] = 40
    assert isinstance(cluster.put(1, b"k", b"new", ttl_ms=100_000), PutResult)
    assert session_of(cluster, 3).pipeline("SET b:k newest KEEPTTL") == [b"OK"]
    assert session_of(cluster, 1).pipeline("TTL b:k")[0] > 0


# --- Clock errors never undo a causally later write. Compare scylladb#10966.


HOUR_MS = 3_600_000


@pytest.mark.parametrize("skews_ms", [(HOUR_MS, 0, -HOUR_MS), (0, -HOUR_MS, HOUR_MS), (-HOUR_MS, HOUR_MS, 0)])
def test_a_skewed_or_jumping_clock_never_undoes_a_causally_later_write(skews_ms: tuple[int, int, int]) -> None:
    cluster = SmallCluster()
    configure_bucket(cluster, conflicts="lww")
    cluster.world.run(20)
    context = None
    for index in range(30):
        for number in cluster.nodes:
            cluster.ports[number].skew_ms = skews_ms[(number + index) % 3]
        writer = 1 + index % 3
        result = cluster.put(writer, b"k", b"%d" % index, context)
        assert isinstance(result, PutResult)
        read = cluster.get(1 + (index + 1) % 3, b"k")
        assert isinstance(read, GetResult)
        assert [sibling.value for sibling in read.siblings] == [b"%d" % index]
        context = read.context


# --- A put without a context replaces the current value.


@pytest.mark.extended
def test_repeated_puts_without_a_context_from_one_client_are_never_refused() -> None:
    cluster = SmallCluster()
    for index in range(300):
        result = cluster.put(1 + index % 3, b"thermostat", b"%d" % index)
        assert isinstance(result, PutResult) and result.siblings == 1, (index, result)
    assert cluster.values(2, b"thermostat", r=3) == [b"299"]
    assert max(len(body or b"") for body in cluster.bodies(b"thermostat")) < 100, "the record does not grow"


@each_always_writable_kind
@pytest.mark.parametrize("ahead_ms", [0, -60_000, 60_000])
def test_a_put_replaces_values_that_its_coordinator_has_not_seen(conflicts: str, ahead_ms: int) -> None:
    """The first put is on two replicas; the second goes to the third, which the first has not reached yet."""
    cluster = SmallCluster()
    configure_bucket(cluster, conflicts=conflicts, strict="true")
    cluster.world.run(20)
    cluster.ports[1].skew_ms = ahead_ms
    cluster.delay_ms[3] = 40
    assert isinstance(cluster.put(1, b"k", b"first"), PutResult)
    assert cluster.bodies(b"k")[2] is None
    second = cluster.put(3, b"k", b"second")
    assert isinstance(second, PutResult)
    later = conflicts == "siblings" or ahead_ms > 0
    assert cluster.counter("puts_in_two_rounds") == later, "only where the first put would stand beside it, or win"
    for reader in cluster.nodes:
        assert cluster.values(reader, b"k") == [b"second"]
    cluster.world.run(200)
    assert cluster.values(1, b"k", r=3) == [b"second"]
    assert len(set(cluster.bodies(b"k"))) == 1


@pytest.mark.extended
@pytest.mark.sources
def test_the_tests_catch_a_put_whose_second_round_creates_no_new_version() -> None:
    with caught("the-second-round-never-makes-a-new-event"):
        test_a_put_replaces_values_that_its_coordinator_has_not_seen("lww", 60_000)


# --- Pipelined puts take effect in the order in which they were sent. Compare riak_kv#1648.


@each_always_writable_kind
def test_pipelined_puts_take_effect_in_their_order_through_any_node(conflicts: str) -> None:
    cluster = SmallCluster(size=5)
    configure_bucket(cluster, conflicts=conflicts)
    cluster.world.run(20)
    write_replicas, fallbacks = cluster.preference_list(b"k")
    for index, home in enumerate(write_replicas):
        cluster.delay_ms[home] = 10 - 4 * index
        cluster.ports[home].skew_ms = -50 * index
    for coordinator in (*write_replicas, *fallbacks):
        replies: list[Any] = []
        for number in range(7):
            request = PutRequest(b"b", b"k", b"%d from n%d" % (number, coordinator))
            cluster.nodes[coordinator].put(request, replies.append)
        cluster.world.run(200)
        assert len(replies) == 7 and all(isinstance(reply, PutResult) for reply in replies)
        assert cluster.values(write_replicas[0], b"k", r=3) == [b"6 from n%d" % coordinator]


# --- Concurrent puts never replace each other in a cycle, which would leave no value. Each seed is one message order.


DELAYS_MS = (1, 2, 3, 5, 10, 20, 40)
SEEDS = (99, 145, 556, 613, 632, 675, 860, 876)
FAST_MS = 50


class RandomDelays(SmallCluster):
    """A cluster in which each message has a random delay. Messages on one link keep their order."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self._last_arrival_ms_by_link: dict[tuple[int, int], float] = {}
        self._delays_ms: tuple[int, ...] = (1,)
        super().__init__(defaults=BucketProperties(n=3, r=2, w=2, conflicts="lww"))
        self.ports[1].skew_ms = FAST_MS
        self._delays_ms = DELAYS_MS

    def transmit(self, sender: int, target: int, message: PeerMessage) -> None:
        link = (sender, target)
        now_ms = self.world.now_ms
        self._last_arrival_ms_by_link[link] = arrives_ms = max(
            now_ms + self.rng.choice(self._delays_ms), self._last_arrival_ms_by_link.get(link, 0.0)
        )
        self.delay_ms = dict.fromkeys(link, arrives_ms - now_ms)
        super().transmit(sender, target, message)


@pytest.mark.parametrize("seed", SEEDS)
def test_simultaneous_puts_leave_at_least_one_value(seed: int) -> None:
    cluster = RandomDelays(seed)
    answers: list[Any] = []
    first, second, third = cluster.rng.sample((1, 2, 3), 3)

    def put(node: int, value: bytes, then: Callable[[], None] = lambda: None) -> None:
        def answered(answer: Any) -> None:
            answers.append(answer)
            then()

        cluster.nodes[node].put(PutRequest(b"b", b"k", value), answered)

    put(first, b"one", lambda: put(third, b"three"))
    cluster.world.run(cluster.rng.choice((0, 0, 1, 3)))
    put(second, b"two")
    cluster.world.run(400)
    assert [type(answer) for answer in answers] == [PutResult] * 3
    assert cluster.values(1, b"k", r=3)


def test_a_put_retried_at_another_node_is_stored_under_that_nodes_actor_id() -> None:
    cluster = SmallCluster(defaults=BucketProperties(n=3, r=2, w=2, conflicts="lww"))
    assert isinstance(cluster.put(3, b"k", b"one", operation=7), PutResult)
    cluster.world.run(100)
    cluster.delay_ms[1] = 60
    assert isinstance(cluster.put(2, b"k", b"two"), PutResult)
    assert isinstance(cluster.put(1, b"k", b"one", operation=7), PutResult)
    (event,) = decode_record(cluster.bodies(b"k")[0]).siblings
    assert event.value == b"one" and member_of(event.actor) == 1


def test_one_of_two_puts_that_race_with_an_increment_survives() -> None:
    cluster = tagged_cluster("conflicts=lww")
    for number, (put_ms, other_ms) in enumerate(product(range(3), repeat=2)):
        cluster.ports[cluster.second].skew_ms += 20
        sent = [
            (0, cluster.first, "INCR @"),
            (put_ms, cluster.first, "SET @ 10"),
            (other_ms, cluster.second, "SET @ 20"),
        ]
        race(cluster, *[(delay_ms, node, on_numbered_key(number, line)) for delay_ms, node, line in sent])
        assert cluster.call(cluster.second, on_numbered_key(number, "GET @")) in (b"10", b"11", b"20", b"21")


@each_always_writable_kind
def test_a_delayed_put_does_not_reorder_two_later_puts(conflicts: str) -> None:
    cluster = SmallCluster(defaults=BucketProperties(n=3, r=2, w=2, conflicts=conflicts))
    cluster.put(1, b"k", b"before", w=3)
    cluster.link_ms[1, 2] = 40
    cluster.nodes[1].put(PutRequest(b"b", b"k", b"slow", w=3), lambda _: None)
    cluster.world.run(3)
    assert isinstance(cluster.put(1, b"k", b"one"), PutResult)
    cluster.link_ms[3, 1] = 200
    assert isinstance(cluster.put(3, b"k", b"two"), PutResult)
    cluster.world.run(1_000)
    assert cluster.values(1, b"k", r=3) == cluster.values(3, b"k", r=3) != [b"one"]


# --- The result of a merge does not depend on the order of the records. Compare voldemort#21.


Merge = Callable[[Record, Record], Record]

A, B, C = (make_actor(member, 1) for member in (1, 2, 3))


def record_after_put(record: Record | None, context: Context, actor: int, time: int, kind: int = VALUE) -> Record:
    value = b"" if kind == TOMBSTONE else b"%d" % time
    return update(record, context, actor, time, value, "", kind, 0, 0)


def sample_records() -> list[Record]:
    """Return five records: a value, a delete and a put that replace it concurrently, a later put that has seen only
    that put, and a put without a context."""
    base = record_after_put(None, EMPTY_CONTEXT, A, 10)
    deleted = record_after_put(base, context_of(base), A, 30, TOMBSTONE)
    changed = record_after_put(base, context_of(base), B, 30)
    both = record_after_put(sync(deleted, changed), context_of(changed), B, 40)
    blind = record_after_put(None, EMPTY_CONTEXT, C, 30)
    return [base, deleted, changed, both, blind]


def merge_siblings(left: Record, right: Record) -> Record:
    return sync(left, right)


def merge_latest(left: Record, right: Record) -> Record:
    return resolve_last_write_wins(sync(resolve_last_write_wins(left), resolve_last_write_wins(right)))


@pytest.mark.every_case
@pytest.mark.parametrize("merge", [merge_siblings, merge_latest])
def test_merging_records_in_any_order_gives_the_same_bytes(merge: Merge) -> None:
    results = {encode_record(reduce(merge, order)) for order in permutations(sample_records())}
    assert len(results) == 1


@pytest.mark.every_case
@pytest.mark.parametrize("merge", [merge_siblings, merge_latest])
def test_record_merges_are_associative_and_idempotent(merge: Merge) -> None:
    for a, b, c in product(sample_records(), repeat=3):
        assert merge(a, merge(b, c)) == merge(merge(a, b), c)
        assert merge(merge(a, b), b) == merge(a, b)
        assert merge(a, b) == merge(b, a)
        check(merge(a, b))


def test_two_different_values_with_the_same_dot_merge_identically_everywhere() -> None:
    """Two values share a dot only if a disk image is restored unnoticed. The replicas must agree even then."""
    one = record_after_put(None, EMPTY_CONTEXT, A, 10)
    other = record_after_put(None, EMPTY_CONTEXT, A, 11)
    wider = record_after_put(other, EMPTY_CONTEXT, B, 12)
    for left, right in ((one, other), (one, wider)):
        assert sync(left, right) == sync(right, left)
        assert sync(sync(left, right), left) == sync(left, right)
