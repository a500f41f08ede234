"""The export of a `conflicts=none` bucket, which has every transaction whole or not at all.

From feature level 4 it reads a snapshot (`core.snapshots`), and starts again if that is lost. Below, it reads the
bucket until two passes find the same versions, or once if no transaction has ever written several of its keys.

The passes list deleted keys too, because a key may exist only between two listings. That takes one node of Quorate 0.5.
Without one, a pass counts only if no transaction ran meanwhile (`old_nodes`).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import Any, BinaryIO, Final

from quorate.cli.common.retry import Patience
from quorate.cli.connections.bulk_client import ClusterAccess
from quorate.cli.connections.link import Link
from quorate.cli.import_export.export_format import marked, read_value, write_line
from quorate.cli.import_export.exporter import Exporter, Stored, lines_in_parts
from quorate.cli.import_export.old_nodes import OldNodes
from quorate.core.errors import CallerError, Forbidden, Overloaded, QuorateError, Unavailable

ACCEPT: Final = "add --accept-partial-transactions"
_SNAPSHOTS_MAX: Final = 10
_PASSES_MAX: Final = 4
_REPLY_TIMEOUT_S: Final = 20.0
_KEEPS_CHANGING: Final = (
    "the bucket keeps changing, so the export could contain a part of a transaction. Snapshots need feature level 4: "
    f"upgrade all nodes and run `quorate level raise`. Or stop the writers, or {ACCEPT}"
)
_OLD_NODES: Final = (
    "{}, so the export could contain a part of a transaction. No node of Quorate 0.5 or later answers: upgrade one, "
    f"or stop the writers, or {ACCEPT}"
)


class WholeExport:
    """Writes to `out`, which it may empty again. `on_keys(keys so far)` follows each page.

    `has_ttl`: the bucket has one.
    """

    def __init__(
        self,
        access: ClusterAccess,
        bucket: bytes,
        out: BinaryIO,
        patience: Patience,
        concurrency: int,
        on_keys: Callable[[int], None],
        has_ttl: bool = False,
    ) -> None:
        self._access = access
        self._bucket = bucket
        self._out = out
        self._patience = patience
        self._concurrency = concurrency
        self._on_keys = on_keys
        self._has_ttl = has_ttl
        self._is_empty = True
        self._link: Link | None = None
        self._are_old = False
        self._has_new_node = False

    async def run(self) -> int:
        """How many keys were written. Raises `Unavailable` if they cannot be whole."""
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
                    with suppress(QuorateError):  # Its lease ends it as well.
                        await self._ask("CLOSE", number)
        except Unavailable as error:
            raise Unavailable(f"no snapshot could be read: {error}. To export without one, {ACCEPT}") from None
        else:
            return await (self._quiet_pass() if self._are_old else self._passes())
        finally:
            self._disconnect()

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
        """A busy node still has the snapshot."""
        read = partial(self._access.lifetimes.send, partial(self._ask, *arguments))
        return await self._patience.call(read, only_overloaded=True)

    async def _passes(self) -> int:
        before = None
        for _ in range(_PASSES_MAX):
            self._empty()
            source = _Versions(self._access, self._bucket, self._ask)
            exporter = Exporter(source, self._patience, self._concurrency, self._on_keys, source.part)
            await self._write(exporter.lines())
            if source.sum == before:
                return exporter.keys
            # A transaction on one key leaves no trace, and can be split only if that key is read in parts.
            if not source.has_parts and await self._patience.call(partial(self._ask, "TRACED")) == 0:
                return exporter.keys
            before = source.sum
        raise Unavailable(_KEEPS_CHANGING)

    async def _quiet_pass(self) -> int:
        nodes, source = OldNodes(self._access), self._access.source(self._bucket)
        read_part = partial(self._access.part, self._bucket)
        for _ in range(_PASSES_MAX):
            self._empty()
            before = await self._patience.call(nodes.counts)
            exporter = Exporter(source, self._patience, self._concurrency, self._on_keys, read_part)
            await self._write(exporter.lines())
            objection = await self._patience.call(partial(nodes.objection, before))
            if not objection:
                return exporter.keys
        raise Unavailable(_OLD_NODES.format(objection))

    async def _write(self, lines: AsyncIterator[bytes]) -> None:
        async for line in lines:
            self._write_line(line)

    def _write_line(self, line: bytes) -> None:
        self._out.write(marked(line, self._is_empty and self._has_ttl and not self._access.lifetimes.is_refused))
        self._is_empty = False

    def _empty(self) -> None:
        self._is_empty = True
        self._out.seek(0)
        self._out.truncate()

    async def _ask(self, *arguments: bytes | str | int) -> Any:
        """The reply to KV.SNAPSHOT. None: no node that answers has this command."""
        await asyncio.sleep(0)  # The link blocks, and Ctrl-C takes effect here.
        return self._command("KV.SNAPSHOT", self._bucket, *arguments)

    def _command(self, *arguments: bytes | str | int) -> Any:
        """Keeps to one node while that answers, because only that node knows its snapshots."""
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
                is_refusal = self._link is not None and isinstance(error, CallerError) and not _is_unknown(error)
                self._disconnect()
                if is_refusal or isinstance(error, Forbidden):
                    raise
                errors.append(error)
            else:
                self._has_new_node = True
                return reply
        if any(map(_is_unknown, errors)) and not self._has_new_node:
            self._are_old = True
            return None
        raise next((one for one in errors if not _is_unknown(one)), Unavailable("no node of Quorate 0.5 answers"))

    def _disconnect(self) -> None:
        if self._link is not None:
            self._link.close()
            self._link = None


def _is_unknown(error: QuorateError) -> bool:
    return "unknown command" in str(error)


class _Versions:
    """An `exporter.Source` that adds up a hash of the version of every key that is read."""

    def __init__(self, access: ClusterAccess, bucket: bytes, ask: Callable[..., Any]) -> None:
        self._access = access
        self._bucket = bucket
        self._ask = ask
        self._source = access.source(bucket)
        self.sum = 0
        self.has_parts = False

    async def keys_page(self, prefix: str, limit: int, cursor: str) -> tuple[list[str], str]:
        page = await self._ask("KEYS", cursor)
        return [key.decode("utf-8", "surrogateescape") for key in page[1]], page[0].decode()

    async def get(self, key: str) -> Stored:
        got = await self._source.get(key)
        self._add(key, got.context)
        return got

    async def part(self, key: bytes, cursor: bytes) -> list[Any]:
        """A part has no version, so the replicas' clocks stand for it."""
        self.has_parts = True
        before = None if cursor else await self._access.clocks(self._bucket, key)
        found = await self._access.part(self._bucket, key, cursor)
        self._add(key, cursor, before, await self._access.clocks(self._bucket, key))
        return found

    def _add(self, *version: object) -> None:
        self.sum += int.from_bytes(blake2b(repr(version).encode(), digest_size=16).digest(), "big")
