"""A transaction edits large collections in place. Its commands must behave as they do outside a transaction."""

from random import Random
from typing import Any

import pytest

from quorate.data.workspaces.element_list import ELEMENTS_MIN
from quorate.values.consensus.next_values import ConsensusValue
from tests.support.clusters.transaction_cluster import TransactionCluster

COMMANDS_BY_TYPE = {
    "list": ("RPUSH k N", "LPUSH k N|LPOP k|RPOP k 2|LLEN k|LSET k 1 N|LTRIM k 1 -1|LREM k 1 N|SADD k N|LRANGE k 0 -1"),
    "hash": ("HSET k N 1", "HDEL k N N|HINCRBY k N 2|HSETNX k N x|HGET k N|EXPIRE k 99|PERSIST k|TTL k|HGETALL k"),
    "sorted set": ("ZADD k N N", "ZREM k N|ZINCRBY k 2 N|ZADD k GT N N|ZPOPMIN k|INCR k|ZRANGE k 0 -1 WITHSCORES"),
}


def fill_in_template(pattern: str, key: str, random: Random) -> list[Any]:
    return [{"k": key, "N": random.randrange(4 * ELEMENTS_MIN)}.get(word, word) for word in pattern.split()]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("family", COMMANDS_BY_TYPE)
def test_commands_on_large_collections_behave_in_a_transaction_as_they_do_alone(family: str) -> None:
    fill, others = COMMANDS_BY_TYPE[family][0], COMMANDS_BY_TYPE[family][1].split("|")
    patterns = [fill] * 2 * ELEMENTS_MIN + Random(1).choices([fill, *others], k=150)
    client, outcomes = TransactionCluster().client(1), []
    for key in ("b:alone", "b:together"):
        random = Random(2)
        commands = [fill_in_template(pattern, key, random) for pattern in patterns]
        replies = [client.call(*one) for one in commands] if key == "b:alone" else client.multi(commands)
        outcomes.append(
            [*map(str, replies), client.call(*fill_in_template(others[-1], key, random)), client.call("TTL", key) > 0]
        )
    ttls = [at for at, pattern in enumerate(patterns) if pattern == "TTL k"]
    alone, together = ([one for at, one in enumerate(found) if at not in ttls] for found in outcomes)
    assert alone == together


def test_a_stopped_script_leaves_a_large_collection_unchanged(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.api.resp.scripting.sandbox.LONG_SCRIPT_MS_MAX", 20)
    client = TransactionCluster().client(1)
    stopped = ["EVAL", "redis.call('LPOP', KEYS[1], 5) while true do end", 1, "b:k"]
    pushes = [["RPUSH", "b:k", at] for at in range(2 * ELEMENTS_MIN)]
    assert client.multi([*pushes, stopped, ["LINDEX", "b:k", 0]])[-1] == b"0"
    assert client.call("LLEN", "b:k") == len(pushes)


@pytest.mark.sources
@pytest.mark.sample(1)
@pytest.mark.parametrize("pattern", ["RPUSH b:k {}", "SADD b:k {}", "HINCRBY b:k {} 1", "ZADD b:k 1 {}"])
def test_the_work_of_a_command_does_not_grow_with_the_collection(pattern: str, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: list[int] = []

    def counted(next_event: Any, clock: Any, key: bytes, record: Any, *others: Any) -> ConsensusValue:
        sizes.append(0 if record is None else len(record.elements))
        return ConsensusValue(next_event, clock, key, record, *others)

    monkeypatch.setattr("quorate.data.workspaces.workspace.ConsensusValue", counted)
    cluster = TransactionCluster()
    cluster.run_here(1)
    cluster.client(1).multi([pattern.format(at).split() for at in range(10 * ELEMENTS_MIN)])
    assert max(sizes) <= ELEMENTS_MIN + 1
