"""Writes and verifies the plain rows of `bucket load` in blocks of many rows, which is faster than single puts.

Collections, siblings and large values are put one by one. A block cannot replace such a put, so later rows of those
keys are put as well. If the cluster refuses a block or a replica misses one, all remaining rows are put: a put leaves a
hint for an unreachable replica, and its error names the row.
"""

from __future__ import annotations

import asyncio
import json
import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from typing import Any, Final

import msgspec
from xxhash import xxh3_64_intdigest

from quorate.base.errors import CallerError
from quorate.base.keyspace import canonical_name, slot_of_name
from quorate.base.limits import BLOCK_BYTES_MAX, BLOCK_RECORDS_MAX, KIB
from quorate.cli.common.retry import Patience
from quorate.cli.connections.bulk_client import ClusterAccess
from quorate.cli.import_export.rows import Rejected, Row
from quorate.client.wire.protocol import Command, Safety, encode
from quorate.dynamo.versions.actor import EPOCH_BITS

COLLECTION_TYPES: Final = "application/vnd.quorate."
VALUE_BYTES_MAX: Final = 64 * KIB
PUT_KEYS_MAX: Final = 100_000
BLOCKS_AT_ONCE: Final = 8


class LoadBlocks:
    """Sends the blocks of one `bucket load`."""

    def __init__(self, access: ClusterAccess, bucket: bytes, staged: int, patience: Patience) -> None:
        self._calls = access.calls
        self._bucket = bucket
        self._staged = b"%d" % staged
        self._patience = patience
        self._load = b"%d" % secrets.randbits(EPOCH_BITS)
        self._requests = count(1)
        self._room = asyncio.Semaphore(BLOCKS_AT_ONCE)
        self._put_keys: set[bytes] = set()
        self._stores = self._checks = True

    async def store(self, batch: list[Row | Rejected]) -> list[Row | Rejected]:
        """Store the plain rows of `batch` in blocks, and return the other rows. Raises `QuorateError`."""
        if not self._stores:
            return batch
        rows, now_ms = [row for row in batch if isinstance(row, Row)], time.time() * 1000
        self._put_keys.update([row.key for row in rows if not _is_plain(row, now_ms)])
        last = {row.key: row for row in rows if row.key not in self._put_keys}
        if not all(await asyncio.gather(*map(self._store_block, self._blocks(list(last.values()))))):
            self._stores = False
            return batch
        self._stores = len(self._put_keys) <= PUT_KEYS_MAX
        return [row for row in batch if isinstance(row, Rejected) or row.key not in last]

    async def unconfirmed(self, rows: list[Row]) -> list[Row]:
        """Read `rows` back in blocks, and return those that must be checked one by one. Raises `QuorateError`."""
        now_ms = time.time() * 1000
        plain = [row for row in rows if self._checks and _is_plain(row, now_ms)]
        found = await asyncio.gather(*map(self._confirmed, self._blocks(plain)))
        confirmed = {row.line for block in found for row in block}
        return [row for row in rows if row.line not in confirmed]

    async def _store_block(self, block: list[Row]) -> bool:
        """Send one block of rows, and return True if all replicas have stored it."""
        packed = msgspec.msgpack.encode(
            [(row.key, one.data, one.content_type.encode(), one.expires_ms) for row in block for one in row.values]
        )
        # Each attempt gets a new request number, because the node gives its records new timestamps.
        reply = await self._call(b"ROWS", block, lambda: [self._load, b"%d" % next(self._requests), packed])
        return reply is not None and not reply.get("missed")

    async def _confirmed(self, block: list[Row]) -> list[Row]:
        packed = msgspec.msgpack.encode([(row.key, xxh3_64_intdigest(row.values[0].data)) for row in block])
        reply = await self._call(b"CHECK", block, lambda: [packed])
        if reply is None:
            self._checks = False
            return []
        differing = set(reply["differing"])
        return [row for place, row in enumerate(block) if place not in differing]

    async def _call(self, action: bytes, block: list[Row], arguments: Callable[[], list[bytes]]) -> Any:
        """Send `block` to a replica of its first key. Return the reply, or None if the node refused the block."""

        async def attempt() -> Any:
            payload = encode(b"KV.RESTORE", action, self._bucket, self._staged, *arguments())
            command = Command("KV.RESTORE", payload, bytes, Safety.ONCE, self._slot(block[0]))
            try:
                return json.loads(await self._calls.execute(command, self._bucket, None))
            except CallerError:
                return None

        async with self._room:
            return await self._patience.call(attempt)

    def _slot(self, row: Row) -> int:
        return slot_of_name(canonical_name(self._bucket, row.key))

    def _blocks(self, rows: Sequence[Row]) -> Iterator[list[Row]]:
        """Split `rows` into blocks, sorted by slot, because neighbouring slots have the same replicas."""
        block: list[Row] = []
        size_bytes = 0
        for row in sorted(rows, key=self._slot):
            block.append(row)
            size_bytes += len(row.key) + len(row.values[0].data)
            if len(block) == BLOCK_RECORDS_MAX or size_bytes >= BLOCK_BYTES_MAX:
                yield block
                block, size_bytes = [], 0
        if block:
            yield block


def _is_plain(row: Row, now_ms: float) -> bool:
    value = row.values[0]
    is_small = len(row.values) == 1 and len(value.data) <= VALUE_BYTES_MAX
    lives = not value.expires_ms or value.expires_ms > now_ms
    return is_small and lives and not value.members_before and not value.content_type.startswith(COLLECTION_TYPES)
