"""Finds the buckets in a node's records without reading all their keys."""

from collections.abc import Callable, Iterator

from quorate.base.keyspace import prefix_end
from quorate.base.ports import Engine, Space


def bucket_prefix(key: bytes) -> bytes:
    """The start of a storage key up to the end of its bucket name, including the partition. Empty if malformed."""
    return key[: 3 + key[2]] if len(key) > 3 and 0 < key[2] <= len(key) - 3 else b""


def first_bucket(engine: Engine, start: bytes, end: bytes) -> bytes:
    """The `bucket_prefix` of the first record in [start, end), or empty if there is none. Raises `StorageError`."""
    for key, _ in engine.scan(Space.DATA, start, end):
        if prefix := bucket_prefix(key):
            return prefix
    return b""


def records_of_buckets(
    scan: Callable[[bytes, bytes, bool], Iterator[tuple[bytes, bytes]]],
    is_wanted: Callable[[bytes], bool],
    start: bytes,
    end: bytes,
    reverse: bool,
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the records that `scan` finds, but jump over the buckets whose stored names `is_wanted` rejects.

    The first record of each skipped range is still yielded, only so that the caller can count the seek against its work
    limit. The caller must not use that record.
    """
    while start < end:
        for key, stored in scan(start, end, reverse):
            yield key, stored
            if len(key) > 3 and not is_wanted(key[3 : 3 + key[2]]):
                prefix = key[: 3 + key[2]]
                start, end = (start, prefix) if reverse else (prefix_end(prefix), end)
                break
        else:
            return
