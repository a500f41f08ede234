"""Commands on strings and counters: GET, SET, INCR and their variants."""

from collections.abc import Sequence
from functools import partial
from typing import Final

from quorate.api.arguments import parse_integer
from quorate.api.resp import long_replies, pops, replies
from quorate.api.resp.call import Call, on_key, on_keys
from quorate.api.resp.command import BULK_ARGUMENTS_MAX, READ, USUAL_ARGUMENTS_MAX, WRITE, Command
from quorate.api.resp.commands import plain
from quorate.api.resp.commands.expiry import invalid_ttl_message
from quorate.api.resp.commands.string_arguments import (
    COMPARISON_OPTIONS,
    parse_increment,
    parse_plain_set,
    parse_set,
    parse_value_condition,
    value_digest,
)
from quorate.api.resp.options import INTEGER_MAX, parse_finite_float, parse_int64, parse_options, split_clauses
from quorate.api.resp.traffic.pipeline import SETS
from quorate.api.resp.traits import Pops, if_keys_differ, lacks_option
from quorate.base.errors import CallerError
from quorate.data import slices
from quorate.data.events import Events, writes
from quorate.data.keys import Key
from quorate.data.session import Operation
from quorate.data.transactions.overwrites import Step
from quorate.data.ttls import BUCKET, TTL_MS_MAX
from quorate.data.types import counters, generic, strings, subsequences
from quorate.data.workspaces.operations import then
from quorate.values.elements.changes import IF_ABSENT
from quorate.values.requests import PutRequest

_GROUP: Final = "string"
_LCS_MATCHES_PER_STEP: Final = 512


def get(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    return then(strings.get(call, call.key(arguments[1])), lambda value: replies.optional(value, call.resp3))


async def mget(call: Call, arguments: list[bytes]) -> bytes:
    found = await strings.get_many(call, await call.many_keys(arguments[1:]))
    return await long_replies.array(call, found, lambda value: replies.optional(value, call.resp3))


async def strlen(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(len(await strings.get(call, call.key(arguments[1])) or b""))


async def getrange(call: Call, arguments: list[bytes]) -> bytes:
    first = parse_integer(arguments[2], "the start", -INTEGER_MAX, INTEGER_MAX)
    last = parse_integer(arguments[3], "the end", -INTEGER_MAX, INTEGER_MAX)
    return replies.bulk(await strings.get_range(call, call.key(arguments[1]), first, last))


async def digest(call: Call, arguments: list[bytes]) -> bytes:
    return replies.optional(value_digest(await strings.get(call, call.key(arguments[1]))), call.resp3)


def set_(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    key = call.key(arguments[1])
    if ttl_ms := parse_plain_set(arguments):
        return then(strings.put(call, key, arguments[2], ttl_ms), lambda _: replies.OK)

    def encode(result: bool | bytes | None) -> bytes:
        return replies.OK if result is True else replies.optional(None if result is False else result, call.resp3)

    return then(strings.put_with_options(call, key, arguments[2], parse_set(arguments, call.now_ms())), encode)


async def setnx(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(await strings.put(call, call.key(arguments[1]), arguments[2], condition=IF_ABSENT))


async def setex(call: Call, arguments: list[bytes]) -> bytes:
    """SETEX key seconds value, or PSETEX key milliseconds value"""
    await strings.put(call, call.key(arguments[1]), arguments[3], _ttl_of_setex(arguments))
    return replies.OK


def _ttl_of_setex(arguments: list[bytes]) -> int:
    unit_ms, unit = (1000, "seconds") if arguments[0].upper() == b"SETEX" else (1, "ms")
    ttl = parse_integer(
        arguments[2], f"the TTL ({unit})", 1, INTEGER_MAX // unit_ms, beyond=invalid_ttl_message(arguments[0])
    )
    return min(unit_ms * ttl, TTL_MS_MAX)


def _put_step(call: Call, key: Key, value: bytes, ttl_ms: int = BUCKET, expiry_ms: int = 0) -> PutRequest:
    call.database.check_value(value)
    return PutRequest(*key, value, ttl_ms=ttl_ms, expiry_ms=expiry_ms)


def _put_of_set(call: Call, arguments: list[bytes]) -> PutRequest:
    options = parse_set(arguments, call.now_ms())
    return _put_step(call, call.key(arguments[1]), arguments[2], options.ttl_ms, options.expiry_ms)


def _put_of_setex(call: Call, arguments: list[bytes]) -> PutRequest:
    return _put_step(call, call.key(arguments[1]), arguments[3], _ttl_of_setex(arguments))


def _steps_of_set(call: Call, arguments: list[bytes]) -> list[Step]:
    return [_put_of_set(call, arguments)]


def _steps_of_setex(call: Call, arguments: list[bytes]) -> list[Step]:
    return [_put_of_setex(call, arguments)]


def _steps_of_mset(call: Call, arguments: list[bytes]) -> list[Step]:
    return [_put_step(call, key, value) for key, value in _parse_key_value_pairs(call, arguments).items()]


def _parse_key_value_pairs(call: Call, arguments: list[bytes]) -> dict[Key, bytes]:
    """Parse `key value [key value …]`. If a key is named twice, its last value wins."""
    if len(arguments) % 2 == 0:
        raise CallerError(f"wrong number of arguments for '{arguments[0].decode().lower()}' command")
    return dict(zip(map(call.key, arguments[1::2]), arguments[2::2], strict=True))


async def mset(call: Call, arguments: list[bytes]) -> bytes:
    await strings.put_many(call, _parse_key_value_pairs(call, arguments))
    return replies.OK


async def msetnx(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(await strings.put_many_if_absent(call, _parse_key_value_pairs(call, arguments)))


async def getset(call: Call, arguments: list[bytes]) -> bytes:
    return replies.optional(await strings.exchange(call, call.key(arguments[1]), arguments[2]), call.resp3)


async def getdel(call: Call, arguments: list[bytes]) -> bytes:
    return replies.optional(await pops.run_getdel(call, call.key(arguments[1])), call.resp3)


async def delex(call: Call, arguments: list[bytes]) -> bytes:
    """DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]"""
    test = parse_value_condition(parse_options(arguments, 2, COMPARISON_OPTIONS))
    key = call.key(arguments[1])
    return replies.integer(await (generic.delete(call, [key]) if test is None else strings.delete_if(call, key, test)))


async def append(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(await strings.append(call, call.key(arguments[1]), arguments[2]))


async def setrange(call: Call, arguments: list[bytes]) -> bytes:
    offset = parse_integer(arguments[2], "the offset", 0, INTEGER_MAX, beyond="offset is out of range")
    return replies.integer(await strings.set_range(call, call.key(arguments[1]), offset, arguments[3]))


async def lcs(call: Call, arguments: list[bytes]) -> bytes:
    """LCS key key [LEN] [IDX] [MINMATCHLEN n] [WITHMATCHLEN]"""
    options = dict(split_clauses(arguments, 3, {b"LEN": 0, b"IDX": 0, b"MINMATCHLEN": 1, b"WITHMATCHLEN": 0}))
    size_min = parse_int64(options.get(b"MINMATCHLEN", [b"0"])[0])
    if b"LEN" in options and b"IDX" in options:
        raise CallerError("If you want both the length and indexes, please just use IDX.")
    first, second = await strings.get_pair(call, call.key(arguments[1]), call.key(arguments[2]))
    found = await slices.run_in_steps(call, subsequences.find_matches(first, second))
    if b"LEN" not in options and b"IDX" not in options:
        return replies.bulk(b"".join([first[at : at + size] for at, _, size in reversed(found)]))
    length = sum([match.size for match in found])
    if b"LEN" in options:
        return replies.integer(length)

    def encode(match: subsequences.Match) -> bytes:
        ranges = [[at, at + match.size - 1] for at in match[:2]]
        return replies.encode([*ranges, match.size] if b"WITHMATCHLEN" in options else ranges, call.resp3)

    runs = await long_replies.array(
        call, [one for one in found if one.size >= size_min], encode, step=_LCS_MATCHES_PER_STEP
    )
    return replies.pairs([replies.bulk(b"matches"), runs, replies.bulk(b"len"), replies.integer(length)], call.resp3)


def increment(call: Call, arguments: list[bytes], sign: int) -> Operation[bytes]:
    amount = parse_increment(arguments, sign)
    return then(counters.add(call, call.key(arguments[1]), amount), lambda total: replies.encode(total, call.resp3))


async def incrbyfloat(call: Call, arguments: list[bytes]) -> bytes:
    amount = parse_finite_float(arguments[2], "increment would produce NaN or Infinity")
    return replies.encode(await counters.add(call, call.key(arguments[1]), amount), call.resp3)


def _increment_command(name: str, sign: int, arguments: int, summary: str, example: str = "") -> Command:
    return on_key(
        name,
        partial(increment, sign=sign),
        arguments,
        arguments,
        summary,
        WRITE,
        _GROUP,
        is_one_put=True,
        joins_program_batches=True,
        fast_path=plain.increment_path(sign),
        amount_of=partial(parse_increment, sign=sign),
        events=writes("$", b"incrby"),
        grows=True,
        is_short=True,
        example=example,
    )


def _events_of_set(arguments: Sequence[bytes]) -> Events:
    return Events("$", b"set", b"set", keeps_ttl=b"KEEPTTL" in map(bytes.upper, arguments[3:]))


COMMANDS = [
    on_key(
        "get",
        get,
        2,
        2,
        "The value of a key",
        READ,
        _GROUP,
        fast_path=plain.GET_PATH,
        is_short=True,
    ),
    on_keys("mget", mget, 2, BULK_ARGUMENTS_MAX, "The values of several keys", READ, _GROUP, example="$s $n"),
    on_key("strlen", strlen, 2, 2, "The size of a value in bytes", READ, _GROUP),
    on_key("getrange", getrange, 4, 4, "A part of a value", READ, _GROUP),
    on_key("substr", getrange, 4, 4, "A part of a value", READ, _GROUP),
    on_keys(
        "lcs",
        lcs,
        3,
        USUAL_ARGUMENTS_MAX,
        "The longest common subsequence of two values",
        READ,
        _GROUP,
        (1, 2, 1),
        example="$s $n",
    ),
    on_key("digest", digest, 2, 2, "The hash of a value", READ, _GROUP),
    on_key(
        "set",
        set_,
        3,
        USUAL_ARGUMENTS_MAX,
        "Set a key",
        WRITE,
        _GROUP,
        fast_path=plain.SET_PATH,
        order=(SETS, slice(0)),
        is_short=True,
        events=_events_of_set,
        grows=True,
        is_one_put=lacks_option(3, b"KEEPTTL", *COMPARISON_OPTIONS),
        overwrites=lacks_option(3, b"GET", b"KEEPTTL", b"NX", b"XX", *COMPARISON_OPTIONS),
        overwrite_steps=_steps_of_set,
        put_of=_put_of_set,
        example="$s w NX",
    ),
    on_key(
        "setnx",
        setnx,
        3,
        3,
        "Set a key if it does not exist",
        WRITE,
        _GROUP,
        is_short=True,
        grows=True,
        is_one_put=True,
        example="$to v",
    ),
    on_key(
        "getset",
        getset,
        3,
        3,
        "Set a key and return its old value",
        WRITE,
        _GROUP,
        grows=True,
        is_one_put=True,
        example="$s w",
    ),
    on_key(
        "setex",
        setex,
        4,
        4,
        "Set a key with a TTL in seconds",
        WRITE,
        _GROUP,
        is_short=True,
        grows=True,
        is_one_put=True,
        overwrites=True,
        overwrite_steps=_steps_of_setex,
        put_of=_put_of_setex,
        example="$s 9 v",
    ),
    on_key(
        "psetex",
        setex,
        4,
        4,
        "Set a key with a TTL in milliseconds",
        WRITE,
        _GROUP,
        is_short=True,
        grows=True,
        is_one_put=True,
        overwrites=True,
        overwrite_steps=_steps_of_setex,
        put_of=_put_of_setex,
        example="$s 9 v",
    ),
    on_keys(
        "mset",
        mset,
        3,
        USUAL_ARGUMENTS_MAX,
        "Set several keys",
        WRITE,
        _GROUP,
        (1, -1, 2),
        grows=True,
        is_one_put=True,
        overwrites=True,
        overwrite_steps=_steps_of_mset,
        example="$s v",
    ),
    on_keys(
        "msetnx",
        msetnx,
        3,
        USUAL_ARGUMENTS_MAX,
        "Set keys if none of them exists",
        WRITE,
        _GROUP,
        (1, -1, 2),
        consensus=if_keys_differ(strings.MSETNX_NEEDS),
        grows=True,
        example="$to 1",
    ),
    on_key(
        "delex",
        delex,
        2,
        4,
        "Delete a key if it has the given value",
        WRITE,
        _GROUP,
        example="$s IFEQ v",
    ),
    on_key(
        "getdel",
        getdel,
        2,
        2,
        "Delete a key and return its value",
        WRITE,
        _GROUP,
        stays_with_client=True,
        pops=Pops.FINAL,
    ),
    on_key(
        "append",
        append,
        3,
        3,
        "Append to a value",
        WRITE,
        _GROUP,
        events=writes("$", b"append"),
        grows=True,
        example="$s w",
    ),
    on_key(
        "setrange",
        setrange,
        4,
        4,
        "Overwrite a part of a value",
        WRITE,
        _GROUP,
        events=writes("$", b"setrange"),
        grows=True,
        example="$s 1 w",
    ),
    _increment_command("incr", 1, 2, "Add 1 to a number", example="$n"),
    _increment_command("decr", -1, 2, "Subtract 1 from a number", example="$n"),
    _increment_command("incrby", 1, 3, "Add to a number", example="$n 2"),
    _increment_command("decrby", -1, 3, "Subtract from a number", example="$n 2"),
    on_key(
        "incrbyfloat",
        incrbyfloat,
        3,
        3,
        "Add a fraction to a number",
        WRITE,
        "string",
        events=writes("$", b"incrbyfloat"),
        grows=True,
        is_one_put=True,
        example="$n 1",
    ),
]
