"""Detects writes that are missing from the middle of a store's history.

RocksDB accepts a cut end in any write-ahead log, not only in the newest, and does not notice a deleted log. But each
batch has its first sequence number and its number of writes, so each log must begin where the one before it ends:

    000004.log: 1-80    000009.log: 101-150    000012.log: 151-170    (81-100 are missing)

The oldest log has no predecessor. It must be the one that the manifest names, or begin where the store was opened.

RocksDB's own check (`track_and_verify_wals_in_manifest`) covers only synced logs, and the binding does not offer it.
"""

import struct
from collections import deque
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

from quorate.adapters.storage.rocksdb_logs import BLOCK_BYTES, entry_heads

_BATCH_HEADER: Final = struct.Struct("<QI")
_OLDEST_LOG_TAG: Final = 10
_LAST_SEQUENCE_TAG: Final = 4
_LEADING_TAGS: Final = frozenset({2, 3, 9, 203, _OLDEST_LOG_TAG, _LAST_SEQUENCE_TAG})
"""An entry of the manifest is a list of tagged fields, which begins with some of these numeric ones."""


class IntactEnd(NamedTuple):
    """The place in a list of logs up to which no write is damaged or missing."""

    log_index: int
    offset: int
    sequence: int
    """The sequence number of the last write before that place."""


def logs_have_gap(manifest: Path, opened_at: int | None) -> bool:
    """True if writes are missing before others in the logs beside `manifest`. Raises `OSError`.

    `opened_at` is the sequence number with which the store was last opened, if that is known.
    """
    firsts = {log: first[0].start for log in needed_logs(manifest) if (first := next(_batches(log), None))}
    logs, oldest = list(firsts), _manifest_maximum(manifest, _OLDEST_LOG_TAG)
    if logs and opened_at is not None and int(logs[0].stem) > oldest and firsts[logs[0]] > opened_at + 1:
        return True
    return any(_next_sequence(older) < firsts[newer] for older, newer in pairwise(logs))


def needed_logs(manifest: Path) -> list[Path]:
    """Return the logs beside `manifest` that are not fully flushed to tables, the oldest first. Raises `OSError`."""
    oldest = _manifest_maximum(manifest, _OLDEST_LOG_TAG)
    logs = [log for log in manifest.parent.glob("*.log") if log.stem.isdecimal() and int(log.stem) >= oldest]
    return sorted(logs, key=lambda log: int(log.stem))


def last_flushed_sequence(manifest: Path) -> int:
    """Return the highest sequence number in any table. Raises `OSError`."""
    return _manifest_maximum(manifest, _LAST_SEQUENCE_TAG)


def find_intact_end(logs: list[Path], replayed: int) -> IntactEnd:
    """Find the first gap in `logs`. RocksDB has verified their checksums up to the sequence number `replayed`."""
    end: IntactEnd | None = None
    for index, log in enumerate(logs):
        for batch, offset in _batches(log):
            if batch[-1] > replayed or (end is not None and batch.start != end.sequence + 1):
                return end or IntactEnd(0, 0, replayed)
            end = IntactEnd(index, offset, batch[-1])
    return end or IntactEnd(0, 0, replayed)


def _batches(log: Path, first_block: int = 0) -> Iterator[tuple[range, int]]:
    """Yield the sequence numbers of each complete batch that has writes, and the offset of its end."""
    for head, end in entry_heads(log, first_block):
        if len(head) >= _BATCH_HEADER.size:
            first, count = _BATCH_HEADER.unpack_from(head)
            if count:
                yield range(first, first + count), end


def _next_sequence(log: Path) -> int:
    """Return the sequence number after the last complete batch. Reads only the end of the log."""
    blocks = log.stat().st_size // BLOCK_BYTES
    for doubling in range(blocks.bit_length() + 1):
        if last := deque(_batches(log, max(0, blocks - 2**doubling)), maxlen=1):
            batch, _ = last[0]
            return batch.stop
    return 0


def _manifest_maximum(manifest: Path, wanted_tag: int) -> int:
    """Return the highest value of one of the `_LEADING_TAGS`."""
    highest = 0
    for head, _ in entry_heads(manifest):
        numbers = _varints(head)
        for tag, value in zip(numbers, numbers, strict=False):
            if tag not in _LEADING_TAGS:
                break
            if tag == wanted_tag:
                highest = max(highest, value)
    return highest


def _varints(encoded: bytes) -> Iterator[int]:
    value = 0
    shift = 0
    for byte in encoded:
        value |= (byte & 0x7F) << shift
        shift += 7
        if not byte & 0x80:
            yield value
            value = 0
            shift = 0
