"""Counters, maps, sets and sorted sets of the synchronous client.

They have the operators of Python's own collections. Each operation is one request, and nothing is cached. So `all()` is
faster than `dict()` of a map or sorted set, which reads each value on its own.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from quorate.client import asynchronous_collections as aio
from quorate.client.blocking import Blocking, blocking
from quorate.client.read_only_values import make_read_only
from quorate.client.wire.commands import Key

_ABSENT: Final = object()


class ComparedByIdentity:
    def __eq__(self, other: object) -> bool:
        aio.refuse_comparison_with_contents(other)
        return NotImplemented

    __hash__ = object.__hash__


class Counter(Blocking[aio.Counter], ComparedByIdentity):
    get = blocking(aio.Counter.get)
    increment = blocking(aio.Counter.increment)

    def __bool__(self) -> bool:
        return bool(self._inner)


class Map(Blocking[aio.Map], ComparedByIdentity):
    get = blocking(aio.Map.get)
    put = blocking(aio.Map.put)
    update = blocking(aio.Map.update)
    increment = blocking(aio.Map.increment)
    remove = blocking(aio.Map.remove)
    contains = blocking(aio.Map.contains)
    keys = blocking(aio.Map.keys)
    items = blocking(aio.Map.items)
    all = blocking(aio.Map.all)
    size = blocking(aio.Map.size)
    __setitem__ = put
    __contains__ = contains
    __len__ = size

    def __getitem__(self, field: Key) -> Any:
        value = self.get(field, _ABSENT)
        if value is _ABSENT:
            raise KeyError(field)
        return make_read_only(value)

    def __delitem__(self, field: Key) -> None:
        if not self.remove(field):
            raise KeyError(field)

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())


class Set(Blocking[aio.Set], ComparedByIdentity):
    add = blocking(aio.Set.add)
    remove = blocking(aio.Set.remove)
    contains = blocking(aio.Set.contains)
    all = blocking(aio.Set.all)
    size = blocking(aio.Set.size)
    __contains__ = contains
    __len__ = size

    def __iter__(self) -> Iterator[str]:
        return iter(self.all())


class SortedSet(Blocking[aio.SortedSet], ComparedByIdentity):
    get = blocking(aio.SortedSet.get)
    put = blocking(aio.SortedSet.put)
    update = blocking(aio.SortedSet.update)
    increment = blocking(aio.SortedSet.increment)
    remove = blocking(aio.SortedSet.remove)
    rank = blocking(aio.SortedSet.rank)
    keys = blocking(aio.SortedSet.keys)
    items = blocking(aio.SortedSet.items)
    all = blocking(aio.SortedSet.all)
    range = blocking(aio.SortedSet.range)
    between = blocking(aio.SortedSet.between)
    size = blocking(aio.SortedSet.size)
    __setitem__ = put
    __len__ = size

    def __getitem__(self, member: Key) -> float:
        score = self.get(member)
        if score is None:
            raise KeyError(member)
        return score

    def __delitem__(self, member: Key) -> None:
        if not self.remove(member):
            raise KeyError(member)

    def __contains__(self, member: Key) -> bool:
        return self.get(member) is not None

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())
