"""Secondary indexes of the asynchronous client."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from datetime import timedelta
from time import monotonic
from typing import Any, Final

from quorate.base.errors import CallerError
from quorate.client.calls.asynchronous import AsyncCalls
from quorate.client.values import Codec, Got
from quorate.client.wire import commands
from quorate.client.wire.index_commands import Value, hits_of_reply, index_command, query_command

_POLL_S: Final = 0.1


class Index:
    """Finds keys by a field of their JSON value or hash. Made by `Bucket.index`."""

    def __init__(self, calls: AsyncCalls, bucket: bytes, name: str, codec: Codec | None) -> None:
        self._calls = calls
        self._bucket = bucket
        self._name = name
        self._codec = codec

    async def create(
        self, field: str | None = None, type: str = "text", wait: float | timedelta = 600
    ) -> dict[str, Any]:
        """Index `field`, by default the one with the index's name. `type` is "text" or "number". Safe to repeat.

        Waits up to `wait` seconds until the existing keys are indexed, and returns the `status` at that time.
        """
        ends = monotonic() + (wait.total_seconds() if isinstance(wait, timedelta) else wait)
        status = self._own(await self._ask("CREATE", self._name, self._name if field is None else field, type))
        while status["state"] != "ready" and monotonic() < ends:
            await asyncio.sleep(_POLL_S)
            status = await self.status()
        return status

    async def drop(self) -> None:
        """Remove the index, if it exists. The keys stay."""
        await self._ask("DROP", self._name)

    async def status(self) -> dict[str, Any]:
        """The index's name, field, type, state ("building" or "ready") and progress (0 to 1)."""
        return self._own(await self._ask("LIST"))

    async def query(
        self,
        value: Value | None = None,
        *,
        start: Value | None = None,
        stop: Value | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> AsyncIterator[tuple[str, Got]]:
        """The keys whose field equals `value`, or is in `start` <= field < `stop`, with what they hold.

        They are ordered by the field, then by key. At most `limit` keys, which are read page by page.
        """
        cursor = ""
        while True:
            size = commands.page_size(limit)
            page, cursor = await self.page(value, start=start, stop=stop, limit=size, reverse=reverse, cursor=cursor)
            for entry in page:
                yield entry
            if limit is not None:
                limit -= len(page)
            if not cursor or (limit is not None and limit <= 0):
                return

    async def page(
        self,
        value: Value | None = None,
        *,
        start: Value | None = None,
        stop: Value | None = None,
        limit: int = 100,
        reverse: bool = False,
        cursor: str = "",
    ) -> tuple[list[tuple[str, Got]], str]:
        """Return one page of a `query`, and the cursor of the next page. Only an empty cursor marks the last page."""
        conditions = {b"EQ": value, b"FROM": start, b"TO": stop}
        command = query_command(self._bucket, self._name, conditions, commands.page_size(limit), reverse, cursor)
        reply = await self._calls.execute(command, self._bucket, commands.patient_ms(self._calls.timeout_ms))
        return hits_of_reply(reply, self._codec)

    async def _ask(self, action: str, *arguments: str) -> list[dict[str, Any]]:
        return await ask_indexes(self._calls, action, self._bucket, *arguments)

    def _own(self, indexes: list[dict[str, Any]]) -> dict[str, Any]:
        for index in indexes:
            if index["name"] == self._name:
                return index
        raise CallerError(f"the bucket has no index '{self._name}'")


async def ask_indexes(calls: AsyncCalls, action: str, bucket: bytes, *arguments: str) -> list[dict[str, Any]]:
    """Run KV.INDEX, and return the status of each of the bucket's indexes."""
    command = index_command(action, bucket, *arguments)
    reply = await calls.execute(command, b"", commands.patient_ms(calls.timeout_ms))
    return list(commands.object_of_reply(command, reply).get("indexes", ()))
