"""Applies a write only once, even if its client retries it.

AWS's clients repeat a request after a 500 or a lost reply, always with the same invocation id. A node caches
the replies to recent writes, and answers a later attempt from that cache. Updates that must not run twice also store
update records, which all nodes see (`data.tables.idempotency`).

A node also remembers the attempts that it has refused. A retry whose earlier attempts were all refused needs no record.
"""

import re
from collections import OrderedDict
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from xxhash import xxh3_128_digest

from quorate.api.dynamodb.call import ReadResult
from quorate.api.dynamodb.service import Reply
from quorate.base import steps
from quorate.base.limits import MIB
from quorate.data.session import Operation
from quorate.data.tables.idempotency import Attempt
from quorate.data.tables.storage import encode
from quorate.interface.store import Refusals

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


def _name_of_write(user: str, headers: Mapping[str, str]) -> bytes:
    """Return what all attempts at a write share, apart from the body. It is empty for a read, and without an id."""
    target = headers["X-Amz-Target"]
    if target.rpartition(".")[2] not in _WRITE_OPERATIONS:
        return b""
    invocation = headers.get("amz-sdk-invocation-id") or headers.get("aws-sdk-invocation-id")
    return ascii((user, target, invocation)).encode() if invocation else b""


class _LatestAttempt:
    """The latest attempt at one request: its number, its reply, and the retries that wait for that reply."""

    __slots__ = ("number", "reply", "size", "waiting")

    def __init__(self, number: int) -> None:
        self.number = number
        self.reply: Reply | None = None
        """The reply to give to later attempts."""
        self.size = _ENTRY_BYTES
        self.waiting: list[Callable[[Reply], None]] = []


class RetryDeduplicator:
    def __init__(self, refusals: Refusals) -> None:
        self._refusals = refusals
        self._running_requests: dict[bytes, _LatestAttempt] = {}
        self._finished_requests: OrderedDict[bytes, _LatestAttempt] = OrderedDict()
        self._bytes = 0

    def run_once(
        self, user: str, headers: Mapping[str, str], body: bytes, run: Callable[[Attempt | None], Operation[Reply]]
    ) -> Operation[Reply]:
        """Return the reply of an earlier attempt at this request, or else call `run`, which must not raise."""
        name = _name_of_write(user, headers)
        if not name:
            return run(None)
        return self._write_once(name, headers["X-Amz-Target"], body, _attempt_number(headers), run)

    def note_refusal(self, user: str, headers: Mapping[str, str]) -> None:
        """Record an attempt that is refused before `run_once`, perhaps before its body has arrived."""
        if name := _name_of_write(user, headers):
            self._refusals.note(xxh3_128_digest(name), _attempt_number(headers) or 0)

    async def _write_once(
        self,
        name: bytes,
        target: str,
        body: bytes,
        number: int | None,
        run: Callable[[Attempt | None], Operation[Reply]],
    ) -> Reply:
        key, request = xxh3_128_digest(name + xxh3_128_digest(body)), xxh3_128_digest(name)
        attempt = Attempt(key[:_ID_BYTES].hex(), is_retry=False, is_numbered=number is not None)
        if number is not None and number > 1:
            attempt.is_retry = not self._refusals.has_refused_before(request, number)
            attempt.follows_refusals = partial(self._refusals.were_refused_before, request, number)
        else:
            self._refusals.forget(request)  # Some clients reuse their invocation ids.
        earlier = self._running_requests.get(key) or self._finished_requests.get(key)
        if earlier is None:
            reply = await self._run_and_cache(key, target, _LatestAttempt(number or 1), attempt, run)
        elif number is not None and number <= 1 and earlier.number <= 1:
            reply = await run(attempt)  # Both requests are first attempts, so this client reuses its invocation ids.
        else:
            reply = earlier.reply or await steps.Wait[Reply](earlier.waiting.append)
        # An operation on a table takes several steps, so it may be partly done after any error.
        if reply.error in _TEMPORARY_ERRORS and not target.endswith("Table"):
            self._refusals.note(request, number or 0)
        return reply

    async def _run_and_cache(
        self,
        key: bytes,
        target: str,
        entry: _LatestAttempt,
        attempt: Attempt,
        run: Callable[[Attempt | None], Operation[Reply]],
    ) -> Reply:
        self._running_requests[key] = entry
        reply = await run(attempt)
        del self._running_requests[key]
        # An update with an unknown outcome and no update record must not run again, so retries get the same 500.
        is_in_doubt = reply.status == 500 and target.endswith(".UpdateItem") and not attempt.has_update_record
        if is_in_doubt or (reply.status == 200 and type(reply.document) is not ReadResult):
            entry.reply = reply
            entry.size += _DECODED_FACTOR * len(encode(reply.document))
            self._store_reply(key, entry)
        while entry.waiting:
            entry.waiting.pop()(reply)
        return reply

    def _store_reply(self, key: bytes, entry: _LatestAttempt) -> None:
        self._finished_requests[key] = entry
        self._bytes += entry.size
        while self._bytes > KEPT_BYTES_MAX:
            self._bytes -= self._finished_requests.popitem(last=False)[1].size
