"""Applies a write only once, even if its client retries it.

AWS's clients repeat a request after a 500 or a lost reply, always with the same invocation id. A node caches
the replies to recent writes, and answers a later attempt from that cache. Updates that must not run twice also store
completion records, which all nodes see (`data.tables.completions`).
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Final

from xxhash import xxh3_128_digest

from quorate.api.dynamodb.call import ReadResult
from quorate.api.dynamodb.service import Reply
from quorate.base import steps
from quorate.base.limits import MIB
from quorate.data.session import Operation
from quorate.data.tables.completions import Attempt
from quorate.data.tables.storage import encode

KEPT_BYTES_MAX: Final = 16 * MIB
"""The memory limit for the replies that are cached for retries."""
_ENTRY_BYTES: Final = 500
"""The memory of a cache entry, without its reply."""
_DECODED_FACTOR: Final = 8
"""A decoded reply takes about this many times the memory of its JSON."""
_WRITE_OPERATIONS: Final = frozenset(
    (
        "CreateTable",
        "UpdateTable",
        "DeleteTable",
        "PutItem",
        "UpdateItem",
        "DeleteItem",
        "BatchWriteItem",
        "TransactWriteItems",
        "ExecuteStatement",
        "BatchExecuteStatement",
        "ExecuteTransaction",
    )
)
_TEMPORARY_ERRORS: Final = ("ThrottlingException", "ServiceUnavailable")
_ID_BYTES: Final = 8
"""How many leading bytes of a cache key form the request's id."""
_ATTEMPT_NUMBER_PATTERN: Final = re.compile(r"attempt=([0-9]{1,9})")
_RETRY_COUNT_PATTERN: Final = re.compile(r"([0-9]{1,9})/")


def _attempt_number(headers: Mapping[str, str]) -> int | None:
    """Return the number of this attempt, from 1, or None if the client sends none, like Ruby's legacy retry mode.

    The second attempt has `amz-sdk-request: attempt=2; max=3` in most SDKs, `aws-sdk-retry: 1/50` in PHP and Android,
    and `amz-sdk-retry: 1/50/495` in older Java.
    """
    if numbered := _ATTEMPT_NUMBER_PATTERN.search(headers.get("amz-sdk-request", "")):
        return int(numbered[1])
    retries = _RETRY_COUNT_PATTERN.match(headers.get("aws-sdk-retry") or headers.get("amz-sdk-retry", ""))
    return int(retries[1]) + 1 if retries else None


class _LatestAttempt:
    """The latest attempt at one request: its number, its reply, and the retries that wait for that reply."""

    __slots__ = ("number", "reply", "size", "waiting")

    def __init__(self, number: int) -> None:
        self.number = number
        self.reply: Reply | None = None
        """The reply to give to later attempts. If it is still None when this attempt has ended, no attempt so far has
        written anything."""
        self.size = _ENTRY_BYTES
        self.waiting: list[Callable[[Reply], None]] = []


class RetryDeduplicator:
    def __init__(self) -> None:
        self._running_requests: dict[bytes, _LatestAttempt] = {}
        self._finished_requests: OrderedDict[bytes, _LatestAttempt] = OrderedDict()
        self._bytes = 0

    def run_once(
        self, user: str, headers: Mapping[str, str], body: bytes, run: Callable[[Attempt | None], Operation[Reply]]
    ) -> Operation[Reply]:
        """Return the reply of an earlier attempt at this request, or else call `run`, which must not raise."""
        target = headers["X-Amz-Target"]
        if target.rpartition(".")[2] not in _WRITE_OPERATIONS:
            return run(None)
        invocation = headers.get("amz-sdk-invocation-id") or headers.get("aws-sdk-invocation-id")
        if not invocation:
            return run(None)
        key = xxh3_128_digest(ascii((user, target, invocation)).encode() + xxh3_128_digest(body))
        return self._write_once(key, target, _attempt_number(headers), run)

    async def _write_once(
        self, key: bytes, target: str, number: int | None, run: Callable[[Attempt | None], Operation[Reply]]
    ) -> Reply:
        earlier = self._running_requests.get(key) or self._finished_requests.get(key)
        attempts_seen = 0 if earlier is None else earlier.number
        entry = _LatestAttempt(attempts_seen + 1 if number is None else number)
        attempt = Attempt(key[:_ID_BYTES].hex(), is_retry=entry.number > 1, is_numbered=number is not None)
        if earlier is not None:
            if entry.number <= 1 and earlier.number <= 1:
                return await run(attempt)  # Both requests are first attempts, so this client reuses its invocation ids.
            if earlier.reply is not None or key in self._running_requests:
                return earlier.reply or await steps.Wait[Reply](earlier.waiting.append)
            attempt.is_retry = entry.number != earlier.number + 1
            self._bytes -= self._finished_requests.pop(key).size
        self._running_requests[key] = entry
        reply = await run(attempt)
        del self._running_requests[key]
        # An update with an unknown outcome and no completion record must not run again, so retries get the same 500.
        is_in_doubt = reply.status == 500 and target.endswith(".UpdateItem") and not attempt.has_completion
        if is_in_doubt or (reply.status == 200 and type(reply.document) is not ReadResult):
            entry.reply = reply
            entry.size += _DECODED_FACTOR * len(encode(reply.document))
            self._store_reply(key, entry)
        # Record that this attempt wrote nothing. Operations on a table are excluded: they take several steps, so they
        # may be partly done after any error.
        elif reply.error in _TEMPORARY_ERRORS and not attempt.is_retry and not target.endswith("Table"):
            self._store_reply(key, entry)
        while entry.waiting:
            entry.waiting.pop()(reply)
        return reply

    def _store_reply(self, key: bytes, entry: _LatestAttempt) -> None:
        self._finished_requests[key] = entry
        self._bytes += entry.size
        while self._bytes > KEPT_BYTES_MAX:
            self._bytes -= self._finished_requests.popitem(last=False)[1].size
