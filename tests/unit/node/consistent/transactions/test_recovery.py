"""Transactions whose coordinator dies or stalls, and how later requests resolve their intents."""

from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.base.limits import COMMIT_RECORD_KEPT_MS
from quorate.values.request_parts import step_of
from quorate.values.requests import WriteRequest
from quorate.values.step_types import Apply, Commit, Forget, Prepare
from tests.support.clusters.transaction_cluster import TRANSFER, TransactionCluster
from tests.support.scenarios.planted_bugs import caught

NOTHING, BOTH = [None, None], [b"-3", b"3"]
STEPS_WITH_OUTCOMES = [(Prepare, NOTHING), (Commit, NOTHING), (Apply, BOTH), (Forget, BOTH)]


@pytest.fixture
def cluster() -> TransactionCluster:
    return TransactionCluster()


@pytest.mark.parametrize("coordinator", [1, 2, 3])
@pytest.mark.parametrize(("step", "values"), STEPS_WITH_OUTCOMES)
def test_the_keys_of_a_dead_coordinator_are_usable_immediately(
    cluster: TransactionCluster, coordinator: int, step: int, values: list[Any]
) -> None:
    cluster.interrupt(coordinator, step)
    client, began_ms = cluster.client(coordinator % 3 + 1), cluster.world.now_ms
    assert [client.call("GET", key) for key in ("c:y", "b:x")] == values[::-1]
    assert client.multi(TRANSFER) == ([-6, 6] if values == BOTH else [-3, 3])
    assert cluster.world.now_ms - began_ms < 500


@pytest.mark.parametrize(("step", "values"), STEPS_WITH_OUTCOMES)
def test_intents_and_commit_records_are_cleaned_up_in_the_background(
    cluster: TransactionCluster, step: int, values: list[Any]
) -> None:
    cluster.interrupt(1, step)
    cluster.world.run(2_100)
    assert not [pending for pending in cluster.pending() if pending.intent]
    cluster.world.run(COMMIT_RECORD_KEPT_MS + 1_000)
    assert not cluster.pending()
    assert cluster.client(2).call("MGET", "b:x", "c:y") == values


@pytest.mark.parametrize("command", [["DEL", "b:x"], ["PEXPIRE", "b:x", 1], ["SET", "b:x", "other"]])
def test_a_commit_record_survives_writes_to_the_primary_key(cluster: TransactionCluster, command: list[Any]) -> None:
    cluster.interrupt(1, Apply)
    client = cluster.client(2)
    client.call(*command)
    cluster.world.run(5)
    client.call("GET", "b:x")
    assert client.call("GET", "c:y") == b"3"


@pytest.mark.parametrize("primary", [[], [["SET", "b:x", 0, "EX", 100]], [["INCRBY", "b:x", 0]]])
def test_a_stalled_commit_that_was_aborted_is_not_applied(cluster: TransactionCluster, primary: list[Any]) -> None:
    slow, other = cluster.client(1), cluster.client(2)
    other.multi(primary)
    kept = cluster.stop_before(1, Commit)
    slow.send_multi(TRANSFER)
    cluster.run_until(lambda: bool(kept))
    assert other.call("GET", "c:y") is None
    assert other.call("INCRBY", "c:y", 100) == 100
    assert other.call("GET", "b:x") == (b"0" if primary else None)
    kept.pop()()
    cluster.run_until(lambda: bool(kept))
    kept.pop()()
    assert slow.reply() == [-3, 103]
    assert (other.call("TTL", "b:x") > 0) == any("EX" in one for one in primary)


def test_a_read_does_not_abort_a_stalled_commit(cluster: TransactionCluster) -> None:
    slow, other = cluster.client(1), cluster.client(2)
    kept = cluster.stop_before(1, Commit)
    slow.send_multi(TRANSFER)
    cluster.run_until(lambda: bool(kept))
    for _ in range(8):
        assert other.call("MGET", "b:x", "c:y") == NOTHING
        cluster.world.run(100)
    kept.pop()()
    assert slow.reply() == [-3, 3]


@pytest.mark.parametrize("arrives", [False, True])
def test_a_transaction_is_applied_once_if_its_commit_step_gets_no_answer(
    cluster: TransactionCluster, arrives: bool
) -> None:
    put, lost, unknown = cluster.nodes[1].put, list[WriteRequest](), Failure("unknown", "no answer")

    def lose_first_commit(request: WriteRequest, reply: Any) -> None:
        if lost or type(step_of(request)) is not Commit:
            put(request, reply)
            return
        lost.append(request)
        put(request, lambda _: reply(unknown)) if arrives else reply(unknown)

    cluster.use_intents(1)
    cluster.send_steps_by(1, lose_first_commit)
    assert cluster.client(1).multi(TRANSFER) == [-3, 3]
    cluster.call(lambda reply: put(lost[0], reply))
    assert cluster.client(2).call("MGET", "b:x", "c:y") == BOTH


@pytest.mark.parametrize(("step", "names"), [(Commit, [b"c:{t}old"]), (Apply, [b"c:{t}new"])])
def test_listings_show_an_interrupted_transaction_only_if_it_committed(
    cluster: TransactionCluster, step: int, names: list[bytes]
) -> None:
    cluster.client(2).call("SET", "c:{t}old", 1)
    cluster.interrupt(1, step, [["SET", "b:x", 1], ["RENAME", "c:{t}old", "c:{t}new"]])
    assert cluster.client(2).call("KEYS", "c:{t}*") == names


def test_tombstones_with_an_intent_or_a_commit_record_are_not_collected(cluster: TransactionCluster) -> None:
    cluster.client(1).call("MSET", "b:x", 1, "c:y", 1)
    cluster.client(1).call("DEL", "c:y")
    cluster.world.run(100)
    kept = cluster.stop_before(1, Apply)
    cluster.client(1).multi([["DEL", "b:x"], ["SET", "c:y", 2]])
    assert kept
    cluster.apply_tails()
    node, far_ms = cluster.nodes[2], 1 << 50
    entries = [(key, node.storage.consensus_records.held(key).digest) for key in node.storage.consensus_records.open]
    assert len(entries) == 2
    assert node.upkeep.collector._confirmable(entries, far_ms) == node.upkeep.collector._remove(entries, far_ms) == []


def test_an_interrupted_transaction_keeps_the_ttl_of_a_hash(cluster: TransactionCluster) -> None:
    client = cluster.client(2)
    client.multi([["HSET", "c:h", "f", 1], ["PEXPIRE", "c:h", 200]])
    cluster.interrupt(1, Apply, [["SET", "b:x", 1], ["HSET", "c:h", "g", 2]])
    cluster.world.run(300)
    assert client.call("MGET", "b:x") == [b"1"] and client.call("EXISTS", "c:h") == 0


@pytest.mark.sample(2)
@pytest.mark.parametrize("bucket", ["b", "c"])
@pytest.mark.parametrize(("step", "values"), STEPS_WITH_OUTCOMES[1:3])
def test_a_bucket_conversion_finishes_open_transactions_first(
    cluster: TransactionCluster, bucket: str, step: int, values: list[Any]
) -> None:
    kept, client = cluster.stop_before(1, step), cluster.client(2)
    client.call("MSET", "b:data", 1, "c:data", 1)
    cluster.client(1).send_multi(TRANSFER)
    cluster.run_until(lambda: bool(kept))
    client.call("KV.BUCKET", bucket, "conflicts=siblings")
    cluster.run_until(
        lambda: not any(node.bucket_properties(bucket.encode()).uses_consensus for node in cluster.nodes.values())
    )
    assert client.call("MGET", "b:x", "c:y") == values


def test_a_commit_record_survives_the_next_transaction_with_the_same_primary_key(cluster: TransactionCluster) -> None:
    cluster.interrupt(1, Apply)
    cluster.use_intents(2)
    assert cluster.client(2).multi([("DECRBY", "b:x", 1), ("INCRBY", "c:z", 1)]) == [-4, 1]
    assert cluster.client(2).call("GET", "c:y") == b"3"


def test_a_write_is_ordered_after_a_committed_transactions_pending_write_to_its_key(
    cluster: TransactionCluster,
) -> None:
    cluster.interrupt(1, Apply)
    assert cluster.client(2).call("INCR", "c:y") == 4


@pytest.mark.sources
def test_each_recovery_scenario_catches_its_planted_bug() -> None:
    with caught("a-commit-replaces-earlier-marks"):
        test_a_commit_record_survives_the_next_transaction_with_the_same_primary_key(TransactionCluster())
    with caught("writes-ignore-intents"):
        test_a_write_is_ordered_after_a_committed_transactions_pending_write_to_its_key(TransactionCluster())
    with caught("reads-ignore-intents"):
        test_the_keys_of_a_dead_coordinator_are_usable_immediately(TransactionCluster(), 1, Apply, BOTH)
    with caught("an-abort-does-not-write-the-primary"):
        test_a_stalled_commit_that_was_aborted_is_not_applied(TransactionCluster(), [])
