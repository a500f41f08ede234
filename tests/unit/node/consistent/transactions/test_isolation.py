"""Transactions on a healthy cluster: clients of different nodes use the same keys."""

from typing import Any

import pytest
from hiredis import ReplyError

from quorate.base import limits
from quorate.node.consistent.transactions.commit_records import FORGET_AFTER_MS
from tests.support.clusters.transaction_cluster import TRANSFER, TransactionCluster, rounds
from tests.support.protocols.cluster_client import ClusterClient


@pytest.fixture
def cluster() -> TransactionCluster:
    return TransactionCluster()


@pytest.mark.slow
@pytest.mark.parametrize("at_leader", [True, False])
def test_contending_transfers_all_succeed_and_no_reader_sees_a_partial_one(cluster, at_leader) -> None:
    if not at_leader:
        cluster.run_here(1, 2, 3)
    transfer = [["MULTI"], *TRANSFER, ["EXEC"]]
    read, read_in_multi = [["MGET", "b:x", "c:y"]], [["MULTI"], ["GET", "c:y"], ["GET", "b:x"], ["EXEC"]]
    replies = rounds(cluster, 20, *[transfer] * 6, read, read_in_multi)
    assert {sum(int(value or 0) for value in pair) for found in replies for pair in found} == {0}
    assert sorted(pair[1] for found in replies[:6] for pair in found) == list(range(3, 363, 3))
    cluster.world.run(FORGET_AFTER_MS + 1_000)
    assert not cluster.pending()
    assert cluster.counter("transaction_commits") == 160
    assert bool(cluster.counter("transaction_retries")) != at_leader


@pytest.mark.slow
def test_transactions_and_plain_writes_do_not_starve_each_other(cluster: TransactionCluster) -> None:
    plain = [[["INCR", key]] for key in ("b:x", "c:y") for _ in range(3)]
    rounds(cluster, 30, *plain, *[[["MULTI"], *TRANSFER, ["EXEC"]]] * 3, [["MGET", "b:x", "c:y"]])
    assert cluster.client(1).call("MGET", "b:x", "c:y") == [b"%d" % (90 - 270), b"%d" % (90 + 270)]


@pytest.mark.extended
def test_jobs_moved_between_lists_are_neither_lost_nor_duplicated() -> None:
    cluster = TransactionCluster()
    cluster.client(1).call("RPUSH", "b:todo", *range(45))
    replies = rounds(cluster, 15, *[[["RPOPLPUSH", "b:todo", "c:doing"]]] * 3)
    jobs = sorted(b"%d" % job for job in range(45))
    assert sorted(job for found in replies for job in found) == jobs
    assert sorted(cluster.client(2).call("LRANGE", "c:doing", 0, -1)) == jobs


@pytest.mark.extended
def test_blocking_pops_on_several_keys_take_each_element_once(cluster: TransactionCluster) -> None:
    cluster.client(1).multi([["RPUSH", "b:high", *range(10)], ["RPUSH", "c:low", *range(10, 30)]])
    replies = rounds(cluster, 5, *[[["BLPOP", "b:high", "c:low", 0]]] * 6)
    taken = [[int(element) for _, element in found] for found in replies]
    assert sorted(element for found in taken for element in found) == list(range(30))
    assert all(found == sorted(found) for found in taken)


@pytest.mark.slow
@pytest.mark.parametrize("run_here", [(), (1,), (1, 2, 3)])
def test_no_client_sees_a_partly_applied_multi_key_command(cluster, run_here) -> None:
    cluster.run_here(*run_here)
    keys = ["b:1", "b:2", "c:3"]
    writers = [[["MSET", *[word for key in keys for word in (key, value)]]] for value in "pq"]
    taken = [["MSETNX", *[word for key in keys for word in (key, "r")]]]
    *_, deleted, counted, read = rounds(
        cluster, 25, *writers, taken, [["DEL", *keys]], [["EXISTS", *keys]], [["MGET", *keys]]
    )
    counts = set(deleted) | set(counted)
    assert counts - {0} == {3}
    if run_here:  # At the leader, the commands keep one order, and never find the keys absent.
        assert 0 in counts
    assert all(len(set(values)) == 1 for values in read)


@pytest.mark.slow
def test_a_moved_value_is_always_in_exactly_one_place(cluster: TransactionCluster) -> None:
    cluster.client(1).multi([["SADD", "b:s", "m"], ["SET", "b:k", "v"]])
    there_and_back = [["SMOVE", "b:s", "c:s", "m"], ["SMOVE", "c:s", "b:s", "m"]]
    renamed = [["RENAME", "b:k", "c:k"], ["RENAMENX", "c:k", "b:k"]]
    *_, in_sets, in_keys = rounds(
        cluster, 20, there_and_back, there_and_back, renamed, [["EXISTS", "b:s", "c:s"]], [["EXISTS", "b:k", "c:k"]]
    )
    assert set(in_sets) == set(in_keys) == {1}


@pytest.mark.sample(1)
@pytest.mark.parametrize("exists", [False, True])
def test_exactly_one_of_two_clients_that_watch_each_others_keys_commits(
    cluster: TransactionCluster, exists: bool
) -> None:
    clients = [cluster.client(1), cluster.client(2)]
    for turn in range(10):
        keys = [f"b:{turn}", f"c:{turn}"]
        if exists:
            clients[0].call("MSET", keys[0], "free", keys[1], "free")
        for client in clients:
            client.call("WATCH", *keys)
        for client, key in zip(clients, keys, strict=True):
            client.send_multi([["SET", key, "taken"]])
        assert [client.reply() for client in clients].count(None) == 1


def test_a_key_that_a_transaction_only_reads_keeps_its_version(cluster: TransactionCluster) -> None:
    watcher, other = cluster.client(1), cluster.client(2)
    other.call("SET", "b:read", "v")
    watcher.call("WATCH", "b:read", "b:absent")
    assert other.multi([["GET", "b:read"], ["GET", "b:absent"], ["SET", "b:z", 1]]) == [b"v", None, b"OK"]
    assert watcher.multi([["SET", "c:k", 1]]) == [b"OK"]
    assert other.call("KEYS", "b:a*") == []


def test_the_expiry_of_a_watched_key_stops_the_transaction(cluster: TransactionCluster) -> None:
    client = cluster.client(1)
    client.call("SET", "b:lock", "mine", "PX", 100)
    client.call("WATCH", "b:lock")
    cluster.world.run(200)
    assert client.multi(TRANSFER) is None
    assert client.call("EXISTS", "b:x", "c:y") == 0


def test_a_write_in_a_transaction_keeps_its_ttl(cluster: TransactionCluster) -> None:
    client = cluster.client(1)
    client.multi([["SET", "b:a", 1], ["SET", "b:s", 1, "EX", 100], ["HSET", "b:h", "f", 1], ["EXPIRE", "b:h", 50]])
    client.multi([["SET", "b:a", 2], ["INCR", "b:s"], ["HSET", "b:h", "g", 2]])
    assert client.multi([["TTL", key] for key in ("b:a", "b:s", "b:h")]) == [-1, 100, 50]


def test_a_fast_coordinator_clock_does_not_expire_a_key_in_a_transaction(cluster: TransactionCluster) -> None:
    cluster.client(1).call("SET", "b:lock", "held", "PX", 1_000)
    ahead = cluster.preference_list(b"lock")[0][1]
    cluster.ports[ahead].skew_ms += 2_000
    assert cluster.client(ahead).multi([["SET", "b:lock", "mine", "NX"], ["GET", "b:lock"]]) == [None, b"held"]


def multi_between_incr_and_decr(client: ClusterClient, *commands: list[Any]) -> Any:
    return client.multi([["INCR", "b:k"], *commands, ["DECR", "b:k"]])


def test_commands_that_cannot_join_a_transaction_leave_the_others_isolated(cluster: TransactionCluster) -> None:
    extras = [["KEYS", "other:{t}*"], ["KV.GET", "b:k"]]
    jobs = [[["MULTI"], ["INCR", "b:k"], ["DECR", "b:k"], extra, ["EXEC"]] for extra in extras]
    jobs += [[["MULTI"], extra, ["INCR", "b:k"], ["DECR", "b:k"], ["EXEC"]] for extra in extras]
    replies = rounds(cluster, 5, *jobs)
    assert all(reply[:2] == [1, 0] for found in replies[:2] for reply in found)
    assert all(reply[1:] == [1, 0] for found in replies[2:] for reply in found)


def test_a_multi_is_refused_if_one_of_its_commands_cannot_run_inside_the_transaction(
    cluster: TransactionCluster,
) -> None:
    client = cluster.client(1)
    assert isinstance(multi_between_incr_and_decr(client, ["KV.GET", "b:k"]), ReplyError)
    assert isinstance(multi_between_incr_and_decr(client, ["FLUSHALL"]), ReplyError)
    client.call("WATCH", "b:k")
    assert isinstance(client.multi([["KV.PUT", "b:k", "v"]]), ReplyError)
    assert client.call("EXISTS", "b:k") == 0
    assert multi_between_incr_and_decr(client, ["KV.GET", "b:other"])[::2] == [1, 0]


def test_a_transaction_that_exceeds_a_limit_writes_nothing(
    cluster: TransactionCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "TRANSACTION_KEYS_MAX_DEFAULT", 5)
    monkeypatch.setattr(limits, "TRANSACTION_REPLIES_BYTES_MAX", 1_000)
    cluster.run_here(1)  # Bypass the leader, which would decline long before these limits.
    client, keys = cluster.client(1), [f"b:{at}" for at in range(6)]
    client.call("SET", "c:large", bytes(400))
    assert isinstance(client.multi([["SET", key, 1] for key in keys]), ReplyError)
    assert isinstance(client.multi([["SET", keys[0], 1], *[["GET", "c:large"]] * 3]), ReplyError)
    assert not any(client.call("EXISTS", key) for key in keys)


@pytest.mark.slow
def test_mget_and_del_still_work_with_more_keys_than_a_transaction_may_reserve(cluster: TransactionCluster) -> None:
    client, keys = cluster.client(1), [f"b:{at}" for at in range(limits.ATOMIC_COMMAND_KEYS_MAX + 1)]
    client.call("MSET", keys[0], 1, keys[-1], 2)
    assert client.call("MGET", *keys).count(None) == len(keys) - 2
    assert client.call("DEL", *keys) == 2
