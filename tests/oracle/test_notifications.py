"""Random commands publish the same keyspace events as in Redis."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from tests.oracle.episodes import shown
from tests.oracle.known import CONDITIONAL, LINES, REDIS_8
from tests.oracle.replies import Typed
from tests.oracle.sides import QuorateSide, RedisProcess, Side

REDIS = "redis-server-8"
pytestmark = [pytest.mark.foreign, pytest.mark.extended, pytest.mark.needs(REDIS)]

COMMANDS = 2_000
WITHOUT_A_CHANGE = {b"LTRIM", b"PFMERGE", b"SETBIT", b"BITFIELD", b"BITOP"}
"""If one of these changes nothing, only one of the two servers may publish an event."""


def events_of(writer: Side, subscriber: Side, *commands: list[bytes]) -> list[tuple[bytes, bytes]]:
    """Run the commands, and return their events as (name, key), without repetitions."""
    found: list[Any] = []
    for side, sent, marker in ((writer, commands, b"done"), (subscriber, (), b"end")):
        side.send([*sent, [b"ECHO", marker]])
        while marker not in found:
            found += side.receive(1)
    pushes = [one.content for one in found if isinstance(one, Typed) and one.content[:1] == [b"pmessage"]]
    return list(dict.fromkeys([(one[2].partition(b":")[2], one[3]) for one in pushes]))


def agree(command: list[bytes], expected: list[Any], seen: list[Any]) -> bool:
    name = command[0].upper()
    if name != b"XGROUP":  # Redis 8 creates a consumer earlier: even for a read or a claim that finds nothing.
        expected, seen = [[one for one in side if one[0] != b"xgroup-createconsumer"] for side in (expected, seen)]
    return seen == expected or (name in WITHOUT_A_CHANGE and not (seen and expected))


@pytest.mark.parametrize("how", ["always writable", "alone", "in MULTI"])
def test_commands_publish_the_events_of_redis(redis: RedisProcess, how: str, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("WARNING", "quorate.audit")
    random, ours = Random(how), QuorateSide(3, serialised=how != "always writable")
    theirs = (redis.connect(3), redis.connect(3))
    for side in (ours, theirs[1]):
        events_of(side, side, [b"CONFIG", b"SET", b"notify-keyspace-events", b"EA"], [b"PSUBSCRIBE", b"__keyevent*"])
    lines = LINES if how == "always writable" else [*LINES, *CONDITIONAL, *REDIS_8]
    names = set()
    for _ in range(COMMANDS):
        command = random.choice(lines).draw(random)
        sent = [[b"MULTI"], command, [b"EXISTS", b"k"], [b"EXEC"]] if how == "in MULTI" else [command]
        expected, seen = events_of(*theirs, *sent), events_of(ours, ours, *sent)
        names |= {name for name, _ in seen}
        assert agree(command, expected, seen), f"{shown(command)}: {expected} in Redis, but {seen}"
    for connection in theirs:
        connection.close()
    assert len(names) > 20
