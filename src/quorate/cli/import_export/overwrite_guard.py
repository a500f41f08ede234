"""Keeps the import of a file from replacing what clients have written.

A row may replace its key if the key holds what an import has left there, or nothing if no import has written it. The
put of a plain value carries the context of that read, so it does not replace a write that arrives in between.

A copy is recorded after it is written. If the import is killed before that, the key equals its row, which is accepted.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from quorate.cli.common.retry import RetryWindow
from quorate.cli.import_export.bulk_client import BucketSink, Held
from quorate.cli.import_export.copies import NO_VALUE, NODE_CLOCKS_ERROR_MS, Recorded, State
from quorate.cli.import_export.export_format import Value
from quorate.cli.import_export.imported_keys import ImportedKeys
from quorate.cli.import_export.rows import Row
from quorate.cli.import_export.value_digests import digest_of, has_expired, is_collection


class Holding(Enum):
    """What a key holds, compared with a row."""

    REPLACEABLE = auto()
    THE_ROW = auto()
    CLIENTS_WRITE = auto()


class Finding(NamedTuple):
    holding: Holding
    context: str | None = None
    """The context for the put of the row's first value. None replaces everything."""
    written_ms: int = 0
    """When the key was last written, in Unix milliseconds, or 0 if it holds nothing."""


@dataclass
class OverwriteGuard:
    """Checks and records the rows of one batch at a time. With `overwrites`, every key is replaceable."""

    sink: BucketSink
    patience: RetryWindow
    copies: ImportedKeys
    properties: dict[str, Any]
    overwrites: bool
    _known: Recorded = field(default_factory=dict)
    _written: dict[bytes, State] = field(default_factory=dict)

    def begin_batch(self, keys: Iterable[bytes]) -> None:
        self._known = self.copies.among(self.copies.number, keys)
        self._written = {}

    def end_batch(self) -> None:
        self.copies.record(self.copies.number, self._written)

    async def check(self, row: Row, is_retry: bool) -> Finding:
        """Read the row's key. `is_retry` is true if an interrupted run may have sent the row."""
        now_ms = self.sink.now_ms()
        values = [self._as_stored(value) for value in row.values if not has_expired(value, now_ms)]
        if not values or self.sink.is_table_description(row.key) or (self.overwrites and len(row.values) == 1):
            return Finding(Holding.REPLACEABLE)
        held, held_digest = await self._read(row.key, now_ms)
        first = values[0]
        if not first.members_before and held_digest == sum(digest_of(value, now_ms) for value in values):
            # Write again to renew the bucket's TTL, or to get the context for the later parts of a collection.
            renews = not is_retry and any(value.expires_ms is None for value in values)
            if not (renews or (is_collection(first) and (is_retry or not held.values))):
                return Finding(Holding.THE_ROW)
        elif not (self.overwrites or self._is_own(row.key, held_digest, now_ms)):
            return Finding(Holding.CLIENTS_WRITE, written_ms=held.written_ms)
        if is_retry and len(row.values) > 1 and first in held.values:
            return Finding(Holding.REPLACEABLE, "")  # The context would cover the row's own siblings.
        # A put with a context keeps the key's own TTL, unless it names another.
        keeps_ttl = row.values[0].expires_ms is None and any(one.expires_ms != first.expires_ms for one in held.values)
        return Finding(Holding.REPLACEABLE, None if keeps_ttl else held.context)

    def note(self, row: Row, sent_ms: int) -> None:
        """Note that the key holds `row`, which was stored no earlier than `sent_ms`."""
        now_ms = self.sink.now_ms()
        if all(has_expired(value, now_ms) for value in row.values):
            return
        values = [self._as_stored(value) for value in row.values]
        bucket_expiry_ms = sent_ms + 1000 * self.properties["ttl"]
        shares = [
            (bucket_expiry_ms if one.expires_ms is None else one.expires_ms, digest_of(one, now_ms)) for one in values
        ]
        digest = sum(share for _, share in shares)
        if values[0].members_before:
            before = self._state_of(row.key)
            self._written[row.key] = before._replace(digest=before.digest + digest)
        elif len(shares) == 1:
            self._written[row.key] = State(digest, shares[0][0]) if digest else NO_VALUE
        else:
            self._written[row.key] = State(digest, expiring=tuple(sorted(one for one in shares if one[0])))

    async def _read(self, key: bytes, now_ms: float) -> tuple[Held, int]:
        """Return what the key holds, and its digest."""
        held = part = await self.patience.call(partial(self.sink.read, key))
        digest = sum(digest_of(value, now_ms) for value in held.values)
        while part.next_part:
            part = await self.patience.call(partial(self.sink.read_part, key, *part.next_part))
            digest += sum(digest_of(value, now_ms) for value in part.values)
        return held, digest

    def _state_of(self, key: bytes) -> State:
        return self._written.get(key) or self._known.get(key) or NO_VALUE

    def _is_own(self, key: bytes, held_digest: int, now_ms: float) -> bool:
        copy = self._state_of(key)
        return held_digest in (copy.digest, copy.at(int(now_ms) + NODE_CLOCKS_ERROR_MS).digest)

    def _as_stored(self, value: Value) -> Value:
        """Return `value` as `BucketSink.read` will return it."""
        if value.expires_ms is None and not self.properties["ttl"]:
            return replace(value, expires_ms=0)
        return replace(value, by_bucket=False) if value.by_bucket else value
