"""The synchronous client: `quorate.connect`. Many threads may use one client at the same time.

Its classes wrap those of the asynchronous client (see `blocking`), whose full docstrings `help` shows. Editors read
only the summaries here.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial
from types import GenericAlias, UnionType
from typing import TYPE_CHECKING, Any, overload

from quorate.base.errors import OutcomeUnknown
from quorate.client import asynchronous as aio
from quorate.client import asynchronous_indexes as indexes
from quorate.client import asynchronous_transactions as transactions
from quorate.client.blocking import Blocking, blocking, finish, iterating
from quorate.client.calls.synchronous import SyncCalls
from quorate.client.flattening import check_keys, needs_check
from quorate.client.indexed_writes import codec_for_write
from quorate.client.options import SEEDS_DEFAULT, TIMEOUT_DEFAULT_MS, connection_options, given_timeout, traced
from quorate.client.running_transaction import RUNNING_TRANSACTION
from quorate.client.synchronous_collections import Counter, Map, Set, SortedSet
from quorate.client.synchronous_locks import Lock
from quorate.client.synchronous_queues import List, Stream, TransactionList, TransactionStream
from quorate.client.typed import codec_of
from quorate.client.values import Codec, Got, got_of_reply, not_met
from quorate.client.wire import commands
from quorate.client.wire.commands import Context, Key, Seconds
from quorate.client.wire.protocol import Command
from quorate.client.write_context import WriteContext

if TYPE_CHECKING:
    from os import PathLike
    from ssl import SSLContext


class Index(Blocking[indexes.Index]):
    create = blocking(indexes.Index.create)
    drop = blocking(indexes.Index.drop)
    status = blocking(indexes.Index.status)
    page = blocking(indexes.Index.page)
    query = iterating(indexes.Index.query)

    @property
    def incomplete(self) -> bool:
        """True if too few replicas have answered the latest `partial` read."""
        return self._inner.incomplete


class Changes(Blocking[indexes.Changes]):
    __iter__ = iterating(indexes.Changes.__aiter__)

    @property
    def cursor(self) -> str:
        """The position to resume from. Store it after handling a change. Resuming may repeat some changes."""
        return self._inner.cursor

    @cursor.setter
    def cursor(self, cursor: str) -> None:
        self._inner.cursor = cursor

    @property
    def incomplete(self) -> bool:
        """True if too few replicas have answered the latest `partial` read."""
        return self._inner.incomplete


class TransactionBucket[Written = Any, Read = Any](Blocking[transactions.TransactionBucket]):
    get = blocking(transactions.TransactionBucket[Written, Read].get)
    put = blocking(transactions.TransactionBucket[Written, Read].put)
    add = blocking(transactions.TransactionBucket[Written, Read].add)
    update = blocking(transactions.TransactionBucket[Written, Read].update)
    delete = blocking(transactions.TransactionBucket.delete)

    def list(self, key: Key) -> TransactionList[Written]:
        return TransactionList(self._inner.list(key))

    def stream(self, key: Key) -> TransactionStream[Written]:
        return TransactionStream(self._inner.stream(key))


class Transaction(Blocking[transactions.Transaction]):
    @overload
    def bucket[T](
        self, name: str | bytes, *, type: type[T], merge: Callable[[T, T], T] | None = None
    ) -> TransactionBucket[T, T | None]: ...

    @overload
    def bucket(
        self,
        name: str | bytes,
        codec: Codec | None = None,
        *,
        type: UnionType | None = None,
        merge: Callable[[Any, Any], Any] | None = None,
    ) -> TransactionBucket: ...

    def bucket(
        self,
        name: str | bytes,
        codec: Codec | None = None,
        *,
        type: Any = None,
        merge: Callable[[Any, Any], Any] | None = None,
    ) -> TransactionBucket:
        """A `conflicts=none` bucket, as this transaction sees it."""
        return TransactionBucket(self._inner.bucket(name, codec, type=type, merge=merge))


type Function[T] = Callable[[Transaction], T]


class Client(Blocking[aio.Client]):
    """A client of a Quorate cluster. Create one with `connect`."""

    def __init__(self, calls: SyncCalls) -> None:
        super().__init__(aio.Client(calls))
        self._calls = calls

    close = blocking(aio.Client.close)
    status = blocking(aio.Client.status)
    ring = blocking(aio.Client.ring)
    where = blocking(aio.Client.where)
    buckets = blocking(aio.Client.buckets)
    bucket_sizes = blocking(aio.Client.bucket_sizes)
    __exit__ = blocking(aio.Client.__aexit__)

    def __enter__(self) -> Client:
        return self

    @overload
    def bucket[T](
        self, name: str | bytes, *, type: type[T], merge: Callable[[T, T], T] | None = None
    ) -> Bucket[T, T | None]: ...

    @overload
    def bucket(
        self,
        name: str | bytes,
        codec: Codec | None = None,
        *,
        type: UnionType | None = None,
        merge: Callable[[Any, Any], Any] | None = None,
    ) -> Bucket: ...

    def bucket(
        self,
        name: str | bytes,
        codec: Codec | None = None,
        *,
        type: Any = None,
        merge: Callable[[Any, Any], Any] | None = None,
    ) -> Bucket:
        return Bucket(self._calls, commands.bucket_of(name), codec_of(codec, type, merge))

    def transaction[T](self, function: Function[T], timeout_ms: float | None = None) -> T:
        """Run `function(tx)` as one transaction. It runs again after a conflict, so it should have no other effects."""

        async def run(transaction: transactions.Transaction) -> T:
            return function(Transaction(transaction))

        return finish(self._inner.transaction(run, timeout_ms))


class Bucket[Written = Any, Read = Any](Blocking[aio.Bucket]):
    """A named set of keys that share their properties. Get one with `Client.bucket`."""

    __slots__ = ("_calls", "_codec", "_name")

    if not TYPE_CHECKING:
        __class_getitem__ = classmethod(GenericAlias)  # Lets annotations omit the second parameter.

    def __init__(self, calls: SyncCalls, name: bytes, codec: Codec | None) -> None:
        super().__init__(aio.Bucket(calls, name, codec))
        self._calls = calls
        self._name = name
        self._codec = codec

    add = blocking(aio.Bucket[Written, Read].add)
    get_many = blocking(aio.Bucket[Written, Read].get_many)
    put_many = blocking(aio.Bucket[Written, Read].put_many)
    delete_many = blocking(aio.Bucket.delete_many)
    contains = blocking(aio.Bucket.contains)
    delete = blocking(aio.Bucket.delete)
    update = blocking(aio.Bucket[Written, Read].update)
    expire = blocking(aio.Bucket.expire)
    persist = blocking(aio.Bucket.persist)
    ttl = blocking(aio.Bucket.ttl)
    keys = iterating(aio.Bucket.keys)
    keys_page = blocking(aio.Bucket.keys_page)
    range = iterating(aio.Bucket[Written, Read].range)
    range_page = blocking(aio.Bucket[Written, Read].range_page)
    indexes = blocking(aio.Bucket.indexes)
    feed = blocking(aio.Bucket.feed)
    properties = blocking(aio.Bucket.properties)
    configure = blocking(aio.Bucket.configure)
    __contains__ = contains

    # `get` and `put` are the hot path, so they do without coroutines.

    def get(
        self,
        key: Key,
        r: int | None = None,
        codec: Codec | None = None,
        timeout_ms: float | None = None,
        *,
        local: bool = False,
    ) -> Got[Read]:
        """Read `key`. The result is falsy if the key is absent.

        With `local`, a `conflicts=none` key is read from a copy in the client's region, which may be old.
        """
        command = commands.get_command(self._name, key, r, local)
        reply = self._calls.run(command, self._name, timeout_ms)
        if (transaction := RUNNING_TRANSACTION.get()) is not None and not local:
            reply = finish(transaction._join_read(self._calls, self._name, key, reply))
        return got_of_reply(reply, codec or self._codec, key)

    def put(
        self,
        key: Key,
        value: Written,
        context: Context | None = None,
        w: int | None = None,
        ttl: Seconds | None = None,
        content_type: str | None = None,
        codec: Codec | None = None,
        timeout_ms: float | None = None,
        strict: bool = False,
        *,
        if_absent: bool = False,
        if_present: bool = False,
        if_context: Context | None = None,
    ) -> WriteContext:
        """Store `value` under `key`, and return its context. With a `context`, replace only the values seen then, and
        keep their TTL."""
        codec = codec or self._codec
        writer = None if codec is None else finish(codec_for_write(self._calls, self._name, codec, timeout_ms))
        level = self._calls.level()
        command = commands.put_command(
            self._name,
            key,
            value,
            commands.operation_id(),
            context,
            w,
            ttl,
            content_type,
            writer,
            strict,
            commands.condition_of(context, if_absent, if_present, if_context),
            level,
        )
        if needs_check(level, value, content_type, writer):
            finish(check_keys(self._calls, self._name, [key], timeout_ms))
        return self._write(command, key, codec, timeout_ms)

    def _write(self, command: Command, key: Key, codec: Codec | None, timeout_ms: float | None) -> WriteContext:
        try:
            reply: bytes | list[Any] = self._calls.run(command, self._name, timeout_ms)
        except OutcomeUnknown as error:
            error.repeat = partial(self._write, command, key, codec)
            raise
        if isinstance(reply, list):
            raise not_met(command.verb, reply, codec, key)
        return WriteContext(reply, "ascii", "replace")

    def index(self, name: str) -> Index:
        return Index(self._inner.index(name))

    def changes(self, cursor: str | None = None, follow: bool = False, partial: bool = False) -> Changes:
        return Changes(self._inner.changes(cursor, follow, partial))

    def counter(self, key: Key) -> Counter:
        return Counter(self._inner.counter(key))

    def map(self, key: Key, codec: Codec | None = None) -> Map:
        return Map(self._inner.map(key, codec))

    def sorted_set(self, key: Key) -> SortedSet:
        return SortedSet(self._inner.sorted_set(key))

    def lock(self, name: Key, ttl: Seconds = 10, timeout: float | timedelta = 10) -> Lock:
        """Return a lock on the key `name`, which expires after `ttl` seconds."""
        return Lock(self._inner.lock(name, ttl, timeout))

    def set(self, key: Key, *mistaken: object, **options: object) -> Set:
        return Set(self._inner.set(key, *mistaken, **options))

    def stream(self, key: Key) -> Stream[Written]:
        return Stream(self._inner.stream(key))

    def list(self, key: Key) -> List[Written]:
        return List(self._inner.list(key))


type TypedBucket[Written = Any] = Bucket[Written, Written | None]
"""A type annotation for typed buckets: `db.bucket(name, type=Cart)` returns a `TypedBucket[Cart]`."""


def connect(
    seeds: str | Sequence[str] | None = SEEDS_DEFAULT,
    password: str | None = None,
    timeout_ms: float = TIMEOUT_DEFAULT_MS,
    ssl: SSLContext | str | PathLike[str] | bool | None = None,
    user: str | None = None,
    region: str | None = None,
    *,
    direct: bool = False,
    client_name: str | None = None,
    tracing: Any = False,
    trace_keys: bool = False,
) -> Client:
    """Connect to a cluster through `seeds` ("host:port,host:port"), of which at least one must answer."""
    addresses, login, tls = connection_options(seeds, user, password, ssl)
    # Hide the password, because test runners and error trackers show the local variables of a traceback.
    del seeds, password
    calls = SyncCalls(addresses, login, given_timeout(timeout_ms), tls, region, bool(direct), client_name)
    calls = traced(calls, tracing, trace_keys)
    calls.start()
    return Client(calls)


connect.__doc__ = aio.connect.__doc__
