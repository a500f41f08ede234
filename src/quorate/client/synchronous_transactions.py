# Generated from asynchronous_transactions.py by `make client`. Do not edit.
"""Transactions of the synchronous client."""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic, sleep
from typing import Any, TypeVar

from quorate.base.errors import Unavailable
from quorate.client.calls.synchronous import SyncCalls
from quorate.client.policy.pauses import TransactionTime
from quorate.client.values import Codec, Got
from quorate.client.wire import commands
from quorate.client.wire.commands import Key, Seconds
from quorate.client.wire.transaction_log import Replies, TransactionLog

T = TypeVar("T")


class Transaction:
    """A running transaction, which `Client.transaction` passes to its function."""

    def __init__(self, calls: SyncCalls, log: TransactionLog, time: TransactionTime) -> None:
        self._calls = calls
        self._log = log
        self._time = time

    def bucket(self, name: str | bytes, codec: Codec | None = None) -> TransactionBucket:
        """A `conflicts=none` bucket, as this transaction sees it."""
        return TransactionBucket(self._calls, self._log, self._time, commands.bucket_of(name), codec)


class TransactionBucket:
    """Reads and writes inside a transaction. Other clients see the writes when the transaction commits."""

    def __init__(
        self, calls: SyncCalls, log: TransactionLog, time: TransactionTime, name: bytes, codec: Codec | None
    ) -> None:
        self._calls = calls
        self._log = log
        self._time = time
        self._name = name
        self._codec = codec

    def get(self, key: Key, codec: Codec | None = None) -> Got:
        """What the key holds, including this transaction's own writes. Those have no context and no times yet."""
        name, codec = commands.name_of(self._name, key), codec or self._codec
        got = self._log.known(name, codec)
        if got is not None:
            return got
        command = commands.get_command(self._name, key, None)
        reply = self._calls.execute(command, self._name, self._time.request_ms(monotonic() * 1000))
        return self._log.read(name, reply, codec)

    def put(
        self,
        key: Key,
        value: Any,
        ttl: Seconds | None = None,
        content_type: str | None = None,
        codec: Codec | None = None,
    ) -> None:
        """Replace what the key holds. The arguments are those of `Bucket.put`."""
        self._log.put(commands.name_of(self._name, key), value, ttl, content_type, codec or self._codec)

    def delete(self, key: Key) -> None:
        """Delete what the key holds, of whatever type."""
        self._log.delete(commands.name_of(self._name, key))


Function = Callable[[Transaction], T]


def run_transaction(calls: SyncCalls, function: Function[T], timeout_ms: float | None) -> T:
    """Run `function` and commit its writes, repeating both after a conflict. Implements `Client.transaction`."""
    time = TransactionTime(monotonic() * 1000, None if timeout_ms is None else commands.check_timeout(timeout_ms))
    snapshot: Replies | None = None
    while True:
        log = TransactionLog(snapshot)
        try:
            result = function(Transaction(calls, log, time))
        except Unavailable:
            log.close(failed=True)
            raise
        except Exception:
            # Validate the reads before raising, because the error may have come from an inconsistent view of the keys.
            log.close(failed=True)
            snapshot = _commit(calls, log, time)
            if snapshot is None:
                raise
        else:
            log.close(failed=False)
            snapshot = _commit(calls, log, time)
            if snapshot is None:
                return result
        pause_ms = time.pause_ms(monotonic() * 1000, log.writes)
        if pause_ms:
            snapshot = None
            sleep(pause_ms / 1000)


def _commit(calls: SyncCalls, log: TransactionLog, time: TransactionTime) -> Replies | None:
    """Commit the transaction. Return None on success, or the keys' current values after a conflict."""
    commit = log.command()
    if commit is None:
        return None
    reply = calls.execute(*commit, time.request_ms(monotonic() * 1000))
    return log.snapshot_in(reply) if isinstance(reply, list) else None
