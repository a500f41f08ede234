"""Counters, maps, sets and sorted sets of the asynchronous client.

`synchronous_collections` is generated from this module: run `make client` after a change.
"""

from __future__ import annotations

from collections.abc import ItemsView, Mapping
from math import inf
from typing import Any, Generic, TypeVar

from quorate.base.errors import OutcomeUnknown, QuorateError, WrongType
from quorate.client.calls.asynchronous import AsyncCalls
from quorate.client.values import Codec
from quorate.client.wire.collection_commands import (
    CounterCommands,
    MapCommands,
    Number,
    Question,
    SetCommands,
    SortedSetCommands,
    TypedKey,
)
from quorate.client.wire.commands import Key, Seconds

T = TypeVar("T")
CommandsT = TypeVar("CommandsT", bound=TypedKey)


class _Value(Generic[CommandsT]):
    """The base class of counters, maps, sets and sorted sets.

    Every call raises `CallerError` for wrong arguments or a key of another type, `Unavailable` if it was certainly not
    done, and `OutcomeUnknown` if a change may have been done. That error's `retry()` repeats the change, unless it is
    an increment, which might then count twice.
    """

    __slots__ = ("_bucket", "_calls", "_commands")

    def __init__(self, calls: AsyncCalls, bucket: bytes, commands: CommandsT) -> None:
        self._calls = calls
        self._bucket = bucket
        self._commands = commands

    async def _do(self, question: Question[T], timeout_ms: float | None = None) -> T:
        if question.command is None:
            return question.read(None)
        try:
            return question.read(await self._calls.execute(question.command, self._bucket, timeout_ms))
        except OutcomeUnknown as error:
            if question.repeatable:
                error.repeat = lambda timeout_ms: self._do(question, timeout_ms)
            raise
        except WrongType:
            raise self._commands.other_type(await self._type(timeout_ms)) from None

    async def _type(self, timeout_ms: float | None) -> str:
        """Return the Redis type of the key, or an empty string if it cannot be read."""
        question = self._commands.type()
        assert question.command is not None
        try:
            return question.read(await self._calls.execute(question.command, self._bucket, timeout_ms))
        except QuorateError:
            return ""


class Lifetime(_Value[TypedKey]):
    """Reads and sets the TTL of a key of any type, for `Bucket.expire` and `Bucket.ttl`."""

    __slots__ = ()

    def __init__(self, calls: AsyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, TypedKey(bucket, key))

    async def change(self, seconds: Seconds | None, timeout_ms: float | None) -> None:
        await self._do(self._commands.expire(seconds), timeout_ms)

    async def left(self, timeout_ms: float | None) -> int | None:
        return await self._do(self._commands.time_left(), timeout_ms)


class Counter(_Value[CounterCommands]):
    """A replicated counter. Concurrent increments all count, even on both sides of a network partition."""

    __slots__ = ()

    def __init__(self, calls: AsyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, CounterCommands(bucket, key))

    async def get(self) -> Number:
        """Return the counter's value, or 0 if it does not exist."""
        return await self._do(self._commands.get())

    async def increment(self, amount: Number = 1) -> Number:
        """Add `amount`, which may be negative, and return the new value."""
        return await self._do(self._commands.increment(amount))


class Map(_Value[MapCommands]):
    """A map from fields to text, numbers or other JSON values. Changes of different fields never conflict."""

    __slots__ = ()

    def __init__(self, calls: AsyncCalls, bucket: bytes, key: Key, codec: Codec | None) -> None:
        super().__init__(calls, bucket, MapCommands(bucket, key, codec))

    async def get(self, field: Key, default: Any = None) -> Any:
        """Return the value of `field`, or `default` if the map has no such field."""
        return await self._do(self._commands.get(field, default))

    async def put(self, field: Key, value: Any) -> None:
        """Store a field's value."""
        await self._do(self._commands.put({field: value}))

    async def update(self, values: Mapping[Any, Any]) -> None:
        """Store several fields in one atomic write."""
        await self._do(self._commands.put(values))

    async def increment(self, field: Key, amount: Number = 1) -> Number:
        """Add `amount` to the number in `field`, as a counter does, and return the new number."""
        return await self._do(self._commands.increment(field, amount))

    async def remove(self, *fields: Key) -> int:
        """Remove `fields`, and return how many of them existed."""
        return await self._do(self._commands.remove(fields))

    async def contains(self, field: Key) -> bool:
        return await self._do(self._commands.contains(field))

    async def keys(self) -> list[str]:
        """Return the names of all fields."""
        return await self._do(self._commands.keys())

    async def items(self) -> ItemsView[str, Any]:
        """All fields with their values, in one read."""
        return (await self.all()).items()

    async def all(self) -> dict[str, Any]:
        """All fields with their values, in one read."""
        return await self._do(self._commands.all())

    async def size(self) -> int:
        return await self._do(self._commands.size())


class Set(_Value[SetCommands]):
    """An unordered set. If a member is added and removed concurrently, as in a network partition, it stays."""

    __slots__ = ()

    def __init__(self, calls: AsyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, SetCommands(bucket, key))

    async def add(self, *members: Key) -> int:
        """Add `members`, and return how many of them are new."""
        return await self._do(self._commands.add(members))

    async def remove(self, *members: Key) -> int:
        """Remove `members`, and return how many of them existed."""
        return await self._do(self._commands.remove(members))

    async def contains(self, member: Key) -> bool:
        return await self._do(self._commands.contains(member))

    async def all(self) -> set[str]:
        """Return all members of the set."""
        return await self._do(self._commands.all())

    async def size(self) -> int:
        return await self._do(self._commands.size())


class SortedSet(_Value[SortedSetCommands]):
    """A set whose members each have a score, and are ordered by it."""

    __slots__ = ()

    def __init__(self, calls: AsyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, SortedSetCommands(bucket, key))

    async def get(self, member: Key) -> float | None:
        """Return the score of `member`, or None if it is not in the set."""
        return await self._do(self._commands.get(member))

    async def put(self, member: Key, score: Number) -> None:
        """Store a member's score."""
        await self._do(self._commands.put({member: score}))

    async def update(self, scores: Mapping[Any, Number]) -> None:
        """Store several scores in one atomic write."""
        await self._do(self._commands.put(scores))

    async def increment(self, member: Key, amount: Number = 1) -> float:
        """Add `amount` to the score of `member`, which starts at 0, and return the new score. Concurrent additions all
        count."""
        return await self._do(self._commands.increment(member, amount))

    async def remove(self, *members: Key) -> int:
        """Remove `members`, and return how many of them existed."""
        return await self._do(self._commands.remove(members))

    async def rank(self, member: Key, reverse: bool = False) -> int | None:
        """Return the position of `member`, or None if it is absent. Position 0 has the lowest score, or with `reverse`
        the highest."""
        return await self._do(self._commands.rank(member, reverse))

    async def keys(self) -> list[str]:
        """Return all members, the one with the lowest score first."""
        return list(await self.all())

    async def items(self) -> ItemsView[str, float]:
        """All members with their scores, in one read."""
        return (await self.all()).items()

    async def all(self) -> dict[str, float]:
        """All members with their scores, in one read."""
        return await self.range()

    async def range(self, start: int = 0, stop: int | None = None, reverse: bool = False) -> dict[str, float]:
        """Return the members and scores at the positions `start` to `stop`, as in a list slice: -1 is the last
        position.

        With `reverse`, the highest score has position 0.
        """
        return await self._do(self._commands.range(start, stop, reverse))

    async def between(
        self, lowest: Number = -inf, highest: Number = inf, limit: int | None = None, reverse: bool = False
    ) -> dict[str, float]:
        """Return the members with scores from `lowest` to `highest`, inclusive. With `reverse`, the highest comes
        first."""
        return await self._do(self._commands.between(lowest, highest, limit, reverse))

    async def size(self) -> int:
        return await self._do(self._commands.size())
