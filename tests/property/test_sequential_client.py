"""A sequential client gets the same replies as from Redis, whichever nodes it asks, and whichever one is cut off.

The nodes' clocks differ by up to two seconds, and each write may go to a node that has missed the last ones.
"""

from random import Random
from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.values.elements.changes import ADD, ADDED, ASSIGN, CLEAR, IF_ABSENT, REMOVE, Change
from quorate.values.elements.elements import COUNTER, HASH
from quorate.values.requests import ChangeElements, PutRequest
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.project.sampling import first_of
from tests.support.scenarios.element_changes import TIMEOUT_MS, read_value

FIELDS = (b"a", b"b")
COMMANDS = ("SET", "DEL", "INCRBY", "INCRBY", "HSET", "HSETNX", "HINCRBY", "HINCRBY", "HDEL", "replace")


def changes_of(command: str, name: bytes, number: int) -> tuple[Change, ...]:
    assign = Change(ASSIGN, HASH + name, b"%d" % number, IF_ABSENT if command == "HSETNX" else 0)
    return {
        "INCRBY": (Change(ADD, COUNTER, number),),
        "HINCRBY": (Change(ADD, HASH + name, number),),
        "HDEL": (Change(REMOVE, HASH + name),),
        "replace": (Change(CLEAR, HASH), assign),
    }.get(command, (assign,))


def redis(before: Any, command: str, name: bytes, number: int) -> tuple[Any, Any]:
    """Model one Redis command. Returns the new value (None, bytes or a dict) and the reply (None if not compared)."""
    if command in ("SET", "DEL"):
        return (b"%d" % number if command == "SET" else None), None
    if command == "replace":
        return {name: b"%d" % number}, None
    if before is not None and isinstance(before, dict) != (command != "INCRBY"):
        return before, "wrong type"
    if command == "INCRBY":
        return b"%d" % (int(before or 0) + number), int(before or 0) + number
    fields = dict(before or {})
    there = name in fields
    if command == "HDEL":
        fields.pop(name, None)
        return fields or None, int(there)
    if command == "HINCRBY":
        fields[name] = b"%d" % (int(fields.get(name, 0)) + number)
        return fields, int(fields[name])
    if command == "HSET" or not there:
        fields[name] = b"%d" % number
    return fields, not there


@pytest.mark.parametrize("seed", first_of(range(60), 8))
def test_a_sequential_client_gets_the_same_replies_as_from_redis(seed: int) -> None:
    rng = Random(seed)
    cluster = SmallCluster()
    for ports in cluster.ports.values():
        ports.skew_ms = rng.choice((0, 0, 5, -300, 300, 2_000))
    value, away = None, 0
    for _ in range(40):
        if rng.random() < 0.3:
            cluster.heal(introduced=True)
            away = rng.randrange(4)
            for other in {1, 2, 3} - {away} if away else ():
                cluster.cut(away, other)
        node = rng.choice([number for number in (1, 2, 3) if number != away])
        command, name, number = rng.choice(COMMANDS), rng.choice(FIELDS), rng.randrange(1, 9)
        if command in ("SET", "DEL"):
            request = PutRequest(b"b", b"k", b"%d" % number if command == "SET" else b"", delete=command == "DEL")
        else:
            request = ChangeElements(b"b", b"k", changes_of(command, name, number))
        result = cluster.call(lambda reply: cluster.coordinate(node, request, reply, TIMEOUT_MS))  # noqa: B023
        if isinstance(result, Failure) and result.kind == "unavailable":
            continue  # The connection was lost in the midst of a read, and nothing was done.
        value, expected = redis(value, command, name, number)
        answer = result.kind if isinstance(result, Failure) else result.outcomes[-1] if result.outcomes else None
        if command in ("HSET", "HSETNX"):
            answer = answer if isinstance(answer, str) else answer == ADDED
        assert expected is None or answer == expected
        cluster.world.run(rng.choice((0, 0, 1, 20)))
    cluster.heal(introduced=True)
    cluster.world.run(3_000)
    assert [read_value(cluster, number) for number in (1, 2, 3)] == [value] * 3
