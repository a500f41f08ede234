""" "Not found" needs answers from r complete replicas. Fallbacks and incomplete replicas do not count."""

import asyncio
from functools import partial

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.quorum.messages import ForwardGet, HintedRead, Read
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.record import EMPTY_CONTEXT
from quorate.interface.membership import Leave
from quorate.interface.store import Admin, KeysPage, KeysRequest
from quorate.server.runtime.peer_waits import awaited_peers, wait_for_peers
from tests.support.clusters.bootstrap_cluster import KEYS, filled, set_bucket, until_filled
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import EU, US, Regions
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.scenarios.commands import each_always_writable_kind
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.steps import configure_bucket

# --- A fallback can return a value, but cannot prove that there is none. Compare riak_cs#170.


KEY = b"cart"


def with_replicas_down(down: int, size: int = 6) -> tuple[SmallCluster, list[int], list[int]]:
    """Return the cluster, replicas and fallbacks of a key that all three replicas have acknowledged."""
    cluster = SmallCluster(size=size)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    assert isinstance(cluster.put(write_replicas[0], KEY, b"100 things", w=3), PutResult)
    for home in write_replicas[:down]:
        cluster.kill(home)
    return cluster, write_replicas, fallbacks


def is_unavailable(answer: GetResult | Failure) -> bool:
    return isinstance(answer, Failure) and answer.kind == "unavailable"


def absent_key(cluster: SmallCluster, write_replicas: list[int]) -> bytes:
    """Return a key that was never written, and that has these replicas."""
    return next(b"k%d" % i for i in range(999) if set(cluster.preference_list(b"k%d" % i)[0]) == set(write_replicas))


@pytest.mark.every_case
@pytest.mark.parametrize("r", [1, 2, 3])
def test_a_read_is_unavailable_without_any_of_the_keys_replicas(r: int) -> None:
    cluster, write_replicas, fallbacks = with_replicas_down(3)
    for number in fallbacks:
        failure = cluster.get(number, KEY, r)
        assert is_unavailable(failure) and isinstance(failure, Failure)
        assert failure.missing == [f"n{home}" for home in sorted(write_replicas)]


def test_a_value_is_found_as_long_as_one_replica_is_reachable() -> None:
    cluster, write_replicas, fallbacks = with_replicas_down(2)
    for number in (write_replicas[2], *fallbacks):
        assert cluster.values(number, KEY, r=3) == [b"100 things"]


@pytest.mark.parametrize("down", [0, 1, 2])
def test_a_not_found_reply_needs_answers_from_r_replicas(down: int) -> None:
    cluster, write_replicas, fallbacks = with_replicas_down(3)
    for home in write_replicas[down:]:
        cluster.join(home)
    cluster.world.run(10)
    never = absent_key(cluster, write_replicas)
    for number in (write_replicas[2], *fallbacks):
        for r in (1, 2, 3):
            answer = cluster.get(number, never, r)
            assert is_unavailable(answer) if r > 3 - down else answer == GetResult(answer.context, []), (number, r)


def test_a_key_stays_unavailable_if_only_fallbacks_hold_its_delete() -> None:
    """The delete's coordinator may have missed the value, so a read cannot conclude that the key is absent."""
    cluster, _, fallbacks = with_replicas_down(3)
    assert isinstance(cluster.delete(fallbacks[0], KEY, EMPTY_CONTEXT), PutResult)
    for number in fallbacks:
        assert is_unavailable(cluster.get(number, KEY, r=1))
        assert is_unavailable(cluster.get(number, KEY, r=3))


def test_a_value_that_only_one_fallback_holds_can_be_read_through_other_nodes() -> None:
    cluster, _, fallbacks = with_replicas_down(3)
    for other in fallbacks[1:]:
        cluster.cut(fallbacks[0], other)
    assert isinstance(cluster.put(fallbacks[0], KEY, b"new", w=1), PutResult)
    cluster.heal()
    cluster.world.run(10)
    for number in fallbacks:
        assert cluster.values(number, KEY, r=1) == [b"new"]


@pytest.mark.extended
def test_a_read_asks_a_bounded_number_of_fallbacks() -> None:
    """With two replicas down, every read of an absent key asks fallbacks."""
    cluster, write_replicas, _ = with_replicas_down(2, size=12)
    never = absent_key(cluster, write_replicas)
    cluster.sent.clear()
    assert is_unavailable(cluster.get(write_replicas[2], never, r=2))
    assert sum(isinstance(message, HintedRead | Read) for _, _, message in cluster.sent) == 3


def test_a_listing_does_not_omit_keys_whose_replicas_are_down() -> None:
    cluster, _, fallbacks = with_replicas_down(2)
    listed, cursor = [], ""
    while True:
        request = KeysRequest(b"b", cursor=cursor)
        page = cluster.call(lambda reply, request=request: cluster.nodes[fallbacks[0]].keys(request, reply))
        if isinstance(page, Failure):
            return
        assert isinstance(page, KeysPage)
        listed, cursor = listed + page.keys, page.cursor
        if not cursor:
            break
    assert listed == [KEY]


# --- A replica that has been away is not ready until it has its hints.


def _restart_two_replicas(name: bytes = b"k%d") -> tuple[SmallCluster, list[bytes]]:
    """Restart nodes 2 and 3, whose hints are then in flight. Also returns the keys that they missed."""
    cluster = SmallCluster(size=5, anti_entropy=True)
    cluster.world.run(1000)
    keys = [name % number for number in range(1500)]
    keys = [key for key in keys if {2, 3} <= set(cluster.preference_list(key)[0])]
    for number in (2, 3):
        cluster.kill(number)
    cluster.world.run(3000)
    for key in keys:
        assert isinstance(cluster.put(1, key, b"value"), PutResult)
    cluster.come_back(2, 3)
    cluster.world.run(30)
    assert sum(sum(write_replicas.values()) for write_replicas in cluster.hints().values()) > 100, (
        "some must be on the way still"
    )
    cluster.delay_ms.update({1: 3, 4: 3, 5: 3})
    return cluster, keys[::-1][:60]


@pytest.mark.extended
def test_a_value_written_while_its_replicas_were_down_is_found_and_can_be_deleted() -> None:
    cluster, keys = _restart_two_replicas()
    for key in keys[:30]:
        read = cluster.get(2, key)
        assert isinstance(read, GetResult) and [sibling.value for sibling in read.siblings] == [b"value"]
    for key in keys[30:]:
        assert isinstance(cluster.delete(2, key, None), PutResult)
    cluster.delay_ms.clear()
    cluster.world.run(60_000)
    assert not any(cluster.hints().values())
    assert [cluster.values(2, key, r=3) for key in keys[30:]] == [[]] * 30
    assert not cluster.nodes[2].bootstrap.peers_with_hints, "those who had hints say when they are home"


@pytest.mark.slow
def test_a_range_read_includes_writes_that_recently_returned_replicas_have_missed() -> None:
    """Unlike a get, a range cannot ask fallbacks, so it fails until two replicas are ready."""
    cluster, keys = _restart_two_replicas(b"{k%d}")
    answers = [cluster.call(partial(cluster.nodes[2].keys, KeysRequest(b"b", key))) for key in keys]
    found = [answer.keys for answer in answers if isinstance(answer, KeysPage)]
    assert found == [[key] for key, answer in zip(keys, answers, strict=True) if isinstance(answer, KeysPage)]
    cluster.delay_ms.clear()
    cluster.world.run(60_000)
    pages = [cluster.call(partial(cluster.nodes[2].keys, KeysRequest(b"b", key))) for key in keys]
    assert [page.keys for page in pages] == [[key] for key in keys]


@pytest.mark.slow
@each_always_writable_kind
def test_a_bootstrapping_replica_does_not_count_towards_the_quorum_of_a_delete(conflicts: str) -> None:
    cluster = SmallCluster(anti_entropy=True)
    configure_bucket(cluster, conflicts=conflicts)
    cluster.world.run(1000)
    cluster.kill(3)
    cluster.world.run(2000)
    keys = [b"k%d" % number for number in range(1000)]
    for key in keys:
        assert isinstance(cluster.put(1, key, b"value"), PutResult)
    cluster.come_back(3)
    cluster.wipe(2)
    cluster.world.run(300)
    cluster.come_back(2)
    cluster.world.run(20)
    cluster.delay_ms[1] = 3
    missed = [key for key in keys[::-1] if cluster.bodies(key)[2] is None][:30]
    assert missed
    for key in missed:
        assert isinstance(cluster.delete(3, key, None), PutResult)
    cluster.world.run(60_000)
    assert [cluster.values(3, key, r=3) for key in missed] == [[]] * len(missed)


@pytest.mark.every_case
@pytest.mark.parametrize("delete", [True, False])
def test_a_strict_write_fails_if_the_current_value_is_unreachable(delete: bool) -> None:
    """Node 2 has lost its disk, and node 1, which holds the value, is out of reach of node 3."""
    cluster = SmallCluster(anti_entropy=True)
    configure_bucket(cluster, strict="true")
    cluster.world.run(1000)
    cluster.cut(1, 3)
    assert isinstance(cluster.put(1, b"k", b"value"), PutResult)
    cluster.wipe(2)
    cluster.world.run(300)
    cluster.come_back(2)
    cluster.world.run(20)
    result = cluster.delete(3, b"k", None) if delete else cluster.put(3, b"k", b"new")
    assert not isinstance(result, PutResult) and result.kind == "unknown"
    assert "unreachable nodes" in result.message


@pytest.mark.extended
def test_a_returning_sole_replica_never_reports_a_hinted_key_as_absent() -> None:
    """There is no other replica to read from, so a read may fail briefly, but must not report the key as absent."""
    cluster = SmallCluster(size=5, anti_entropy=True)
    configure_bucket(cluster, n="1")
    cluster.world.run(500)
    keys = [key for key in (b"k%d" % number for number in range(1_000)) if cluster.preference_list(key)[0] == [2]]
    cluster.kill(2)
    cluster.world.run(3_000)
    for key in keys:
        assert isinstance(cluster.put(1, key, b"value"), PutResult)
    cluster.come_back(2)
    for key in keys[::-1]:
        result = cluster.get(1, key)
        assert not isinstance(result, GetResult) or result.siblings, "an acknowledged value is not found"
    cluster.world.run(2_000)
    assert all(cluster.values(1, key) == [b"value"] for key in keys)


# --- A new disk is complete only when it was compared with enough replicas. Compare m3#2458.


def cluster_with_stalled_bootstrap(strict: str) -> SmallCluster:
    """Return a cluster in which n1 and n3 acknowledged a write that n2 missed, n1 has a new disk, and n3 is down."""
    cluster = SmallCluster(anti_entropy=True)
    set_bucket(cluster, b"b", strict=strict)
    cluster.world.run(1_000)
    cluster.cut(1, 2)
    cluster.cut(2, 3)
    assert isinstance(cluster.put(1, b"k", b"acknowledged", w=2), PutResult)
    cluster.wipe(1)
    cluster.kill(3)
    cluster.heal()
    cluster.join(1)
    cluster.world.run(60_000)
    return cluster


@pytest.mark.extended
@pytest.mark.parametrize("strict", ["true", "false"])
def test_a_key_is_not_reported_as_absent_while_the_only_replica_that_has_it_is_down(strict: str) -> None:
    cluster = cluster_with_stalled_bootstrap(strict)
    for number in (1, 2):
        read = cluster.get(number, b"k", r=2)
        assert isinstance(read, Failure) and read.kind == "unavailable"
        page = cluster.call(lambda reply, number=number: cluster.nodes[number].keys(KeysRequest(b"b"), reply))
        assert isinstance(page, Failure) or (isinstance(page, KeysPage) and page.keys == [b"k"])
    assert cluster.nodes[1].admin.inspection.report().document["filling_waits_for"] == ["n3"]
    cluster.join(3)
    until_filled(cluster, 1)
    for number in (1, 2, 3):
        assert cluster.values(number, b"k", r=2) == [b"acknowledged"]


@pytest.mark.extended
@pytest.mark.sources
def test_the_tests_catch_a_bootstrap_from_too_few_replicas() -> None:
    with caught("a-new-disk-is-filled-from-whoever-is-there"):
        test_a_key_is_not_reported_as_absent_while_the_only_replica_that_has_it_is_down("true")


@pytest.mark.extended
@pytest.mark.sources
def test_the_tests_catch_an_empty_store_that_answers_reads_before_it_is_filled() -> None:
    with caught("an-empty-store-answers-as-if-it-were-filled"):
        test_a_key_is_not_reported_as_absent_while_the_only_replica_that_has_it_is_down("true")


@pytest.mark.extended
def test_new_keys_can_be_read_while_an_empty_disk_waits_for_its_bootstrap() -> None:
    cluster = cluster_with_stalled_bootstrap("false")
    assert isinstance(cluster.put(1, b"new", b"v"), PutResult)
    for number in (1, 2):
        assert cluster.values(number, b"new", r=2) == [b"v"]


@pytest.mark.extended
def test_removing_a_lost_member_lets_an_empty_disk_finish_its_bootstrap() -> None:
    cluster = MembershipCluster(5, anti_entropy=True)
    cluster.stock()
    cluster.kill(2)
    cluster.wipe(1)
    cluster.join(1)
    cluster.world.run(60_000)
    assert not filled(cluster, 1)
    cluster.begin(3, Leave("n2", stopped=True))
    cluster.until_steady()
    until_filled(cluster, 1)
    cluster.check_data(KEYS, lambda key: b"v-" + key)


@pytest.mark.extended
def test_force_unblocks_a_bootstrap_that_waits_for_a_dead_member() -> None:
    cluster = MembershipCluster(3, anti_entropy=True)
    cluster.stock()
    cluster.kill(2)
    cluster.wipe(1)
    cluster.join(1)
    cluster.world.run(60_000)
    assert not filled(cluster, 1)
    assert isinstance(cluster.call(lambda reply: cluster.nodes[3].admin.plans.force(["n2"], reply)), Admin)
    cluster.until_steady()
    until_filled(cluster, 1)
    for key in KEYS:
        read = cluster.get(1, key, r=2)
        assert isinstance(read, GetResult) and [sibling.value for sibling in read.siblings] == [b"v-" + key]


# --- A node never acts as a fallback for a bucket that its region does not store.


@pytest.mark.extended
@pytest.mark.sources
@pytest.mark.parametrize("reaches_two", [False, True])
def test_a_read_from_another_region_needs_r_replicas(reaches_two: bool) -> None:
    cluster = Regions("regions=us")
    reader, (writer, other, outdated) = EU[0], US
    assert cluster.call(writer, "SET b:k old; wait 50; PING") == b"PONG"
    for pair in ((outdated, writer), (outdated, other), (reader, writer)):
        cluster.cut(*pair)
    assert cluster.call(writer, "SET b:k new") == b"OK"
    cluster.cut(writer, other)
    if not reaches_two:
        cluster.cut(reader, other)
    # The forwards fail, so the reader coordinates.
    transport = cluster.nodes[reader].router.ports.transport
    send = transport.send
    transport.send = lambda to, message: not isinstance(message, ForwardGet) and send(to, message)
    reply = cluster.call(reader, "wait 100; GET b:k")
    assert reply == b"new" if reaches_two else str(reply).startswith("UNAVAILABLE"), reply


# --- A restarted node waits for its peers before it accepts clients.


def test_a_restarted_node_waits_only_for_possible_fallbacks_in_its_region() -> None:
    assert awaited_peers(SmallCluster(3).nodes[2]) == []
    assert awaited_peers(SmallCluster(5).nodes[2]) == [1, 3, 4, 5]
    assert awaited_peers(SmallCluster(8, regions=("eu", "us")).nodes[2]) == [4, 6, 8]


def test_a_restarted_node_waits_for_its_peers_if_a_bucket_needs_a_majority() -> None:
    assert awaited_peers(TransactionCluster().nodes[2]) == [1, 3]


def test_a_restarted_node_stops_waiting_once_all_peers_connect_or_the_timeout_passes() -> None:
    cluster = SmallCluster(5)
    cluster.kill(5)

    async def story() -> None:
        await wait_for_peers(cluster.nodes[2], asyncio.Event(), wait_s=0.02)
        waiting = asyncio.create_task(wait_for_peers(cluster.nodes[2], asyncio.Event(), wait_s=3_600))
        await asyncio.sleep(0)
        assert not waiting.done()
        cluster.come_back(5)
        await asyncio.wait_for(waiting, 60)

    asyncio.run(story())
