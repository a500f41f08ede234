"""Finds the buckets in a node's records without reading all their keys."""

from __future__ import annotations

from collections.abc import Iterator

from quorate.base.keyspace import prefix_end
from quorate.base.ports import Engine, Space
from quorate.metadata.bucket_epochs import BucketEpochs


def bucket_prefix(key: bytes) -> bytes:
    """The start of a storage key up to the end of its bucket name, including the partition. Empty if malformed."""
    return key[: 3 + key[2]] if len(key) > 3 and 0 < key[2] <= len(key) - 3 else b""


def first_bucket(engine: Engine, start: bytes, end: bytes) -> bytes:
    """The `bucket_prefix` of the first record in [start, end), or empty if there is none. Raises `StorageError`."""
    for key, _ in engine.scan(Space.DATA, start, end):
        if prefix := bucket_prefix(key):
            return prefix
    return b""


def live_records(
    engine: Engine, table: BucketEpochs, start: bytes, end: bytes, reverse: bool
) -> Iterator[tuple[bytes, bytes]]:
    """Scan records like `Engine.scan`, but skip bucket contents that are deleted, replaced or still being loaded.

    The first record of each skipped range is still yielded, only so that the caller can count the seek against its work
    limit. The caller must not use that record.
    """
    while start < end:
        for key, stored in engine.scan(Space.DATA, start, end, reverse):
            yield key, stored
            if len(key) > 3 and not table.is_live(key[3 : 3 + key[2]]):
                prefix = key[: 3 + key[2]]
                start, end = (start, prefix) if reverse else (prefix_end(prefix), end)
                break
        else:
            return
