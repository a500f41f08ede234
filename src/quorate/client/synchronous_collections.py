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
from quorate.client.wire.commands import Key

T = TypeVar("T")
CommandsT = TypeVar("CommandsT", bound=TypedKey)
_ABSENT: Final = object()


class _Value(Generic[CommandsT]):
    """What they share.

    Every call raises `CallerError` for wrong arguments or a key of another type, `Unavailable` when it was certainly
    not done, and `OutcomeUnknown` when a change may have been done. Its `retry()` repeats the change, unless that added
    to a number: it might be added twice.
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
        """The type of what the key holds; empty if that cannot be read."""
        question = self._commands.type()
        assert question.command is not None
        try:
            return question.read(self._calls.execute(question.command, self._bucket, timeout_ms))
        except QuorateError:
            return ""


class Lifetime(_Value[TypedKey]):
    """When a value expires: `Bucket.expire` and `Bucket.ttl`."""

    __slots__ = ()

    def __init__(self, calls: SyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, TypedKey(bucket, key))

    def change(self, seconds: int | None, timeout_ms: float | None) -> None:
        self._do(self._commands.expire(seconds), timeout_ms)

    def left(self, timeout_ms: float | None) -> int | None:
        return self._do(self._commands.time_left(), timeout_ms)


class Counter(_Value[CounterCommands]):
    """A number. Concurrent increments all count, also those on two sides of a network partition."""

    __slots__ = ()

    def __init__(self, calls: SyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, CounterCommands(bucket, key))

    def get(self) -> Number:
        """The number; 0 if there is none."""
        return self._do(self._commands.get())

    def increment(self, amount: Number = 1) -> Number:
        """Add `amount`, which may be negative; gives the new number."""
        return self._do(self._commands.increment(amount))


class Map(_Value[MapCommands]):
    """Fields with a value each: text, a number, or another JSON value. Changes of different fields never conflict."""

    __slots__ = ()

    def __init__(self, calls: SyncCalls, bucket: bytes, key: Key, codec: Codec | None) -> None:
        super().__init__(calls, bucket, MapCommands(bucket, key, codec))

    def get(self, field: Key, default: Any = None) -> Any:
        """A field's value; `default` if there is no such field."""
        return self._do(self._commands.get(field, default))

    def put(self, field: Key, value: Any) -> None:
        """Store a field's value."""
        self._do(self._commands.put({field: value}))

    def update(self, values: Mapping[Any, Any]) -> None:
        """Store several fields in one write: all of them, or none."""
        self._do(self._commands.put(values))

    def increment(self, field: Key, amount: Number = 1) -> Number:
        """Add to a field's number, as a counter does; gives the new number."""
        return self._do(self._commands.increment(field, amount))

    def remove(self, *fields: Key) -> int:
        """Remove fields; gives how many there were."""
        return self._do(self._commands.remove(fields))

    def contains(self, field: Key) -> bool:
        return self._do(self._commands.contains(field))

    def keys(self) -> list[str]:
        """All fields."""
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
    """Members, in no order. A member that is added in one part of a partition and removed in another stays."""

    __slots__ = ()

    def __init__(self, calls: SyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, SetCommands(bucket, key))

    def add(self, *members: Key) -> int:
        """Add members; gives how many are new."""
        return self._do(self._commands.add(members))

    def remove(self, *members: Key) -> int:
        """Remove members; gives how many there were."""
        return self._do(self._commands.remove(members))

    def contains(self, member: Key) -> bool:
        return self._do(self._commands.contains(member))

    def all(self) -> set[str]:
        """All members."""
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
    """Members with a score each, in the order of their scores."""

    __slots__ = ()

    def __init__(self, calls: SyncCalls, bucket: bytes, key: Key) -> None:
        super().__init__(calls, bucket, SortedSetCommands(bucket, key))

    def get(self, member: Key) -> float | None:
        """A member's score; None if there is no such member."""
        return self._do(self._commands.get(member))

    def put(self, member: Key, score: Number) -> None:
        """Store a member's score."""
        self._do(self._commands.put({member: score}))

    def update(self, scores: Mapping[Any, Number]) -> None:
        """Store several scores in one write: all of them, or none."""
        self._do(self._commands.put(scores))

    def increment(self, member: Key, amount: Number = 1) -> float:
        """Add to a member's score, which is 0 before; gives the new score. Concurrent additions all count."""
        return self._do(self._commands.increment(member, amount))

    def remove(self, *members: Key) -> int:
        """Remove members; gives how many there were."""
        return self._do(self._commands.remove(members))

    def rank(self, member: Key, reverse: bool = False) -> int | None:
        """A member's place: 0 has the lowest score, or with `reverse` the highest. None if there is no such member."""
        return self._do(self._commands.rank(member, reverse))

    def keys(self) -> list[str]:
        """All members, the lowest score first."""
        return list(self.all())

    def items(self) -> ItemsView[str, float]:
        """All members with their scores, in one read."""
        return self.all().items()

    def all(self) -> dict[str, float]:
        """All members with their scores, in one read. `dict()` of a sorted set reads each score on its own."""
        return self.range()

    def range(self, start: int = 0, stop: int | None = None, reverse: bool = False) -> dict[str, float]:
        """Members and scores from place `start` to before `stop`, as in a slice of a list: -1 is the last place.

        `reverse`: the highest score has place 0.
        """
        return self._do(self._commands.range(start, stop, reverse))

    def between(
        self, lowest: Number = -inf, highest: Number = inf, limit: int | None = None, reverse: bool = False
    ) -> dict[str, float]:
        """Members and scores from `lowest` to `highest`, both included; `reverse`: the highest first."""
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
