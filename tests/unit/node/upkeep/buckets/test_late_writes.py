"""A bucket is deleted or replaced while members are cut off: no later write is lost, and no earlier one returns."""

from functools import partial
from itertools import product
from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS, storage_key, stored_bucket
from quorate.base.ports import Space
from quorate.dynamo.requests import PutResult
from quorate.interface.membership import Leave
from quorate.interface.store import Admin
from quorate.node.admin.buckets.epoch_changes import WRITES_AT_RISK_TEXT
from quorate.replica.late_write_rules import SPAN_MS, SPANS_MAX
from quorate.replica.lone_spans import SPANS_KEY
from quorate.values.elements.changes import ADD, ASSIGN, Change
from quorate.values.elements.elements import COUNTER, SET
from quorate.values.flat_writes import ForwardPut
from quorate.values.requests import PutRequest
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import call, session_of
from tests.support.protocols.resp_session import command
from tests.support.scenarios.bucket_commands import (
    admin_document,
    delete_buckets,
    records_of,
    restore,
    run_load_step,
    write,
)


def partition_network(cluster: MembershipCluster, *side: int) -> None:
    for one, other in product(side, set(cluster.nodes) - set(side)):
        cluster.cut(one, other)
    cluster.world.run(10)


def heal_partition(cluster: MembershipCluster) -> None:
    cluster.heal()
    stores = [node.storage for node in cluster.nodes.values()]
    cluster.run_until(lambda: not any(store.lone_spans.exist for store in stores), "the late writes are copied")
    cluster.run_until(lambda: cluster.steady() and not cluster.hints(), "the hints are delivered", step_ms=100)
    cluster.run_until(
        lambda: not any(node.bootstrap.peers_with_hints for node in cluster.nodes.values()), "all replicas count"
    )


def add_members(cluster: MembershipCluster, members: list[str], **more: Any) -> None:
    changes = tuple(Change(ASSIGN, SET + member.encode(), None) for member in members)
    assert isinstance(write(cluster, b"b", b"set", b"", 3, changes=changes, **more), PutResult)


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("size", "regions", "settings", "away", "is_refused"),
    [
        (3, (), {}, (3,), False),
        (3, (), {"w": "1"}, (3,), False),
        (5, (), {}, (4, 5), True),
        (5, (), {"w": "3"}, (4, 5), True),
        (5, (), {"conflicts": "none"}, (4, 5), True),
        (7, ("eu", "us"), {}, (2, 4, 6), True),
        (7, ("eu", "us"), {}, (2, 3), False),
        (7, ("eu", "us"), {"regions": "eu"}, (2, 4, 6), False),
        (7, ("eu", "us"), {"conflicts": "none"}, (2, 4, 6), False),
    ],
)
def test_a_bucket_rollback_or_delete_is_refused_while_unreachable_members_could_acknowledge_a_write(
    size: int, regions: tuple[str, ...], settings: dict[str, str], away: tuple[int, ...], is_refused: bool
) -> None:
    cluster = MembershipCluster(size, regions=regions or ("",))
    node = cluster.nodes[1]
    admin_document(cluster.call(partial(node.admin.set_bucket, b"b", settings)))
    cluster.until_steady()
    admin_document(run_load_step(cluster, "swap", admin_document(run_load_step(cluster, "stage"))["staged"]))
    partition_network(cluster, *away)
    for words in (("KV.SWAP", "ROLLBACK", "b"), ("KV.DROP", "b")):
        before = node.admin.bucket_epoch(b"b")
        call(cluster, *words)
        assert (node.admin.bucket_epoch(b"b") == before) == is_refused
        if is_refused:
            assert isinstance(cluster.call(partial(node.admin.delete_buckets, [ALL_BUCKETS])), Failure)
            call(cluster, *words, "FORCE")
            assert node.admin.bucket_epoch(b"b") != before


@pytest.mark.sample(2)
@pytest.mark.parametrize("change", ["delete", "delete all", "delete twice", "swap", "rollback"])
@pytest.mark.parametrize(("conflicts", "skew_ms"), [("siblings", -30_000), ("lww", 0)])
def test_a_bucket_delete_keeps_only_the_later_writes_of_a_cut_off_node(
    change: str, conflicts: str, skew_ms: int
) -> None:
    cluster = MembershipCluster()
    admin_document(cluster.call(partial(cluster.nodes[1].admin.set_bucket, b"b", {"conflicts": conflicts})))
    admin_document(run_load_step(cluster, "swap", admin_document(run_load_step(cluster, "stage"))["staged"]))
    staged = admin_document(run_load_step(cluster, "stage"))["staged"]
    write(cluster, b"b", b"both", b"old", 3)
    partition_network(cluster, 3)
    cluster.ports[3].skew_ms = skew_ms
    if change == "delete twice":
        delete_buckets(cluster, b"b")
    assert isinstance(write(cluster, b"b", b"before", b"v", 3, w=1), PutResult)
    if change.startswith("delete"):
        delete_buckets(cluster, ALL_BUCKETS if change == "delete all" else b"b")
    else:
        admin_document(run_load_step(cluster, change, staged if change == "swap" else 0))
    for key in (b"after", b"both", b"replaced"):
        assert isinstance(write(cluster, b"b", key, b"late", 3, w=1), PutResult)
    write(cluster, b"b", b"replaced", b"later")
    cluster.kill(3)
    cluster.come_back(3)
    heal_partition(cluster)
    assert [cluster.values(2, key) for key in (b"before", b"after", b"both")] == [[], [b"late"], [b"late"]]
    assert call(cluster, "GET", "b:replaced") == b"later"


def hosts_with_two_workers(hosts: int = 3) -> MembershipCluster:
    names = [f"h{host}.{worker}" for host in range(1, hosts + 1) for worker in (1, 2)]
    return MembershipCluster(len(names), names=names)


def test_a_flush_can_be_undone_while_one_host_with_workers_is_down() -> None:
    cluster = hosts_with_two_workers()
    client = session_of(cluster, 1)
    client.pipeline("SELECT 1", "SET k v")
    cluster.kill(5)
    cluster.kill(6)
    client.call("FLUSHDB")
    assert client.call("GET", "k") is None
    call(cluster, "KV.SWAP", "ROLLBACK", "redis-db-1")
    assert client.call("GET", "k") == b"v"


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_a_bucket_delete_loses_no_later_write_of_a_cut_off_host_with_workers(conflicts: str) -> None:
    cluster = hosts_with_two_workers()
    admin_document(cluster.call(partial(cluster.nodes[1].admin.set_bucket, b"b", {"conflicts": conflicts})))
    cluster.until_steady()
    write(cluster, b"b", b"before", b"old", 5, w=1)
    partition_network(cluster, 5, 6)
    delete_buckets(cluster, b"b")
    keys = {b"%d-%d" % (worker, index): worker for worker in (5, 6) for index in range(8)}
    for key, worker in keys.items():
        assert isinstance(write(cluster, b"b", key, b"late", worker, w=1), PutResult)
        assert isinstance(write(cluster, b"b", b"twice " + key, b"late", worker, w=2), Failure)
    heal_partition(cluster)
    assert [cluster.values(2, key) for key in keys] == [[b"late"]] * len(keys)
    assert cluster.values(2, b"before") == []


@pytest.mark.parametrize(("hosts", "n", "away"), [(5, 3, (8, 9)), (3, 4, (5, 6)), (3, 1, (5, 6))])
def test_a_bucket_delete_is_refused_while_unreachable_workers_could_lose_a_write(
    hosts: int, n: int, away: tuple[int, ...]
) -> None:
    cluster = hosts_with_two_workers(hosts)
    admin = cluster.nodes[1].admin
    admin_document(cluster.call(partial(admin.set_bucket, b"b", {"n": str(n)})))
    cluster.until_steady()
    partition_network(cluster, *away)
    refusal = cluster.call(partial(admin.delete_buckets, [b"b"]))
    assert isinstance(refusal, Failure) and WRITES_AT_RISK_TEXT in refusal.message


@pytest.mark.parametrize(("count", "restores"), [(1, False), (1, True), (200, False)])
def test_a_cut_off_collection_keeps_only_members_added_after_a_bucket_swap(count: int, restores: bool) -> None:
    cluster = MembershipCluster()
    backed_up, old, late = ([f"{kind}{index}" for index in range(count)] for kind in ("backed up", "old", "late"))
    add_members(cluster, backed_up)
    staged = admin_document(run_load_step(cluster, "stage"))["staged"]
    if restores:
        records = [(stored_bucket(b"b", staged), key, body) for _, key, body in records_of(cluster)]
        assert isinstance(restore(cluster, records), Admin)
    add_members(cluster, old)
    partition_network(cluster, 3)
    admin_document(run_load_step(cluster, "swap", staged))
    add_members(cluster, late, w=1)
    heal_partition(cluster)
    expected = late + backed_up * restores
    assert sorted(call(cluster, "SMEMBERS", "b:set")) == sorted(map(str.encode, expected))


def increment(cluster: MembershipCluster, key: bytes, amount: int, node: int = 3, w: int = 1) -> None:
    assert isinstance(write(cluster, b"b", key, b"", node, changes=(Change(ADD, COUNTER, amount),), w=w), PutResult)


@pytest.mark.sample(2)
@pytest.mark.parametrize("away", ["cut off", "paused", "restarted"])
def test_a_missed_bucket_delete_drops_only_earlier_increments_and_additions(away: str) -> None:
    cluster = MembershipCluster()
    admin_document(cluster.call(partial(cluster.nodes[1].admin.set_bucket, b"b", {"w": "1"})))
    cluster.until_steady()
    partition_network(cluster, 3)
    increment(cluster, b"count", 100)
    call(cluster, "PFADD", "b:visitors", "a", "b", "c", node=3)
    if away != "cut off":
        heal_partition(cluster)
        increment(cluster, b"count", 100)
    if away == "paused":
        cluster.muted.add(3)
    elif away == "restarted":
        cluster.kill(3)
    call(cluster, "KV.DROP", "b")
    if away == "restarted":
        cluster.boot(3)
    partition_network(cluster, 3)
    cluster.muted.clear()
    for amount in (1, 2):
        increment(cluster, b"count", amount)
    assert call(cluster, "PFADD", "b:visitors", "d", node=3) == 1
    increment(cluster, b"count", 10, node=1)
    heal_partition(cluster)
    assert (call(cluster, "GET", "b:count"), call(cluster, "PFCOUNT", "b:visitors")) == (b"13", 1)


def test_a_write_after_a_missed_bucket_delete_survives_a_crash() -> None:
    cluster = MembershipCluster()
    write(cluster, b"b", b"earlier", b"v", 3, w=1)
    cluster.muted.add(3)
    call(cluster, "KV.DROP", "b")
    cluster.muted = {1, 2}
    assert isinstance(write(cluster, b"b", b"k", b"v", 3, w=1), PutResult)
    cluster.kill(3)
    data = cluster.engines[3].data
    for hint in [key for key in data if key[0] == Space.HINTS]:
        del data[hint]
    cluster.muted.clear()
    cluster.come_back(3)
    heal_partition(cluster)
    assert [cluster.values(1, key) for key in (b"earlier", b"k")] == [[], [b"v"]]


@pytest.mark.parametrize("doubt", ["clock jumps ahead", "others restart", "long separation"])
def test_a_write_after_a_bucket_delete_survives_clock_jumps_restarts_and_long_partitions(doubt: str) -> None:
    cluster = MembershipCluster()
    partition_network(cluster, 3)
    delete_buckets(cluster, b"b")
    count = 2 * SPANS_MAX if doubt == "long separation" else 1
    for _ in range(count):
        increment(cluster, b"count", 1)
        cluster.world.run(SPAN_MS)
    assert len(cluster.engines[3].data[Space.META, SPANS_KEY]) < 50 * SPANS_MAX
    if doubt == "clock jumps ahead":
        cluster.ports[3].skew_ms = 30_000
    elif doubt == "others restart":
        cluster.kill(1)
        cluster.kill(2)
        cluster.come_back(1, 2)
    heal_partition(cluster)
    assert call(cluster, "GET", "b:count") == b"%d" % count


@pytest.mark.extended
def test_writes_after_a_bucket_delete_survive_the_removal_of_their_node() -> None:
    cluster = MembershipCluster(5)
    partition_network(cluster, 5)
    delete_buckets(cluster, b"b")
    keys = [b"k%d" % index for index in range(12)]
    assert {5 in cluster.preference_list(key)[0] for key in keys} == {True, False}
    for key in keys:
        assert isinstance(write(cluster, b"b", key, b"v", 5, w=1), PutResult)
    cluster.begin(1, Leave(cluster.own[5].name))
    cluster.run_until(lambda: cluster.stage(1) is None, "the member is removed", 200_000, 500)
    heal_partition(cluster)
    assert [cluster.values(1, key, r=3) for key in keys] == [[b"v"]] * len(keys)


def test_writes_with_w_1_in_a_healthy_cluster_keep_their_actor_id() -> None:
    cluster = MembershipCluster()
    for _ in range(3):
        result = write(cluster, b"b", b"k", b"v", w=1)
        cluster.world.run(2_000)
    assert len(result.context.clock) == 1 and (Space.META, SPANS_KEY) not in cluster.engines[1].data


def test_a_pipelined_get_sees_the_preceding_put_with_w_1() -> None:
    cluster = MembershipCluster()
    session = session_of(cluster, 1)
    session.connection.data_received(command("KV.PUT", "b:k", "v", "W", 1) + command("GET", "b:k"))
    cluster.world.run(100)
    assert session.replies()[1] == b"v"


def test_a_row_of_a_cancelled_bulk_load_does_not_become_visible() -> None:
    cluster = MembershipCluster()
    staged = admin_document(run_load_step(cluster, "stage"))["staged"]
    partition_network(cluster, 3)
    delete_buckets(cluster, b"b")
    assert isinstance(write(cluster, stored_bucket(b"b", staged), b"k", b"row", 3, w=1), PutResult)
    heal_partition(cluster)
    assert cluster.values(1, b"k") == []


@pytest.mark.parametrize(("conflicts", "operation"), [("siblings", 7), ("none", 0)])
@pytest.mark.parametrize("is_acknowledged", [True, False])
def test_a_forward_that_arrives_after_a_flush_counts_only_if_its_client_still_waits(
    conflicts: str, operation: int, is_acknowledged: bool
) -> None:
    cluster = MembershipCluster(4)
    admin_document(cluster.call(partial(cluster.nodes[1].admin.set_bucket, b"b", {"conflicts": conflicts})))
    cluster.until_steady()
    _, (outsider,) = cluster.preference_list(b"k")
    cluster.holds = lambda sender, target, message: isinstance(message, ForwardPut) and not cluster.held_back
    results: list[Any] = []
    cluster.nodes[outsider].put(PutRequest(b"b", b"k", b"v", operation=operation), results.append)
    cluster.run_until(lambda: results if is_acknowledged else cluster.held_back)
    delete_buckets(cluster, b"b")
    assert bool(results) == is_acknowledged
    cluster.release_held()
    cluster.world.run(500)
    assert isinstance(results[0], PutResult), results
    assert cluster.values(1, b"k", 3) == ([] if is_acknowledged else [b"v"])


@pytest.mark.parametrize("change", [Change(ADD, COUNTER, 1), Change(ASSIGN, SET + b"m")])
def test_a_queued_forward_that_was_acknowledged_elsewhere_does_not_survive_a_flush(change: Change) -> None:
    cluster = MembershipCluster(4)
    (first, *_), (outsider,) = cluster.preference_list(b"k")
    node = cluster.nodes[first]
    key = storage_key(node.router.place(node.view.bucket(b"b"), b"b", b"k")[0], b"b", b"k")
    node.router.queues.waiting[key] = []  # As if a slow write of the key were running.
    cluster.holds = lambda sender, target, message: sender == first
    assert isinstance(write(cluster, b"b", b"k", b"", outsider, changes=(change,), operation=7), PutResult)
    cluster.release_held()
    delete_buckets(cluster, b"b", node=first)
    assert not node.router.queues.waiting[key][0].answered
    node.router.queues._start_next_operation(key)
    cluster.world.run(500)
    assert not cluster.get(first, b"k").found
