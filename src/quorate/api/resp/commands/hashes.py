"""Commands on hashes, and on the TTLs of their fields."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from math import ceil
from typing import Any, Final

from quorate.api.arguments import Convert, integer_option, parse_integer
from quorate.api.resp import long_replies, replies
from quorate.api.resp.call import Call, DataCommand, on_key
from quorate.api.resp.command import BULK_ARGUMENTS_MAX, READ, USUAL_ARGUMENTS_MAX, WRITE
from quorate.api.resp.commands import plain
from quorate.api.resp.commands.collections import (
    contains_command,
    count_command,
    random_member_command,
    remove_command,
    scan_command,
)
from quorate.api.resp.commands.expiry import UNIT_MS_BY_OPTION, invalid_ttl_message
from quorate.api.resp.options import INTEGER_MAX, flag, parse_finite_float, parse_int64, parse_options
from quorate.api.resp.traffic.pipeline import REMOVES_FIELDS, SETS_FIELDS
from quorate.api.resp.traits import Pops, only_if
from quorate.base.errors import CallerError
from quorate.data.events import BY_TYPE, Events, removes, writes
from quorate.data.keys import FIELD_TTLS_NEED, require_field_ttls
from quorate.data.session import Operation
from quorate.data.ttls import NEVER
from quorate.data.types import elements, hashes
from quorate.data.types.hashes import Field, Fields
from quorate.data.workspaces.operations import chain, then
from quorate.values.elements.elements import HASH
from quorate.values.expiry.fields import EXPIRY_MS_MAX

_GROUP: Final = "hash"
_ABSENT, _NO_TTL, _NOT_MET, _DONE, _DELETED = -2, -1, 0, 1, 2
"""The per-field reply codes of HEXPIRE, HTTL and related commands."""
_NEGATIVE_TTL_MESSAGE: Final = "invalid expire time, must be >= 0"
_EXPIRY_OPTIONS: Final = {
    name: integer_option(name.decode(), 0, INTEGER_MAX, beyond=_NEGATIVE_TTL_MESSAGE) for name in UNIT_MS_BY_OPTION
}
_EXPIRE_CONDITIONS: Final[dict[bytes, Callable[[int, int], bool]]] = {
    b"NX": lambda old_ms, _: not old_ms,
    b"XX": lambda old_ms, _: bool(old_ms),
    b"GT": lambda old_ms, new_ms: 0 < old_ms < new_ms,
    b"LT": lambda old_ms, new_ms: not 0 < old_ms <= new_ms,
}


def hset(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    return then(_assign_fields(call, arguments), replies.integer)


def hmset(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    return then(elements.without_result(call, _assign_fields(call, arguments)), lambda _: replies.OK)


def _assign_fields(call: Call, arguments: list[bytes]) -> Operation[int]:
    if len(arguments) % 2:
        name = arguments[0].decode().lower()
        raise CallerError(f"wrong number of arguments for '{name}' command")
    fields = zip(arguments[2::2], arguments[3::2])  # noqa: B905 - checked above, and `strict` is slow
    return hashes.assign(call, call.key(arguments[1]), fields)


async def hsetnx(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(await hashes.assign_if_absent(call, call.key(arguments[1]), arguments[2], arguments[3]))


def hincrby(call: Call, arguments: list[bytes], parse: Callable[[bytes], float] = parse_int64) -> Operation[bytes]:
    added = hashes.add(call, call.key(arguments[1]), arguments[2], parse(arguments[3]))
    return then(added, lambda total: replies.encode(total, call.resp3))


def hget(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    found = hashes.get(call, call.key(arguments[1]), arguments[2:])
    return then(found, lambda values: replies.optional(values[0], call.resp3))


def hmget(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    return chain(hashes.get(call, call.key(arguments[1]), arguments[2:]), partial(_encode_values, call))


def _encode_values(call: Call, found: list[bytes | None]) -> Operation[bytes]:
    replies.check_size(found)
    return long_replies.array(call, found, lambda value: replies.optional(value, call.resp3))


async def hstrlen(call: Call, arguments: list[bytes]) -> bytes:
    (value,) = await hashes.get(call, call.key(arguments[1]), arguments[2:])
    return replies.integer(len(value or b""))


def hgetall(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    return chain(hashes.items(call, call.key(arguments[1])), partial(long_replies.fields, call))


async def hkeys(call: Call, arguments: list[bytes]) -> bytes:
    items = await hashes.items(call, call.key(arguments[1]))
    return await long_replies.array(call, items, lambda item: replies.bulk(item[0]))


async def hvals(call: Call, arguments: list[bytes]) -> bytes:
    items = await hashes.items(call, call.key(arguments[1]))
    return await long_replies.array(call, items, lambda item: replies.bulk(item[1]))


def _parse_options_and_fields(
    arguments: list[bytes], start: int, *choices: dict[bytes, Convert], width: int = 1
) -> tuple[dict[bytes, Any], list[bytes]]:
    """Parse `[option …] FIELDS count field …`, with at most one option from each of `choices`."""
    at = next((at for at in range(start, len(arguments) - 1) if arguments[at].upper() == b"FIELDS"), 0)
    if not at:
        raise CallerError("Mandatory argument FIELDS is missing or not at the right position")
    options = parse_options(arguments[:at], start, {name: how for one in choices for name, how in one.items()})
    for choice in choices:
        if len(options.keys() & choice) > 1:
            raise CallerError(f"Only one of {b', '.join(choice).decode()} can be specified")
    positive = "Parameter `numFields` should be greater than 0"
    if width * parse_integer(arguments[at + 1], "the count", 1, INTEGER_MAX, positive) != len(arguments) - at - 2:
        raise CallerError("The `numfields` parameter must match the number of arguments")
    return options, arguments[at + 2 :]


def _requested_expiry_ms(command: bytes, options: dict[bytes, Any], now_ms: int) -> int:
    """Return the expiry that EX, PX, EXAT or PXAT requests, or `NEVER`."""
    for name in options.keys() & UNIT_MS_BY_OPTION:
        expiry_ms: int = options[name] * UNIT_MS_BY_OPTION[name] + (0 if name.endswith(b"AT") else now_ms)
        if expiry_ms > EXPIRY_MS_MAX:
            raise CallerError(invalid_ttl_message(command))
        return max(1, expiry_ms)
    return NEVER


def _set_field_unless_expired(fields: Fields, name: bytes, value: bytes, expiry_ms: int, now_ms: int) -> int:
    """Set a field, or delete it if `expiry_ms` has already passed. Returns the field's reply code."""
    if 0 < expiry_ms <= now_ms:
        fields.pop(name, None)
        return _DELETED
    fields[name] = Field(value, expiry_ms)
    return _DONE


def _make_hexpire_command(unit: bytes) -> DataCommand:
    """Build a variant of `HEXPIRE key time [NX | XX | GT | LT] FIELDS count field …`."""

    async def run(call: Call, arguments: list[bytes]) -> bytes:
        time = {unit: _EXPIRY_OPTIONS[unit](arguments[2])}
        conditions, names = _parse_options_and_fields(arguments, 3, dict.fromkeys(_EXPIRE_CONDITIONS, flag))

        def editor(fields: Fields, now_ms: int) -> Iterator[int]:
            expiry_ms = _requested_expiry_ms(arguments[0], time, now_ms)
            for name in names:
                if name not in fields:
                    yield _ABSENT
                elif all(_EXPIRE_CONDITIONS[one](fields[name].expiry_ms, expiry_ms) for one in conditions):
                    yield _set_field_unless_expired(fields, name, fields[name].value, expiry_ms, now_ms)
                else:
                    yield _NOT_MET

        results = await _edit_ttls(call, arguments[1], names, editor)
        return await long_replies.array(call, results, replies.integer)

    return run


async def hpersist(call: Call, arguments: list[bytes]) -> bytes:
    _, names = _parse_options_and_fields(arguments, 2)

    def editor(fields: Fields, now_ms: int) -> Iterator[int]:
        for name in names:
            if name in fields and fields[name].expiry_ms:
                yield _set_field_unless_expired(fields, name, fields[name].value, NEVER, now_ms)
            else:
                yield _NO_TTL if name in fields else _ABSENT

    results = await _edit_ttls(call, arguments[1], names, editor)
    return await long_replies.array(call, results, replies.integer)


def _edit_ttls[T](call: Call, name: bytes, fields: list[bytes], editor: hashes.Editor[T]) -> Operation[list[T]]:
    key = call.key(name)
    require_field_ttls(call.store, key)
    return hashes.edit(call, key, fields, editor)


def _field_ttl_command(unit: bytes) -> DataCommand:
    async def run(call: Call, arguments: list[bytes]) -> bytes:
        _, names = _parse_options_and_fields(arguments, 2)
        fields = await hashes.get_with_ttls(call, call.key(arguments[1]), names)
        since_ms = 0 if unit.endswith(b"AT") else call.now_ms()

        def reply(name: bytes) -> bytes:
            if name not in fields or not fields[name].expiry_ms:
                return replies.integer(_NO_TTL if name in fields else _ABSENT)
            return replies.integer(max(0, ceil((fields[name].expiry_ms - since_ms) / UNIT_MS_BY_OPTION[unit])))

        return await long_replies.array(call, names, reply)

    return run


async def hgetex(call: Call, arguments: list[bytes]) -> bytes:
    """HGETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS count field …"""
    options, names = _parse_options_and_fields(arguments, 2, {**_EXPIRY_OPTIONS, b"PERSIST": flag})

    def editor(fields: Fields, now_ms: int) -> Iterator[bytes | None]:
        expiry_ms = _requested_expiry_ms(arguments[0], options, now_ms)
        for name in names:
            field = fields.get(name)
            if field is not None and options and field.expiry_ms != expiry_ms:
                _set_field_unless_expired(fields, name, field.value, expiry_ms, now_ms)
            yield None if field is None else field.value

    return await _encode_values(call, await _edit_ttls(call, arguments[1], names, editor))


async def hgetdel(call: Call, arguments: list[bytes]) -> bytes:
    _, names = _parse_options_and_fields(arguments, 2)

    def editor(fields: Fields, _: int) -> Iterator[bytes | None]:
        return (fields.pop(name).value if name in fields else None for name in names)

    return await _encode_values(call, await hashes.edit(call, call.key(arguments[1]), names, editor))


async def hsetex(call: Call, arguments: list[bytes]) -> bytes:
    """HSETEX key [FNX | FXX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL] FIELDS count field value …"""
    options, words = _parse_options_and_fields(
        arguments, 2, {**_EXPIRY_OPTIONS, b"KEEPTTL": flag}, {b"FNX": flag, b"FXX": flag}, width=2
    )
    names = words[::2]

    def editor(fields: Fields, now_ms: int) -> Iterator[int]:
        expiry_ms = _requested_expiry_ms(arguments[0], options, now_ms)
        if (b"FNX" in options and fields) or (b"FXX" in options and len(fields) < len(set(names))):
            return
        for name, value in zip(names, words[1::2], strict=True):
            keeps = b"KEEPTTL" in options and name in fields
            yield _set_field_unless_expired(fields, name, value, fields[name].expiry_ms if keeps else expiry_ms, now_ms)

    if _hsetex_has_ttl(arguments):
        require_field_ttls(call.store, call.key(arguments[1]))
    return replies.integer(bool(await hashes.edit(call, call.key(arguments[1]), names, editor)))


_hincrbyfloat: Final = partial(hincrby, parse=parse_finite_float)
_hrandfield: Final = random_member_command(HASH, b"WITHVALUES", replies.optional)
_hscan: Final = scan_command(HASH, replies.optional)


_EXPIRES_FIELDS: Final = Events("h", b"hexpire", b"hdel", empties=True)


def _events_of_hgetex(arguments: Sequence[bytes]) -> Events:
    return Events("h", b"hpersist", b"hdel", empties=True) if arguments[2].upper() == b"PERSIST" else _EXPIRES_FIELDS


def _hsetex_has_ttl(arguments: Sequence[bytes]) -> bool:
    return any(word.upper() in _EXPIRY_OPTIONS for word in arguments[2:4])


def _events_of_hsetex(arguments: Sequence[bytes]) -> Events:
    return Events("h", b"hexpire", b"hdel", first=b"hset") if _hsetex_has_ttl(arguments) else BY_TYPE


COMMANDS = [
    on_key(
        "hset",
        hset,
        4,
        BULK_ARGUMENTS_MAX,
        "Set fields of a hash",
        WRITE,
        _GROUP,
        fast_path=plain.HSET_PATH,
        order=(SETS_FIELDS, slice(2, None, 2)),
        is_short=True,
        events=writes("h", b"hset"),
        grows=True,
        example="$h f 2",
    ),
    on_key(
        "hmset",
        hmset,
        4,
        BULK_ARGUMENTS_MAX,
        "Set fields of a hash",
        WRITE,
        _GROUP,
        order=(SETS_FIELDS, slice(2, None, 2)),
        is_short=True,
        grows=True,
        example="$h f 2",
    ),
    on_key(
        "hsetnx",
        hsetnx,
        4,
        4,
        "Set a field of a hash if it does not exist",
        WRITE,
        _GROUP,
        order=(SETS_FIELDS, slice(2, 3)),
        grows=True,
        example="$h g 1",
    ),
    on_key("hget", hget, 3, 3, "The value of a field", READ, _GROUP, is_short=True, example="$h f"),
    on_key("hmget", hmget, 3, USUAL_ARGUMENTS_MAX, "The values of several fields", READ, _GROUP, is_short=True),
    on_key("hgetall", hgetall, 2, 2, "All fields of a hash, with their values", READ, _GROUP),
    on_key("hkeys", hkeys, 2, 2, "All fields of a hash", READ, _GROUP),
    on_key("hvals", hvals, 2, 2, "All values of a hash", READ, _GROUP),
    on_key("hlen", count_command(HASH), 2, 2, "How many fields a hash has", READ, _GROUP),
    on_key("hexists", contains_command(HASH), 3, 3, "Whether a hash has a field", READ, _GROUP, example="$h f"),
    on_key("hstrlen", hstrlen, 3, 3, "The size of a field's value in bytes", READ, _GROUP, example="$h f"),
    on_key(
        "hdel",
        remove_command(HASH),
        3,
        BULK_ARGUMENTS_MAX,
        "Remove fields of a hash",
        WRITE,
        _GROUP,
        order=(REMOVES_FIELDS, slice(2, None)),
        is_short=True,
        events=removes("h", b"hdel"),
        example="$h f",
    ),
    on_key(
        "hincrby",
        hincrby,
        4,
        4,
        "Add to the number in a field",
        WRITE,
        _GROUP,
        order=(SETS_FIELDS, slice(2, 3)),
        is_short=True,
        events=writes("h", b"hincrby"),
        grows=True,
        example="$h f 1",
    ),
    on_key(
        "hincrbyfloat",
        _hincrbyfloat,
        4,
        4,
        "Add a fraction to the number in a field",
        WRITE,
        _GROUP,
        order=(SETS_FIELDS, slice(2, 3)),
        events=writes("h", b"hincrbyfloat"),
        grows=True,
        example="$h f 1",
    ),
    on_key("hrandfield", _hrandfield, 2, USUAL_ARGUMENTS_MAX, "Random fields of a hash", READ, _GROUP),
    on_key("hscan", _hscan, 3, USUAL_ARGUMENTS_MAX, "A page of a hash's fields, with their values", READ, _GROUP),
    on_key(
        "hexpire",
        _make_hexpire_command(b"EX"),
        6,
        USUAL_ARGUMENTS_MAX,
        "Set the TTL of fields in seconds",
        WRITE,
        _GROUP,
        consensus=FIELD_TTLS_NEED,
        events=_EXPIRES_FIELDS,
        example="$h 9 FIELDS 1 f",
    ),
    on_key(
        "hpexpire",
        _make_hexpire_command(b"PX"),
        6,
        USUAL_ARGUMENTS_MAX,
        "Set the TTL of fields in milliseconds",
        WRITE,
        _GROUP,
        consensus=FIELD_TTLS_NEED,
        events=_EXPIRES_FIELDS,
        example="$h 9 FIELDS 1 f",
    ),
    on_key(
        "hexpireat",
        _make_hexpire_command(b"EXAT"),
        6,
        USUAL_ARGUMENTS_MAX,
        "Set the expiry of fields in Unix seconds",
        WRITE,
        _GROUP,
        consensus=FIELD_TTLS_NEED,
        events=_EXPIRES_FIELDS,
        example="$h 9 FIELDS 1 f",
    ),
    on_key(
        "hpexpireat",
        _make_hexpire_command(b"PXAT"),
        6,
        USUAL_ARGUMENTS_MAX,
        "Set the expiry of fields in Unix ms",
        WRITE,
        _GROUP,
        consensus=FIELD_TTLS_NEED,
        events=_EXPIRES_FIELDS,
        example="$h 9 FIELDS 1 f",
    ),
    on_key(
        "hpersist",
        hpersist,
        5,
        USUAL_ARGUMENTS_MAX,
        "Remove the TTL of fields",
        WRITE,
        _GROUP,
        consensus=FIELD_TTLS_NEED,
        events=writes("h", b"hpersist"),
        example="$h FIELDS 1 f",
    ),
    on_key("httl", _field_ttl_command(b"EX"), 5, USUAL_ARGUMENTS_MAX, "Seconds until fields expire", READ, _GROUP),
    on_key(
        "hpttl", _field_ttl_command(b"PX"), 5, USUAL_ARGUMENTS_MAX, "Milliseconds until fields expire", READ, _GROUP
    ),
    on_key(
        "hexpiretime",
        _field_ttl_command(b"EXAT"),
        5,
        USUAL_ARGUMENTS_MAX,
        "Unix seconds at which fields expire",
        READ,
        _GROUP,
    ),
    on_key(
        "hpexpiretime",
        _field_ttl_command(b"PXAT"),
        5,
        USUAL_ARGUMENTS_MAX,
        "Unix ms at which fields expire",
        READ,
        _GROUP,
    ),
    on_key(
        "hgetex",
        hgetex,
        5,
        USUAL_ARGUMENTS_MAX,
        "Get fields, and change their TTL",
        WRITE,
        _GROUP,
        consensus=FIELD_TTLS_NEED,
        events=_events_of_hgetex,
        example="$h EX 9 FIELDS 1 f",
    ),
    on_key(
        "hsetex",
        hsetex,
        6,
        USUAL_ARGUMENTS_MAX,
        "Set fields with a TTL",
        WRITE,
        _GROUP,
        consensus=only_if(_hsetex_has_ttl, FIELD_TTLS_NEED),
        events=_events_of_hsetex,
        example="$h FIELDS 1 f 2",
    ),
    on_key(
        "hgetdel",
        hgetdel,
        5,
        USUAL_ARGUMENTS_MAX,
        "Get fields, and remove them",
        WRITE,
        _GROUP,
        pops=Pops.FINAL,
        example="$h FIELDS 1 f",
    ),
]
