"""Lowers the priority of RocksDB's flush and compaction threads, so that they do not delay the event loop.

All replicas of a key fill their memtables at the same time, so nodes that share a machine would all flush together.
With `NICENESS`, Linux gives such a thread a tenth of the event loop's share of a busy core. The lowest priority would
be too low: under constant load, compactions would fall behind until RocksDB stops all writes.
"""

from __future__ import annotations

from typing import Final

from quorate._platform import lower_priority_of_threads

NICENESS: Final = 10


def lower_background_priority() -> int:
    """Lower the priority of RocksDB's threads in this process, and return their number. Safe to repeat.

    This does nothing on systems where threads have no priorities of their own, or cannot be listed.
    """
    return lower_priority_of_threads("rocksdb", NICENESS)
