# Generated from asynchronous_indexes.py by `make client`. Do not edit.
"""Secondary indexes of the synchronous client."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from time import monotonic, sleep
from typing import Any, Final

from quorate.base.errors import CallerError
from quorate.client.calls.synchronous import SyncCalls
from quorate.client.values import Codec, Got
from quorate.client.wire import commands
from quorate.client.wire.index_commands import Value, hits_of_reply, index_command, query_command

_POLL_S: Final = 0.1


class Index:
    """Finds keys by a field of their JSON value or hash. Made by `Bucket.index`."""

    def __init__(self, calls: SyncCalls, bucket: bytes, name: str, codec: Codec | None) -> None:
        self._calls = calls
        self._bucket = bucket
        self._name = name
        self._codec = codec

    def create(self, field: str | None = None, type: str = "text", wait: float | timedelta = 600) -> dict[str, Any]:
        """Index `field`, by default the one with the index's name. `type` is "text" or "number". Safe to repeat.

        Waits up to `wait` seconds until the existing keys are indexed, and returns the `status` at that time.
        """
        ends = monotonic() + (wait.total_seconds() if isinstance(wait, timedelta) else wait)
        status = self._own(self._ask("CREATE", self._name, self._name if field is None else field, type))
        while status["state"] != "ready" and monotonic() < ends:
            sleep(_POLL_S)
            status = self.status()
        return status

    def drop(self) -> None:
        """Remove the index, if it exists. The keys stay."""
        self._ask("DROP", self._name)

    def status(self) -> dict[str, Any]:
        """The index's name, field, type, state ("building" or "ready") and progress (0 to 1)."""
        return self._own(self._ask("LIST"))

    def query(
        self,
        value: Value | None = None,
        *,
        start: Value | None = None,
        stop: Value | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Iterator[tuple[str, Got]]:
        """The keys whose field equals `value`, or is in `start` <= field < `stop`, with what they hold.

        They are ordered by the field, then by key. At most `limit` keys, which are read page by page.
        """
        cursor = ""
        while True:
            size = commands.page_size(limit)
            page, cursor = self.page(value, start=start, stop=stop, limit=size, reverse=reverse, cursor=cursor)
            yield from page
            if limit is not None:
                limit -= len(page)
            if not cursor or (limit is not None and limit <= 0):
                return

    def page(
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
        reply = self._calls.execute(command, self._bucket, commands.patient_ms(self._calls.timeout_ms))
        return hits_of_reply(reply, self._codec)

    def _ask(self, action: str, *arguments: str) -> list[dict[str, Any]]:
        return ask_indexes(self._calls, action, self._bucket, *arguments)

    def _own(self, indexes: list[dict[str, Any]]) -> dict[str, Any]:
        for index in indexes:
            if index["name"] == self._name:
                return index
        raise CallerError(f"the bucket has no index '{self._name}'")


def ask_indexes(calls: SyncCalls, action: str, bucket: bytes, *arguments: str) -> list[dict[str, Any]]:
    """Run KV.INDEX, and return the status of each of the bucket's indexes."""
    command = index_command(action, bucket, *arguments)
    reply = calls.execute(command, b"", commands.patient_ms(calls.timeout_ms))
    return list(commands.object_of_reply(command, reply).get("indexes", ()))
