"""Commands on one key in a pipeline took effect in the wrong order: `DEL k`, `SET k v` left no value.

A connection started each command as soon as it had arrived, and put only the replies in order. Here every command is
sent behind every other, and both must answer and leave what they do if their client waits for each reply.
"""

from __future__ import annotations

from itertools import product
from typing import Any

import pytest

from quorate.api.resp.server import RespServer
from tests.unit.resp_session import Session, command
from tests.unit.small_cluster import SmallCluster

MANY = " ".join(f"b:{{k}}other{number}" for number in range(70))
"""More than one command has in flight at once."""
COMMANDS = [
    "SET @ a",
    "SET @ b EX 100",
    "SET @ c KEEPTTL",
    "SET @ d GET",
    "GETSET @ e",
    "SETEX @ 200 f",
    f"MSET {MANY} @ g",
    f"DEL {MANY} @",
    "GETDEL @",
    "EXPIRE @ 300",
    "EXPIRE @ 0",
    "PERSIST @",
    "GETEX @ EX 400",
    "GET @",
    "MGET @ @",
    "TTL @",
    "KV.PUT @ h",
    "KV.DEL @",
]
LISTING = "SCAN 0 MATCH b:{k}key*"
"""Sees what was sent before it, and no change that comes later."""


class Client:
    """A connection to one node of a cluster."""

    def __init__(self, cluster: SmallCluster, node: int) -> None:
        self.cluster = cluster
        ports = cluster.ports[node]
        self.session = Session(server=RespServer(cluster.nodes[node], ports, ports))

    def send(self, *lines: str) -> list[Any]:
        """Send all at once; the replies."""
        self.session.connection.data_received(b"".join([command(*line.split()) for line in lines]))
        replies: list[Any] = []
        for _ in range(1_000):
            replies += self.session.replies()
            if len(replies) == len(lines):
                return replies
            self.cluster.world.run(1)
        raise AssertionError(f"no reply to some of {lines}: {replies}")


def shown(replies: list[Any], key: str) -> list[str]:
    """Without what differs between two keys: their names, and contexts."""
    return [str(reply).replace(key, "@") if len(str(reply)) < 30 else "..." for reply in replies]


@pytest.mark.parametrize(
    ("place", "conflicts"),
    [
        ("replica", "siblings"),
        ("elsewhere", "lww"),
        pytest.param("replica", "lww", marks=pytest.mark.slow),
        pytest.param("elsewhere", "siblings", marks=pytest.mark.slow),
    ],
)
def test_a_pipeline_does_what_its_commands_do_one_by_one(place: str, conflicts: str) -> None:
    cluster = SmallCluster(size=5)
    cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", {"conflicts": conflicts}, reply))
    cluster.world.run(20)
    homes, fallbacks = cluster.preference_list(b"{k}")
    cluster.delay_ms[homes[0]] = 4
    client = Client(cluster, homes[1] if place == "replica" else fallbacks[0])
    wrong = []
    for number, (first, second) in enumerate(product(COMMANDS, [*COMMANDS, LISTING])):
        outcomes = []
        for pipelined in (False, True):
            key = f"b:{{k}}key{number}{'p' if pipelined else 's'}"
            client.send(f"SET {key} old EX 1000")
            lines = [first.replace("@", key), second.replace("@", key)]
            replies = client.send(*lines) if pipelined else client.send(lines[0]) + client.send(lines[1])
            outcomes.append(shown(replies + client.send(f"GET {key}") + client.send(f"TTL {key}"), key))
            client.send(f"DEL {MANY} {key}" if MANY in first + second else f"DEL {key}")
        if outcomes[0] != outcomes[1]:
            wrong.append((first[:20], second[:20], *outcomes))
    assert wrong == []
