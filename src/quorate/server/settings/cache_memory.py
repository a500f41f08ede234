"""Sizes a node's caches as a share of the memory of its machine or control group.

The record cache holds decoded records, which is fastest but takes the most memory. RocksDB's block cache holds many
more small records. Anything else is read from the operating system's page cache. Both caches grow only as needed.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from quorate.base.limits import MIB

CACHE_BYTES_MIN: Final = 24 * MIB
CACHE_BYTES_DEFAULT_MIN: Final = 96 * MIB
CACHE_BYTES_DEFAULT_MAX: Final = 768 * MIB
SHARE: Final = 24
"""By default, the caches get this fraction of the memory (1/24), so three nodes on one machine use an eighth."""


class CacheBytes(NamedTuple):
    """The size limit of each cache, in bytes."""

    records: int
    blocks: int


def cache_bytes(wanted: int, memory: int) -> CacheBytes:
    """Divide `wanted` bytes among the caches. If `wanted` is 0, derive the total from the machine's `memory`."""
    total = wanted or min(CACHE_BYTES_DEFAULT_MAX, max(CACHE_BYTES_DEFAULT_MIN, memory // SHARE))
    return CacheBytes(records=total // 3, blocks=total - total // 3)
