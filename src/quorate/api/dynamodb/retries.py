"""Makes a write count once although its client repeats it.

AWS's clients repeat a request after a 500 or a lost reply. All attempts have the same `amz-sdk-invocation-id`. A node
keeps the replies to recent writes in memory, and gives a later attempt the reply of the first. Updates that must not
run twice also leave receipts, which all nodes see (`data.tables.receipts`).
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Final

from xxhash import xxh3_128_digest

from quorate.api.dynamodb.service import Reply
from quorate.base import steps
from quorate.base.limits import MIB
from quorate.data.session import Operation
from quorate.data.tables.receipts import Attempt
from quorate.data.tables.storage import encode

KEPT_BYTES_MAX: Final = 16 * MIB
_ENTRY_BYTES: Final = 500
"""The memory of an entry with an empty reply."""
_DECODED_FACTOR: Final = 8
"""A document takes about so many times the memory of its JSON."""
_WRITES: Final = (
    ".PutItem",
    ".UpdateItem",
    ".DeleteItem",
    ".BatchWriteItem",
    ".TransactWriteItems",
    ".CreateTable",
    ".DeleteTable",
)
_TEMPORARY: Final = ("ThrottlingException", "ServiceUnavailable")
_ID_BYTES: Final = 8
_NUMBER: Final = re.compile(r"attempt=([0-9]{1,9})")


class _Entry:
    __slots__ = ("number", "reply", "size", "waiting")

    def __init__(self, number: int) -> None:
        self.number = number
        self.reply: Reply | None = None
        """After the attempt has ended, None means that neither it nor an earlier one was done."""
        self.size = _ENTRY_BYTES
        self.waiting: list[Callable[[Reply], None]] = []


class Retries:
    def __init__(self) -> None:
        self._running: dict[bytes, _Entry] = {}
        self._ended: OrderedDict[bytes, _Entry] = OrderedDict()
        self._bytes = 0

    async def once(
        self, user: str, headers: Mapping[str, str], body: bytes, run: Callable[[Attempt | None], Operation[Reply]]
    ) -> Reply:
        """The reply of an earlier attempt at this request, or else of `run`, which must not raise."""
        target, invocation = headers["X-Amz-Target"], headers.get("amz-sdk-invocation-id")
        if not invocation or not target.endswith(_WRITES):
            return await run(None)
        key = xxh3_128_digest(ascii((user, target, invocation)).encode() + xxh3_128_digest(body))
        numbered = _NUMBER.search(headers.get("amz-sdk-request", ""))
        entry = _Entry(int(numbered[1]) if numbered else 1)
        attempt = Attempt(key[:_ID_BYTES].hex(), is_retry=entry.number > 1)
        earlier = self._running.get(key) or self._ended.get(key)
        if earlier is not None:
            if entry.number <= 1 and earlier.number <= 1:
                return await run(attempt)  # Two first attempts: the client uses one id for many requests.
            if earlier.reply is not None or key in self._running:
                return earlier.reply or await steps.Wait[Reply](earlier.waiting.append)
            attempt.is_retry = entry.number != earlier.number + 1
            self._bytes -= self._ended.pop(key).size
        self._running[key] = entry
        reply = await run(attempt)
        del self._running[key]
        # Without a receipt, an update that may have been done is not tried again: its client gets the error.
        if reply.status == 200 or (reply.status == 500 and target.endswith(".UpdateItem") and not attempt.has_receipt):
            entry.reply = reply
            entry.size += _DECODED_FACTOR * len(encode(reply.document))
            self._keep(key, entry)
        elif reply.error in _TEMPORARY and not attempt.is_retry:
            self._keep(key, entry)
        while entry.waiting:
            entry.waiting.pop()(reply)
        return reply

    def _keep(self, key: bytes, entry: _Entry) -> None:
        self._ended[key] = entry
        self._bytes += entry.size
        while self._bytes > KEPT_BYTES_MAX:
            self._bytes -= self._ended.popitem(last=False)[1].size
