"""Commands publish the same keyspace events as in Redis."""

from collections.abc import Callable, Iterator
from random import Random
from typing import Any

import pytest

from quorate.api.resp.commands import ALL_COMMANDS
from tests.oracle.episodes import as_cli_arguments
from tests.oracle.known import CONDITIONAL_LINES, REDIS_8, SUPPORTED_LINES
from tests.oracle.replies import TypedReply
from tests.oracle.sides import QuorateSide, RedisProcess, Side
from tests.support.protocols.command_examples import SET_UP, other_redis_writes

REDIS = "redis-server-8"
pytestmark = [pytest.mark.foreign, pytest.mark.extended, pytest.mark.needs(REDIS)]

COMMANDS = 3_000
MAY_PUBLISH_UNCHANGED = {b"LTRIM", b"PFMERGE", b"SETBIT", b"BITFIELD", b"BITOP"}
"""If one of these commands changes nothing, it is acceptable that one server publishes an event and the other does
not."""

Sides = Callable[..., tuple[Side, tuple[Side, Side]]]


def events_of(writer: Side, subscriber: Side, *commands: list[bytes]) -> list[tuple[bytes, bytes]]:
    """Run the commands, and return their events as (name, key)."""
    found: list[Any] = []
    for side, sent, marker in ((writer, commands, b"done"), (subscriber, (), b"end")):
        side.send([*sent, [b"ECHO", marker]])
        while marker not in found:
            found += side.receive(1)
    pushes = [one.content for one in found if isinstance(one, TypedReply) and one.content[:1] == [b"pmessage"]]
    return [(one[2].partition(b":")[2], one[3]) for one in pushes]


def events_match(command: list[bytes], expected: list[Any], seen: list[Any]) -> bool:
    name = command[0].upper()
    if name in (b"MSET", b"MSETNX"):  # A key that is named twice is written once.
        expected = list(dict.fromkeys(expected))
    if name != b"XGROUP":  # Redis 8 creates a consumer earlier: even for a read or a claim that finds nothing.
        expected, seen = [[one for one in side if one[0] != b"xgroup-createconsumer"] for side in (expected, seen)]
    if name == b"HSETEX" and [event for event, _ in expected] == [b"hset", b"hdel", b"del"] and not seen:
        return True  # Its TTL has passed, and the key was missing. Redis creates and deletes it, which changes nothing.
    return seen == expected or (name in MAY_PUBLISH_UNCHANGED and not (seen and expected))


@pytest.fixture
def sides(redis: RedisProcess, caplog: pytest.LogCaptureFixture) -> Iterator[Sides]:
    """Yield a function that returns a subscribed connection to Quorate, and a writer and a subscriber on Redis."""
    caplog.set_level("WARNING", "quorate.audit")
    theirs = (redis.connect(3), redis.connect(3))

    def subscribe(uses_consensus: bool) -> tuple[Side, tuple[Side, Side]]:
        ours, turn_on = QuorateSide(3, uses_consensus), [b"CONFIG", b"SET", b"notify-keyspace-events", b"EA"]
        for side in (ours, theirs[1]):
            events_of(side, side, turn_on, [b"PSUBSCRIBE", b"__keyevent*"])
        return ours, theirs

    yield subscribe
    for connection in theirs:
        connection.close()


@pytest.mark.parametrize("how", ["always writable", "alone", "in MULTI"])
def test_random_commands_publish_the_same_events_as_redis(sides: Sides, how: str) -> None:
    random, (ours, theirs) = Random(how), sides(uses_consensus=how != "always writable")
    lines = SUPPORTED_LINES if how == "always writable" else [*SUPPORTED_LINES, *CONDITIONAL_LINES, *REDIS_8]
    names = set()
    for _ in range(COMMANDS):
        command = random.choice(lines).draw(random)
        sent = [[b"MULTI"], command, [b"EXISTS", b"k"], [b"EXEC"]] if how == "in MULTI" else [command]
        expected, seen = events_of(*theirs, *sent), events_of(ours, ours, *sent)
        names |= {name for name, _ in seen}
        assert events_match(command, expected, seen), f"{as_cli_arguments(command)}: {expected} in Redis, but {seen}"
    assert len(names) > 20


WRITE_SCENARIO = """
SET s 1; SETEX s 900 2; PERSIST s; PSETEX s 900000 3; GETEX s PERSIST; GETEX s EX 900; GETSET s 4; INCR s; INCRBY s 2
DECR s; DECRBY s 2; INCRBYFLOAT s 0.5; APPEND s 0; SETRANGE s 1 x; EXPIRE s 900; PEXPIRE s 800000
EXPIREAT s 4000000000; PEXPIREAT s 4000000001000; COPY s s2; RENAME s2 s3; RENAMENX s3 s4; GETDEL s4; SETNX s2 a
DELEX s2 IFEQ a; MSET s2 a s3 b; MSETNX s4 a s5 b; DEL s2 s3; UNLINK s4; EXPIRE s5 0
SETBIT b 9 1; BITFIELD b SET u8 0 7; BITFIELD b INCRBY u8 0 1; PFADD p a
HSET h PAIRS; HMSET h a 1 b 2; HSETNX h c 3; HINCRBY h a 1; HINCRBYFLOAT h a 0.5; HEXPIRE h 900 FIELDS 1 a
HPERSIST h FIELDS 1 a; HPEXPIRE h 900000 FIELDS 1 a; HEXPIREAT h 4000000000 FIELDS 1 b; HPEXPIREAT h 1 FIELDS 1 b
HGETEX h EX 900 FIELDS 1 c; HSETEX h EX 900 FIELDS 1 d 4; HGETDEL h FIELDS 1 d; COPY h h2; HDEL h a c MEMBERS
RENAME h2 h; EXPIRE h 900; PERSIST h; DEL h
SADD e MEMBERS a b; SMOVE e e2 a; SUNIONSTORE e3 e e2; SINTERSTORE e3 e e3; SDIFFSTORE e3 e e2; SREM e2 a
SINTERSTORE e3 e none; SORT e ALPHA STORE e4; SPOP e; SPOP e 5000
ZADD z PAIRS; ZADD z -9 a -8 b -7 c -6 d -5 e -4 f -3 g 9000 x 9001 y; ZINCRBY z 1 y; ZADD z INCR 1 y; ZPOPMIN z
ZPOPMAX z; BZPOPMIN z 1; BZPOPMAX z 1; ZMPOP 1 z MIN; BZMPOP 1 1 z MIN; ZREM z e; ZREMRANGEBYRANK z 0 0
ZUNIONSTORE z2 1 z; ZINTERSTORE z2 2 z z2; ZDIFFSTORE z3 2 z none; ZRANGESTORE z4 z 0 -1; ZREMRANGEBYLEX z2 - +
ZREMRANGEBYSCORE z -inf +inf; ZPOPMIN z3 5000; ZRANGESTORE z4 none 0 -1
GEOADD g 13 38 a 13.1 38 b; GEORADIUS g 13 38 50 km STORE g2; GEORADIUSBYMEMBER g a 50 km STOREDIST g2
GEOSEARCHSTORE g2 g FROMMEMBER a BYRADIUS 50 km
RPUSH l MEMBERS; LPUSH l a b c d e f g h i j k; LPUSHX l m; RPUSHX l n; LPOP l; RPOP l; BLPOP l 1; BRPOP l 1; LSET l 0 o
LINSERT l AFTER o p; LREM l 0 p; LMPOP 1 l LEFT; BLMPOP 1 1 l LEFT; LMOVE l l2 LEFT RIGHT; BLMOVE l2 l LEFT LEFT 1
RPOPLPUSH l l; BRPOPLPUSH l l2 1; LTRIM l 1 -1; LTRIM l 1 0
XADD x 1-1 a 1; XADD x 1-2 a 1; XADD x MAXLEN 2 1-3 a 1; XGROUP CREATE x G 0; XREADGROUP GROUP G ann STREAMS x >
XCLAIM x G bob 0 1-2; XAUTOCLAIM x G eve 0 0; XACK x G 1-2; XGROUP CREATECONSUMER x G joe; XGROUP DELCONSUMER x G joe
XGROUP SETID x G 0; XGROUP DESTROY x G; XDEL x 1-2; XTRIM x MAXLEN 0; XSETID x 5-5; FLUSHDB; SET s 1; FLUSHALL
"""
"""Write commands of Redis, each in a state in which it changes something. MEMBERS and PAIRS fill a collection.
The other writes run their examples."""


def scenario_commands(size: int) -> list[list[bytes]]:
    members = " ".join(map(str, range(size)))
    pairs = " ".join(f"{number} {number}" for number in range(size))
    text = WRITE_SCENARIO.strip().replace("\n", ";").replace("MEMBERS", members).replace("PAIRS", pairs)
    lines = text.split(";")
    delete, *fill = SET_UP
    examples = [line for example in other_redis_writes(lines) for line in (*fill, example, delete)]
    return [line.encode().split() for line in examples + lines]


def test_the_keyspace_event_scenario_covers_every_write_command() -> None:
    writes = {one.name for one in ALL_COMMANDS.values() if "write" in one.flags and not one.name.startswith("kv.")}
    assert writes - {command[0].decode().lower() for command in scenario_commands(1)} == {
        "eval",
        "evalsha",
        "fcall",
        "restore",
    }


@pytest.mark.parametrize("size", [3, 3_000])
@pytest.mark.parametrize("how", ["alone", "in MULTI", "in a script"])
def test_each_write_command_publishes_the_same_events_as_redis(sides: Sides, how: str, size: int) -> None:
    ours, theirs = sides(uses_consensus=True)
    restore = [b"EVAL", b"redis.call('RESTORE', 'r', 0, redis.call('DUMP', 's'))", b"0"]
    first, *others = scenario_commands(size)
    for command in (first, restore, *others):
        sent = [[b"MULTI"], command, [b"EXEC"]] if how == "in MULTI" else [command]
        if how == "in a script" and command is not restore:
            sent = [[b"EVAL", b"redis.call(unpack(ARGV))", b"0", *command]]
        expected = events_of(*theirs, *sent)
        assert events_of(ours, ours, *sent) == expected, as_cli_arguments(command[:8])
        assert expected or command[0] in (b"XACK", b"FLUSHDB", b"FLUSHALL"), (
            f"{as_cli_arguments(command[:8])} changes nothing"
        )
