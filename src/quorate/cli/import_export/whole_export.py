"""Exports a `conflicts=none` bucket from a snapshot, so that it has each transaction completely or not at all.

If the node loses the snapshot, the export starts again.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from typing import Any, BinaryIO, Final

from quorate.base.errors import CallerError, Forbidden, Overloaded, QuorateError, Unavailable
from quorate.cli.common.retry import Patience
from quorate.cli.connections.bulk_client import ClusterAccess, old_nodes_refused
from quorate.cli.connections.link import Link
from quorate.cli.import_export.export_format import marked, read_value, write_line
from quorate.cli.import_export.exporter import lines_in_parts

ACCEPT: Final = "add --accept-partial-transactions"
_SNAPSHOTS_MAX: Final = 10
_REPLY_TIMEOUT_S: Final = 20.0
_NO_SNAPSHOTS: Final = (
    "the bucket has no snapshots, so the export could contain a part of a transaction. If its `conflicts` is being "
    "changed, wait for the end. If the cluster is below feature level 9, upgrade it and run `quorate level raise`. "
    f"Or {ACCEPT}"
)


class WholeExport:
    """Exports a snapshot to `out`, which it truncates if it has to start again.

    After each page, it calls `on_keys` with the number of keys so far. `has_ttl` is true if the bucket has a `ttl`.
    """

    def __init__(
        self,
        access: ClusterAccess,
        bucket: bytes,
        out: BinaryIO,
        patience: Patience,
        on_keys: Callable[[int], None],
        has_ttl: bool = False,
    ) -> None:
        self._access = access
        self._bucket = bucket
        self._out = out
        self._patience = patience
        self._on_keys = on_keys
        self._has_ttl = has_ttl
        self._is_empty = True
        self._link: Link | None = None

    async def run(self) -> int:
        """Run the export, and return the number of keys. Raises `Unavailable` if no snapshot lasts long enough."""
        try:
            for left in reversed(range(_SNAPSHOTS_MAX)):
                number = await self._patience.call(partial(self._ask, "OPEN"))
                if not number:
                    break
                try:
                    return await self._snapshot(number)
                except Unavailable:
                    if not left:
                        raise
                finally:
                    with suppress(QuorateError):  # If this request fails, the snapshot ends when its lease expires.
                        await self._ask("CLOSE", number)
        except Unavailable as error:
            raise Unavailable(f"no snapshot could be read: {error}. To export without one, {ACCEPT}") from None
        finally:
            self._disconnect()
        raise Unavailable(_NO_SNAPSHOTS)

    async def _snapshot(self, number: int) -> int:
        self._empty()
        cursor, keys = b"", 0
        while True:
            cursor, rows = await self._read("READ", number, cursor)
            for key, values in rows:
                if values:
                    self._write_line(write_line(key, [read_value(*value) for value in values]))
                else:
                    await self._write(lines_in_parts(key, partial(self._read, "PART", number, key)))
            keys += len(rows)
            self._on_keys(keys)
            if not cursor:
                return keys

    async def _read(self, *arguments: bytes | str | int) -> Any:
        """Read from the snapshot, and retry while the node is overloaded, since it keeps the snapshot."""
        return await self._patience.call(partial(self._ask, *arguments, "LIFETIMES"), only_overloaded=True)

    async def _write(self, lines: AsyncIterator[bytes]) -> None:
        async for line in lines:
            self._write_line(line)

    def _write_line(self, line: bytes) -> None:
        self._out.write(marked(line, self._is_empty and self._has_ttl))
        self._is_empty = False

    def _empty(self) -> None:
        self._is_empty = True
        self._out.seek(0)
        self._out.truncate()

    async def _ask(self, *arguments: bytes | str | int) -> Any:
        """Send KV.SNAPSHOT with `arguments`, and return the reply."""
        await asyncio.sleep(0)  # The link blocks, so yield to the event loop here to let Ctrl-C take effect.
        with old_nodes_refused():
            return self._command("KV.SNAPSHOT", self._bucket, *arguments)

    def _command(self, *arguments: bytes | str | int) -> Any:
        """Send a command to the same node as before while it answers, because only that node has the snapshot."""
        if self._link is not None:
            try:
                return self._link.command(*arguments)
            except Overloaded:
                raise
            except Unavailable:
                self._disconnect()
                raise
        errors: list[QuorateError] = []
        for address in self._access.addresses():
            try:
                self._link = Link(address, self._access.password, _REPLY_TIMEOUT_S)
                reply = self._link.command(*arguments)
            except (Unavailable, CallerError) as error:
                is_refusal = self._link is not None and isinstance(error, CallerError)
                self._disconnect()
                if is_refusal or isinstance(error, Forbidden):
                    raise
                errors.append(error)
            else:
                return reply
        raise errors[0]

    def _disconnect(self) -> None:
        if self._link is not None:
            self._link.close()
            self._link = None
