"""Builds the Redis commands for counters, maps, sets and sorted sets, and converts their replies, for both clients.

Fields and members are text or bytes, and are returned as text. A map's values stay readable for Redis clients: text is
stored as it is, and everything else as JSON. Text that looks like JSON, such as "3", is stored with quotes, so that it
is returned as text. Bytes need a codec.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from math import isnan
from types import NoneType
from typing import Any, Final, Generic, TypeVar

from quorate.base.errors import CallerError, PeerError, WrongType
from quorate.base.keyspace import slot_of_name
from quorate.client.values import Codec, encode_value
from quorate.client.wire.commands import Key, Seconds, key_text, name_of, seconds_of
from quorate.client.wire.protocol import Command, Safety, encode

T = TypeVar("T")
Number = int | float
Type = type
_TYPES: Final = {
    "string": ("a plain value", "bucket.get"),
    "hash": ("a map", "bucket.map"),
    "list": ("a list", "bucket.get"),
    "set": ("a set", "bucket.set"),
    "stream": ("a stream", "bucket.get"),
    "zset": ("a sorted set", "bucket.sorted_set"),
}
"""For each Redis type, its name in Python and the method that reads it, for error messages."""


class Question(Generic[T]):
    """A command, and the function that converts its reply. If the command is None, nothing needs to be sent."""

    __slots__ = ("_reader", "command")

    def __init__(self, command: Command | None, reader: Callable[[Any], T]) -> None:
        self.command = command
        self._reader = reader

    @property
    def repeatable(self) -> bool:
        """True if the command is safe to repeat after an unknown outcome."""
        return self.command is not None and self.command.safety is Safety.REPEATABLE

    def read(self, reply: Any) -> T:
        """Convert `reply` to the call's result. Raises `PeerError` if it has an unexpected shape."""
        try:
            return self._reader(reply)
        except (TypeError, ValueError, AttributeError):
            verb = self.command.verb if self.command is not None else ""
            raise PeerError(f"the node's reply to {verb} is malformed") from None


class TypedKey:
    """Builds the commands that apply to a key of any type."""

    __slots__ = ("_codec", "_key", "_name", "_slot")

    def __init__(self, bucket: bytes, key: Key, codec: Codec | None = None) -> None:
        """Raises `CallerError` if `key` is invalid."""
        self._name = name_of(bucket, key)
        self._key = key
        self._slot = slot_of_name(self._name)
        self._codec = codec

    def type(self) -> Question[str]:
        return Question(self._ask("TYPE", expects=bytes), lambda reply: str(reply, "ascii"))

    def other_type(self, found: str) -> WrongType:
        """Return the error for a call on a key that has the type `found`, which is empty if it is unknown."""
        held, method = _TYPES.get(found, ("a value of another type", "bucket.get"))
        return WrongType(
            f"the key {self._key!r} holds {held}; read it with {method}({self._key!r}), use another key, or delete it"
        )

    def expire(self, seconds: Seconds | None) -> Question[None]:
        """Build the command that sets the key's TTL, or removes it for 0 or None. Raises `CallerError` for an invalid
        TTL."""
        lifetime = seconds_of(seconds or 0)
        command = self._change("EXPIRE", lifetime) if seconds else self._change("PERSIST")
        return Question(command, lambda _: None)

    def time_left(self) -> Question[int | None]:
        """Build the command that returns the key's TTL in seconds: 0 if it never expires, and None if it does not
        exist."""
        return Question(self._ask("PTTL"), _seconds_left)

    def _ask(self, verb: str, *arguments: bytes, expects: Type = int, also: Type | None = None) -> Command:
        head = encode(verb.encode(), self._name, *arguments)
        return Command(verb, head, expects, Safety.READ, self._slot, also=also)

    def _change(self, verb: str, *arguments: bytes) -> Command:
        head = encode(verb.encode(), self._name, *arguments)
        return Command(verb, head, int, Safety.REPEATABLE, self._slot)

    def _increment(self, verb: str, *arguments: bytes, expects: Type = int) -> Command:
        """Build an increment, which is never retried after an unknown outcome, because it could count twice."""
        return Command(verb, encode(verb.encode(), self._name, *arguments), expects, Safety.ONCE, self._slot)

    def _change_all(self, verb: str, arguments: list[bytes]) -> Question[int]:
        """Build a command that changes the members in `arguments`. If there are none, nothing is sent."""
        return Question(self._change(verb, *arguments) if arguments else None, lambda reply: int(reply or 0))


class CounterCommands(TypedKey):
    __slots__ = ()

    def get(self) -> Question[Number]:
        return Question(self._ask("GET", expects=bytes, also=NoneType), lambda reply: _number(reply or b"0"))

    def increment(self, amount: Number) -> Question[Number]:
        if isinstance(_checked(amount), int):
            return Question(self._increment("INCRBY", b"%d" % amount), int)
        return Question(self._increment("INCRBYFLOAT", _text(amount), expects=bytes), _number)


class MapCommands(TypedKey):
    __slots__ = ()

    def get(self, field: Key, default: Any) -> Question[Any]:
        command = self._ask("HGET", member_of(field), expects=bytes, also=NoneType)
        return Question(command, lambda reply: default if reply is None else self._value(reply))

    def put(self, values: Mapping[Any, Any]) -> Question[int]:
        return self._change_all(
            "HSET", [part for field, value in values.items() for part in (member_of(field), self._data(value))]
        )

    def increment(self, field: Key, amount: Number) -> Question[Number]:
        name = member_of(field)
        if isinstance(_checked(amount), int):
            return Question(self._increment("HINCRBY", name, b"%d" % amount), int)
        return Question(self._increment("HINCRBYFLOAT", name, _text(amount), expects=bytes), _number)

    def remove(self, fields: tuple[Key, ...]) -> Question[int]:
        return self._change_all("HDEL", [member_of(field) for field in fields])

    def contains(self, field: Key) -> Question[bool]:
        return Question(self._ask("HEXISTS", member_of(field)), bool)

    def keys(self) -> Question[list[str]]:
        return Question(self._ask("HKEYS", expects=list), lambda reply: [key_text(field) for field in reply])

    def all(self) -> Question[dict[str, Any]]:
        def read(reply: list[bytes]) -> dict[str, Any]:
            return {key_text(field): self._value(data) for field, data in _pairs(reply)}

        return Question(self._ask("HGETALL", expects=list), read)

    def size(self) -> Question[int]:
        return Question(self._ask("HLEN"), int)

    def _data(self, value: Any) -> bytes:
        if self._codec is not None:
            return self._codec.encode(value)[0]
        if isinstance(value, bytes | bytearray | memoryview):
            raise CallerError("a map stores text, numbers and other JSON values; for bytes, pass a codec")
        if isinstance(value, str) and _json_in(value) is not _NOT_JSON:
            return json.dumps(value, ensure_ascii=False).encode()
        return encode_value(value, None, None)[0]

    def _value(self, data: bytes) -> Any:
        if self._codec is not None:
            return self._codec.decode(data, "")
        text = key_text(data)
        found = _json_in(text)
        return text if found is _NOT_JSON else found


class SetCommands(TypedKey):
    __slots__ = ()

    def add(self, members: tuple[Key, ...]) -> Question[int]:
        return self._change_all("SADD", [member_of(member) for member in members])

    def remove(self, members: tuple[Key, ...]) -> Question[int]:
        return self._change_all("SREM", [member_of(member) for member in members])

    def contains(self, member: Key) -> Question[bool]:
        return Question(self._ask("SISMEMBER", member_of(member)), bool)

    def all(self) -> Question[set[str]]:
        return Question(self._ask("SMEMBERS", expects=list), lambda reply: {key_text(member) for member in reply})

    def size(self) -> Question[int]:
        return Question(self._ask("SCARD"), int)


class SortedSetCommands(TypedKey):
    __slots__ = ()

    def get(self, member: Key) -> Question[float | None]:
        command = self._ask("ZSCORE", member_of(member), expects=bytes, also=NoneType)
        return Question(command, lambda reply: None if reply is None else float(reply))

    def put(self, scores: Mapping[Any, Number]) -> Question[int]:
        return self._change_all(
            "ZADD", [part for member, score in scores.items() for part in (_text(score), member_of(member))]
        )

    def increment(self, member: Key, amount: Number) -> Question[float]:
        return Question(self._increment("ZINCRBY", _text(amount), member_of(member), expects=bytes), float)

    def remove(self, members: tuple[Key, ...]) -> Question[int]:
        return self._change_all("ZREM", [member_of(member) for member in members])

    def rank(self, member: Key, reverse: bool) -> Question[int | None]:
        return Question(self._ask("ZREVRANK" if reverse else "ZRANK", member_of(member), also=NoneType), lambda it: it)

    def range(self, start: int, stop: int | None, reverse: bool) -> Question[dict[str, float]]:
        """Build the ZRANGE for a Python slice. Unlike a slice, ZRANGE includes its last position."""
        if stop == 0:
            return Question(None, lambda _: {})
        options = [b"REV"] if reverse else []
        return self._scores(b"%d" % start, b"%d" % (-1 if stop is None else stop - 1), *options)

    def between(self, lowest: Number, highest: Number, limit: int | None, reverse: bool) -> Question[dict[str, float]]:
        bounds = [_text(lowest), _text(highest)]
        options = [*bounds[:: -1 if reverse else 1], b"BYSCORE", *([b"REV"] if reverse else [])]
        return self._scores(*options, *([] if limit is None else [b"LIMIT", b"0", b"%d" % limit]))

    def size(self) -> Question[int]:
        return Question(self._ask("ZCARD"), int)

    def _scores(self, *arguments: bytes) -> Question[dict[str, float]]:
        command = self._ask("ZRANGE", *arguments, b"WITHSCORES", expects=list)
        return Question(command, lambda reply: {key_text(member): float(score) for member, score in _pairs(reply)})


def member_of(name: object) -> bytes:
    """The bytes of a field or member; raises `CallerError`."""
    if isinstance(name, str):
        return name.encode("utf-8", "surrogateescape")
    if isinstance(name, bytes):
        return name
    raise CallerError(f"fields and members are str or bytes, not {type(name).__name__}")


def _seconds_left(reply: int) -> int | None:
    """Convert a reply to PTTL into seconds. It rounds up, so that a key that still exists never reports 0."""
    return None if reply == -2 else 0 if reply == -1 else max(1, -(-reply // 1000))


def _pairs(reply: list[bytes]) -> zip[tuple[bytes, bytes]]:
    return zip(reply[::2], reply[1::2], strict=True)


def _checked(amount: Number) -> Number:
    if isinstance(amount, bool) or not isinstance(amount, int | float) or isnan(amount):
        raise CallerError(f"give a number, not {amount!r}")
    return amount


def _text(number: Number) -> bytes:
    return repr(_checked(number)).encode()


def _number(reply: bytes) -> Number:
    text = reply.decode("ascii")
    return int(text) if text.lstrip("-").isdigit() else float(text)


_NOT_JSON: Final = object()
_JSON_BEGINS: Final = frozenset('"-0123456789[{ntf \t\n\r')


def _refuse(constant: str) -> Any:
    """Raise an error for NaN and Infinity, which Python's parser accepts although they are not JSON."""
    raise ValueError(constant)


def _json_in(text: str) -> Any:
    if not text or text[0] not in _JSON_BEGINS:
        return _NOT_JSON
    try:
        return json.loads(text, parse_constant=_refuse)
    except (ValueError, RecursionError):
        return _NOT_JSON
