"""Makes a write count once although its client repeats it.

AWS's clients repeat a request after a 500 or a lost reply. All attempts have the same `amz-sdk-invocation-id`. A node
keeps the replies to recent writes in memory, and gives a later attempt the reply of the first.

Rejected: a token in the store, which other nodes would see too. Every update would be a transaction of two keys.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Final

from xxhash import xxh3_128_digest

from quorate.api.dynamodb.service import Reply
from quorate.core import steps
from quorate.core.limits import MIB
from quorate.data.session import Operation
from quorate.data.tables.storage import encode

KEPT_BYTES_MAX: Final = 16 * MIB
_ENTRY_BYTES: Final = 500
"""The memory of an entry with an empty reply."""
_DECODED_FACTOR: Final = 8
"""A document takes about so many times the memory of its JSON."""
_WRITES: Final = (".PutItem", ".UpdateItem", ".DeleteItem", ".BatchWriteItem", ".CreateTable", ".DeleteTable")
_LATER_ATTEMPT: Final = re.compile(r"attempt=(?!1\b)")


class _Attempt:
    __slots__ = ("is_retry", "reply", "size", "waiting")

    def __init__(self, is_retry: bool) -> None:
        self.is_retry = is_retry
        self.reply: Reply | None = None
        self.size = 0
        self.waiting: list[Callable[[Reply], None]] = []


class Retries:
    def __init__(self) -> None:
        self._running: dict[bytes, _Attempt] = {}
        self._ended: OrderedDict[bytes, _Attempt] = OrderedDict()
        self._bytes = 0

    async def once(
        self, user: str, headers: Mapping[str, str], body: bytes, run: Callable[[], Operation[Reply]]
    ) -> Reply:
        """The reply of an earlier attempt at this request, or else of `run`, which must not raise."""
        target, invocation = headers["X-Amz-Target"], headers.get("amz-sdk-invocation-id")
        if not invocation or not target.endswith(_WRITES):
            return await run()
        key = xxh3_128_digest(ascii((user, target, invocation)).encode()) + xxh3_128_digest(body)
        attempt = _Attempt(bool(_LATER_ATTEMPT.search(headers.get("amz-sdk-request", ""))))
        earlier = self._running.get(key) or self._ended.get(key)
        if earlier is not None:
            if not (attempt.is_retry or earlier.is_retry):
                return await run()  # Two first attempts: the client uses one id for many requests.
            return earlier.reply or await steps.Wait[Reply](earlier.waiting.append)
        self._running[key] = attempt
        attempt.reply = reply = await run()
        del self._running[key]
        # An update that may have been done is not tried again: its client gets the error.
        if reply.status == 200 or (reply.status == 500 and target.endswith(".UpdateItem")):
            attempt.size = _ENTRY_BYTES + _DECODED_FACTOR * len(encode(reply.document))
            self._keep(key, attempt)
        while attempt.waiting:
            attempt.waiting.pop()(reply)
        return reply

    def _keep(self, key: bytes, attempt: _Attempt) -> None:
        self._ended[key] = attempt
        self._bytes += attempt.size
        while self._bytes > KEPT_BYTES_MAX:
            self._bytes -= self._ended.popitem(last=False)[1].size
