"""Transactions of the asynchronous client. Reads and writes are recorded locally, and one KV.TRANSACT commits them."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import wraps
from time import monotonic
from types import CoroutineType, UnionType
from typing import Any, overload
from uuid import uuid4

from quorate.base.errors import CallerError, PeerError, Unavailable
from quorate.base.feature_level import LEVEL_0_18
from quorate.base.keyspace import slot_of_name, split_name
from quorate.base.limits import ISOLATED_KEYS_MAX
from quorate.client.asynchronous_queues import encode_entry, encode_values, push_verb
from quorate.client.calls import Calls, document
from quorate.client.flattening import check_keys, needs_check, refuse_flattening
from quorate.client.indexed_writes import codec_for_write
from quorate.client.policy.pauses import TransactionTime
from quorate.client.running_transaction import RUNNING_TRANSACTION
from quorate.client.typed import codec_of, encode_update
from quorate.client.values import Codec, Got, encode_value, got_of_reply, refuse_collection, without_merge
from quorate.client.wire import commands
from quorate.client.wire.commands import Key, Seconds
from quorate.client.wire.protocol import Command, Reply, Safety, encode

Replies = dict[bytes, list[Any]]
"""The reply to KV.GET for each key, by the key's name."""


class Transaction:
    """A running transaction, which `Client.transaction` passes to its function."""

    def __init__(self, calls: Calls, time: TransactionTime, snapshot: Replies) -> None:
        self._calls = calls
        self._time_budget = time
        self._snapshot = snapshot
        """The values that the previous run's failed commit returned. This run need not read those keys again."""
        self._replies_by_key: Replies = {}
        self._clauses_by_key: dict[bytes, tuple[bytes, ...]] = {}
        """The KV.TRANSACT clause of each key's last write, by the key's name."""
        self._pushes_by_key: dict[bytes, list[tuple[bytes, ...]]] = {}
        """The clauses that push to each list or stream. They follow the key's clause in `_clauses_by_key`."""
        self._deleted: set[bytes] = set()
        """The names of the keys that the function has deleted, so that a later put creates them anew."""
        self._writes_called: list[Any] = []
        """The coroutine of each call that writes. One that has not finished still has its frame."""
        self._read_with_lifetimes: set[bytes] = set()
        """The names of the keys whose reply shows whether their expiry comes from the bucket."""
        self._conflicts_by_bucket: dict[bytes, object] = {}
        """The property `conflicts` of each bucket that the function has read through `Client.bucket`."""
        self._has_read_past_snapshot = False
        """True if the function has read a key of the snapshot directly, and so may have seen a later state."""
        self._is_open = True
        self._has_committed = False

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
        """A `conflicts=none` bucket, as this transaction sees it. The arguments are those of `Client.bucket`."""
        return _WatchedBucket(self, commands.bucket_of(name), codec_of(codec, type, merge))

    def __repr__(self) -> str:
        return f"<Transaction: {len(self._replies_by_key)} keys read, {len(self._written_keys())} written>"

    def _written_keys(self) -> set[bytes]:
        return {*self._clauses_by_key, *self._pushes_by_key}

    def _discard_writes(self) -> None:
        self._clauses_by_key.clear()
        self._pushes_by_key.clear()

    def _record_push(self, verb: str, name: bytes, arguments: list[bytes]) -> None:
        self._check_open()
        if self._calls.level() < LEVEL_0_18:
            raise CallerError(
                f"a push in a transaction needs feature level {LEVEL_0_18}. Finish the upgrade to Quorate 0.18"
            )
        self._pushes_by_key.setdefault(name, []).append((verb.encode(), name, b"%d" % len(arguments), *arguments))

    def _refuse_after_push(self, name: bytes, key: Key) -> None:
        if name in self._pushes_by_key:
            raise CallerError(f"a transaction cannot get, put or update {key!r} after it has pushed to that key")

    def _check_open(self) -> None:
        if not self._is_open:
            raise CallerError("this transaction has ended; use it only inside its function")

    async def _read_stored(self, bucket: bytes, key: object) -> list[Any]:
        """Return the reply to KV.GET that this run uses for a key, and that its commit checks."""
        name = commands.name_of(bucket, key)
        reply = self._replies_by_key.get(name) or self._snapshot.get(name)
        if reply is not None:
            return self._record_read(name, reply)
        reply = await self._execute(commands.get_for_update_command(bucket, key), bucket)
        if name not in self._replies_by_key:
            self._read_with_lifetimes.add(name)
        return self._record_read(name, reply)

    def _record_read(self, name: bytes, reply: list[Any]) -> list[Any]:
        # If the function reads a key twice concurrently, both reads return the reply that arrived first.
        return self._replies_by_key.setdefault(name, reply) if self._is_open else reply

    async def _join_read(self, calls: object, bucket: bytes, key: object, reply: list[Any]) -> list[Any]:
        """Make a `Bucket.get` part of this transaction, if possible. Returns the reply to use in place of `reply`."""
        if not await self._can_check(calls, bucket):
            return reply
        name = commands.name_of(bucket, key)
        return self._record_read(name, self._snapshot.get(name) or reply)

    async def _watch_key(self, calls: object, bucket: bytes, key: object) -> None:
        """Let the commit check a key, if possible, before a read whose reply has no context."""
        if await self._can_check(calls, bucket):
            await self._read_stored(bucket, key)
            self._has_read_past_snapshot = True

    async def _can_check(self, calls: object, bucket: bytes) -> bool:
        # Another client may be connected to another cluster, where the name means another bucket.
        if calls is not self._calls or not self._is_open:
            return False
        if bucket not in self._conflicts_by_bucket:
            properties = await document(self._calls, commands.bucket_command(bucket, {}))
            self._conflicts_by_bucket[bucket] = properties.get("conflicts")
        return self._is_open and self._conflicts_by_bucket[bucket] == "none"

    async def _run_function[T](self, function: Function[T]) -> T:
        """Run `function`. Raises `CallerError` if a missing `await` would leave out some of its writes."""
        token = RUNNING_TRANSACTION.set(self)
        try:
            result = await function(self)
        finally:
            self._is_open = False
            RUNNING_TRANSACTION.reset(token)
        if any(write.cr_frame is not None for write in self._writes_called):
            raise CallerError("nothing was written, because the function did not await one of the transaction's writes")
        if isinstance(result, CoroutineType) and not (self._replies_by_key or self._written_keys()):
            raise CallerError(
                f"nothing was written, because {result.__qualname__}() is a coroutine that has not run. Use a client "
                "from quorate.aio, and await it in the transaction's function"
            )
        return result

    async def _commit(self) -> Replies | None:
        """Try to commit. Return None on success, or the keys' current values after a conflict."""
        is_snapshot = self._replies_by_key.keys() <= self._snapshot.keys() and not self._has_read_past_snapshot
        written = self._written_keys()
        if is_snapshot and not written:
            return None
        count = len({*written, *self._replies_by_key})
        if count > ISOLATED_KEYS_MAX:
            raise CallerError(
                f"a transaction can use at most {ISOLATED_KEYS_MAX} keys, but this one has {count}; split it"
            )
        clauses: list[tuple[bytes, ...]] = [(b"IF", name, reply[0]) for name, reply in self._replies_by_key.items()]
        for name, write in self._clauses_by_key.items():
            if name in self._deleted and write[0] != b"DEL":
                clauses.append((b"DEL", name))
            clauses.append(write)
        clauses += [push for pushes in self._pushes_by_key.values() for push in pushes]
        head = encode(b"KV.TRANSACT", *[part for clause in clauses for part in clause])
        safety = Safety.ONCE if written else Safety.READ
        # Route by the smallest key, so that transactions on the same keys go to the same node.
        first = min(written or self._replies_by_key)
        command = Command("the transaction", head, bytes, safety, slot_of_name(first), also=list)
        reply = await self._execute(command, split_name(first)[0])
        if not isinstance(reply, list):
            return None
        if len(reply) != len(self._replies_by_key):
            raise PeerError("the node's reply to KV.TRANSACT does not have one entry for each condition")
        for entry in reply:
            got_of_reply(entry, None)
        return dict(zip(self._replies_by_key, reply, strict=True))

    async def _codec_for_write(self, bucket: bytes, codec: Codec | None) -> Codec | None:
        return await codec_for_write(self._calls, bucket, codec, self._time_budget.request_ms(monotonic() * 1000))

    async def _execute(self, command: Command, bucket: bytes) -> Reply:
        return await self._calls.execute(command, bucket, self._time_budget.request_ms(monotonic() * 1000))


class TransactionBucket[Written = Any, Read = Any]:
    """Reads and writes inside a transaction. Other clients see the writes when the transaction commits."""

    def __init__(self, transaction: Transaction, name: bytes, codec: Codec | None) -> None:
        self._transaction = transaction
        self._name = name
        self._codec = codec

    def __repr__(self) -> str:
        return f"<TransactionBucket {commands.key_text(self._name)!r}>"

    async def get(self, key: Key, codec: Codec | None = None) -> Got[Read]:
        """What the key holds, including this transaction's own writes. Those have no context and no times yet."""
        transaction, name, codec = self._transaction, commands.name_of(self._name, key), codec or self._codec
        transaction._check_open()
        transaction._refuse_after_push(name, key)
        if write := transaction._clauses_by_key.get(name):
            return Got("", [[write[2], write[3], 0, 0]] if write[0] != b"DEL" else [], codec, key)
        reply = await transaction._read_stored(self._name, key)
        transaction._check_open()
        return got_of_reply(reply, codec, key)

    async def put(
        self,
        key: Key,
        value: Written,
        ttl: Seconds | None = None,
        content_type: str | None = None,
        codec: Codec | None = None,
    ) -> None:
        """Replace what the key holds. The arguments are those of `Bucket.put`. If the transaction has read the key,
        the key keeps its own TTL, unless you pass `ttl`."""
        name = commands.name_of(self._name, key)
        writer = await self._transaction._codec_for_write(self._name, codec or self._codec)
        level = self._transaction._calls.level()
        if needs_check(level, value, content_type, writer):
            await self._refuse_flattening(name, key)
        self._transaction._check_open()
        self._transaction._refuse_after_push(name, key)
        data, stored_type = encode_value(value, content_type, writer)
        is_implied = content_type is None and commands.must_mark_implied(data, level)
        verb = b"IMPLIED" if is_implied else b"PUT"
        self._transaction._clauses_by_key[name] = (verb, name, data, stored_type.encode(), _encode_ttl(ttl))

    async def _refuse_flattening(self, name: bytes, key: Key) -> None:
        transaction = self._transaction
        if name in transaction._clauses_by_key or name in transaction._replies_by_key:
            refuse_flattening(key, await self.get(key))
        else:  # This read is no part of the transaction, so it causes no conflicts.
            timeout_ms = transaction._time_budget.request_ms(monotonic() * 1000)
            await check_keys(transaction._calls, self._name, [key], timeout_ms)

    async def add(self, value: Written, *, ttl: Seconds | None = None, content_type: str | None = None) -> str:
        """Store `value` under a new, random key, and return that key. Each run of the transaction chooses another."""
        key = uuid4().hex
        await self.put(key, value, ttl, content_type)
        return key

    async def update(
        self, key: Key, change: Callable[[Read], Written], ttl: Seconds | None = None, *, keep_ttl: bool = False
    ) -> Written:
        """Apply `change` to the key's value, and write and return the result, as `Bucket.update` does.

        Unlike `put`, this keeps the stored fields that the bucket's type lacks.
        """
        name = commands.name_of(self._name, key)
        writer = await self._transaction._codec_for_write(self._name, self._codec)
        clauses = self._transaction._clauses_by_key
        got = with_lifetimes = await self.get(key)
        is_known = name in clauses or name in self._transaction._read_with_lifetimes
        if got and ttl is None and not keep_ttl and not is_known:
            # Find out where the expiry comes from. If the key has changed since the first read, the commit fails.
            command = commands.get_for_update_command(self._name, key)
            with_lifetimes = got_of_reply(await self._transaction._execute(command, self._name), None)
        if name in clauses:  # Another task of this transaction may have written the key during the read.
            got = await self.get(key)
        refuse_collection(got, key, in_transaction=True)
        value = change(got.value)
        data, content_type = encode_update(writer, value, got, key)
        if name not in clauses:
            expiry = _encode_ttl(commands.ttl_of_update(with_lifetimes, ttl, keep_ttl))
        else:
            expiry = clauses[name][-1] if got and (keep_ttl or ttl is None) else _encode_ttl(ttl)
        clauses[name] = (b"PUT", name, data, content_type.encode(), expiry)
        return value

    async def delete(self, key: Key) -> None:
        """Delete what the key holds, of whatever type."""
        name = commands.name_of(self._name, key)
        self._transaction._check_open()
        self._transaction._clauses_by_key[name] = (b"DEL", name)
        self._transaction._deleted.add(name)
        self._transaction._pushes_by_key.pop(name, None)

    def stream(self, key: Key) -> TransactionStream[Written]:
        """Return the stream under `key`, to append to it when the transaction commits."""
        return _WatchedStream(self._transaction, commands.name_of(self._name, key), self._codec)

    def list(self, key: Key) -> TransactionList[Written]:
        """Return the list under `key`, to push to it when the transaction commits."""
        return _WatchedList(self._transaction, commands.name_of(self._name, key), self._codec)


class _TransactionQueue:
    def __init__(self, transaction: Transaction, name: bytes, codec: Codec | None) -> None:
        self._transaction = transaction
        self._name = name
        self._codec = without_merge(codec)

    def __repr__(self) -> str:
        return f"<{type(self).__name__.replace('_Watched', 'Transaction')} {commands.key_text(self._name)!r}>"


class TransactionList[Value = Any](_TransactionQueue):
    """A list inside a transaction. A push does not read it, so other clients' pushes and pops cause no rerun."""

    async def push(self, *values: Value, front: bool = False) -> None:
        """Add `values` at the back, or one after the other at the `front`."""
        if values:
            self._transaction._record_push(push_verb(front), self._name, encode_values(self._codec, values))


class TransactionStream[Value = Any](_TransactionQueue):
    """A stream inside a transaction. Other clients' changes of it cause no rerun."""

    async def add(self, value: Value, *, max_size: int | None = None) -> None:
        """Append `value`, as `Stream.add` does. The entry gets its id when the transaction commits."""
        self._transaction._record_push("XADD", self._name, encode_entry(self._codec, value, max_size))


def _watched(write: Callable[..., Any]) -> Any:
    @wraps(write)
    def call(self: TransactionBucket | _TransactionQueue, /, *arguments: Any, **options: Any) -> Any:
        coroutine = write(self, *arguments, **options)
        self._transaction._writes_called.append(coroutine)
        return coroutine

    return call


class _WatchedBucket(TransactionBucket):
    """Records each write when it is called. A coroutine function cannot, because it runs only when it is awaited."""

    put = _watched(TransactionBucket.put)
    add = _watched(TransactionBucket.add)
    update = _watched(TransactionBucket.update)
    delete = _watched(TransactionBucket.delete)


class _WatchedList(TransactionList):
    push = _watched(TransactionList.push)


class _WatchedStream(TransactionStream):
    add = _watched(TransactionStream.add)


def _encode_ttl(ttl: Seconds | commands.Expiry | None) -> bytes:
    if isinstance(ttl, commands.Expiry):
        return b"@%d" % ttl.unix_ms
    return b"-1" if ttl is None else commands.seconds_of(ttl)


type Function[T] = Callable[[Transaction], Coroutine[Any, Any, T]]


async def run_transaction[T](calls: Calls, function: Function[T], timeout_ms: float | None) -> T:
    """Run `function` and commit its writes, repeating both after a conflict. Implements `Client.transaction`."""
    time = TransactionTime(monotonic() * 1000, None if timeout_ms is None else commands.check_timeout(timeout_ms))
    snapshot: Replies | None = None
    while True:
        transaction = Transaction(calls, time, snapshot or {})
        try:
            result = await transaction._run_function(function)
        except Unavailable:
            raise
        except Exception:
            # Validate the reads before raising, because the error may have come from an inconsistent view of the keys.
            transaction._discard_writes()
            snapshot = await transaction._commit()
            if snapshot is None:
                raise
        else:
            snapshot = await transaction._commit()
            if snapshot is None:
                transaction._has_committed = True
                return result
        pause_ms = time.pause_ms(monotonic() * 1000, bool(transaction._written_keys()))
        if pause_ms:
            snapshot = None
            await calls.sleep(pause_ms / 1000)
