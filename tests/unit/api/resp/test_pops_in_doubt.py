"""A pop whose node is cut off during its write neither repeats nor loses the element."""

from typing import Any

import pytest

from quorate.base import limits
from quorate.node.consistent.transactions.program_batches import ProgramBatches
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.protocols.cluster_client import ClusterClient
from tests.unit.api.resp.outages import KEY, Outage

POP_FROM_ONE_KEY = ("BLPOP", KEY, 0)
POP_FROM_TWO_KEYS = ("BLPOP", "b:empty", KEY, 0)
BLOCKING_MOVE = ("BLMOVE", KEY, "b:work", "LEFT", "LEFT", 0)


@pytest.fixture(autouse=True, params=["at the leader", "at the client's node"])
def place(request, monkeypatch):
    """Selects whether pops run at the leader of their keys' replica group."""
    if request.param != "at the leader":
        monkeypatch.setattr(ProgramBatches, "group_for", lambda self, keys: ())


def start_pop_in_outage(
    pop: tuple[Any, ...], done: bool, *before: str
) -> tuple[TransactionCluster, ClusterClient, Outage]:
    cluster = TransactionCluster()
    # With a tombstone in its first key, a pop needs only one request.
    for command in ("SET b:empty 1", "DEL b:empty", *(before or [f"RPUSH {KEY} job"])):
        cluster.client(2).call(*command.split())
    worker, outage = cluster.client(1), Outage(cluster, done)
    worker.send(pop)
    cluster.run_until(lambda: outage.commit is not None)
    return cluster, worker, outage


@pytest.mark.sample(2)
@pytest.mark.parametrize("pop", [POP_FROM_ONE_KEY, POP_FROM_TWO_KEYS, BLOCKING_MOVE])
@pytest.mark.parametrize("done", [False, True])
def test_an_element_popped_during_a_long_outage_is_delivered_exactly_once(pop: tuple[Any, ...], done: bool) -> None:
    cluster, worker, outage = start_pop_in_outage(pop, done)
    other = cluster.client(2)
    worker.hang_up()
    cluster.world.run(limits.COMMIT_RECORD_KEPT_MS + 3_000)
    assert not cluster.pending()
    version = cluster.nodes[1].view.version
    for ttl in (100, 200, 300):
        other.call("KV.BUCKET", "other", f"ttl={ttl}")
    cluster.run_until(lambda: cluster.nodes[1].view.version >= version + 3)
    delivered = [other.call("LPOP", KEY)]
    outage.end()
    cluster.run_until(lambda: not cluster.server(1).pops_in_flight)
    delivered += [other.call("LPOP", key) for key in (KEY, KEY, "b:work")]
    assert delivered == ([None, b"job", None, None] if done else [b"job", None, None, None])


@pytest.mark.parametrize("pop", [POP_FROM_ONE_KEY, POP_FROM_TWO_KEYS])
def test_a_pop_that_arrives_after_its_client_has_left_removes_nothing(pop: tuple[Any, ...]) -> None:
    cluster, worker, outage = start_pop_in_outage(pop, done=False)
    worker.hang_up()
    outage.end()
    cluster.run_until(lambda: not cluster.server(1).pops_in_flight)
    cluster.call(lambda reply: cluster.nodes[1].put(outage.commit, reply))
    assert cluster.client(2).call("LRANGE", KEY, 0, -1) == [b"job"]


def test_a_popped_element_is_put_back_if_its_client_was_told_that_the_outcome_is_unknown(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "REQUEUE_MS_MAX", 500)
    cluster, worker, outage = start_pop_in_outage(POP_FROM_ONE_KEY, done=True)
    assert str(worker.reply()).startswith("UNKNOWN")
    outage.end()
    cluster.run_until(lambda: not cluster.server(1).pops_in_flight)
    assert worker.call("LRANGE", KEY, 0, -1) == [b"job"]


def test_a_node_that_gives_up_on_a_pop_does_not_duplicate_the_element(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "REQUEUE_MS_MAX", 500)
    monkeypatch.setattr(limits, "ABANDONED_POP_MS_MAX", 1_000)
    cluster, worker, outage = start_pop_in_outage(POP_FROM_ONE_KEY, done=False)
    worker.hang_up()
    assert cluster.client(2).call("LPOP", KEY) == b"job"
    cluster.world.run(1_800)
    outage.end()
    cluster.run_until(lambda: not cluster.server(1).pops_in_flight)
    assert cluster.client(2).call("LLEN", KEY) == 0


PLAIN_POPS = {
    f"LPOP {KEY}": f"RPUSH {KEY} job",
    f"RPOP {KEY} 2": f"RPUSH {KEY} job",
    f"LMPOP 2 b:empty {KEY} LEFT": f"RPUSH {KEY} job",
    f"LMOVE {KEY} b:work LEFT LEFT": f"RPUSH {KEY} job",
    f"SPOP {KEY}": f"SADD {KEY} job",
    f"ZPOPMIN {KEY}": f"ZADD {KEY} 1 job",
    f"ZMPOP 2 b:empty {KEY} MAX": f"ZADD {KEY} 1 job",
}


@pytest.mark.sample(2)
@pytest.mark.parametrize("pop", PLAIN_POPS)
@pytest.mark.parametrize("done", [False, True])
def test_a_non_blocking_pop_waits_until_its_outcome_is_known(pop: str, done: bool) -> None:
    cluster, worker, outage = start_pop_in_outage(tuple(pop.split()), done, PLAIN_POPS[pop])
    cluster.world.run(3_000)
    assert not worker.has_reply()
    outage.end()
    assert "'job'" in str(worker.reply())
    assert worker.call("EXISTS", KEY) == 0


@pytest.mark.sample(2)
@pytest.mark.parametrize("pop", PLAIN_POPS)
@pytest.mark.parametrize("done", [False, True])
@pytest.mark.parametrize("end", ["reset", "close", "time limit"])
def test_a_pop_whose_client_has_stopped_waiting_leaves_the_key_unchanged(
    pop: str, done: bool, end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "REQUEUE_MS_MAX", 2_000)
    cluster, worker, outage = start_pop_in_outage(tuple(pop.split()), done, PLAIN_POPS[pop], f"EXPIRE {KEY} 1000")
    cluster.world.run(1_000)
    if end == "time limit":
        assert str(worker.reply()).startswith("UNKNOWN")
    else:
        worker.hang_up() if end == "reset" else worker.close_its_side()
    cluster.world.run(3_000)
    outage.end()
    cluster.run_until(lambda: not cluster.server(1).pops_in_flight)
    other = cluster.client(2)
    assert 0 < other.call("TTL", KEY) <= 1_000 and other.call("EXISTS", "b:work") == 0
    assert "'job'" in str(other.call(*pop.split())) and other.call("EXISTS", KEY) == 0


def test_a_client_that_half_closes_its_connection_after_a_pop_still_gets_the_element() -> None:
    worker = TransactionCluster().client(1)
    worker.call("RPUSH", KEY, "job")
    worker.send(("LPOP", KEY))
    worker.close_its_side()
    assert worker.reply() == b"job"


@pytest.mark.sample(1)
@pytest.mark.parametrize("pop", ["LPOP", "RPOP"])
def test_many_undelivered_elements_are_put_back_in_order(pop: str) -> None:
    jobs = [b"%d" % number for number in range(200)]
    cluster, worker, outage = start_pop_in_outage((pop, KEY, 150), True, f"RPUSH {KEY} {b' '.join(jobs).decode()}")
    worker.hang_up()
    outage.end()
    cluster.run_until(lambda: not cluster.server(1).pops_in_flight)
    assert cluster.client(2).call("LRANGE", KEY, 0, -1) == jobs


def test_undelivered_stream_entries_return_to_their_consumer_group() -> None:
    read = ("XREADGROUP", "GROUP", "g", "c", "NOACK", "STREAMS", KEY, ">")
    cluster, worker, outage = start_pop_in_outage(read, True, f"XADD {KEY} 1-1 name job", f"XGROUP CREATE {KEY} g 0")
    worker.hang_up()
    outage.end()
    cluster.run_until(lambda: not cluster.server(1).pops_in_flight)
    assert "'job'" in str(cluster.client(2).call(*read))


@pytest.mark.parametrize("done", [False, True])
def test_getdel_waits_until_its_outcome_is_known(done: bool) -> None:
    cluster, worker, outage = start_pop_in_outage(("GETDEL", KEY), done, f"SET {KEY} job")
    cluster.world.run(limits.COMMIT_RECORD_KEPT_MS + 3_000)
    assert not worker.has_reply()
    outage.end()
    assert worker.reply() == b"job" and worker.call("EXISTS", KEY) == 0


@pytest.mark.slow
def test_repeated_getdels_drain_a_busy_counter_exactly() -> None:
    cluster = TransactionCluster()
    for at_ms in range(600):
        cluster.world.at(at_ms, lambda node=1 + at_ms % 3: cluster.client(node).send(("INCR", KEY)))
    drain = cluster.client(2)
    cluster.world.run(10)
    drained = [int(drain.call("GETDEL", KEY)) for _ in range(10)]
    cluster.world.run(1_000)
    assert sum(drained) + int(drain.call("GET", KEY)) == 600


POP_AND_COUNT = "redis.call('INCR', KEYS[2]) return redis.call('LPOP', KEYS[1])"
TRANSACTIONS_WITH_POPS = {
    "one key": [("MULTI",), ("LPOP", KEY), ("LLEN", KEY), ("EXEC",)],
    "two keys": [("MULTI",), ("LPOP", KEY), ("INCR", "b:count"), ("EXEC",)],
    "watched": [("WATCH", KEY), ("MULTI",), ("LPOP", KEY), ("INCR", "b:count"), ("EXEC",)],
    "script": [("EVAL", POP_AND_COUNT, 2, KEY, "b:count")],
}


@pytest.mark.sample(2)
@pytest.mark.parametrize("name", TRANSACTIONS_WITH_POPS)
@pytest.mark.parametrize("done", [False, True])
def test_a_transaction_that_pops_waits_for_its_outcome_and_runs_once(name: str, done: bool) -> None:
    cluster = TransactionCluster()
    other = cluster.client(2)
    other.call("RPUSH", KEY, "job", "next")
    worker, outage = cluster.client(1), Outage(cluster, done)
    worker.send(*TRANSACTIONS_WITH_POPS[name])
    cluster.world.run(limits.COMMIT_RECORD_KEPT_MS + 3_000)
    assert not worker.has_reply() and not cluster.pending()
    outage.end()
    assert "'job'" in str(worker.reply())
    assert other.call("LRANGE", KEY, 0, -1) == [b"next"]
    assert other.call("GET", "b:count") == (None if name == "one key" else b"1")


@pytest.mark.parametrize("done", [False, True])
@pytest.mark.parametrize("outage_ms", [2_000, limits.ISOLATED_MS_MAX + 2_000])
def test_a_transaction_without_a_pop_stops_waiting_at_its_time_limit(done: bool, outage_ms: int) -> None:
    cluster = TransactionCluster()
    worker, outage = cluster.client(1), Outage(cluster, done)
    worker.send(("EVAL", "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])", 2, "b:one", "b:two"))
    cluster.world.run(outage_ms)
    outage.end()
    if outage_ms < limits.ISOLATED_MS_MAX:
        assert worker.reply() == 1
    else:
        assert str(worker.reply()).startswith("UNKNOWN")
    assert worker.call("MGET", "b:one", "b:two") == [b"1" if done or outage_ms < limits.ISOLATED_MS_MAX else None] * 2


def test_a_watch_still_detects_a_change_after_an_outage() -> None:
    cluster = TransactionCluster()
    other = cluster.client(2)
    other.call("RPUSH", KEY, "job", "next")
    worker, outage = cluster.client(1), Outage(cluster, done=False)
    worker.send(*TRANSACTIONS_WITH_POPS["watched"])
    cluster.world.run(8_000)
    assert other.call("LPOP", KEY) == b"job"
    outage.end()
    assert worker.reply() is None and other.call("LLEN", KEY) == 1


def test_a_transaction_with_an_unknown_outcome_is_not_repeated_after_its_client_disconnects() -> None:
    cluster, worker, outage = start_pop_in_outage(("EVAL", POP_AND_COUNT, 2, KEY, "b:count"), done=False)
    cluster.world.run(8_000)
    worker.close_its_side()
    outage.end()
    cluster.run_until(lambda: not cluster.server(1).pops_in_flight)
    assert cluster.client(2).call("LRANGE", KEY, 0, -1) == [b"job"]


def test_a_pop_waits_through_a_stall_of_the_other_replicas() -> None:
    cluster = TransactionCluster()
    first, *others = cluster.preference_list(b"jobs")[0]
    worker = cluster.client(first)
    worker.call("RPUSH", KEY, "job", "next")
    cluster.muted.update(others)
    worker.send(("LPOP", KEY))
    cluster.world.run(2_000)
    assert str(cluster.client(first).call("LLEN", KEY)).startswith("UNAVAILABLE") and not worker.has_reply()
    cluster.muted.clear()
    assert worker.reply() == b"job"
    assert worker.call("LRANGE", KEY, 0, -1) == [b"next"]


def test_a_pop_replies_unknown_if_the_outage_outlasts_its_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "REQUEUE_MS_MAX", 2_000)
    _, worker, _ = start_pop_in_outage(("LPOP", KEY), done=True)
    assert str(worker.reply()).startswith("UNKNOWN")
