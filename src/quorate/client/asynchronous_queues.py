"""Lists and streams of the asynchronous client. They use Redis's commands, and store values as a map's fields do.

A call that takes a value returns it undecoded, in an `Item`. So a value that does not fit the bucket's type is not lost
with the error, and `List.remove` finds the stored bytes, which encoding the value again might not give.

A stream's entry has its value in the field `value`.
"""

# ruff: noqa: ASYNC109 - the node must time the wait, because `asyncio.timeout` could cancel a pop that has succeeded
from __future__ import annotations

import json
from collections.abc import Callable
from datetime import timedelta
from functools import cached_property, partial
from math import ceil
from time import monotonic
from types import NoneType
from typing import Any, Final, cast

from quorate.base.errors import CallerError, QuorateError, WrongType
from quorate.base.keyspace import slot_of_name
from quorate.base.ranges import COUNT_MAX
from quorate.base.reply_codes import ReplyCode
from quorate.client.asynchronous_collections import TypedKey, decode_field, encode_field_value, encode_member
from quorate.client.log import log_warning
from quorate.client.values import Codec
from quorate.client.wire.commands import Key, key_text
from quorate.client.wire.protocol import Command, ListPop, Safety, encode

_VALUE_FIELD: Final = b"value"
_START_ID: Final = "0-0"
_NOW: Final = "now"
_BLOCK_MS_MAX: Final = 5_000
"""A longer wait takes several commands, so that the client notices a node that has stopped responding."""
_POLL_INTERVAL_S: Final = 1.0
"""How often a call asks again while the client has no connection on which it could wait."""


class Item[Value = Any]:
    """A value that was taken from a list."""

    def __init__(self, data: bytes, codec: Codec | None) -> None:
        self.data = data
        """The bytes as stored."""
        self._codec = codec

    def __repr__(self) -> str:
        return f"Item({self.data[:60]!r})"

    @property
    def value(self) -> Value:
        """The decoded value, the same object each time. Raises `WrongType` if it does not fit the bucket's type."""
        return self._decoded

    @cached_property
    def _decoded(self) -> Value:
        return cast(Value, decode_field(self._codec, self.data))


class Entry[Value = Any](Item[Value]):
    """An entry of a stream. It has `value` and `data`, like an `Item`. If a Redis client has added it with other
    fields than `value`, they are read as a JSON object of texts."""

    def __init__(self, entry_id: str, data: bytes, codec: Codec | None) -> None:
        super().__init__(data, codec)
        self.id = entry_id
        """The entry's position in its stream, such as "1767225600000-0"."""

    def __repr__(self) -> str:
        return f"Entry({self.id!r}, {self.data[:60]!r})"


class _Queue(TypedKey):
    async def _take[T](
        self, build: Callable[[int], Command], convert: Callable[[Any], T], timeout: float | timedelta
    ) -> T:
        """Run `build(wait_ms)` until its reply is not null, or `timeout` is over. With 0, it must not block."""
        deadline_s = monotonic() + _check_seconds("timeout", timeout)
        while True:
            wait_ms = ceil(min(_BLOCK_MS_MAX, max(0.0, deadline_s - monotonic()) * 1000))
            if wait_ms and not self._calls.can_wait():
                wait_ms = 0
            result = await self._run_command(build(wait_ms), convert, wait_ms=wait_ms)
            if result or (left_s := deadline_s - monotonic()) <= 0:
                return result
            if not wait_ms:
                await self._calls.sleep(min(_POLL_INTERVAL_S, left_s))


class List[Value = Any](_Queue):
    """A list, which serves as a queue: `push` adds at the back, and `pop` and `move` take from the front.

    The bucket must have `conflicts=none`. After `OutcomeUnknown`, no change can be retried safely. To push exactly
    once, use a transaction that also writes a key of your own.
    """

    async def push(self, *values: Value, front: bool = False) -> int:
        """Add `values` at the back, or one after the other at the `front`, in one write. Return the new size."""
        if not values:
            return await self.size()
        command = self._build_write(push_verb(front), partial(encode_values, self._codec, values), Safety.ONCE)
        return await self._run_command(command, int)

    async def pop(self, timeout: float | timedelta = 0, *, back: bool = False) -> Item[Value] | None:
        """Remove and return the first item, or with `back` the last. If the list is empty, wait up to `timeout` seconds
        for an item, and then return None.

        A cancelled pop takes nothing. The item is lost if your process crashes, or if a signal such as Ctrl-C
        interrupts it after the item has arrived. It may be lost after `OutcomeUnknown`. `move` loses none.
        """
        verb = "RPOP" if back else "LPOP"
        requeue = partial(self._requeue, push_verb(not back))

        def build(wait_ms: int) -> Command:
            if wait_ms:
                return ListPop(self._build_pop(f"B{verb}", _encode_wait(wait_ms), expects=list), requeue)
            return ListPop(self._build_pop(verb), requeue)

        return await self._take(build, self._item_of, timeout)

    async def move(
        self, to: List[Value], timeout: float | timedelta = 0, *, back: bool = False, front: bool = False
    ) -> Item[Value] | None:
        """Like `pop`, but push the item onto the list `to` in the same write. `front` works as in `push`.

        After `OutcomeUnknown` or a cancellation, an item may have moved: look for it in `to`.
        """
        if not isinstance(to, List) or to._calls is not self._calls:
            raise CallerError("an item can move only to a list of the same client, such as bucket.list(key)")
        arguments = (to._name, b"RIGHT" if back else b"LEFT", b"LEFT" if front else b"RIGHT")

        def build(wait_ms: int) -> Command:
            if wait_ms:
                return self._build_pop("BLMOVE", *arguments, _encode_wait(wait_ms))
            return self._build_pop("LMOVE", *arguments)

        try:
            return await self._take(build, self._item_of, timeout)
        except WrongType:
            await to.size()  # Raises the error that names `to`, if that is the key of another type.
            raise

    async def remove(self, item: Item[Value] | Value) -> bool:
        """Remove the first occurrence of an item that `move` has returned, or of a value. True if there was one."""
        data = item.data if isinstance(item, Item) else encode_field_value(self._codec, item)
        return await self._run_command(self._build_command("LREM", b"1", data, safety=Safety.ONCE), bool)

    async def all(self) -> list[Value]:
        """Return all values, from the front to the back."""
        return await self.range()

    async def range(self, start: int = 0, stop: int | None = None) -> list[Value]:
        """Return the values at the positions `start` to `stop`, as in a slice. They stay in the list."""
        if stop == 0:
            return []
        last = -1 if stop is None else stop - 1  # Unlike a slice, LRANGE includes its last position.
        command = self._build_command("LRANGE", b"%d" % start, b"%d" % last, expects=list)
        return await self._run_command(command, lambda reply: [decode_field(self._codec, data) for data in reply])

    async def size(self) -> int:
        return await self._run_command(self._build_command("LLEN"), int)

    def _build_pop(self, verb: str, *arguments: bytes, expects: type = bytes) -> Command:
        return self._build_command(verb, *arguments, expects=expects, also=NoneType, safety=Safety.ONCE)

    def _item_of(self, reply: bytes | list[bytes] | None) -> Item[Value] | None:
        return None if reply is None else Item(_popped_data(reply), self._codec)

    async def _requeue(self, verb: str, reply: bytes | list[bytes]) -> None:
        try:
            await self._run_command(self._build_command(verb, _popped_data(reply), safety=Safety.ONCE), int)
        except QuorateError as error:
            # Raising the error would hide the cancellation.
            log_warning(f"could not put back the item of an interrupted pop from {self!r}: {error}")


class Stream[Value = Any](_Queue):
    """A log of entries, each with an id. Reading removes none, so limit its size with `max_size` or `trim`.

    The bucket must have `conflicts=none`.
    """

    async def add(self, value: Value, *, max_size: int | None = None) -> str:
        """Append `value`, and return its id. With `max_size`, remove the oldest entries beyond it, even unread ones.

        After `OutcomeUnknown`, another `add` may append the value twice.
        """
        arguments = partial(encode_entry, self._codec, value, max_size)
        return await self._run_command(self._build_write("XADD", arguments, Safety.ONCE, expects=bytes), key_text)

    async def read(
        self, after: str = _START_ID, limit: int = 100, timeout: float | timedelta = 0
    ) -> list[Entry[Value]]:
        """Return up to `limit` entries that follow the id `after`, or with "now" only new ones. If there are none, wait
        up to `timeout` seconds."""
        first = await self._last_id() if after == _NOW else _encode_id(after)
        return await self._read_entries("XREAD", (), Safety.READ, first, limit, timeout)

    async def remove(self, *entries: Entry[Value] | str) -> None:
        """Remove entries, which may be given by their ids."""
        await self._run_on_entries("XDEL", (), entries)

    async def trim(self, max_size: int) -> int:
        """Remove the oldest entries beyond `max_size`, and return how many were removed."""
        size = _encode_count("max_size", max_size, 0)
        return await self._run_command(self._build_command("XTRIM", b"MAXLEN", size, safety=Safety.REPEATABLE), int)

    async def size(self) -> int:
        return await self._run_command(self._build_command("XLEN"), int)

    def group(self, name: Key) -> Group[Value]:
        """Return the consumer group `name`. Call its `create` before you read."""
        return Group(self, encode_member(name))

    async def _last_id(self) -> bytes:
        command = self._build_command("XREVRANGE", b"+", b"-", b"COUNT", b"1", expects=list)
        return await self._run_command(command, lambda reply: reply[0][0] if reply else _START_ID.encode())

    async def _read_entries(
        self, verb: str, group: tuple[bytes, ...], safety: Safety, after: bytes, limit: int, timeout: float | timedelta
    ) -> list[Entry[Value]]:
        count = _encode_count("limit", limit, 1)

        def build(wait_ms: int) -> Command:
            block = (b"BLOCK", b"%d" % wait_ms) if wait_ms else ()
            head = encode(verb.encode(), *group, b"COUNT", count, *block, b"STREAMS", self._name, after)
            return Command(verb, head, list, safety, slot_of_name(self._name), also=NoneType)

        return await self._take(build, lambda reply: self._entries_of(reply[0][1]) if reply else [], timeout)

    async def _run_on_entries(self, verb: str, group: tuple[bytes, ...], entries: tuple[object, ...]) -> None:
        if ids := [_encode_id(one.id if isinstance(one, Entry) else one) for one in entries]:
            await self._run_command(self._build_command(verb, *group, *ids, safety=Safety.REPLAYABLE), _ignore)

    def _entries_of(self, rows: list[Any]) -> list[Entry[Value]]:
        return [Entry(entry_id.decode("ascii"), _data_of(fields), self._codec) for entry_id, fields in rows]


class Group[Value = Any]:
    """A stream's consumer group. It gives each entry to one of its consumers, and keeps it *pending* until `ack`.

    If a consumer crashes, or its `read` raises `OutcomeUnknown`, its entries stay pending. `claim` delivers them again.
    """

    def __init__(self, stream: Stream[Value], name: bytes) -> None:
        self._stream = stream
        self._name = name

    def __repr__(self) -> str:
        return f"<Group {key_text(self._name)!r} of {repr(self._stream)[1:]}"

    async def create(self, after: str = _START_ID) -> None:
        """Create the group, and the stream if necessary. It delivers the entries that follow the id `after`, or with
        "now" only new ones. This does nothing if the group exists."""
        first = b"$" if after == _NOW else _encode_id(after)
        try:
            await self._run_xgroup(b"CREATE", first, b"MKSTREAM", expects=bytes, safety=Safety.REPLAYABLE)
        except QuorateError as error:
            if error.code != ReplyCode.GROUP_EXISTS:
                raise

    async def drop(self) -> None:
        """Remove the group. The stream keeps its entries."""
        await self._run_xgroup(b"DESTROY", expects=int, safety=Safety.REPEATABLE)

    async def read(self, consumer: Key, limit: int = 1, timeout: float | timedelta = 0) -> list[Entry[Value]]:
        """Deliver up to `limit` new entries to `consumer`. If there are none, wait up to `timeout` seconds."""
        group = (b"GROUP", self._name, encode_member(consumer))
        return await self._stream._read_entries("XREADGROUP", group, Safety.ONCE, b">", limit, timeout)

    async def ack(self, *entries: Entry[Value] | str) -> None:
        """Mark entries as done, which may be given by their ids. They stay in the stream."""
        await self._stream._run_on_entries("XACK", (self._name,), entries)

    async def claim(self, consumer: Key, idle: float | timedelta, limit: int = 100) -> list[Entry[Value]]:
        """Deliver to `consumer` up to `limit` pending entries whose last delivery was at least `idle` seconds ago."""
        stream = self._stream
        idle_ms = b"%d" % min(_check_seconds("idle", idle) * 1000, COUNT_MAX)
        arguments = (self._name, encode_member(consumer), idle_ms)
        count = _encode_count("limit", limit, 1)
        cursor = start = _START_ID.encode()
        while True:  # Each command examines only a part of the pending entries.
            command = stream._build_command(
                "XAUTOCLAIM", *arguments, cursor, b"COUNT", count, expects=list, safety=Safety.ONCE
            )
            cursor, entries = await stream._run_command(command, lambda reply: (reply[0], stream._entries_of(reply[1])))
            if entries or cursor == start:
                return entries

    async def pending(self) -> dict[str, int]:
        """Return the number of pending entries of each consumer that has any."""
        command = self._stream._build_command("XPENDING", self._name, expects=list)
        return await self._stream._run_command(
            command, lambda reply: {key_text(consumer): int(count) for consumer, count in reply[3] or ()}
        )

    async def _run_xgroup(self, action: bytes, *arguments: bytes, expects: type, safety: Safety) -> None:
        name = self._stream._name
        head = encode(b"XGROUP", action, name, self._name, *arguments)
        await self._stream._run_command(Command("XGROUP", head, expects, safety, slot_of_name(name)), _ignore)


def push_verb(front: bool) -> str:
    return "LPUSH" if front else "RPUSH"


def encode_values(codec: Codec | None, values: tuple[object, ...]) -> list[bytes]:
    """Return the arguments of a push that follow its key."""
    return [encode_field_value(codec, value) for value in values]


def encode_entry(codec: Codec | None, value: object, max_size: int | None) -> list[bytes]:
    """Return the arguments of XADD that follow its key."""
    trim = [] if max_size is None else [b"MAXLEN", _encode_count("max_size", max_size, 1)]
    return [*trim, b"*", _VALUE_FIELD, encode_field_value(codec, value)]


def _popped_data(reply: bytes | list[bytes]) -> bytes:
    if isinstance(reply, list):
        _, reply = reply  # A blocking pop also returns the key.
    return reply


def _data_of(fields: list[bytes]) -> bytes:
    if len(fields) == 2 and fields[0] == _VALUE_FIELD:
        return fields[1]
    texts = list(map(key_text, fields))
    return json.dumps(dict(zip(texts[::2], texts[1::2], strict=True))).encode()


def _ignore(reply: object) -> None:
    pass


def _encode_wait(wait_ms: int) -> bytes:
    return b"%.3f" % (wait_ms / 1000)


def _encode_id(entry_id: object) -> bytes:
    if not isinstance(entry_id, str) or not entry_id.isascii() or not entry_id.replace("-", "", 1).isdigit():
        raise CallerError(f'expected the id of an entry, such as "1767225600000-0"; got {entry_id!r:.100}')
    return entry_id.encode()


def _encode_count(name: str, count: object, least: int) -> bytes:
    if not isinstance(count, int) or count < least:
        raise CallerError(f"{name} must be a whole number of at least {least}; got {count!r}")
    return b"%d" % count


def _check_seconds(name: str, duration: object) -> float:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not isinstance(seconds, int | float) or not seconds >= 0:
        raise CallerError(f"{name} must be a timedelta or a number of seconds, from 0 to math.inf; got {duration!r}")
    return seconds
