"""Converts Lua values to and from JSON, MessagePack and binary numbers, as Redis's Lua libraries do.

msgspec does most of the work. It parses only UTF-8, and Lua's strings hold any bytes, so slower parsers handle all
other input. This code runs in Python, where Lua does not enforce a script's time and memory limits, so it checks them
itself.
"""

import json
import struct
from array import array
from collections.abc import Callable
from itertools import chain
from math import isfinite
from operator import itemgetter
from typing import Any, Final

import msgspec

from quorate.base.errors import CallerError
from quorate.base.limits import KIB, SCRIPT_DATA_BYTES_MAX, SCRIPT_MEMORY_BYTES_MAX

OUT_OF_MEMORY_MESSAGE: Final = "not enough memory"
TOO_DEEP_MESSAGE: Final = "Found too many nested data structures"
_TRUNCATED_MESSAGE: Final = "Missing bytes in input."
_BAD_FORMAT_MESSAGE: Final = "Bad data format in input."
_UTF_8: Final = ("utf-8", "surrogateescape")
_VALUES_PER_CHECK: Final = 32
_VALUE_BYTES: Final = 16
_BYTES_PER_LIMIT_CHECK: Final = _VALUES_PER_CHECK * _VALUE_BYTES
"""How many bytes are converted between two checks of the script's time and memory limits."""
_TABLES_MAX: Final = SCRIPT_MEMORY_BYTES_MAX // 32
"""More tables than this cannot fit into a Lua state."""
_UNCHECKED_INPUT_BYTES_MAX: Final = 256 * KIB
_PACKED_DEPTH_MAX: Final = 16
"""Tables nested deeper than this are encoded as nil in MessagePack, which also stops cyclic tables."""
_NUMBER_FORMATS: Final = {202 + at: struct.Struct(f">{letter}") for at, letter in enumerate("fdBHIQbhiq")}
_SIZE_FORMATS: Final = {217 + at: struct.Struct(f">{letter}") for at, letter in enumerate("BHIHIHI")}
"""The formats of the size that follows the MessagePack marker of a string, array or map. `_NUMBER_FORMATS` has the
formats of numbers."""
_SHORT_STRING_HEADERS: Final = [bytes((160 + size,) if size < 32 else (217, size)) for size in range(256)]
_lenient_json: Final = json.JSONDecoder(parse_int=float, strict=False).decode


class Conversion:
    """One call of a library function. Its methods return the function's results, or raise `CallerError`."""

    __slots__ = ("_check_limits", "_converted_bytes", "_lua_null", "_lua_type", "_make_table", "_next_check_bytes")

    def __init__(self, table: Callable[..., Any], lua_type: Callable[[Any], str], check: Callable[[], None]) -> None:
        """`table` makes a Lua table. `check` raises once the script has used up its time or memory."""
        self._make_table, self._lua_type, self._check_limits = table, lua_type, check
        self._converted_bytes, self._next_check_bytes = 0, _BYTES_PER_LIMIT_CHECK
        """About how many bytes have been converted, and at which size the limits are checked next."""
        self._lua_null = None

    def _count_bytes(self, size: int) -> None:
        self._converted_bytes += size
        if self._converted_bytes > self._next_check_bytes:
            self._next_check_bytes = self._converted_bytes + _BYTES_PER_LIMIT_CHECK
            self._check_limits()

    def _to_lua(self, value: Any, depth: int) -> Any:
        """Convert a parsed value for Lua. Small lists and dicts stay Python objects, which lupa converts faster in
        bulk."""
        kind = type(value)
        if kind is str:
            return value.encode() if value.isascii() else value.encode(*_UTF_8)
        if kind is int or kind is float:
            return float(value)
        if value is None or kind is bool:
            return self._lua_null if value is None else value
        if kind is not list and kind is not dict:
            raise CallerError(_BAD_FORMAT_MESSAGE)
        if not depth:
            raise CallerError(TOO_DEEP_MESSAGE)
        convert, depth, began = self._to_lua, depth - 1, self._converted_bytes
        if len(value) > _VALUES_PER_CHECK:
            # Add the items one by one, to check the time limit in between: Lua is slow to add many similar strings.
            table = self._make_table()
            for key, item in enumerate(value, 1) if kind is list else value.items():
                self._count_bytes(_VALUE_BYTES)
                one = convert(item, depth)
                table[_validate_table_key(convert(key, 0))] = (
                    self._make_table(one, recursive=True) if type(one) in (list, dict) else one
                )
            return table
        self._count_bytes(_VALUE_BYTES * (1 + len(value)))
        small: Any
        if kind is list:
            small = [convert(item, depth) for item in value]
        else:
            small = {}
            for key, item in value.items():
                is_ascii = type(key) is str and key.isascii()
                small[key.encode() if is_ascii else _validate_table_key(convert(key, 0))] = convert(item, depth)
        return (
            small if self._converted_bytes - began < _BYTES_PER_LIMIT_CHECK else self._make_table(small, recursive=True)
        )

    def _table_entries(self, table: Any) -> list[tuple[Any, Any]]:
        """Copy a table's keys and values. Their size is limited, as a table can refer to one long string many times."""
        entries = []
        for entry in table.items():
            key, item = entry
            self._converted_bytes += (
                _VALUE_BYTES + (type(key) is bytes and len(key)) + (type(item) is bytes and len(item))
            )
            if self._converted_bytes > self._next_check_bytes:
                if self._converted_bytes > SCRIPT_MEMORY_BYTES_MAX:
                    raise CallerError(OUT_OF_MEMORY_MESSAGE)
                self._count_bytes(0)
            entries.append(entry)
        return entries

    def from_json(self, text: bytes, depth_max: int, null: Any) -> list[Any]:
        self._lua_null = null
        if len(text) > _UNCHECKED_INPUT_BYTES_MAX:
            if len(text) > SCRIPT_DATA_BYTES_MAX or text.count(b"[") + text.count(b"{") > _TABLES_MAX:
                raise CallerError(OUT_OF_MEMORY_MESSAGE)
            self._check_limits()
        try:
            try:
                return [self._to_lua(msgspec.json.decode(text), depth_max)]
            except msgspec.DecodeError, UnicodeError, OverflowError:
                return [self._to_lua(_lenient_json(text.decode(*_UTF_8)), depth_max)]
        except (json.JSONDecodeError, UnicodeError) as error:
            at = error.pos + 1 if isinstance(error, json.JSONDecodeError) else 1
            raise CallerError(f"Expected value but found invalid token at character {at}") from None

    def to_json(self, value: Any, depth_max: int, digits: int, invalid: bool | bytes) -> list[bytes]:
        # Strings pass through msgspec as Latin-1. The bytes that are escaped below can occur only inside strings.
        text = msgspec.json.encode(self._prepare_for_json(value, 1, (depth_max, digits, invalid)))
        if len(text) > SCRIPT_MEMORY_BYTES_MAX:
            raise CallerError(OUT_OF_MEMORY_MESSAGE)
        return [text.decode().encode("latin-1").replace(b"/", b"\\/").replace(b"\x7f", b"\\u007f")]

    def _prepare_for_json(self, value: Any, depth: int, settings: tuple[int, int, bool | bytes]) -> Any:
        kind = type(value)
        if kind is bytes:
            return value.decode("latin-1")
        if kind is int or kind is float:
            return msgspec.Raw(_encode_json_number(value, settings))
        if kind is bool or value is None or (lua_type := self._lua_type(value)) == "userdata":
            return value if kind is bool else None
        if lua_type != "table":
            raise CallerError(f"Cannot serialise {lua_type}: type not supported")
        if depth > settings[0]:
            raise CallerError(f"Cannot serialise, excessive nesting ({depth})")
        items: dict[Any, Any] = {}
        length = 0
        for place, (key, item) in enumerate(self._table_entries(value), 1):
            if not place % _VALUES_PER_CHECK:
                self._check_limits()
            if type(key) is int:
                length = max(length, key) if key > 0 and length >= 0 else -1
                items[key] = self._prepare_for_json(item, depth + 1, settings)
            else:
                length = -1
                items[_encode_json_key(key, settings)] = self._prepare_for_json(item, depth + 1, settings)
        if length > 10 and length > 2 * len(items):
            raise CallerError("Cannot serialise table: excessively sparse array")
        return list(map(items.get, range(1, length + 1))) if length > 0 else items

    def from_msgpack(self, text: bytes) -> list[Any]:
        if (
            len(text) <= _UNCHECKED_INPUT_BYTES_MAX
        ):  # Give msgspec only short input: it checks no limits, and each byte could become a Python list.
            try:
                return [self._to_lua(msgspec.msgpack.decode(text), -1)]
            except msgspec.DecodeError, UnicodeError, CallerError:
                self._check_limits()
        return self.from_msgpack_at(text, 0, len(text))[1:]

    def from_msgpack_at(self, text: bytes, at: int, limit: int) -> list[Any]:
        """Decode up to `limit` values from the offset `at`. Return a list of the next offset (-1 at the end of `text`),
        followed by the values."""
        if not (type(at) is int and at >= 0 and limit >= 0):
            raise CallerError(f"Invalid request to unpack with offset of {at} and limit of {limit}.")
        if at > len(text):
            raise CallerError(f"Start offset {at} greater than input length {len(text)}.")
        values: list[Any] = []
        try:
            while at < len(text) and len(values) < min(limit, _TABLES_MAX):
                value, at = self._unpack_msgpack(text, at)
                values.append(value)
        except IndexError, struct.error:
            raise CallerError(_TRUNCATED_MESSAGE) from None
        return [-1 if at == len(text) else at, *values]

    def _unpack_msgpack(self, text: bytes, at: int) -> tuple[Any, int]:
        self._count_bytes(_VALUE_BYTES)
        marker, at = text[at], at + 1
        if not 128 <= marker < 224:
            return marker if marker < 128 else marker - 256, at
        if marker in (192, 194, 195):
            return None if marker == 192 else marker == 195, at
        if marker in _NUMBER_FORMATS:
            return float(_NUMBER_FORMATS[marker].unpack_from(text, at)[0]), at + _NUMBER_FORMATS[marker].size
        if marker < 192:
            size = marker & (15 if marker < 160 else 31)
        elif marker in _SIZE_FORMATS:
            size, at = _SIZE_FORMATS[marker].unpack_from(text, at)[0], at + _SIZE_FORMATS[marker].size
        else:
            raise CallerError(_BAD_FORMAT_MESSAGE)
        if at + size > len(text):
            raise CallerError(_TRUNCATED_MESSAGE)
        if 160 <= marker < 220:
            return text[at : at + size], at + size
        table = self._make_table()
        for place in range(1, size + 1):
            key, at = (place, at) if 144 <= marker < 222 else self._unpack_msgpack(text, at)
            table[_validate_table_key(key)], at = self._unpack_msgpack(text, at)
        return table, at

    def to_binary(self, number: float, letter: bytes, size: int, little: bool) -> list[bytes]:
        """Encode a number for Lua's `struct` library. An integer loses the bytes that do not fit."""
        if letter in b"fd":
            packed = struct.pack(b">" + letter, number if letter == b"d" else array("f", [number])[0])
        else:
            packed = ((int(number) if isfinite(number) else 0) % 256**size).to_bytes(size, "big")
        return [packed[::-1] if little else packed]

    def from_binary(self, packed: bytes, letter: bytes, little: bool) -> list[float]:
        packed = packed[::-1] if little else packed
        if letter in b"fd":
            return [*struct.unpack(b">" + letter, packed)]
        return [float(int.from_bytes(packed, "big", signed=letter.islower()))]

    def to_msgpack(self, values: Any, count: int) -> list[bytes]:
        given = dict(self._table_entries(values))
        return [b"".join([self._pack_msgpack(given.get(place), 0) for place in range(1, count + 1)])]

    def _pack_msgpack(self, value: Any, depth: int) -> bytes:
        kind = type(value)
        if type(value) is bytes:
            size = len(value)
            return (_SHORT_STRING_HEADERS[size] if size < 256 else _msgpack_header(size, 160, 32, 218)) + value
        if kind is float and array("f", [value])[0] == value:
            return struct.pack(">Bf", 202, value)
        if kind is int or kind is float or kind is bool:
            return msgspec.msgpack.encode(value)
        if depth == _PACKED_DEPTH_MAX or self._lua_type(value) != "table":
            return b"\xc0"
        entries = self._table_entries(value)
        is_array = all(type(key) is int and 0 < key <= len(entries) for key, _ in entries)
        parts = [
            _msgpack_header(len(entries), 144, 16, 220) if is_array else _msgpack_header(len(entries), 128, 16, 222)
        ]
        for part in map(itemgetter(1), sorted(entries)) if is_array else chain.from_iterable(entries):
            parts.append(self._pack_msgpack(part, depth + 1))
            if not len(parts) % _VALUES_PER_CHECK:
                self._check_limits()
        return b"".join(parts)


def _validate_table_key(key: Any) -> Any:
    if key is None or key != key:  # noqa: PLR0124 - Lua would raise this error across Python's frames.
        raise CallerError("table index is nil or NaN")
    return key


def _encode_json_key(key: Any, settings: tuple[int, int, bool | bytes]) -> str:
    if type(key) is not bytes and type(key) is not float:
        raise CallerError("Cannot serialise table: table key must be a number or string")
    return (key if isinstance(key, bytes) else _encode_json_number(key, settings)).decode("latin-1")


def _encode_json_number(number: float, settings: tuple[int, int, bool | bytes]) -> bytes:
    _, digits, invalid = settings
    if isfinite(number) or invalid is True:
        return b"%.*g" % (digits, number)
    if not invalid:
        raise CallerError("Cannot serialise number: must not be NaN or Inf")
    return b"null"


def _msgpack_header(size: int, short: int, short_sizes: int, long: int) -> bytes:
    """Encode a MessagePack header. A size below `short_sizes` is added to the marker `short`. `long` is the marker for
    a two-byte size.
    """
    if size < short_sizes:
        return bytes((short + size,))
    return struct.pack(">BH", long, size) if size < 1 << 16 else struct.pack(">BI", long + 1, size)
