"""At `maxmemory`, Quorate accepts every command that Redis accepts, and evicts the same kinds of keys."""

import re

import pytest

from quorate.api.resp.commands import ALL_COMMANDS
from quorate.metadata.redis_settings import POLICIES
from tests.oracle.replies import Error
from tests.oracle.sides import QuorateSide
from tests.support.protocols.command_examples import other_redis_writes

REDIS = "redis-server-8"
pytestmark = [pytest.mark.extended, pytest.mark.foreign, pytest.mark.needs(REDIS)]

# Each command gets its own keys. `@new` is absent, and in another bucket.
KEYS = {
    "@s": "SET @s 9",
    "@h": "HSET @h f 9 g 9",
    "@e": "SADD @e a b",
    "@z": "ZADD @z 1 a 2 b",
    "@l": "RPUSH @l 1 2 3",
    "@p": "PFADD @p a",
    "@g": "GEOADD @g 1 1 a",
    "@x": "XADD @x 1 f v; XADD @x 2 f v; XGROUP CREATE @x g 0; XREADGROUP GROUP g c COUNT 1 STREAMS @x >",
}
WRITES = """
SET @new v; SETNX @new v; SETEX @new 99 v; PSETEX @new 99000 v; MSET @new v; MSETNX @new v; GETSET @s longer; GETDEL @s
GETEX @s EX 99; APPEND @s v; SETRANGE @s 5 v; INCR @new; DECR @new; INCRBY @new 2; DECRBY @new 2; INCRBYFLOAT @new 2
SETBIT @s 99 1; BITFIELD @s SET u8 99 1; DELEX @s IFEQ 9; COPY @s @new
RENAME @s @new; RENAME @h @new; RENAMENX @s @new; MOVE @s 1; SORT @l STORE @new; EXPIRE @s 99; PEXPIRE @h 99000
EXPIREAT @s 9999999999; PEXPIREAT @s 9999999999000; PFADD @new a
HSET @h n v; HMSET @h n v; HSETNX @h n v; HINCRBY @h n 1; HINCRBYFLOAT @h n 1; HDEL @h f; HGETDEL @h FIELDS 1 f
HEXPIRE @h 99 FIELDS 1 f; HPEXPIRE @h 99000 FIELDS 1 f; HEXPIREAT @h 9999999999 FIELDS 1 f; HPERSIST @h FIELDS 1 f
HPEXPIREAT @h 9999999999000 FIELDS 1 f; HGETEX @h EX 99 FIELDS 1 f; HSETEX @h FIELDS 1 n v
SADD @e c; ZADD @z 3 c; ZINCRBY @z 1 c; BZPOPMIN @z 1; BZPOPMAX @z 1
BZMPOP 1 1 @z MIN; ZREMRANGEBYRANK @z 0 0; ZREMRANGEBYSCORE @z 1 1; ZREMRANGEBYLEX @z - +; ZRANGESTORE @new @z 0 -1
GEOADD @g 2 2 b; GEORADIUS @g 1 1 9 km STORE @new
GEORADIUSBYMEMBER @g a 9 km STORE @new; GEOSEARCHSTORE @new @g FROMMEMBER a BYRADIUS 9 km
LPUSH @l v; RPUSH @l v; LPUSHX @l v; RPUSHX @l v; LINSERT @l BEFORE 2 v; LSET @l 0 longer; LREM @l 1 2
LTRIM @l 0 1; BLPOP @l 1; BRPOP @l 1; BLMPOP 1 1 @l LEFT
BLMOVE @l @new LEFT LEFT 1; BRPOPLPUSH @l @new 1
XADD @x * f v; XDEL @x 1; XTRIM @x MAXLEN 1; XACK @x g 1; XREADGROUP GROUP g d STREAMS @x >; XCLAIM @x g other 0 1
XAUTOCLAIM @x g other 0 0; XSETID @x 9; XGROUP CREATE @x new 0; XGROUP DESTROY @x g; XGROUP SETID @x g 2
"""
IN_KEYS = {f"${key[1:]}": key for key in KEYS} | {
    "$set": "@e",
    "$hll": "@p",
    "$geo": "@g",
    "$n": "@s",
    "$to": "@new",
    "m": "a",
}
"""What the keys and members of a declaration's example stand for."""
_LISTED = re.split("; |\n", WRITES.strip())
LINES = _LISTED + other_redis_writes(_LISTED, IN_KEYS)
ONLY_REDIS_REFUSES = {"LMOVE", "BLMOVE", "RPOPLPUSH", "BRPOPLPUSH", "XGROUP", "XSETID"}
"""Workers need these to drain a full queue."""
CALL = "return redis.call(unpack(ARGV))"
FORMS = {
    "alone": lambda words: [words],
    "multi": lambda words: [["MULTI"], words, ["EXEC"]],
    "script": lambda words: [["EVAL", CALL, "0", *words]],
    "allow-oom": lambda words: [["EVAL", f"#!lua flags=allow-oom\n{CALL}", "0", *words]],
    "function": lambda words: [["FCALL", "call", "0", *words]],
}
LIBRARY = f"""#!lua name=calls
redis.register_function{{function_name='call', flags={{'allow-oom'}}, callback=function(_, ARGV) {CALL} end}}"""


def call(side, *commands):
    lists = [one.split() if isinstance(one, str) else one for one in commands]
    side.send([[word.encode() for word in words] for words in lists])
    return side.receive(len(commands))


def settle(side):
    if isinstance(side, QuorateSide):
        side.pass_time(1_000)


def used_memory(side):
    settle(side)
    return int(re.search(r"used_memory:(\d+)", str(call(side, "INFO memory")))[1])


def outcomes_at_limit(side, policy, form):
    """Whether each line is refused for lack of memory. Lines that fail for another reason are left out."""

    def with_own_keys(number, line):
        return line.replace("@new", f"other:a-longer-name{number}").replace("@", f"b:{number}").split()

    call(side, "CONFIG SET maxmemory 0", ["FUNCTION", "LOAD", "REPLACE", LIBRARY])
    for number, line in enumerate(LINES):
        for key in KEYS.keys() & line.split():
            call(side, *[with_own_keys(number, one) for one in KEYS[key].split("; ")])
    consent = "evict-now yes" if isinstance(side, QuorateSide) else ""
    call(side, f"CONFIG SET maxmemory 1 maxmemory-policy {policy} {consent}")
    settle(side)
    outcomes = {}
    for number, line in enumerate(LINES):
        replies = call(side, *FORMS[form](with_own_keys(number, line)))
        if "OOM" in str(replies) or not any(isinstance(one, Error) for one in replies):
            outcomes[line] = "OOM" in str(replies)
    return outcomes


@pytest.mark.parametrize(
    ("connect", "policy", "form"),
    [
        *[("", "noeviction", form) for form in ("alone", "multi")],
        *[(kind, "noeviction", form) for kind in ("none", "as_redis") for form in FORMS],
        *[("as_redis", policy, "alone") for policy in POLICIES if policy.startswith("volatile")],
    ],
    indirect=["connect"],
)
@pytest.mark.sample(4)
def test_a_full_server_refuses_the_same_commands(connect, policy, form):
    expected, found = (outcomes_at_limit(side, policy, form) for side in connect(2))
    compared = [line for line in expected if line in found]
    assert len(compared) > len(LINES) / 2
    assert [line for line in compared if found[line] and not expected[line]] == []
    assert {line.split()[0] for line in compared if expected[line] and not found[line]} <= ONLY_REDIS_REFUSES


def test_every_write_of_keys_is_compared():
    writes = {
        name.decode() for name, one in ALL_COMMANDS.items() if "write" in one.flags and one.first_key and not one.script
    }
    missing = {name for name in writes - {line.split()[0] for line in LINES} if not name.startswith("KV.")}
    assert missing == {"RESTORE"}  # Its payload differs between the servers.


def losses_while_filling(side, policy):
    """After each stage: whether a write was refused, and whether keys without and with a TTL were lost."""
    value = "x" * 10_000
    stored = {"": [], "EX 900": []}

    def stage(name, count, ttl):
        is_refused = False
        for number in range(count):
            if isinstance(call(side, f"SET {name}:{number} {value} {ttl}")[0], Error):
                is_refused = True
            else:
                stored[ttl].append(f"{name}:{number}")
            if number % 5 == 4:
                settle(side)
        present = set(call(side, "KEYS *")[0])
        return is_refused, *[any(key.encode() not in present for key in keys) for keys in stored.values()]

    call(side, f"CONFIG SET maxmemory 1gb maxmemory-policy {policy}")
    stage("data", 150, "")
    call(side, f"CONFIG SET maxmemory {int(used_memory(side) / 0.91)}")
    return [stage("login", 5, "EX 900"), stage("page", 300, "EX 900")[:2], stage("more", 300, "")[:2]]


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("connect", ["", "as_redis"], indirect=True)
@pytest.mark.sample(2)
def test_a_policy_evicts_the_same_kinds_of_keys(connect, policy):
    expected, found = (losses_while_filling(side, policy) for side in connect(2))
    assert found == expected
    assert found[0] == (False, False, False)
