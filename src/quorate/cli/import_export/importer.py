"""Imports a file in batches. After each batch is stored, the import can resume from the end of that batch.

- A row replaces what its key holds, if `overwrite_guard` allows that. Of several rows with one key, the last one that
  the cluster accepts wins.
- Siblings are put in order, each with a later timestamp than the one before.
- Each put's operation id is derived from the import and the row's position. So a row that is sent again is a retry, and
  does not replace what clients have written since. If the cluster cannot tell whether such a row was stored, its key
  stays unchanged, and the row is reported as rejected.
- A resumed import gives a key's values the same expiry times as the first run. If the bucket's `ttl` has already
  expired a partly imported key, its remaining siblings are skipped.
- A large collection spans several rows, called parts. Later parts carry the first part's context, so the node can check
  that they extend the same collection. After one part is rejected, all later parts are too.
"""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import islice
from math import inf

from msgspec.structs import replace

from quorate.base.errors import BucketFull, CallerError, Forbidden, OutcomeUnknown
from quorate.base.limits import CLOCK_TOLERANCE_MS, MIB, VALUE_BYTES_MAX_DEFAULT
from quorate.base.reply_codes import ReplyCode, code_of
from quorate.cli.common.retry import RetryWindow
from quorate.cli.import_export.bulk_client import BucketSink
from quorate.cli.import_export.copies import NOT_OWN_REASON
from quorate.cli.import_export.export_format import Value, split_in_two
from quorate.cli.import_export.journal import FirstPart, Journal, Progress
from quorate.cli.import_export.overwrite_guard import Holding, OverwriteGuard
from quorate.cli.import_export.rows import Rejected, Row, Rows
from quorate.cli.import_export.value_digests import has_expired, is_collection
from quorate.dynamo.versions.record import Context
from quorate.values.elements.changes import NOT_CONTINUED_ERROR
from quorate.values.requests import AGE_MAX_MS
from quorate.values.versions.context_tokens import decode_context, encode_context

CONCURRENCY_DEFAULT = 64
CONCURRENCY_MAX = 1024
BATCH_ROWS_PER_REQUEST = 32
"""A batch has this many rows for each concurrent request. A resumed import repeats at most one batch."""
BATCH_BYTES_MAX = 32 * MIB
ROW_IN_DOUBT_REASON = (
    "this row may have been stored before an interruption, and clients may have changed its key since; the key was "
    "left as it is"
)
_FIELDS_EXPIRED_CONTEXT = "expired"
"""A placeholder for the context of a hash's first part, if all fields of that part have expired. The next part then
creates the hash."""
_EARLIER_PART_REJECTED_REASON = (
    "an earlier part of this collection was rejected. Fix that part, and import the whole collection again"
)

BulkStore = Callable[[list[Row | Rejected]], Awaitable[list[Row | Rejected]]]
"""A function that stores some rows of a batch by a faster method, and returns the remaining rows."""


class _RowInDoubt(Exception):
    """Raised if the cluster cannot determine whether a row was stored."""


@dataclass
class Importer:
    """Stores the rows of one file in a bucket, batch by batch."""

    rows: Rows
    sink: BucketSink
    journal: Journal
    patience: RetryWindow
    concurrency: int = CONCURRENCY_DEFAULT
    on_progress: Callable[[Progress], None] = lambda progress: None
    in_bulk: BulkStore | None = None
    on_batch: Callable[[list[Row | Rejected]], None] = lambda batch: None
    guard: OverwriteGuard | None = None
    """None if no client can write the keys, as in a load."""
    keeps_siblings: bool = True
    """False if the bucket has `conflicts=lww` or `none`."""

    def __post_init__(self) -> None:
        self._sent_line, self._sent_ms = self.journal.progress.sent_line, self.journal.progress.sent_ms
        """The last line that an interrupted earlier run may have sent, and when it did so."""
        self._may_have_stored = bool(self._sent_line or self.journal.progress.imported)
        self._ttl_ms: int | None = None
        """The bucket's `ttl`, which is fetched when the first value needs it."""
        self._first_parts: dict[bytes, FirstPart] = {}
        """The first part of each collection in the current batch, by key."""
        self.lacks_ttl = False
        """True if some exported values got their expiry from their bucket's `ttl`, but the target bucket has none."""

    async def run(self) -> None:
        """Import all remaining rows, and record the progress in the journal.

        Raises `Unavailable` if the cluster stays unavailable, and `CallerError` if a report cannot be written.
        """
        progress, rows = self.journal.progress, iter(self.rows)
        self.rows.seek(progress.offset, progress.line)
        is_refused = False
        try:
            while batch := self._next_batch(rows):
                if progress.line >= progress.sent_line:
                    progress.sent_ms = int(self.sink.now_ms())
                progress.sent_line = max(progress.sent_line, self.rows.line)
                self.journal.save()
                timed = await self._with_bucket_ttl(batch)
                rejected = await self._store_batch(timed if self.in_bulk is None else await self.in_bulk(timed))
                if rejected:
                    self.journal.reject(rejected)
                progress.imported += len(batch) - len(rejected)
                deletes = {row.line for row in batch if isinstance(row, Row) and row.values[0].deletes}
                progress.deleted += len(deletes - {row.line for row in rejected})
                progress.offset, progress.line = self.rows.offset, self.rows.line
                if last := next((row for row in reversed(batch) if isinstance(row, Row)), None):
                    progress.first_part = self._first_parts.get(last.key)
                self.on_batch(batch)
                self.on_progress(progress)
        except CallerError:
            is_refused = True
            raise
        finally:
            if is_refused and not self._may_have_stored:
                # Remove the journal: nothing was imported, and a leftover journal would block the corrected command.
                self.journal.discard()
            else:
                self.journal.save()

    def _next_batch(self, rows: Iterator[Row | Rejected]) -> list[Row | Rejected]:
        batch: list[Row | Rejected] = []
        begin = self.rows.offset
        for row in islice(rows, self.concurrency * BATCH_ROWS_PER_REQUEST):
            batch.append(row)
            # Rows that an earlier run may have sent get their own batch, because all rows of a batch share one
            # `sent_ms`.
            if self.rows.offset - begin > BATCH_BYTES_MAX or self.rows.line == self._sent_line:
                break
        return batch

    async def _with_bucket_ttl(self, batch: list[Row | Rejected]) -> list[Row | Rejected]:
        """Return `batch` with new expiry times for the values that follow the bucket's `ttl`."""
        if not any(map(_depends_on_ttl, batch)):
            return batch
        if self._ttl_ms is None:
            self._ttl_ms = await self.patience.call(self.sink.ttl_ms)
        if not self._ttl_ms:
            self.lacks_ttl |= any(one.by_bucket for row in batch if isinstance(row, Row) for one in row.values)
            return batch
        times = self._ttl_ms, self.journal.progress.sent_ms, int(self.sink.now_ms())
        return [
            replace(row, values=with_new_bucket_ttl(row.values, *times)) if isinstance(row, Row) else row
            for row in batch
        ]

    async def _store_batch(self, batch: list[Row | Rejected]) -> list[Rejected]:
        """Store the rows of `batch`, and return the rejected ones in file order."""
        rejected: list[Rejected] = []
        by_key: dict[bytes, list[Row]] = {}
        for row in batch:
            if isinstance(row, Rejected):
                rejected.append(row)
            else:
                by_key.setdefault(row.key, []).append(row)
        keys, first = iter(by_key.values()), self.journal.progress.first_part
        self._first_parts = {first.key: first} if first else {}
        if self.guard:
            self.guard.begin_batch(by_key)
        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(min(self.concurrency, len(by_key))):
                    group.create_task(self._store_last_row_of_each_key(keys, rejected))
        except ExceptionGroup as problems:
            raise problems.exceptions[0] from None
        if self.guard:
            self.guard.end_batch()
        return sorted(rejected, key=lambda row: row.line)

    async def _store_last_row_of_each_key(self, keys: Iterable[list[Row]], rejected: list[Rejected]) -> None:
        """For each key, store the last row that the cluster accepts, and the later parts of its collection."""
        for rows in keys:
            key, parts = rows[0].key, list[Row]()
            first, last_begun = self._first_parts.get(key), None
            for row in reversed(rows):
                if row.values[0].members_before:
                    parts.insert(0, row)
                    continue
                result = await _put_or_reject(self._replace_key, row, rejected)
                begun = self._first_part_of(row, result)
                last_begun = last_begun or begun
                if not isinstance(result, CallerError):
                    first = begun
                    break
                rejected += [_make_rejection(part, _EARLIER_PART_REJECTED_REASON) for part in parts]
                parts = []
            # If the collection's first part was in another file, append the later parts to the key's current value.
            self._first_parts[key] = first or self._first_part_of(rows[0])
            for part in parts:
                put = self._put_later_part if first or part is not parts[0] else self._extend_key
                if isinstance(await _put_or_reject(put, part, rejected), Exception):
                    self._first_parts[key] = replace(self._first_parts[key], is_rejected=True)
                elif self.guard:
                    self.guard.note(part, self.journal.progress.sent_ms)
            if last_begun and last_begun.is_rejected:
                # The key's last collection was rejected, so the next batch must reject its remaining parts too, even if
                # an earlier row of the key was stored instead.
                self._first_parts[key] = last_begun

    def _first_part_of(self, row: Row, result: str | Exception = "") -> FirstPart:
        """Return the `FirstPart` for `row`, which begins a collection. `result` is the context that its put returned,
        or the error that rejected it."""
        is_rejected, context = (False, result) if isinstance(result, str) else (True, "")
        return FirstPart(row.key, row.values[0].expires_ms, is_rejected, self.journal.progress.sent_ms, context)

    async def _replace_key(self, row: Row) -> str:
        """Like `_put_first_row`, but raise `CallerError` instead of replacing a client's write."""
        row = self._with_kept_values(row)
        if self.guard is None:
            return await self._put_first_row(row, _unguarded_context(row))
        context = ""
        finding = await self.guard.check(row, row.line <= self._sent_line)
        if finding.holding is Holding.REPLACEABLE:
            context = await self._put_first_row(row, finding.context)
        elif finding.holding is Holding.CLIENTS_WRITE:
            if not await self._is_harmless_retry(row, finding.written_ms):
                raise CallerError(NOT_OWN_REASON)
            context = await self._put_first_row(row, _unguarded_context(row))
        self.guard.note(row, self.journal.progress.sent_ms)
        return context

    def _with_kept_values(self, row: Row) -> Row:
        """If the bucket keeps no siblings, leave only the latest. Each further put could replace a client's write."""
        if self.keeps_siblings or len(row.values) == 1:
            return row
        live = [value for value in row.values if not has_expired(value, self.sink.now_ms())]
        return replace(row, values=(live or row.values)[-1:])

    async def _extend_key(self, row: Row) -> str:
        """Store a later part of a collection whose first part was in another file."""
        if self.guard:
            finding = await self.guard.check(row, row.line <= self._sent_line)
            if finding.holding is Holding.CLIENTS_WRITE and not await self._is_harmless_retry(row, finding.written_ms):
                raise CallerError(NOT_OWN_REASON)
        return await self._put_later_part(row)

    async def _is_harmless_retry(self, row: Row, written_ms: int) -> bool:
        """True if an interrupted run may have stored `row`, and sending it again cannot replace what its key holds."""
        if row.line > self._sent_line:
            return False
        if is_collection(row.values[0]):
            # Nodes do not apply the retry of a collection to a key that was written after the first attempt.
            return written_ms >= self._sent_ms - CLOCK_TOLERANCE_MS
        now_ms = self.sink.now_ms()
        index = next((at for at, value in enumerate(row.values) if not has_expired(value, now_ms)), 0)
        operation = operation_id(self.journal.progress.run, row.line, index)
        try:
            # Nodes confirm a retry of this age if they have applied it, and never apply it otherwise.
            await self._put_value(row, row.values[index], operation, _unguarded_context(row), AGE_MAX_MS)
        except _RowInDoubt:
            return False
        return True

    async def _put_first_row(self, row: Row, context: str | None = None) -> str:
        """Store a row that replaces its key, or only the plain values in `context`. Return the context for later parts,
        or "" if the row is no collection."""
        if len(row.values) == 1 and is_collection(row.values[0]):
            after = await self._put_part(row, self._first_part_of(row))
            has_ended = b'"expires_at_ms"' in row.values[0].data and await self._is_absent(row.key)
            return _FIELDS_EXPIRED_CONTEXT if has_ended else after
        await self._put_row(row, context)
        return ""

    async def _put_later_part(self, row: Row) -> str:
        first = self._first_parts[row.key]
        if first.is_rejected:
            raise CallerError(_EARLIER_PART_REJECTED_REASON)
        if first.context != _FIELDS_EXPIRED_CONTEXT:
            return await self._put_part(row, first)
        value = replace(row.values[0], members_before=0, expires_ms=first.expires_ms)
        context = await self._put_first_row(replace(row, values=[value]))
        self._first_parts[row.key] = replace(first, context=context)
        return context

    async def _put_part(self, row: Row, first: FirstPart) -> str:
        value = replace(row.values[0], expires_ms=first.expires_ms)
        if first.expires_ms and first.expires_ms <= self.sink.now_ms():
            # The file's expiry has passed, but a client may have extended the TTL since the import stored the first
            # part. So check whether the key still exists.
            if first.expires_ms <= first.sent_ms or await self._is_absent(row.key):
                return ""
            if value.members_before:
                # Send no expiry with this part, so that the key keeps its current one.
                value = replace(value, expires_ms=None)
        context = first.context if value.members_before else None
        return await self._put_in_halves(row, value, context)

    async def _put_in_halves(self, row: Row, value: Value, context: str | None) -> str:
        """Put a collection or one of its parts, split into halves if it is too large. Return the first half's
        context."""
        divided = split_in_two(value) if len(value.data) > VALUE_BYTES_MAX_DEFAULT else None
        if divided is None:
            try:
                return await self._put_value(row, value, operation_id(self.journal.progress.run, row.line), context)
            # The node may refuse the value as too large, because its limit can be lower than the default.
            except CallerError as error:
                if code_of(error) is not ReplyCode.VALUE_TOO_LARGE or (divided := split_in_two(value)) is None:
                    raise
        after = await self._put_in_halves(row, divided[0], context)
        await self._put_in_halves(row, divided[1], after if context is None else context)
        return after

    async def _put_row(self, row: Row, context: str | None) -> None:
        now_ms, progress = self.sink.now_ms(), self.journal.progress
        may_have_ended = False
        for index, value in enumerate(row.values):
            if has_expired(value, now_ms):
                continue
            if value.expires_ms is None and may_have_ended and await self._is_absent(row.key):
                continue
            after = await self._put_value(row, value, operation_id(progress.run, row.line, index), context)
            if len(row.values) > 1:
                context = context_timed_after(after)
            if value.expires_ms is None and self._ttl_ms:
                may_have_ended = self.sink.now_ms() >= progress.sent_ms + self._ttl_ms

    async def _is_absent(self, key: bytes) -> bool:
        return not await self.patience.call(partial(self.sink.exists, key))

    async def _put_value(self, row: Row, value: Value, operation: int, context: str | None, age_min_ms: int = 1) -> str:
        # Rows that an interrupted run may have sent are retries. If the row just after them continues a collection, it
        # is sent as a retry too, so that it gets the same checks.
        sent_ms: float = self._sent_ms if row.line <= self._sent_line + bool(value.members_before) else 0

        async def attempt() -> str | None:
            nonlocal sent_ms
            now_ms = self.sink.now_ms()
            age_ms = max(age_min_ms, now_ms - sent_ms) if sent_ms else 0
            try:
                return await self.sink.put(row.key, value, operation, context, age_ms)
            except OutcomeUnknown as error:
                self._may_have_stored = True
                if code_of(error) is ReplyCode.COLLECTION_REPLACED:
                    raise CallerError(NOT_CONTINUED_ERROR) from None
                if code_of(error) is ReplyCode.UNTRACEABLE:
                    return None
                sent_ms = sent_ms or now_ms
                raise

        after = await self.patience.call(attempt)
        self._may_have_stored = True
        if after is None:
            raise _RowInDoubt(ROW_IN_DOUBT_REASON)
        return after


async def _put_or_reject(put: Callable[[Row], Awaitable[str]], row: Row, rejected: list[Rejected]) -> str | Exception:
    try:
        return await put(row)
    except Forbidden, BucketFull:
        raise  # This error would apply to every row, so it ends the import.
    except (CallerError, _RowInDoubt) as error:
        rejected.append(_make_rejection(row, str(error)))
        return error


def _unguarded_context(row: Row) -> str | None:
    """A single value replaces everything. Siblings replace nothing, or a retry of the first would remove the others."""
    return "" if len(row.values) > 1 else None


def _depends_on_ttl(row: Row | Rejected) -> bool:
    if isinstance(row, Rejected):
        return False
    return any(one.by_bucket or (len(row.values) > 1 and one.expires_ms is None) for one in row.values)


def _make_rejection(row: Row, reason: str) -> Rejected:
    return Rejected(row.line, reason, row.values[0].data[:200].decode("utf-8", "replace"))


def context_timed_after(context: str) -> str:
    """Return a context for a put that replaces nothing, but gets a later timestamp than every value in `context`."""
    seen = decode_context(context)
    return encode_context(Context({}, seen.time, seen.key_hash))


def operation_id(run: str, line: int, index: int = 0) -> int:
    """Derive a value's 19-digit operation id from its place in the file, so that it is the same after a resume."""
    digest = hashlib.blake2b(f"{run}:{line}:{index}".encode(), digest_size=8).digest()
    return 10**18 + int.from_bytes(digest, "big") % (8 * 10**18)


def with_new_bucket_ttl(values: list[Value], ttl_ms: int, sent_ms: int, now_ms: int) -> list[Value]:
    """Return `values` (oldest first), with expiries from the exported bucket's `ttl` replaced by the target's `ttl_ms`.

    Values that had expired at `sent_ms`, when their batch was first sent, stay expired. Using that time lets a resumed
    import finish the keys that it had started.
    """
    # Decide what has expired as of `sent_ms`, or as of now if the interrupted run's own writes have expired since.
    judged_ms = sent_ms if now_ms < sent_ms + ttl_ms else now_ms
    expiries = [
        None if one.by_bucket and _expiry_or_infinity(one.expires_ms) > judged_ms else one.expires_ms for one in values
    ]
    ends = [now_ms + ttl_ms if expiry is None else _expiry_or_infinity(expiry) for expiry in expiries]
    for older in reversed(range(len(values) - 1)):
        for newer in range(older + 1, len(values)):
            was, newer_was = (
                _expiry_or_infinity(values[older].expires_ms),
                _expiry_or_infinity(values[newer].expires_ms),
            )
            if was > newer_was or ends[newer] == inf or expiries[older] is expiries[newer] is None:
                continue
            # In the export, the older sibling expired no later than the newer one. Keep that order.
            ends[older] = ends[newer] if was == newer_was else min(ends[older], ends[newer])
            expiries[older] = int(ends[older])
    return [replace(one, expires_ms=expiry) for one, expiry in zip(values, expiries, strict=True)]


def _expiry_or_infinity(expires_ms: int | None) -> float:
    return expires_ms or inf
