"""Transactions of the asynchronous client."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from time import monotonic
from typing import Any, TypeVar

from quorate.base.errors import Unavailable
from quorate.client.calls import Calls
from quorate.client.policy.pauses import TransactionTime
from quorate.client.values import Codec, Got
from quorate.client.wire import commands
from quorate.client.wire.commands import Key, Seconds
from quorate.client.wire.protocol import Command, Reply
from quorate.client.wire.transaction_log import Replies, TransactionLog

T = TypeVar("T")


class Transaction:
    """A running transaction, which `Client.transaction` passes to its function."""

    def __init__(self, calls: Calls, log: TransactionLog, time: TransactionTime) -> None:
        self._calls = calls
        self._log = log
        self._time = time

    def bucket(self, name: str | bytes, codec: Codec | None = None) -> TransactionBucket:
        """A `conflicts=none` bucket, as this transaction sees it."""
        return TransactionBucket(self, commands.bucket_of(name), codec)

    async def _commit(self) -> Replies | None:
        """Return None on success, or the keys' current values after a conflict."""
        commit = self._log.command()
        reply = None if commit is None else await self._execute(*commit)
        return self._log.snapshot_in(reply) if isinstance(reply, list) else None

    async def _execute(self, command: Command, bucket: bytes) -> Reply:
        return await self._calls.execute(command, bucket, self._time.request_ms(monotonic() * 1000))


class TransactionBucket:
    """Reads and writes inside a transaction. Other clients see the writes when the transaction commits."""

    def __init__(self, transaction: Transaction, name: bytes, codec: Codec | None) -> None:
        self._transaction = transaction
        self._log = transaction._log
        self._name = name
        self._codec = codec

    async def get(self, key: Key, codec: Codec | None = None) -> Got:
        """What the key holds, including this transaction's own writes. Those have no context and no times yet."""
        name, codec = commands.name_of(self._name, key), codec or self._codec
        got = self._log.known(name, codec)
        if got is not None:
            return got
        reply = await self._transaction._execute(commands.get_command(self._name, key, None), self._name)
        return self._log.read(name, reply, codec)

    async def put(
        self,
        key: Key,
        value: Any,
        ttl: Seconds | None = None,
        content_type: str | None = None,
        codec: Codec | None = None,
    ) -> None:
        """Replace what the key holds. The arguments are those of `Bucket.put`."""
        self._log.put(commands.name_of(self._name, key), value, ttl, content_type, codec or self._codec)

    async def delete(self, key: Key) -> None:
        """Delete what the key holds, of whatever type."""
        self._log.delete(commands.name_of(self._name, key))


Function = Callable[[Transaction], Coroutine[Any, Any, T]]


async def run_transaction(calls: Calls, function: Function[T], timeout_ms: float | None) -> T:
    """Run `function` and commit its writes, repeating both after a conflict. Implements `Client.transaction`."""
    time = TransactionTime(monotonic() * 1000, None if timeout_ms is None else commands.check_timeout(timeout_ms))
    snapshot: Replies | None = None
    while True:
        log = TransactionLog(snapshot)
        transaction = Transaction(calls, log, time)
        try:
            result = await function(transaction)
        except Unavailable:
            log.close(failed=True)
            raise
        except Exception:
            # Validate the reads before raising, because the error may have come from an inconsistent view of the keys.
            log.close(failed=True)
            snapshot = await transaction._commit()
            if snapshot is None:
                raise
        else:
            log.close(failed=False)
            snapshot = await transaction._commit()
            if snapshot is None:
                return result
        pause_ms = time.pause_ms(monotonic() * 1000, log.writes)
        if pause_ms:
            snapshot = None
            await calls.sleep(pause_ms / 1000)
