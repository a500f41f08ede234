"""Finds the buckets in a node's records without reading all their keys."""

from __future__ import annotations

from collections.abc import Iterator

from quorate.base.keyspace import prefix_end
from quorate.base.ports import Engine, Space
from quorate.node.buckets.bucket_epochs import BucketEpochs


def bucket_prefix(key: bytes) -> bytes:
    """The partition, length and stored bucket with which a storage key begins; empty if it is malformed."""
    return key[: 3 + key[2]] if len(key) > 3 and 0 < key[2] <= len(key) - 3 else b""


def first_bucket(engine: Engine, start: bytes, end: bytes) -> bytes:
    """The `bucket_prefix` of the first record from `start` on; empty if there is none before `end`. Raises
    `StorageError`."""
    for key, _ in engine.scan(Space.DATA, start, end):
        if prefix := bucket_prefix(key):
            return prefix
    return b""


def live_records(
    engine: Engine, table: BucketEpochs, start: bytes, end: bytes, reverse: bool
) -> Iterator[tuple[bytes, bytes]]:
    """Like `Engine.scan`, but skips each bucket epoch that is not live after its first record.

    The caller counts that record against its limits, and otherwise ignores it.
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
