"""Secondary indexes and change feeds of the asynchronous client."""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator, Callable, Coroutine
from datetime import timedelta
from time import monotonic
from typing import Any, Final, TypeVar

from quorate.base.errors import CallerError, QuorateError
from quorate.client.calls import Calls
from quorate.client.values import Codec, Got
from quorate.client.wire import commands
from quorate.client.wire.index_commands import (
    Change,
    Value,
    changes_command,
    changes_of_reply,
    feed_command,
    hits_of_reply,
    index_command,
    query_command,
    wait_command,
)
from quorate.client.wire.protocol import Command
from quorate.node.indexes.feed_protocol import POLL_MS, Repeats

T = TypeVar("T")
Page = tuple[list[T], str]
"""Entries, and the cursor of the next page."""
_POLL_S: Final = 0.1
_WAIT_MS: Final = 2_000


class Index:
    """Finds keys by a field of their JSON value or hash. Made by `Bucket.index`."""

    def __init__(self, calls: Calls, bucket: bytes, name: str, codec: Codec | None) -> None:
        self._calls = calls
        self._bucket = bucket
        self._name = name
        self._codec = codec
        self.incomplete = False
        """True if too few replicas have answered for some page of the latest `partial` query."""

    async def create(
        self, field: str | None = None, type: str = "text", wait: float | timedelta = 600
    ) -> dict[str, Any]:
        """Index `field`, by default the one with the index's name. `type` is "text" or "number". Safe to repeat.

        Waits up to `wait` seconds until the existing keys are indexed, and returns the `status` at that time.
        """
        ends = monotonic() + (wait.total_seconds() if isinstance(wait, timedelta) else wait)
        status = self._own(await self._ask("CREATE", self._name, self._name if field is None else field, type))
        while status["state"] != "ready" and monotonic() < ends:
            await self._calls.sleep(_POLL_S)
            status = await self.status()
        return status

    async def drop(self) -> None:
        """Remove the index, if it exists. The keys stay."""
        await self._ask("DROP", self._name)

    async def status(self) -> dict[str, Any]:
        """The index's name, field, type, state ("building" or "ready") and progress (0 to 1)."""
        return self._own(await self._ask("LIST"))

    def query(
        self,
        value: Value | None = None,
        *,
        start: Value | None = None,
        stop: Value | None = None,
        limit: int | None = None,
        reverse: bool = False,
        partial: bool = False,
    ) -> AsyncIterator[tuple[str, Got]]:
        """The keys whose field equals `value`, or is in `start` <= field < `stop`, with what they hold.

        They are ordered by the field, then by key. At most `limit` keys, which are read page by page.
        With `partial`, too few replicas are no error: keys may then be missing or outdated, and `incomplete` is set.
        """
        return paged(
            functools.partial(self.page, value, start=start, stop=stop, reverse=reverse, partial=partial), limit
        )

    async def page(
        self,
        value: Value | None = None,
        *,
        start: Value | None = None,
        stop: Value | None = None,
        limit: int = 100,
        reverse: bool = False,
        cursor: str = "",
        partial: bool = False,
    ) -> tuple[list[tuple[str, Got]], str]:
        """Return one page of a `query`, and the cursor of the next page. Only an empty cursor marks the last page."""
        conditions = {b"EQ": value, b"FROM": start, b"TO": stop}
        size = commands.page_size(limit)
        command = query_command(self._bucket, self._name, conditions, size, reverse, cursor, bool(partial))
        reply = await self._calls.execute(command, self._bucket, commands.patient_ms(self._calls.timeout_ms))
        self.incomplete = reply[2:3] == [1] or (self.incomplete and bool(cursor))
        return hits_of_reply(reply, self._codec)

    async def _ask(self, action: str, *arguments: str) -> list[dict[str, Any]]:
        return await ask_indexes(self._calls, action, self._bucket, *arguments)

    def _own(self, indexes: list[dict[str, Any]]) -> dict[str, Any]:
        for index in indexes:
            if index["name"] == self._name:
                return index
        raise CallerError(f"the bucket has no index '{self._name}'")


async def paged(read_page: Callable[..., Coroutine[Any, Any, Page[T]]], limit: int | None) -> AsyncIterator[T]:
    """Yield at most `limit` entries from the pages that `read_page(limit=, cursor=)` returns."""
    cursor = ""
    while True:
        page, cursor = await read_page(limit=commands.page_size(limit), cursor=cursor)
        for entry in page[:limit]:
            yield entry
        if limit is not None:
            limit -= len(page)
        if not cursor or (limit is not None and limit <= 0):
            return


async def ask_indexes(calls: Calls, action: str, bucket: bytes, *arguments: str) -> list[dict[str, Any]]:
    """Run KV.INDEX, and return the status of each of the bucket's indexes."""
    return list((await _state(calls, index_command(action, bucket, *arguments))).get("indexes", ()))


class Changes:
    """An iterator over the changes of a bucket. Made by `Bucket.changes`."""

    def __init__(
        self, calls: Calls, bucket: bytes, codec: Codec | None, cursor: str, follow: bool, partial: bool = False
    ) -> None:
        self._calls = calls
        self._bucket = bucket
        self._codec = codec
        self._follow = follow
        self._partial = bool(partial)
        self.incomplete = False
        """True if too few replicas have answered the latest `partial` read."""
        self.cursor = cursor
        """The position to resume from. Store it after handling a change. Resuming may repeat some changes."""

    async def __aiter__(self) -> AsyncIterator[Change]:
        repeats, waiter = Repeats(), None
        try:
            while True:
                command = changes_command(self._bucket, self.cursor, self._partial)
                reply = await self._calls.execute(command, self._bucket, commands.patient_ms(self._calls.timeout_ms))
                changes, cursor, more = changes_of_reply(reply, self._codec, repeats)
                self.incomplete = reply[3:4] == [1]
                for change in changes:
                    if change is changes[-1]:
                        self.cursor = cursor
                    yield change
                self.cursor = cursor
                if more:
                    continue
                if not self._follow:
                    return
                if changes or not await self._wait(waiter := waiter or self._calls.apart()):
                    await self._calls.sleep(POLL_MS / 1000)
        finally:
            if waiter is not None:
                await waiter.close()

    async def _wait(self, waiter: Calls) -> bool:
        """Wait at a node for the next change. False if that fails, as it does with Quorate 0.10."""
        try:
            # An attempt gets an eighth of the time limit (`Router.attempt_ms`), and must outlast the wait.
            await waiter.execute(
                wait_command(self._bucket, self.cursor, self._partial, _WAIT_MS), self._bucket, 12 * _WAIT_MS
            )
        except QuorateError:
            return False
        return True


async def set_feed(calls: Calls, bucket: bytes, on: bool) -> None:
    """Turn a feed on or off, and wait while it lists the bucket's keys."""
    state = await _state(calls, feed_command(bucket, on))
    while state.get("feed") == "building":
        await calls.sleep(POLL_MS / 1000)
        state = await _state(calls, index_command("LIST", bucket))


async def _state(calls: Calls, command: Command) -> dict[str, Any]:
    reply = await calls.execute(command, b"", commands.patient_ms(calls.timeout_ms))
    return commands.object_of_reply(command, reply)
