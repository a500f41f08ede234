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
from quorate.client.wire.commands import Key

T = TypeVar("T")
CommandsT = TypeVar("CommandsT", bound=TypedKey)


class _Value(Generic[CommandsT]):
    """What they share.

    Every call raises `CallerError` for wrong arguments or a key of another type, `Unavailable` when it was certainly
    not done, and `OutcomeUnknown` when a change may have been done. Its `retry()` repeats the change, unless that added
    to a number: it might be added twice.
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
        """The type of what the key holds; empty if that cannot be read."""
        question = self._commands.type()
        assert question.command is not None
        try:
            return question.read(await self._calls.execute(question.command, self._bucket, timeout_ms))
        except QuorateError:
            return ""


class Lifetime(_Value[TypedKey]):
    """When a value expires: `Bucket.expire` and `Bucket.ttl`."""

    __slots__ = ()

    def __init__(self, calls: AsyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, TypedKey(bucket, key))

    async def change(self, seconds: int | None, timeout_ms: float | None) -> None:
        await self._do(self._commands.expire(seconds), timeout_ms)

    async def left(self, timeout_ms: float | None) -> int | None:
        return await self._do(self._commands.time_left(), timeout_ms)


class Counter(_Value[CounterCommands]):
    """A number. Concurrent increments all count, also those on two sides of a network partition."""

    __slots__ = ()

    def __init__(self, calls: AsyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, CounterCommands(bucket, key))

    async def get(self) -> Number:
        """The number; 0 if there is none."""
        return await self._do(self._commands.get())

    async def increment(self, amount: Number = 1) -> Number:
        """Add `amount`, which may be negative; gives the new number."""
        return await self._do(self._commands.increment(amount))


class Map(_Value[MapCommands]):
    """Fields with a value each: text, a number, or another JSON value. Changes of different fields never conflict."""

    __slots__ = ()

    def __init__(self, calls: AsyncCalls, bucket: bytes, key: Key, codec: Codec | None) -> None:
        super().__init__(calls, bucket, MapCommands(bucket, key, codec))

    async def get(self, field: Key, default: Any = None) -> Any:
        """A field's value; `default` if there is no such field."""
        return await self._do(self._commands.get(field, default))

    async def put(self, field: Key, value: Any) -> None:
        """Store a field's value."""
        await self._do(self._commands.put({field: value}))

    async def update(self, values: Mapping[Any, Any]) -> None:
        """Store several fields in one write: all of them, or none."""
        await self._do(self._commands.put(values))

    async def increment(self, field: Key, amount: Number = 1) -> Number:
        """Add to a field's number, as a counter does; gives the new number."""
        return await self._do(self._commands.increment(field, amount))

    async def remove(self, *fields: Key) -> int:
        """Remove fields; gives how many there were."""
        return await self._do(self._commands.remove(fields))

    async def contains(self, field: Key) -> bool:
        return await self._do(self._commands.contains(field))

    async def keys(self) -> list[str]:
        """All fields."""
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
    """Members, in no order. A member that is added in one part of a partition and removed in another stays."""

    __slots__ = ()

    def __init__(self, calls: AsyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, SetCommands(bucket, key))

    async def add(self, *members: Key) -> int:
        """Add members; gives how many are new."""
        return await self._do(self._commands.add(members))

    async def remove(self, *members: Key) -> int:
        """Remove members; gives how many there were."""
        return await self._do(self._commands.remove(members))

    async def contains(self, member: Key) -> bool:
        return await self._do(self._commands.contains(member))

    async def all(self) -> set[str]:
        """All members."""
        return await self._do(self._commands.all())

    async def size(self) -> int:
        return await self._do(self._commands.size())


class SortedSet(_Value[SortedSetCommands]):
    """Members with a score each, in the order of their scores."""

    __slots__ = ()

    def __init__(self, calls: AsyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, SortedSetCommands(bucket, key))

    async def get(self, member: Key) -> float | None:
        """A member's score; None if there is no such member."""
        return await self._do(self._commands.get(member))

    async def put(self, member: Key, score: Number) -> None:
        """Store a member's score."""
        await self._do(self._commands.put({member: score}))

    async def update(self, scores: Mapping[Any, Number]) -> None:
        """Store several scores in one write: all of them, or none."""
        await self._do(self._commands.put(scores))

    async def increment(self, member: Key, amount: Number = 1) -> float:
        """Add to a member's score, which is 0 before; gives the new score. Concurrent additions all count."""
        return await self._do(self._commands.increment(member, amount))

    async def remove(self, *members: Key) -> int:
        """Remove members; gives how many there were."""
        return await self._do(self._commands.remove(members))

    async def rank(self, member: Key, reverse: bool = False) -> int | None:
        """A member's place: 0 has the lowest score, or with `reverse` the highest. None if there is no such member."""
        return await self._do(self._commands.rank(member, reverse))

    async def keys(self) -> list[str]:
        """All members, the lowest score first."""
        return list(await self.all())

    async def items(self) -> ItemsView[str, float]:
        """All members with their scores, in one read."""
        return (await self.all()).items()

    async def all(self) -> dict[str, float]:
        """All members with their scores, in one read."""
        return await self.range()

    async def range(self, start: int = 0, stop: int | None = None, reverse: bool = False) -> dict[str, float]:
        """Members and scores from place `start` to before `stop`, as in a slice of a list: -1 is the last place.

        `reverse`: the highest score has place 0.
        """
        return await self._do(self._commands.range(start, stop, reverse))

    async def between(
        self, lowest: Number = -inf, highest: Number = inf, limit: int | None = None, reverse: bool = False
    ) -> dict[str, float]:
        """Members and scores from `lowest` to `highest`, both included; `reverse`: the highest first."""
        return await self._do(self._commands.between(lowest, highest, limit, reverse))

    async def size(self) -> int:
        return await self._do(self._commands.size())
