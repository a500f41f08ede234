"""The import of a file, in batches: all rows of a batch are stored, and then its end is a position to resume from.

A row replaces what its key holds. Of several rows with one key, the last one counts: a batch sends only
that one, and the others only if the cluster refuses it. Siblings are put one after the other, each beside the others
and with a later time, whichever node coordinates it and whatever its clock says. Each put has an operation id that is
made of the import's name and its place in the file, so a row that is sent again (after an unknown outcome, or by a
resumed import) is the same write, and does not replace what clients have written since. If the cluster cannot tell
whether such a row was stored, its key stays as it is, and the row is reported as rejected.

A value that had its bucket's `ttl` gets the `ttl` of the new bucket, unless it has expired. If that bucket has none,
the value keeps its expiry.

Rejected: a window of rows that moves with the oldest unfinished one. Requests would never pause between two batches,
which costs a hundredth of the time, and the position would need a list of all that is done beyond it.
"""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Protocol

from msgspec.structs import replace

from quorate.cli.common.retry import Patience
from quorate.cli.import_export.export_format import Value
from quorate.cli.import_export.journal import Journal, Progress
from quorate.cli.import_export.rows import Rejected, Row, Rows
from quorate.core.causality.context import decode_context, encode_context
from quorate.core.errors import CallerError, Forbidden, OutcomeUnknown
from quorate.core.limits import MIB
from quorate.core.operations import FORGOTTEN
from quorate.core.record import Context

CONCURRENCY_DEFAULT = 64
CONCURRENCY_MAX = 1024
BATCH_ROWS_PER_REQUEST = 32
"""Rows of a batch for each request in flight. A resumed import repeats at most one batch."""
BATCH_BYTES_MAX = 32 * MIB
IN_DOUBT = (
    "this row may have been stored before an interruption, and clients may have changed its key since; the key was "
    "left as it is"
)

InBulk = Callable[[list[Row | Rejected]], Awaitable[list[Row | Rejected]]]
"""Stores some rows of a batch in another way, and returns the others."""


class _InDoubt(Exception):
    """The cluster cannot tell whether a row was stored."""


class Sink(Protocol):
    """Where rows go."""

    async def put(self, key: bytes, value: Value, operation: int, context: str | None, age_ms: float) -> str:
        """Replace what `context` covers, or with None all that `key` holds; gives the new context. Repeating it with
        the same `operation` is the same write. `age_ms`: how long ago it was first sent, or 0 if it was not.

        Raises `QuorateError`.
        """
        ...

    async def has_ttl(self) -> bool:
        """True if the bucket has a `ttl`. Raises `QuorateError`."""
        ...

    async def exists(self, key: bytes) -> bool:
        """Raises `QuorateError`."""
        ...

    async def begins_with(self, key: bytes, value: Value) -> bool:
        """True if `key` holds a collection whose first members are those of `value`. Raises `QuorateError`."""
        ...


class Importer:
    """Stores `rows` in `sink`, and records the progress in `journal`."""

    def __init__(
        self,
        rows: Rows,
        sink: Sink,
        journal: Journal,
        patience: Patience,
        concurrency: int = CONCURRENCY_DEFAULT,
        on_progress: Callable[[Progress], None] = lambda progress: None,
        in_bulk: InBulk | None = None,
    ) -> None:
        self._rows = rows
        self._sink = sink
        self._journal = journal
        self._patience = patience
        self._concurrency = concurrency
        self._on_progress = on_progress
        self._in_bulk = in_bulk
        self._sent_line, self._sent_ms = journal.progress.sent_line, journal.progress.sent_ms
        """What an earlier run may have sent."""
        self._has_ttl: bool | None = None
        """None until a value needs it."""
        self._expired_key: bytes | None = None
        """The key of the last value with a bucket's `ttl`, if that value had expired before any run sent it."""

    @property
    def lacks_ttl(self) -> bool:
        """True if values had their bucket's `ttl`, and this bucket has none."""
        return self._has_ttl is False

    async def run(self) -> None:
        """Import until the end of the file. However it ends, the journal has the position.

        Raises `Unavailable` if the cluster stays unavailable, `CallerError` if a report cannot be written.
        """
        progress, rows = self._journal.progress, iter(self._rows)
        self._rows.seek(progress.offset, progress.line)
        try:
            while batch := self._next_batch(rows):
                if progress.line >= progress.sent_line:
                    progress.sent_ms = int(time.time() * 1000)
                progress.sent_line = max(progress.sent_line, self._rows.line)
                self._journal.save()
                timed = await self._with_bucket_ttl(batch)
                rejected = await self._store(timed if self._in_bulk is None else await self._in_bulk(timed))
                if rejected:
                    self._journal.reject(rejected)
                progress.imported += len(batch) - len(rejected)
                progress.offset, progress.line = self._rows.offset, self._rows.line
                self._on_progress(progress)
        finally:
            self._journal.save()

    def _next_batch(self, rows: Iterator[Row | Rejected]) -> list[Row | Rejected]:
        batch: list[Row | Rejected] = []
        begin = self._rows.offset
        for row in islice(rows, self._concurrency * BATCH_ROWS_PER_REQUEST):
            batch.append(row)
            if self._rows.offset - begin > BATCH_BYTES_MAX:
                break
        return batch

    async def _with_bucket_ttl(self, batch: list[Row | Rejected]) -> list[Row | Rejected]:
        """`batch`, without the expiry of those values that get the bucket's `ttl`."""
        if not any(value.by_bucket for row in batch if isinstance(row, Row) for value in row.values):
            return batch
        if self._has_ttl is None:
            self._has_ttl = await self._patience.call(self._sink.has_ttl)
        if not self._has_ttl:
            return batch
        return [
            replace(row, values=[self._renewed(row, one) for one in row.values]) if isinstance(row, Row) else row
            for row in batch
        ]

    def _renewed(self, row: Row, value: Value) -> Value:
        """The first part of a collection decides for all its parts, however much later they come."""
        if not value.by_bucket or not value.expires_ms:
            return value
        has_expired = row.key == self._expired_key
        if not value.members_before:
            has_expired = value.expires_ms <= time.time() * 1000
            may_be_stored = row.line <= self._sent_line and value.expires_ms > self._sent_ms
            self._expired_key = row.key if has_expired and not may_be_stored else None
        return value if has_expired else replace(value, expires_ms=None)

    async def _store(self, batch: list[Row | Rejected]) -> list[Rejected]:
        """Store the rows of a batch; gives those that cannot be stored, in the order of the file."""
        rejected: list[Rejected] = []
        by_key: dict[bytes, list[Row]] = {}
        for row in batch:
            if isinstance(row, Rejected):
                rejected.append(row)
            else:
                by_key.setdefault(row.key, []).append(row)
        keys = iter(by_key.values())
        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(min(self._concurrency, len(by_key))):
                    group.create_task(self._store_last(keys, rejected))
        except ExceptionGroup as problems:
            raise problems.exceptions[0] from None
        return sorted(rejected, key=lambda row: row.line)

    async def _store_last(self, keys: Iterable[list[Row]], rejected: list[Rejected]) -> None:
        """Of each key's rows, store the last that the cluster accepts, and the parts that continue it."""
        for rows in keys:
            parts: list[Row] = []
            for row in reversed(rows):
                if row.values[0].members_before:
                    parts.append(row)
                    continue
                error = await self._try(row, rejected, bool(parts))
                if error is None:
                    break
                rejected += [_rejected(part, "an earlier part of this collection was rejected") for part in parts]
                parts = []
                if isinstance(error, _InDoubt):
                    break
            for part in reversed(parts):
                await self._try(part, rejected)

    async def _try(self, row: Row, rejected: list[Rejected], is_continued: bool = False) -> Exception | None:
        try:
            await (self._put_first_part(row) if is_continued else self._put(row))
        except Forbidden:
            raise  # It holds for all rows.
        except (CallerError, _InDoubt) as error:
            rejected.append(_rejected(row, str(error)))
            return error
        return None

    async def _put_first_part(self, row: Row) -> None:
        """The cluster does not recognise this row once an earlier run has added the parts that continue it."""
        try:
            await self._put(row)
        except _InDoubt:
            if not await self._patience.call(partial(self._sink.begins_with, row.key, row.values[0])):
                raise

    async def _put(self, row: Row) -> None:
        first = row.values[0]
        is_renewed_part = first.members_before and first.by_bucket and first.expires_ms is None
        if is_renewed_part and not await self._patience.call(partial(self._sink.exists, row.key)):
            return  # The earlier parts have expired, and this one must not bring back some of the members.
        now_ms = time.time() * 1000
        context = "" if len(row.values) > 1 else None
        for index, value in enumerate(row.values):
            if not value.expires_ms or value.expires_ms > now_ms:
                operation = operation_id(self._journal.progress.run, row.line, index)
                after = await self._put_value(row, value, operation, context)
                if context is not None:
                    context = later_than(after)

    async def _put_value(self, row: Row, value: Value, operation: int, context: str | None) -> str:
        sent_ms: float = self._sent_ms if row.line <= self._sent_line else 0

        async def attempt() -> str | None:
            nonlocal sent_ms
            now_ms = time.time() * 1000
            age_ms = max(1.0, now_ms - sent_ms) if sent_ms else 0
            try:
                return await self._sink.put(row.key, value, operation, context, age_ms)
            except OutcomeUnknown as error:
                if FORGOTTEN in str(error):
                    return None  # No later attempt would know more.
                sent_ms = sent_ms or now_ms
                raise

        after = await self._patience.call(attempt)
        if after is None:
            raise _InDoubt(IN_DOUBT)
        return after


def _rejected(row: Row, reason: str) -> Rejected:
    return Rejected(row.line, reason, row.values[0].data[:200].decode("utf-8", "replace"))


def later_than(context: str) -> str:
    """A context that covers no value. A put with it gets a later time than all that `context` covers."""
    seen = decode_context(context)
    return encode_context(Context({}, seen.time, seen.key_hash))


def operation_id(run: str, line: int, index: int = 0) -> int:
    """The operation id of a value: the same whenever this import sends it. 19 digits, as clients' own ids have."""
    digest = hashlib.blake2b(f"{run}:{line}:{index}".encode(), digest_size=8).digest()
    return 10**18 + int.from_bytes(digest, "big") % (8 * 10**18)
