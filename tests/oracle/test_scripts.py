"""Scripts get the same replies from Quorate and from Redis 7: lock scripts, rate limiter scripts, and one script for
each command. The tests compare the replies, and the keys afterwards.
"""

from random import Random
from typing import Any

import pytest
from redis.lock import Lock

from quorate.api.resp.commands import ALL_COMMANDS
from tests.oracle.comparisons import LIFETIME_MIN, Comparison, is_equal_reply, similar_ttl_ms
from tests.oracle.episodes import Connect, Episode, Step, first_mismatch, shrink_episode
from tests.oracle.known import COMPARED, CONDITIONAL_LINES, SUPPORTED_LINES
from tests.oracle.words import Line

pytestmark = [
    pytest.mark.extended,
    pytest.mark.foreign,
    pytest.mark.needs("redis-server-7.4"),
    pytest.mark.parametrize("connect", ["none", pytest.param("as_redis", marks=pytest.mark.slow)], indirect=True),
]

EPISODE_COUNT = 12
COMMANDS_PER_EPISODE = 200
CALL_COMMAND_SCRIPT = b"return redis.call(unpack(ARGV))"
FIXED_WINDOW = b"""
local count = redis.call('INCRBY', KEYS[1], ARGV[1])
if count == tonumber(ARGV[1]) then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
return {count, redis.call('PTTL', KEYS[1])}
"""
SLIDING_WINDOW = b"""
local now, window, most = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now - window)
local count = redis.call('ZCARD', KEYS[1])
if count >= most then
  local oldest = redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')
  return {0, count, oldest[2]}
end
redis.call('ZADD', KEYS[1], now, ARGV[4])
redis.call('PEXPIRE', KEYS[1], window)
return {1, count + 1}
"""
TOKEN_BUCKET = b"""
local held = redis.call('HMGET', KEYS[1], 'tokens', 'at')
local tokens, at = tonumber(held[1] or 10), tonumber(held[2] or ARGV[1])
tokens = math.min(10, tokens + (ARGV[1] - at) / 7)
local allowed = tokens >= 1
if allowed then tokens = tokens - 1 end
redis.call('HSET', KEYS[1], 'tokens', tokens, 'at', ARGV[1])
return {allowed, tostring(tokens), cjson.encode({tokens = tokens, list = {1, 'a/b', false}})}
"""
QUEUE_SCRIPT = b"""
local taken = redis.call('ZPOPMIN', KEYS[1], ARGV[1])
for place = 1, #taken, 2 do redis.call('HSET', KEYS[2], taken[place], taken[place + 1]) end
return #taken
"""
REPLY_SCRIPTS = [
    "return {1, 2.9, -2.9, 'a', {true, false}, nil, 3}",
    "return {ok = 'FINE'}",
    "return redis.error_reply('MINE is wrong')",
    "return redis.status_reply(ARGV[1])",
    "return redis.sha1hex(ARGV[1])",
    "return redis.pcall('HGET', KEYS[1])",
    "return {redis.pcall('INCRBY', KEYS[1], 'x').err ~= nil, redis.call('SET', KEYS[1], 3.5)}",
    'return cjson.decode(\'[1, 2.5, "x\\\\u00e9", [], {"a": null}]\')',
    "return {tostring(cjson.decode('{\"a\": 12.5}').a), tostring(1e15), tostring(0.1), 10 / 4}",
    "return {bit.band(12, 10), bit.bor(12, 10), bit.bxor(12, -1), bit.lshift(1, 31), bit.tohex(255)}",
    "return unknown",
    "unknown = 1",
    "error('no')",
]
LUA_INTEGERS = "0, 1, -1, 127, 128, -32, -33, -128, -129, 255, 256, 65535, 65536, -32769, 2^32, -2^31 - 1, 2^53, -2^62"
LUA_FRACTIONS = "0.1, -1.5, 1e300, 1e-40, 5e-324, 2^-149, 16777217.5, 1/0, -1/0"
LUA_LIBRARY_SCRIPTS = [
    f"return cmsgpack.pack({LUA_INTEGERS}, {LUA_FRACTIONS}, 2^64, true, false, nil)",
    f"local all = {{cmsgpack.unpack(cmsgpack.pack({LUA_INTEGERS}, {LUA_FRACTIONS}))}} return table.concat(all, ' ')",
    "return cmsgpack.pack('', ('x'):rep(31), ('x'):rep(32), ('x'):rep(256), ('x'):rep(65536))",
    "return cmsgpack.pack({}, {a = {1, 2}}, {[2] = 1})",
    "local all = {} for n = 1, 20 do all[n] = n end return cmsgpack.unpack(cmsgpack.pack(all))",
    "local cycle = {} cycle[1] = cycle return cmsgpack.pack(cycle)",
    "return cjson.encode(cmsgpack.unpack(cmsgpack.pack({a = {1, {b = 'c'}, false}})))",
    "local all = cmsgpack.pack(1, 'a', 3) return {{cmsgpack.unpack_one(all, 1)}, {cmsgpack.unpack_limit(all, 5, 1)}}",
    "return cmsgpack.unpack('\\221\\255\\255\\255\\255')",
    "return cmsgpack.unpack('\\193')",
    "return {cmsgpack.unpack(cmsgpack.pack('\\255', {['\\200'] = {0.5}}, nil, {[true] = 1}, {[1.5] = 'x'}))}",
    "return cmsgpack.pack(cmsgpack.unpack(cmsgpack.pack({[true] = {[1.5] = {[3] = '\\255'}}})), {[1] = 1, [3] = 3})",
    "return cmsgpack.unpack('\\196\\1a')",
    "return cmsgpack.unpack('\\129\\192\\1')",
    "return {cmsgpack.unpack('')}",
    "return cmsgpack.pack(0/0 ~= 0, cjson.null, type, -0.0, 2^63, 1e39)",
    f"return cjson.encode({{{LUA_INTEGERS}, 0.1, -1.5, 1e300, 5e-324, 1e14, 123456789012345}})",
    "local all = {} for n = 0, 255 do all[n + 1] = string.char(n) end return cjson.encode(table.concat(all))",
    "local all = {} for n = 0, 255 do all[n + 1] = string.char(n) end return cjson.decode(cjson.encode(all))",
    "return {cjson.encode({}), cjson.encode({[2] = 1}), cjson.encode({[1.5] = 1}), cjson.encode({[0] = {[-1] = 2}})}",
    "return cjson.encode({[100] = 1})",
    "return cjson.encode({[true] = 1})",
    "return cjson.encode({type})",
    "local cycle = {} cycle[1] = cycle return cjson.encode(cycle)",
    "cjson.encode_number_precision(3) local text = cjson.encode(1 / 3) cjson.encode_number_precision(14) return text",
    """return cjson.encode(cjson.decode('{"name": "a", "opts": {"x": null, "y": [], "z": 1e2}, "n": -0.5}'))""",
    r"""return cjson.decode('["\\ud83d\\ude00\\u00e9\\u0000", "\255\t", 12345678901234567890 ]')[1]""",
    "return {tostring(cjson.decode('[1e999, 12345678901234567890]')[2]), cjson.decode('007'), cjson.decode(12)}",
    *[f"return cjson.decode([==[{text}]==])" for text in ("", "[1,]", '{"a" 1}', "[1] x", "hello", r'"\ud83d"')],
    "return cjson.decode(('['):rep(1001) .. (']'):rep(1001))",
    "return #cjson.decode(('['):rep(200) .. (']'):rep(200))",
    "return struct.pack('dLc0', 1.5, 5, 'hello')",
    "return {struct.unpack('dLc0', struct.pack('dLc0', 1700000000123, 5, 'hello'))}",
    "return {struct.unpack('Bc0I', struct.pack('Bc0I', 2, 'id', 7))}",
    "return struct.pack('>bhi3lxs<!4bHI2Tc2', -1, -2, -3, -4, 'text', 1, 2, 3, 4, 'abc')",
    "return {struct.unpack('>bhi3lxs<!4bH', struct.pack('x>bhi3lxs<!4bH', -1, -2, -3, -4, 'text', 1, 2), 2)}",
    f"return struct.pack(('f'):rep(9) .. '>' .. ('d'):rep(9), {LUA_FRACTIONS}, {LUA_FRACTIONS})",
    f"return table.concat({{struct.unpack(('f'):rep(9), struct.pack(('f'):rep(9), {LUA_FRACTIONS}))}}, ' ')",
    "return {struct.size('!bdh'), struct.size('bi8c3')}",
    "return struct.unpack('i', 'abc')",
    "return struct.pack('i99999999999', 1)",
    "math.randomseed(10) return {tostring(math.random()), math.random(1000), math.random(-5, 5000)}",
    "math.randomseed(-123456789) return {math.random(1e9), math.random(1e9), math.random(1e9)}",
    "return math.random(0)",
    "return {bit.band(1), bit.bor(2), bit.band(7, 6, 12), bit.bnot(0), bit.tobit(2^32 + 1.5), bit.arshift(-8, 1)}",
    "return {bit.tohex(255, 2), bit.tohex(-1, -4), bit.rol(1, 33), bit.bswap(1), bit.tobit(1/0)}",
    "redis.call('HSET', 'h', 'f', 'v') redis.setresp(3) return redis.call('HGETALL', 'h')",
    "redis.call('SADD', 's', 'm') redis.setresp(3) return redis.call('SMEMBERS', 's')",
    "redis.call('ZADD', 'z', 1.5, 'm') redis.setresp(3) return redis.call('ZRANGE', 'z', 0, -1, 'WITHSCORES')",
    "redis.setresp(3) return {true, false, type(redis.call('GET', 'missing'))}",
    "return {true, false, {double = 3.5}, {map = {a = 1}}, {set = {a = true}}, {big_number = '12'}}",
    "redis.setresp(4)",
    "return {pcall(redis.call, 'INCRBY', 'h', 1)}",
    "return redis.pcall()",
    "return redis.call('SET', 'k', {})",
    "return redis.sha1hex()",
    "return {redis.call('PUBLISH', 'news', 1), #_G.KEYS}",
    "local a = 1\nerror('no')",
    "#!lua flags=no-writes\nreturn redis.call('SET', 'k', 1)",
    "#!lua flags=other\nreturn 1",
    "#!python\nreturn 1",
]


@pytest.mark.parametrize("protocol", [2, 3])
def test_the_lua_libraries_behave_as_in_redis(connect: Connect, protocol: int) -> None:
    check_episode(Episode([Step([b"EVAL", body.encode(), b"0"]) for body in LUA_LIBRARY_SCRIPTS], protocol, 1), connect)


SHOP_LIBRARY = """#!lua name=shop
redis.register_function('restock', function(keys, args) return redis.call('INCRBY', keys[1], args[1]) end)"""
PEEK_LIBRARY = """#!lua name=peek
redis.register_function{function_name = 'peek', description = 'Reads', flags = {'no-writes'},
  callback = function(keys, args) return {redis.call(args[1], keys[1])} end}"""
FUNCTION_COMMANDS = [
    ("FUNCTION", "FLUSH"),
    *[
        ("FUNCTION", "LOAD", code)
        for code in (SHOP_LIBRARY, SHOP_LIBRARY, PEEK_LIBRARY, SHOP_LIBRARY.replace("=shop", "=copy"), "return 1")
    ],
    *[
        ("FUNCTION", "LOAD", "REPLACE", code)
        for code in (SHOP_LIBRARY, SHOP_LIBRARY + " error('no')", "#!lua name=shop\nreturn 1")
    ],
    *[
        ("FUNCTION", "LOAD", "REPLACE", SHOP_LIBRARY.replace(*edit))
        for edit in [("lua", "go"), ("shop", "a-b"), ("ock", "-")]
    ],
    ("FUNCTION", "LOAD", "REPLACE", SHOP_LIBRARY + " redis.call('PING')"),
    ("FUNCTION", "LOAD", "REPLACE", SHOP_LIBRARY + SHOP_LIBRARY.partition("\n")[2]),
    ("FUNCTION", "LOAD", "REPLACE", PEEK_LIBRARY.replace("no-writes", "other")),
    *[(call, "restock", "1", "tea", amount) for call in ("FCALL", "FCALL_RO") for amount in ("12", "x")],
    *[(call, "PEEK", "1", "tea", command) for call in ("FCALL", "FCALL_RO") for command in ("GET", "INCR")],
    ("FCALL", "restock", "2", "tea"),
    ("EVAL", "redis.register_function('f', function() end)", "0"),
    ("FUNCTION", "LIST", "LIBRARYNAME", "p*", "WITHCODE"),
    ("FUNCTION", "STATS"),
    *[("FUNCTION", action, "peek") for action in ("DELETE", "DELETE", "LIST", "FLUSH")],
    ("FCALL", "peek", "0"),
    ("FLUSHALL",),
    ("FUNCTION", "LIST"),
    ("FUNCTION", "KILL"),
]


@pytest.mark.parametrize("protocol", [2, 3])
def test_function_and_fcall_commands_behave_as_in_redis(connect: Connect, protocol: int) -> None:
    check_episode(
        Episode([Step([word.encode() for word in command]) for command in FUNCTION_COMMANDS], protocol, 1), connect
    )


def as_script(command: list[bytes]) -> list[bytes]:
    """Return an EVAL that runs `command` from a script."""
    known = ALL_COMMANDS[command[0].upper()]
    keys = known.keys(command) if known.arguments_min <= len(command) <= known.arguments_max else []
    return [b"EVAL", CALL_COMMAND_SCRIPT, b"%d" % len(keys), *keys, *command]


def test_commands_called_from_a_script_reply_as_in_redis(connect: Connect) -> None:
    fit = [line for line in [*SUPPORTED_LINES, *CONDITIONAL_LINES] if _is_comparable_in_script(line)]
    for seed in range(EPISODE_COUNT):
        random = Random(seed)
        steps = [Step(as_script(random.choice(fit).draw(random))) for _ in range(COMMANDS_PER_EPISODE)]
        check_episode(Episode(steps, 2, random.choice((1, 10))), connect)


def _is_comparable_in_script(line: Line) -> bool:
    name = line.text.split()[0]
    if "blocking" in ALL_COMMANDS[name.encode()].flags:
        return False  # Scripts may call blocking commands only since Redis 7.2.
    return ALL_COMMANDS[name.encode()].run is not None and COMPARED.get(name.encode(), is_equal_reply) is is_equal_reply


def test_lock_and_rate_limiter_scripts_behave_as_in_redis(connect: Connect) -> None:
    for seed in range(EPISODE_COUNT):
        random = Random(seed)
        steps = [Step(_random_script_command(random)) for _ in range(COMMANDS_PER_EPISODE)]
        check_episode(Episode(steps, random.choice((2, 3)), random.choice((1, 10))), connect)


def _random_script_command(random: Random) -> list[bytes]:
    def one(*values: object) -> bytes:
        return str(random.choice(values)).encode()

    name, token, now = one("a", "b"), one("me", "you"), one(*range(1, 60))
    lock, lifetime = b"lock" + name, one(1_000_000, 50_000_000)
    return random.choice(
        [
            [b"SET", lock, token, b"NX", b"PX", lifetime],
            [b"EVAL", Lock.LUA_RELEASE_SCRIPT.encode(), b"1", lock, token],
            [b"EVAL", Lock.LUA_EXTEND_SCRIPT.encode(), b"1", lock, token, lifetime, one(0, 1)],
            [b"EVAL", Lock.LUA_REACQUIRE_SCRIPT.encode(), b"1", lock, token, lifetime],
            [b"EVAL", FIXED_WINDOW, b"1", b"fixed" + name, one(1, 2), lifetime],
            [b"EVAL", SLIDING_WINDOW, b"1", b"sliding" + name, now + b"000", b"20000", b"5", one(*range(30))],
            [b"EVAL", TOKEN_BUCKET, b"1", b"tokens" + name, now],
            [b"EVAL", QUEUE_SCRIPT, b"2", b"sliding" + name, b"taken", one(1, 3)],
            [b"HGETALL", b"taken"],
            [b"PTTL", lock],
            [b"GET", lock],
            [b"EVAL", one(*REPLY_SCRIPTS), b"1", b"plain", token],
            [b"EVALSHA", b"0" * 40, b"0"],
            [b"EVAL", b"return 1", one(-1, 1, "x")],
        ]
    )


def check_episode(episode: Episode, connect: Connect) -> None:
    compared: dict[bytes, Comparison] = {**COMPARED, b"EVAL": _is_same_reply}
    mismatch = first_mismatch(episode, connect, compared)
    if mismatch is not None:
        shortest = shrink_episode(mismatch, lambda episode: first_mismatch(episode, connect, compared))
        pytest.fail(str(shortest), pytrace=False)


def _is_same_reply(redis: Any, quorate: Any) -> bool:
    if isinstance(redis, list) and isinstance(quorate, list):
        return len(redis) == len(quorate) and all(map(_is_same_reply, redis, quorate, strict=False))
    if isinstance(redis, int) and redis > LIFETIME_MIN:
        return similar_ttl_ms(redis, quorate)
    return is_equal_reply(redis, quorate)
