"""Parses the arguments of SET, DELEX and the increments, for `strings` and for their fast path (`plain`)."""

from typing import Any, Final

from xxhash import xxh3_64_hexdigest

from quorate.api.arguments import Convert
from quorate.api.resp.commands.expiry import UNIT_MS_BY_OPTION, expiry_of, ttl_of, ttl_options
from quorate.api.resp.options import INTEGER_MAX, flag, parse_int64, parse_options
from quorate.base.errors import CallerError
from quorate.data.ttls import BUCKET, TTL_MS_MAX
from quorate.data.types.strings import SetOptions, ValueCondition
from quorate.values.elements.changes import ALWAYS, IF_ABSENT, IF_PRESENT

_SET_CONDITIONS: Final = {b"NX": IF_ABSENT, b"XX": IF_PRESENT}
COMPARISON_OPTIONS: Final[dict[bytes, Convert]] = dict.fromkeys((b"IFDEQ", b"IFDNE", b"IFEQ", b"IFNE"), bytes)
_SET_OPTIONS: Final[dict[bytes, Convert]] = {
    **COMPARISON_OPTIONS,
    **ttl_options(b"set"),
    **dict.fromkeys((b"KEEPTTL", b"GET", *_SET_CONDITIONS), flag),
}
RELATIVE_TTL_OPTIONS: Final = {b"EX": b"EX", b"ex": b"EX", b"PX": b"PX", b"px": b"PX"}


def parse_plain_set(arguments: list[bytes]) -> int:
    """Return the TTL of a SET that has no option but EX or PX. Returns 0 for any other, which needs `parse_set`."""
    if len(arguments) == 3:
        return BUCKET
    option = RELATIVE_TTL_OPTIONS.get(arguments[3]) if len(arguments) == 5 else None
    if option is None:
        return 0
    convert = _SET_OPTIONS[option]
    amount: int = convert(arguments[4])
    return min(amount * UNIT_MS_BY_OPTION[option], TTL_MS_MAX)


def parse_set(arguments: list[bytes], now_ms: int) -> SetOptions:
    options = parse_options(arguments, 3, _SET_OPTIONS)
    ttl_ms = ttl_of(options, now_ms)
    expiry_ms = expiry_of(options, now_ms)
    given = [name for name in (*_SET_CONDITIONS, *COMPARISON_OPTIONS) if name in options]
    if len(given) > 1:
        raise CallerError(f"syntax error: {given[0].decode()} and {given[1].decode()} cannot be combined")
    condition = _SET_CONDITIONS.get(given[0], ALWAYS) if given else ALWAYS
    test = parse_value_condition(options)
    return SetOptions(ttl_ms, b"KEEPTTL" in options, condition, test, b"GET" in options, expiry_ms)


def parse_value_condition(options: dict[bytes, Any]) -> ValueCondition | None:
    """Return the test of the current value that IFEQ, IFNE, IFDEQ or IFDNE requests, if any."""
    name = next((name for name in COMPARISON_OPTIONS if name in options), None)
    if name is None:
        return None
    wanted = options[name]
    equal = name.endswith(b"EQ")
    if name.startswith(b"IFD"):
        return lambda value: bool(value_digest(value) == wanted.lower()) == equal
    return lambda value: bool(value == wanted) == equal


def value_digest(value: bytes | None) -> bytes | None:
    return None if value is None else xxh3_64_hexdigest(value).encode()


def parse_increment(arguments: list[bytes], sign: int) -> int:
    """Return the amount that INCR or INCRBY adds, or DECR or DECRBY if `sign` is -1."""
    amount = sign * (parse_int64(arguments[2]) if len(arguments) > 2 else 1)
    if amount > INTEGER_MAX:
        raise CallerError("decrement would overflow")
    return amount
