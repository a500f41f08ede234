"""Commands on the bits of strings: SETBIT, GETBIT, BITCOUNT, BITPOS, BITOP and BITFIELD."""

import operator
import re
from collections.abc import Iterator
from typing import Final, Literal

from quorate.api.arguments import parse_integer
from quorate.api.resp import long_replies, replies
from quorate.api.resp.call import Call, on_key, on_keys
from quorate.api.resp.command import READ, USUAL_ARGUMENTS_MAX, WRITE
from quorate.api.resp.options import parse_int64
from quorate.api.resp.traits import has_option, if_in_place
from quorate.base.errors import CallerError
from quorate.data import slices
from quorate.data.events import writes
from quorate.data.types import bitmaps
from quorate.data.types.bitmaps import BITOP_NEEDS, BitRange, Field

_GROUP: Final = "bitmap"
_BIT_OFFSET_MAX: Final = (1 << 32) - 1
_BITOP_OPERATORS: Final = {b"AND": operator.and_, b"OR": operator.or_, b"XOR": operator.xor, b"NOT": None}
_OVERFLOW_MODES: Final[dict[bytes, Literal["wrap", "saturate", "fail"]]] = {
    b"WRAP": "wrap",
    b"SAT": "saturate",
    b"FAIL": "fail",
}
_BITFIELD_CLAUSE_LENGTHS: Final = {b"GET": 3, b"SET": 4, b"INCRBY": 4, b"OVERFLOW": 2}
_FIELD_TYPE_PATTERN: Final = re.compile(rb"([iu])([1-9][0-9]?)")


def _parse_bit_offset(text: bytes, unit: int = 1) -> int:
    return unit * parse_integer(
        text, "the offset", 0, _BIT_OFFSET_MAX // unit, "bit offset is not an integer or out of range"
    )


async def getbit(call: Call, arguments: list[bytes]) -> bytes:
    (bit,) = await bitmaps.apply(call, call.key(arguments[1]), [Field("get", _parse_bit_offset(arguments[2]), 1)])
    return replies.encode(bit, call.resp3)


async def setbit(call: Call, arguments: list[bytes]) -> bytes:
    offset = _parse_bit_offset(arguments[2])
    bit = parse_integer(arguments[3], "the bit", 0, 1, "bit is not an integer or out of range")
    (old,) = await bitmaps.apply(call, call.key(arguments[1]), [Field("set", offset, 1, amount=bit)])
    return replies.encode(old, call.resp3)


def _parse_bit_range(arguments: list[bytes]) -> BitRange:
    """Parse `[start [end [BYTE | BIT]]]`."""
    unit = arguments[2].upper() if len(arguments) > 2 else b"BYTE"
    if len(arguments) > 3 or unit not in (b"BYTE", b"BIT"):
        raise CallerError("syntax error; only BYTE or BIT may follow the start and the end")
    first = parse_int64(arguments[0]) if arguments else 0
    return BitRange(first, parse_int64(arguments[1]) if len(arguments) > 1 else -1, unit == b"BIT")


async def bitcount(call: Call, arguments: list[bytes]) -> bytes:
    """BITCOUNT key [start end [BYTE | BIT]]"""
    if len(arguments) == 3:
        raise CallerError("syntax error; expected an end after the start")
    return replies.integer(await bitmaps.count(call, call.key(arguments[1]), _parse_bit_range(arguments[2:])))


async def bitpos(call: Call, arguments: list[bytes]) -> bytes:
    """BITPOS key bit [start [end [BYTE | BIT]]]"""
    bit = parse_int64(arguments[2])
    if bit not in (0, 1):
        raise CallerError("The bit argument must be 1 or 0.")
    key = call.key(arguments[1])
    span = _parse_bit_range(arguments[3:])
    return replies.integer(await bitmaps.position(call, key, bit, span, open_ended=len(arguments) < 5))


async def bitop(call: Call, arguments: list[bytes]) -> bytes:
    """BITOP AND | OR | XOR | NOT destination key [key …]"""
    name = arguments[1].upper()
    if name not in _BITOP_OPERATORS:
        raise CallerError("syntax error; the operations are AND, OR, XOR and NOT")
    if name == b"NOT" and len(arguments) > 4:
        raise CallerError("BITOP NOT must be called with a single source key.")
    target, *sources = map(call.key, arguments[2:])
    return replies.integer(await bitmaps.combine(call, target, sources, _BITOP_OPERATORS[name]))


def _parse_bitfield_clauses(arguments: list[bytes]) -> Iterator[Field]:
    overflow = _OVERFLOW_MODES[b"WRAP"]
    at = 2
    while at < len(arguments):
        verb = arguments[at].upper()
        end = at + _BITFIELD_CLAUSE_LENGTHS.get(verb, len(arguments))
        if end > len(arguments):
            raise CallerError("syntax error; use GET type offset, SET or INCRBY type offset number, or OVERFLOW mode")
        given = arguments[at + 1 : end]
        at = end
        if verb != b"OVERFLOW":
            yield _parse_bitfield_clause(verb, given)._replace(overflow=overflow)
        elif given[0].upper() in _OVERFLOW_MODES:
            overflow = _OVERFLOW_MODES[given[0].upper()]
        else:
            raise CallerError("Invalid OVERFLOW type specified: use WRAP, SAT or FAIL")


def _parse_bitfield_clause(verb: bytes, given: list[bytes]) -> Field:
    found = _FIELD_TYPE_PATTERN.fullmatch(given[0])
    signed, width = (found[1] == b"i", int(found[2])) if found else (False, 0)
    if not 0 < width <= 63 + signed:
        raise CallerError(
            "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
        )
    offset = _parse_bit_offset(given[1][1:], width) if given[1].startswith(b"#") else _parse_bit_offset(given[1])
    if verb == b"GET":
        return Field("get", offset, width, signed)
    return Field("set" if verb == b"SET" else "add", offset, width, signed, parse_int64(given[2]))


async def bitfield(call: Call, arguments: list[bytes]) -> bytes:
    fields = await slices.collect_in_steps(call, _parse_bitfield_clauses(arguments), bitmaps.FIELDS_PER_STEP)
    if arguments[0].upper() == b"BITFIELD_RO" and any(field.action != "get" for field in fields):
        raise CallerError("BITFIELD_RO only supports the GET subcommand")
    results = await bitmaps.apply(call, call.key(arguments[1]), fields)
    return await long_replies.array(call, results, lambda result: replies.encode(result, call.resp3))


_changes_bits: Final = has_option(2, b"SET", b"INCRBY")


COMMANDS = [
    on_key("getbit", getbit, 3, 3, "One bit of a value", READ, _GROUP),
    on_key(
        "setbit",
        setbit,
        4,
        4,
        "Set or clear one bit of a value",
        WRITE,
        _GROUP,
        events=writes("$", b"setbit"),
        grows=True,
        example="$s 1 0",
    ),
    on_key("bitcount", bitcount, 2, USUAL_ARGUMENTS_MAX, "How many bits are set", READ, _GROUP),
    on_key("bitpos", bitpos, 3, USUAL_ARGUMENTS_MAX, "The first bit that is set, or clear", READ, _GROUP),
    on_keys(
        "bitop",
        bitop,
        4,
        USUAL_ARGUMENTS_MAX,
        "Combine values bit by bit, and store the result",
        WRITE,
        _GROUP,
        (2, -1, 1),
        sources=slice(1, None),
        consensus=if_in_place(BITOP_NEEDS),
        grows=True,
        example="NOT $to $s",
    ),
    on_key(
        "bitfield",
        bitfield,
        2,
        USUAL_ARGUMENTS_MAX,
        "Read and change integers in a value",
        WRITE,
        _GROUP,
        writes_if=_changes_bits,
        events=writes("$", b"setbit"),
        example="$s SET u8 0 1",
    ),
    on_key("bitfield_ro", bitfield, 2, USUAL_ARGUMENTS_MAX, "Read integers in a value", READ, _GROUP),
]
