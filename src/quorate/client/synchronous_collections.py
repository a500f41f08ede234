# Generated from asynchronous_collections.py by `make client`. Do not edit.
"""Counters, maps, sets and sorted sets of the synchronous client.

They have the operators of Python's own collections. Each operation is one request, and nothing is cached.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, Mapping
from math import inf
from typing import Any, Final, Generic, TypeVar

from quorate.base.errors import OutcomeUnknown, QuorateError, WrongType
from quorate.client.calls.synchronous import SyncCalls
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
_ABSENT: Final = object()


class _Value(Generic[CommandsT]):
    """The base class of counters, maps, sets and sorted sets.

    Every call raises `CallerError` for wrong arguments or a key of another type, `Unavailable` if it was certainly not
    done, and `OutcomeUnknown` if a change may have been done. That error's `retry()` repeats the change, unless it is
    an increment, which might then count twice.
    """

    __slots__ = ("_bucket", "_calls", "_commands")

    def __init__(self, calls: SyncCalls, bucket: bytes, commands: CommandsT) -> None:
        self._calls = calls
        self._bucket = bucket
        self._commands = commands

    def _do(self, question: Question[T], timeout_ms: float | None = None) -> T:
        if question.command is None:
            return question.read(None)
        try:
            return question.read(self._calls.execute(question.command, self._bucket, timeout_ms))
        except OutcomeUnknown as error:
            if question.repeatable:
                error.repeat = lambda timeout_ms: self._do(question, timeout_ms)
            raise
        except WrongType:
            raise self._commands.other_type(self._type(timeout_ms)) from None

    def _type(self, timeout_ms: float | None) -> str:
        """Return the Redis type of the key, or an empty string if it cannot be read."""
        question = self._commands.type()
        assert question.command is not None
        try:
            return question.read(self._calls.execute(question.command, self._bucket, timeout_ms))
        except QuorateError:
            return ""


class Lifetime(_Value[TypedKey]):
    """Reads and sets the TTL of a key of any type, for `Bucket.expire` and `Bucket.ttl`."""

    __slots__ = ()

    def __init__(self, calls: SyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, TypedKey(bucket, key))

    def change(self, seconds: Seconds | None, timeout_ms: float | None) -> None:
        self._do(self._commands.expire(seconds), timeout_ms)

    def left(self, timeout_ms: float | None) -> int | None:
        return self._do(self._commands.time_left(), timeout_ms)


class Counter(_Value[CounterCommands]):
    """A replicated counter. Concurrent increments all count, even on both sides of a network partition."""

    __slots__ = ()

    def __init__(self, calls: SyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, CounterCommands(bucket, key))

    def get(self) -> Number:
        """Return the counter's value, or 0 if it does not exist."""
        return self._do(self._commands.get())

    def increment(self, amount: Number = 1) -> Number:
        """Add `amount`, which may be negative, and return the new value."""
        return self._do(self._commands.increment(amount))


class Map(_Value[MapCommands]):
    """A map from fields to text, numbers or other JSON values. Changes of different fields never conflict."""

    __slots__ = ()

    def __init__(self, calls: SyncCalls, bucket: bytes, key: Key, codec: Codec | None) -> None:
        super().__init__(calls, bucket, MapCommands(bucket, key, codec))

    def get(self, field: Key, default: Any = None) -> Any:
        """Return the value of `field`, or `default` if the map has no such field."""
        return self._do(self._commands.get(field, default))

    def put(self, field: Key, value: Any) -> None:
        """Store a field's value."""
        self._do(self._commands.put({field: value}))

    def update(self, values: Mapping[Any, Any]) -> None:
        """Store several fields in one atomic write."""
        self._do(self._commands.put(values))

    def increment(self, field: Key, amount: Number = 1) -> Number:
        """Add `amount` to the number in `field`, as a counter does, and return the new number."""
        return self._do(self._commands.increment(field, amount))

    def remove(self, *fields: Key) -> int:
        """Remove `fields`, and return how many of them existed."""
        return self._do(self._commands.remove(fields))

    def contains(self, field: Key) -> bool:
        return self._do(self._commands.contains(field))

    def keys(self) -> list[str]:
        """Return the names of all fields."""
        return self._do(self._commands.keys())

    def items(self) -> ItemsView[str, Any]:
        """All fields with their values, in one read."""
        return self.all().items()

    def all(self) -> dict[str, Any]:
        """All fields with their values, in one read. `dict()` of a map reads each value on its own."""
        return self._do(self._commands.all())

    def size(self) -> int:
        return self._do(self._commands.size())

    def __getitem__(self, field: Key) -> Any:
        value = self.get(field, _ABSENT)
        if value is _ABSENT:
            raise KeyError(field)
        return value

    def __setitem__(self, field: Key, value: Any) -> None:
        self.put(field, value)

    def __delitem__(self, field: Key) -> None:
        if not self.remove(field):
            raise KeyError(field)

    def __contains__(self, field: Key) -> bool:
        return self.contains(field)

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def __len__(self) -> int:
        return self.size()


class Set(_Value[SetCommands]):
    """An unordered set. If a member is added and removed concurrently, as in a network partition, it stays."""

    __slots__ = ()

    def __init__(self, calls: SyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, SetCommands(bucket, key))

    def add(self, *members: Key) -> int:
        """Add `members`, and return how many of them are new."""
        return self._do(self._commands.add(members))

    def remove(self, *members: Key) -> int:
        """Remove `members`, and return how many of them existed."""
        return self._do(self._commands.remove(members))

    def contains(self, member: Key) -> bool:
        return self._do(self._commands.contains(member))

    def all(self) -> set[str]:
        """Return all members of the set."""
        return self._do(self._commands.all())

    def size(self) -> int:
        return self._do(self._commands.size())

    def __contains__(self, member: Key) -> bool:
        return self.contains(member)

    def __iter__(self) -> Iterator[str]:
        return iter(self.all())

    def __len__(self) -> int:
        return self.size()


class SortedSet(_Value[SortedSetCommands]):
    """A set whose members each have a score, and are ordered by it."""

    __slots__ = ()

    def __init__(self, calls: SyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, SortedSetCommands(bucket, key))

    def get(self, member: Key) -> float | None:
        """Return the score of `member`, or None if it is not in the set."""
        return self._do(self._commands.get(member))

    def put(self, member: Key, score: Number) -> None:
        """Store a member's score."""
        self._do(self._commands.put({member: score}))

    def update(self, scores: Mapping[Any, Number]) -> None:
        """Store several scores in one atomic write."""
        self._do(self._commands.put(scores))

    def increment(self, member: Key, amount: Number = 1) -> float:
        """Add `amount` to the score of `member`, which starts at 0, and return the new score. Concurrent additions all
        count."""
        return self._do(self._commands.increment(member, amount))

    def remove(self, *members: Key) -> int:
        """Remove `members`, and return how many of them existed."""
        return self._do(self._commands.remove(members))

    def rank(self, member: Key, reverse: bool = False) -> int | None:
        """Return the position of `member`, or None if it is absent. Position 0 has the lowest score, or with `reverse`
        the highest."""
        return self._do(self._commands.rank(member, reverse))

    def keys(self) -> list[str]:
        """Return all members, the one with the lowest score first."""
        return list(self.all())

    def items(self) -> ItemsView[str, float]:
        """All members with their scores, in one read."""
        return self.all().items()

    def all(self) -> dict[str, float]:
        """All members with their scores, in one read. `dict()` of a sorted set reads each score on its own."""
        return self.range()

    def range(self, start: int = 0, stop: int | None = None, reverse: bool = False) -> dict[str, float]:
        """Return the members and scores at the positions `start` to `stop`, as in a list slice: -1 is the last
        position.

        With `reverse`, the highest score has position 0.
        """
        return self._do(self._commands.range(start, stop, reverse))

    def between(
        self, lowest: Number = -inf, highest: Number = inf, limit: int | None = None, reverse: bool = False
    ) -> dict[str, float]:
        """Return the members with scores from `lowest` to `highest`, inclusive. With `reverse`, the highest comes
        first."""
        return self._do(self._commands.between(lowest, highest, limit, reverse))

    def size(self) -> int:
        return self._do(self._commands.size())

    def __getitem__(self, member: Key) -> float:
        score = self.get(member)
        if score is None:
            raise KeyError(member)
        return score

    def __setitem__(self, member: Key, score: Number) -> None:
        self.put(member, score)

    def __delitem__(self, member: Key) -> None:
        if not self.remove(member):
            raise KeyError(member)

    def __contains__(self, member: Key) -> bool:
        return self.get(member) is not None

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def __len__(self) -> int:
        return self.size()
