"""Lists and streams of the synchronous client."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from typing import Any

from quorate.client import asynchronous_queues as aio
from quorate.client import asynchronous_transactions as transactions
from quorate.client.asynchronous_queues import Item
from quorate.client.blocking import Blocking, blocking, finish
from quorate.client.synchronous_collections import ComparedByIdentity
from quorate.client.wire.commands import Key


class List[Value = Any](Blocking[aio.List], ComparedByIdentity):
    push = blocking(aio.List[Value].push)
    pop = blocking(aio.List[Value].pop)
    remove = blocking(aio.List[Value].remove)
    all = blocking(aio.List[Value].all)
    range = blocking(aio.List[Value].range)
    size = blocking(aio.List.size)
    __len__ = size

    def move(
        self, to: List[Value], timeout: float | timedelta = 0, *, back: bool = False, front: bool = False
    ) -> Item[Value] | None:
        """Like `pop`, but push the item onto the list `to` in the same write."""
        return finish(self._inner.move(to._inner if isinstance(to, List) else to, timeout, back=back, front=front))

    def __iter__(self) -> Iterator[Value]:
        return iter(self.all())


class Group[Value = Any](Blocking[aio.Group]):
    create = blocking(aio.Group.create)
    drop = blocking(aio.Group.drop)
    read = blocking(aio.Group[Value].read)
    ack = blocking(aio.Group[Value].ack)
    claim = blocking(aio.Group[Value].claim)
    pending = blocking(aio.Group.pending)


class Stream[Value = Any](Blocking[aio.Stream], ComparedByIdentity):
    add = blocking(aio.Stream[Value].add)
    read = blocking(aio.Stream[Value].read)
    remove = blocking(aio.Stream[Value].remove)
    trim = blocking(aio.Stream.trim)
    size = blocking(aio.Stream.size)
    __len__ = size

    def group(self, name: Key) -> Group[Value]:
        """Return the consumer group `name`. Call its `create` before you read."""
        return Group(self._inner.group(name))


class TransactionList[Value = Any](Blocking[transactions.TransactionList]):
    push = blocking(transactions.TransactionList[Value].push)


class TransactionStream[Value = Any](Blocking[transactions.TransactionStream]):
    add = blocking(transactions.TransactionStream[Value].add)
