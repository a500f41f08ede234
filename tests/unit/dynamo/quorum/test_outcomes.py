"""Reported outcomes are accurate: an acknowledged removal is never undone, and a retried write is never applied
twice."""

from functools import partial
from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.base.limits import CONSENSUS_OPERATIONS_MAX, GRACE_DEFAULT_MS
from quorate.client.wire.protocol import Command, Safety
from quorate.dynamo.quorum.messages import HintedWrite, Write
from quorate.dynamo.requests import PutResult
from quorate.node.admin.peers.stopping import STOPPING_PEER_AVOIDED_MS
from quorate.node.common.regions.messages import FarWrite
from quorate.replica.retries.recent_operations import GENERATION_ENTRIES_MAX
from quorate.values.elements.changes import ADD, IF_ABSENT, IF_PRESENT, Change
from quorate.values.elements.elements import COUNTER
from quorate.values.requests import FIRST_ATTEMPT, ChangeElements, PutRequest
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.outcome_cluster import (
    KEY,
    KINDS,
    WRITABLE,
    execute,
    kind_of,
    outcome_cluster,
    overwrite,
    read_context,
    resume_nodes,
    stop_nodes,
)
from tests.support.clusters.small_cluster import messages_to, no_messages
from tests.support.protocols.resp_session import command
from tests.support.scenarios.collecting import GRACE_HOURS, OPTIONS, collect_tombstones

pytestmark = pytest.mark.cheap_cases


@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", WRITABLE)
@pytest.mark.parametrize(
    ("write", "removals"),
    [
        ("SET b:k v", ["DEL b:k", "KV.DEL b:k", "GETDEL b:k", "UNLINK b:k", "EXPIRE b:k -1", "PEXPIRE b:k 5"]),
        ("INCR b:k", ["DEL b:k", "KV.DEL b:k", "PEXPIREAT b:k 1", "GETEX b:k PXAT 1"]),
        ("SADD b:k m", ["SREM b:k m", "SPOP b:k", "DEL b:k", "EXPIRE b:k 0"]),
        ("HSET b:k f v", ["HDEL b:k f", "KV.DEL b:k"]),
        ("ZADD b:k 1 m", ["ZREM b:k m", "ZPOPMIN b:k", "ZREMRANGEBYSCORE b:k 0 5"]),
    ],
)
def test_fallbacks_accept_writes_and_refuse_removals(conflicts: str, write: str, removals: list[str]) -> None:
    cluster = outcome_cluster(5, conflicts)
    fallback = cluster.others[0]
    execute(cluster, fallback, write)
    stop_nodes(cluster, *cluster.replicas)
    of_another_member = write.replace(" m", " n").replace(" f ", " g ")
    assert not isinstance(execute(cluster, fallback, of_another_member), Exception)
    for removal in removals:
        assert str(execute(cluster, fallback, removal)).startswith("UNAVAILABLE"), removal
    resume_nodes(cluster, *cluster.replicas)
    assert execute(cluster, fallback, "EXISTS b:k") == 1
    assert execute(cluster, fallback, "TTL b:k") == -1


@pytest.mark.parametrize("conflicts", WRITABLE)
def test_fallbacks_accept_a_delete_whose_context_covers_the_value(conflicts: str) -> None:
    cluster = outcome_cluster(5, conflicts)
    fallback = cluster.others[0]
    cluster.put(fallback, KEY, b"v")
    context = read_context(cluster, fallback)
    stop_nodes(cluster, *cluster.replicas)
    assert kind_of(cluster.delete(fallback, KEY, context)) == "done"
    resume_nodes(cluster, *cluster.replicas)
    assert cluster.values(fallback, KEY) == []


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", WRITABLE)
def test_fallbacks_refuse_a_delete_that_may_miss_a_value_on_the_replicas(conflicts: str) -> None:
    cluster = outcome_cluster(5, conflicts)
    fallback = cluster.others[0]
    cluster.put(fallback, KEY, b"v")
    stop_nodes(cluster, *cluster.replicas)
    assert kind_of(cluster.put(fallback, KEY, b"w")) == "done"
    assert kind_of(cluster.delete(fallback, KEY, read_context(cluster, fallback))) == "unavailable"


@pytest.mark.extended
def test_a_replica_that_has_lost_its_disk_does_not_count_towards_the_quorum_of_a_delete() -> None:
    cluster = outcome_cluster(7, "siblings")
    emptied = cluster.replicas[0]
    cluster.put(emptied, KEY, b"v")
    stop_nodes(cluster, *cluster.replicas)
    cluster.wipe(emptied)
    resume_nodes(cluster, emptied)
    for node in (emptied, cluster.others[0]):
        assert kind_of(cluster.delete(node, KEY, None)) == "unavailable"


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize("writes", [1, 17, CONSENSUS_OPERATIONS_MAX, 150])
@pytest.mark.parametrize("delete", [False, True])
@pytest.mark.parametrize("restart", [False, True])
def test_a_retried_write_is_not_applied_again(conflicts: str, writes: int, delete: bool, restart: bool) -> None:
    cluster = outcome_cluster(3, conflicts)
    value = b"" if delete else b"first"
    cluster.put(1, KEY, b"before")
    cluster.put(1, KEY, value, operation=7, delete=delete)
    overwrite(cluster, writes)
    if restart:
        stop_nodes(cluster, 1, 2, 3)
        resume_nodes(cluster, 1, 2, 3)
    for node in (1, 2, 3):
        result = cluster.put(node, KEY, value, operation=7, delete=delete, repeated=True)
        assert kind_of(result) in ("done", "unknown")
        assert cluster.values(node, KEY) == [b"later"]


@pytest.mark.parametrize("condition", [IF_ABSENT, IF_PRESENT])
def test_a_forgotten_conditional_write_has_an_unknown_outcome_when_retried(condition: int) -> None:
    cluster = outcome_cluster(3, "none")
    if condition == IF_PRESENT:
        cluster.put(1, KEY, b"before")
    cluster.put(1, KEY, b"first", operation=7, condition=condition)
    overwrite(cluster, CONSENSUS_OPERATIONS_MAX)
    assert kind_of(cluster.put(1, KEY, b"first", operation=7, condition=condition, repeated=True)) == "unknown"
    assert cluster.values(1, KEY) == [b"later"]


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize("writes", [1, 100])
def test_a_retry_is_recognised_even_if_it_is_not_marked_as_one(conflicts: str, writes: int) -> None:
    cluster = outcome_cluster(3, conflicts)
    cluster.put(1, KEY, b"first", operation=7)
    overwrite(cluster, writes)
    assert kind_of(cluster.put(2, KEY, b"first", operation=7)) in ("done", "unknown")
    assert cluster.values(1, KEY) == [b"later"]


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", KINDS)
def test_a_replica_that_missed_the_first_attempt_does_not_apply_the_retry(conflicts: str) -> None:
    cluster = outcome_cluster(3, conflicts)
    first, second, third = cluster.replicas
    stop_nodes(cluster, third)
    cluster.put(first, KEY, b"first", operation=7)
    overwrite(cluster, 100)
    stop_nodes(cluster, first)
    resume_nodes(cluster, third)
    assert kind_of(cluster.put(third, KEY, b"first", operation=7, repeated=True)) in ("done", "unknown")
    assert cluster.values(second, KEY) == [b"later"]


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", KINDS)
def test_a_retry_whose_first_attempt_never_arrived_succeeds_on_a_busy_key(conflicts: str) -> None:
    cluster = outcome_cluster(3, conflicts)
    first, second, _ = cluster.replicas
    overwrite(cluster, 150)
    stop_nodes(cluster, first)
    assert kind_of(cluster.put(second, KEY, b"new", operation=7, repeated=True)) == "done"
    assert cluster.values(second, KEY) == [b"new"]


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize(
    ("age_ms", "outcome"), [(FIRST_ATTEMPT, "done"), (20, "done"), (30_000, "unknown"), (GRACE_DEFAULT_MS, "unknown")]
)
def test_the_outcome_of_a_forgotten_retry_depends_on_its_age(conflicts: str, age_ms: int, outcome: str) -> None:
    cluster = outcome_cluster(3, conflicts)
    overwrite(cluster, 100)
    recent = cluster.nodes[cluster.replicas[0]].storage.recent
    for operation in range(2 * GENERATION_ENTRIES_MAX):
        recent.record_write(b"another key", operation, b"", False)
    cluster.world.run(100)
    result = cluster.put(cluster.replicas[0], KEY, b"new", operation=7, repeated=True, age_ms=age_ms)
    assert kind_of(result) == outcome
    assert cluster.values(1, KEY) == [b"new" if outcome == "done" else b"later"]


@pytest.mark.parametrize("conflicts", KINDS)
def test_a_retry_does_not_revive_a_key_whose_tombstone_was_collected(conflicts: str) -> None:
    cluster = outcome_cluster(3, conflicts, options=OPTIONS)
    cluster.put(1, KEY, b"first", operation=7)
    overwrite(cluster, 1)
    cluster.delete(1, KEY, None)
    cluster.world.run(300)
    cluster.wait(GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert cluster.bodies(KEY) == [None] * 3
    assert kind_of(cluster.put(1, KEY, b"first", operation=7, repeated=True)) == "unknown"
    assert cluster.values(1, KEY) == []


@pytest.mark.sample(2)
@pytest.mark.parametrize(("waited_ms", "outcome"), [(50, "done"), (30_000, "unknown"), (10**9, "unknown")])
@pytest.mark.parametrize("delete", [False, True])
def test_the_python_client_sends_the_age_of_a_retry(waited_ms: int, outcome: str, delete: bool) -> None:
    cluster = outcome_cluster(3, "siblings")
    overwrite(cluster, 2)
    stop_nodes(cluster, 1, 2, 3)
    resume_nodes(cluster, 1, 2, 3)
    head = command("KV.DEL", "b:k", "OP", 7) if delete else command("KV.PUT", "b:k", "v", "OP", 7)
    write = Command("write", b"*%d%b" % (int(head[1:2]) + 2, head[2:]), bytes, Safety.REPLAYABLE, dated=True)
    write.payload(1_000, 5.0)
    write.may_be_done = True
    words = write.payload(1_000, 5.0 + waited_ms).split(b"\r\n")[2::2]
    reply = execute(cluster, 1, b" ".join(words).decode())
    assert str(reply).startswith("UNKNOWN") == (outcome == "unknown")
    assert (cluster.values(1, KEY) == [b"later"]) == (outcome == "unknown")


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("removal", ["DEL b:k", "KV.DEL b:k", "PEXPIRE b:k 5"])
def test_a_removal_in_a_region_without_live_replicas_is_refused_or_forwarded(removal: str) -> None:
    cluster = outcome_cluster(10, "siblings", regions=("eu", "us"))
    placement = cluster.nodes[1].router.place(cluster.nodes[1].view.bucket(b"b"), b"b", KEY)[1]
    fallback = placement.fallbacks[0]
    execute(cluster, fallback, "SET b:k v")
    stop_nodes(cluster, *placement.read_replicas)
    assert execute(cluster, fallback, "SET b:k w") == b"OK"
    refused = str(execute(cluster, fallback, removal)).startswith("UNAVAILABLE")
    resume_nodes(cluster, *placement.read_replicas)
    assert [execute(cluster, node, "EXISTS b:k") for node in (1, 2)] == [int(refused)] * 2


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", WRITABLE)
@pytest.mark.parametrize(
    ("write", "removal"),
    [
        ("SET b:k v", "DEL b:k"),
        ("SET b:k v", "KV.DEL b:k"),
        ("SET b:k v", "PEXPIRE b:k 5"),
        ("HSET b:k f v", "HDEL b:k f"),
        ("INCR b:k", "GETDEL b:k"),
    ],
)
def test_a_removal_is_refused_if_the_only_reachable_replica_missed_the_write(
    conflicts: str, write: str, removal: str
) -> None:
    cluster = outcome_cluster(6, conflicts)
    first, second, last = cluster.replicas
    stop_nodes(cluster, last)
    execute(cluster, first, write)
    stop_nodes(cluster, first, second, cluster.others[0])  # The fallback has the hint.
    resume_nodes(cluster, last)
    for node in (cluster.others[1], cluster.replicas[2]):
        assert str(execute(cluster, node, removal)).startswith("UNAVAILABLE")


@pytest.mark.sample(2)
@pytest.mark.parametrize("removal", ["DEL b:k", "KV.DEL b:k", "PEXPIRE b:k 5"])
def test_a_removal_succeeds_if_the_only_reachable_replica_holds_the_value(removal: str) -> None:
    cluster = outcome_cluster(5, "siblings")
    fallback = cluster.others[0]
    execute(cluster, fallback, "SET b:k v")
    stop_nodes(cluster, *cluster.replicas[:2])
    assert not isinstance(execute(cluster, fallback, removal), Exception)
    resume_nodes(cluster, *cluster.replicas[:2])
    assert cluster.values(fallback, KEY) == []


@pytest.mark.sample(2)
@pytest.mark.parametrize("removal", ["DEL b:k", "KV.DEL b:k", "SREM b:k m"])
def test_a_removal_is_unknown_if_replicas_stop_answering_during_it(removal: str) -> None:
    cluster = outcome_cluster(5, "siblings")
    first, second, third = cluster.replicas
    execute(cluster, first, "SADD b:k m" if "SREM" in removal else "SET b:k v")
    cluster.world.run(100)
    cluster.drops = messages_to({second, third})
    assert str(execute(cluster, first, removal)).startswith(("UNKNOWN", "UNAVAILABLE"))


def test_one_replica_is_enough_for_a_delete_with_a_context_or_w_1() -> None:
    cluster = outcome_cluster(5, "siblings")
    first, second, third = cluster.replicas
    stop_nodes(cluster, third)
    assert kind_of(cluster.delete(cluster.others[0], KEY, None)) == "done"
    cluster.put(first, KEY, b"v")
    context = read_context(cluster, first)
    stop_nodes(cluster, second)
    assert kind_of(cluster.delete(first, KEY, context)) == "done"
    assert kind_of(cluster.put(first, KEY, b"", delete=True, w=1)) == "done"


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", WRITABLE)
@pytest.mark.parametrize("write", ["SET b:k new PX 5000", "SETEX b:k 5 new", "KV.PUT b:k new TTL 5"])
def test_the_expiry_of_a_value_on_fallbacks_does_not_revive_an_older_one(conflicts: str, write: str) -> None:
    cluster = outcome_cluster(5, conflicts)
    fallback = cluster.others[0]
    execute(cluster, fallback, "SET b:k old")
    stop_nodes(cluster, *cluster.replicas)
    assert not isinstance(execute(cluster, fallback, write), Exception)
    resume_nodes(cluster, *cluster.replicas)
    assert execute(cluster, fallback, "GET b:k") is None


def test_one_replica_is_enough_for_a_put_with_a_ttl() -> None:
    cluster = outcome_cluster(5, "siblings")
    stop_nodes(cluster, *cluster.replicas[:2])
    assert execute(cluster, cluster.others[0], "SET b:k v EX 5") == b"OK"


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", WRITABLE)
@pytest.mark.parametrize("at_replica", [False, True])
def test_a_retried_put_has_an_unknown_outcome_if_its_first_attempt_is_on_unreachable_nodes(
    conflicts: str, at_replica: bool
) -> None:
    cluster = outcome_cluster(6, conflicts)
    first, second, last = cluster.replicas
    stop_nodes(cluster, last)
    cluster.put(first, KEY, b"first", operation=7)
    overwrite(cluster, 2)
    away = [first, second, cluster.others[0]]
    stop_nodes(cluster, *away)
    if at_replica:
        resume_nodes(cluster, last)
    node = cluster.others[1]
    assert kind_of(cluster.put(node, KEY, b"first", operation=7, repeated=True, age_ms=20_000)) == "unknown"
    resume_nodes(cluster, *away, *([] if at_replica else [last]))
    assert cluster.values(node, KEY) == [b"later"]


def test_fallbacks_recognise_a_retry_of_a_write_that_they_hold() -> None:
    cluster = outcome_cluster(5, "siblings")
    stop_nodes(cluster, *cluster.replicas)
    for more in ({}, {"repeated": True, "age_ms": 100}):
        assert kind_of(cluster.put(cluster.others[0], KEY, b"v", operation=7, **more)) == "done"


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", WRITABLE)
def test_a_retry_in_an_isolated_region_has_an_unknown_outcome(conflicts: str) -> None:
    cluster = outcome_cluster(6, conflicts, regions=("eu", "us"))
    region_of = cluster.nodes[1].view.region_of
    here = [node for node in cluster.nodes if region_of[node] == region_of[1]]
    there = [node for node in cluster.nodes if node not in here]
    stop_nodes(cluster, *there)
    cluster.put(1, KEY, b"first", operation=7)
    cluster.put(1, KEY, b"later")
    stop_nodes(cluster, *here)
    resume_nodes(cluster, *there)
    assert kind_of(cluster.put(there[0], KEY, b"first", operation=7, repeated=True, age_ms=20_000)) == "unknown"
    resume_nodes(cluster, *here)
    assert cluster.values(there[0], KEY) == [b"later"]


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", KINDS)
def test_a_retry_that_states_no_age_is_treated_as_arbitrarily_old(conflicts: str) -> None:
    cluster = outcome_cluster(3, conflicts, options=OPTIONS)
    cluster.put(1, KEY, b"first", operation=7)
    overwrite(cluster, CONSENSUS_OPERATIONS_MAX)
    stop_nodes(cluster, 1, 2, 3)
    cluster.wait(1)
    resume_nodes(cluster, 1, 2, 3)
    assert kind_of(cluster.put(1, KEY, b"first", operation=7, repeated=True)) == "unknown"
    assert cluster.values(1, KEY) == [b"later"]


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", KINDS)
def test_an_old_importer_can_overwrite_a_frequently_written_key(conflicts: str) -> None:
    cluster = outcome_cluster(3, conflicts, options=OPTIONS)
    overwrite(cluster, CONSENSUS_OPERATIONS_MAX + 1)
    stop_nodes(cluster, 1, 2, 3)
    cluster.wait(1)
    resume_nodes(cluster, 1, 2, 3)
    assert not isinstance(execute(cluster, 1, "KV.PUT b:k row OP 7 TIMEOUT 4500@5:2"), Exception)
    assert cluster.values(1, KEY) == [b"row"]


@pytest.mark.parametrize("mark", ["900@5:1004", "900@5:2"])
def test_fallbacks_accept_a_clients_immediate_retry_while_all_replicas_are_down(mark: str) -> None:
    cluster = outcome_cluster(5, "siblings")
    stop_nodes(cluster, *cluster.replicas)
    assert not isinstance(execute(cluster, cluster.others[0], f"KV.PUT b:k v OP 7 TIMEOUT {mark}"), Exception)


@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", WRITABLE)
@pytest.mark.parametrize("reachable", [0, 1, 2])
def test_a_write_with_an_operation_id_succeeds_in_a_partition_that_is_not_yet_detected(
    conflicts: str, reachable: int
) -> None:
    cluster = outcome_cluster(5, conflicts)
    cluster.drops = messages_to(set(cluster.replicas) - {cluster.replicas[reachable]})
    assert not isinstance(execute(cluster, cluster.others[0], "KV.PUT b:k v W 2 OP 7"), Exception)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", WRITABLE)
@pytest.mark.parametrize("answers", [False, True])
def test_a_retry_in_a_lagging_region_does_not_undo_a_later_write(conflicts: str, answers: bool) -> None:
    cluster = outcome_cluster(6, conflicts, regions=("eu", "us"), options=OPTIONS)
    region_of = cluster.nodes[1].view.region_of
    there = [node for node in cluster.nodes if region_of[node] != region_of[1]]
    cluster.drops = writes = messages_to(there, FarWrite | Write | HintedWrite)
    cluster.put(1, KEY, b"first", operation=7)
    cluster.put(1, KEY, b"later")
    silent = set() if answers else cluster.nodes.keys() - there
    cluster.drops = lambda sender, target, message: target in silent or writes(sender, target, message)
    result = cluster.put(there[0], KEY, b"first", operation=7, repeated=True, age_ms=20_000)
    assert kind_of(result) in ("done", "unknown")
    cluster.drops = no_messages
    cluster.world.run(20_000)
    assert cluster.values(1, KEY) == [b"later"]


def with_late_attempt(conflicts: str, later: bytes | None, **more: Any) -> MembershipCluster:
    """Return a cluster in which a node with a fast clock has returned with the first attempt of a put. While it was
    down, the put was retried and then replaced."""
    cluster = outcome_cluster(3, conflicts, **more)
    fast, second, third = cluster.replicas
    cluster.ports[fast].skew_ms = 30_000
    cluster.drops = messages_to({second, third})
    cluster.nodes[fast].put(PutRequest(b"b", KEY, b"old", operation=7), lambda result: None)
    cluster.world.run(5)
    cluster.kill(fast)
    cluster.drops = no_messages
    assert isinstance(cluster.put(second, KEY, b"old", operation=7, repeated=True, age_ms=5), PutResult)
    assert isinstance(cluster.put(third, KEY, later or b"", delete=later is None), PutResult)
    resume_nodes(cluster, fast)
    cluster.get(fast, KEY, r=3)
    cluster.world.run(100)
    return cluster


@pytest.mark.sample(2)
@pytest.mark.parametrize("later", [b"new", None])
@pytest.mark.parametrize(("conflicts", "becomes"), [("lww", "none"), ("lww", "siblings"), ("siblings", "lww")])
def test_a_delayed_put_from_a_fast_clock_does_not_undo_a_later_write(
    conflicts: str, becomes: str, later: bytes | None
) -> None:
    cluster = with_late_attempt(conflicts, later)
    assert [cluster.values(node, KEY, r=3) for node in cluster.nodes] == [[later] if later else []] * 3
    cluster.nodes[1].admin.set_bucket(b"b", {"conflicts": becomes}, lambda result: None)
    cluster.run_until(lambda: cluster.bucket_view().properties.conflicts == becomes, "the bucket is converted")
    cluster.until_steady()
    assert execute(cluster, 2, "GET b:k") == later
    assert execute(cluster, 3, "APPEND b:k !") == len(later or b"") + 1
    assert cluster.values(1, KEY) == [(later or b"") + b"!"]


def test_tombstone_collection_also_removes_a_delayed_first_attempt_of_the_deleted_put() -> None:
    cluster = with_late_attempt("lww", None, options=OPTIONS)
    cluster.wait(GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert cluster.bodies(KEY) == [None] * 3


@pytest.mark.sample(2)
@pytest.mark.parametrize("write", ["INCR b:k", "SADD b:k a", "HSET b:k a 1"])
def test_a_write_whose_coordinator_dies_before_replicating_is_unknown_and_applied_once(write: str) -> None:
    """The client's node must not resend the write, because it takes effect when the coordinator restarts."""
    cluster = outcome_cluster(3, "siblings")
    first, second, third = cluster.replicas
    cluster.drops = messages_to({second, third}, Write)
    cluster.world.at(20, lambda: cluster.kill(first))
    assert str(execute(cluster, second, write)).startswith("UNKNOWN")
    cluster.drops = no_messages
    assert execute(cluster, second, "EXISTS b:k") == 0
    resume_nodes(cluster, first)
    cluster.get(first, KEY, r=3)
    assert execute(cluster, second, write) == (2 if write.startswith("INCR") else 0)


@pytest.mark.sample(2)
@pytest.mark.parametrize("after_ms", [10, 11, 12, 13])
def test_a_coordinator_that_stops_cleanly_leaves_no_outcome_unknown(after_ms: int) -> None:
    cluster = outcome_cluster(4, "siblings")
    first, second, _ = cluster.replicas
    replies: list[PutResult | Failure] = []
    increment = ChangeElements(b"b", KEY, (Change(ADD, COUNTER, 1),))
    for at_ms in range(40):
        for node in (second, cluster.others[0]):
            cluster.world.at(at_ms, partial(cluster.nodes[node].put, increment, replies.append))
    cluster.world.run(after_ms)
    cluster.nodes[first].orderly_stop.announce(lambda _: cluster.world.at(2, lambda: cluster.kill(first)))
    cluster.world.run(100)
    assert not cluster.ports[first].alive and list(map(kind_of, replies)) == ["done"] * 80
    resume_nodes(cluster, first)
    assert cluster.nodes[second].peers.connected(first) and execute(cluster, first, "GET b:k") == b"80"


@pytest.mark.parametrize("peer_is", ["suspected", "introducing itself"])
def test_every_connected_peer_avoids_a_node_that_announces_its_stop(peer_is: str) -> None:
    cluster = outcome_cluster(4, "siblings")
    stopping, peer = cluster.nodes[1], cluster.nodes[2]
    if peer_is == "suspected":
        stopping.peers.detector.suspect(2, stopping.ports.clock.monotonic_ms(), "it was slow")
    else:
        peer.introductions.begin(1)
    stopping.orderly_stop.announce(lambda _: None)
    cluster.world.run(20)
    assert not peer.peers.usable(1)
    peer.introductions.reintroduce()
    cluster.world.run(20)
    assert not peer.peers.usable(1)
    cluster.world.run(STOPPING_PEER_AVOIDED_MS)
    assert peer.peers.connected(1)


def test_a_retry_is_applied_if_no_region_has_seen_its_first_attempt() -> None:
    cluster = outcome_cluster(6, "siblings", regions=("eu", "us"))
    assert kind_of(cluster.put(1, KEY, b"first", operation=7, repeated=True, age_ms=20_000)) == "done"
    assert cluster.values(1, KEY) == [b"first"]
