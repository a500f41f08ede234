"""A script that uses an undeclared key runs again with that key, and with the keys that were already read."""

import pytest

from quorate.base import limits
from quorate.dynamo.quorum.messages import Read
from tests.support.clusters.transaction_cluster import TRANSFER, TransactionCluster

_SUM_SCRIPT = """
local sum = tonumber(redis.call('GET', KEYS[1]))
for number = 1, tonumber(ARGV[1]) do assert(redis.call('GET', 'b:' .. number)) end
sum = sum + redis.call('GET', 'c:y')
if ARGV[2] == 'writes' then redis.call('SET', 'b:sum', sum) end
return sum
"""
_SET_NUMBER_COMMANDS = [("SET", f"b:{number}", 1) for number in range(1, 41)]
"""Commands that store numbers. Without speculative reads, each of their keys makes the script run again."""


def test_each_undeclared_key_is_read_once() -> None:
    cluster = TransactionCluster()
    cluster.run_here(1)
    cluster.nodes[1].transactions().read_speculatively = lambda key: None  # This makes each read a message.
    client = cluster.client(1)
    client.multi([*TRANSFER, *_SET_NUMBER_COMMANDS])
    cluster.world.run(2_000)
    cluster.sent.clear()
    assert client.call("EVAL", _SUM_SCRIPT, 1, "b:x", 20, "writes") == 0
    assert sum(isinstance(message, Read) for _, _, message in cluster.sent) == 20 + 3


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", ["reads", "writes"])
def test_a_rerun_script_never_sees_part_of_a_concurrent_transaction(kind: str) -> None:
    cluster = TransactionCluster()
    client, other = cluster.client(1), cluster.client(2)
    other.multi([*TRANSFER, *_SET_NUMBER_COMMANDS])
    cluster.world.run(2_000)
    # Node 1 has to ask the other nodes for each key, which takes time.
    cluster.run_here(1)
    cluster.nodes[1].transactions().read_speculatively = lambda key: None
    client.send(("EVAL", _SUM_SCRIPT, 1, "b:x", 40, kind))
    cluster.world.run(10)
    assert other.multi(TRANSFER) == [-6, 6]
    assert not client.has_reply()
    assert client.reply() == 0
    assert client.call("GET", "b:sum") == (b"0" if kind == "writes" else None)


@pytest.mark.parametrize("turn_ms", [5, -1], ids=["one group", "a group that is divided"])
def test_keys_of_other_clients_do_not_count_towards_a_scripts_limit(
    monkeypatch: pytest.MonkeyPatch, turn_ms: int
) -> None:
    """Scripts that declare the same keys share a commit group. Together they use more keys than one script may."""
    monkeypatch.setattr(limits, "TRANSACTION_KEYS_MAX_DEFAULT", 8)
    monkeypatch.setattr(limits, "ISOLATED_STEP_MS", turn_ms)
    script = "for number = 1, 6 do redis.call('INCR', ARGV[1] .. number) end return redis.call('INCR', KEYS[1])"
    cluster = TransactionCluster()
    clients = [cluster.client(1) for _ in range(4)]
    for number, client in enumerate(clients):
        client.send(("EVAL", script, 1, "b:x", f"b:{number}-"))
    assert {client.reply() for client in clients} == {1, 2, 3, 4}
