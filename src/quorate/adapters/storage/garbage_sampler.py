"""Estimates how many stored bytes the writes have made obsolete, which RocksDB learns only when it compacts them.

Before a sampled write, the sampler reads the row that it replaces. One write in `stride` is sampled, and counts
`stride` times. The stride starts at 1 and keeps doubling until `restart`, so 10 deletes are counted exactly, and
100,000 writes cost about 200 reads. Records, pages, index rows and hints all pass through here.
"""

import random
import time
from collections.abc import Callable, Sequence
from typing import Final

from quorate.adapters.storage.garbage_file import GarbageFile
from quorate.base.ports import Space, WriteOperation
from quorate.interface.reports.compaction import Garbage

_SAMPLES_PER_STRIDE: Final = 16
_SLOW_READ_S: Final = 0.002
"""A read that takes this long doubles the stride immediately, because the event loop waits for it."""


class GarbageSampler:
    """Samples writes on the event loop. Another thread may read `totals`, and call `restart` and `on_compacted`."""

    def __init__(self, read: Callable[[Space, bytes], bytes | None], file: GarbageFile) -> None:
        self._read = read
        self._file = file
        self._freed_bytes = [0] * len(Space)
        self._random = random.Random(0)
        self._stride = 1
        self._samples_at_stride = 0
        self._restarts = False
        self._writes_to_skip = 0
        self.totals = [Garbage(deleted_bytes) for deleted_bytes in file.saved_bytes]
        """The garbage that each space had when the store was opened, or has received since."""

    def restart(self) -> None:
        """Return to a stride of 1 with the next batch."""
        self._restarts = True

    def before_write(self, batch: Sequence[WriteOperation]) -> None:
        if self._restarts:
            self._restarts = False
            self._stride = 1
            self._samples_at_stride = 0
            self._writes_to_skip = 0
        place = self._writes_to_skip
        while place < len(batch):
            began_s = time.monotonic()
            space, key, value = batch[place]
            self._count(space, key, value)
            self._samples_at_stride += 1
            if self._samples_at_stride == _SAMPLES_PER_STRIDE or time.monotonic() - began_s > _SLOW_READ_S:
                self._stride *= 2
                self._samples_at_stride = 0
            # A fixed step could fall in with the workload's rhythm, and never meet a delete.
            place += self._random.randrange(1, 2 * self._stride)
        self._writes_to_skip = place - len(batch)

    def count_range(self, space: Space, size_bytes: int) -> None:
        self._add(space, size_bytes, 0)

    def on_compacted(self, space: Space, deleted_bytes: int) -> None:
        """`deleted_bytes` was the space's total when the compaction began."""
        self._freed_bytes[space] = deleted_bytes
        self.save()

    def save(self) -> None:
        self._file.save([self._unfreed_bytes(space) for space in Space])

    def _unfreed_bytes(self, space: Space) -> int:
        return max(0, self.totals[space].deleted_bytes - self._freed_bytes[space])

    def _add(self, space: Space, deleted_bytes: int, overwritten_bytes: int) -> None:
        total = self.totals[space]
        self.totals[space] = Garbage(total.deleted_bytes + deleted_bytes, total.overwritten_bytes + overwritten_bytes)
        if deleted_bytes and self._file.is_outdated(space, self._unfreed_bytes(space)):
            self.save()

    def _count(self, space: Space, key: bytes, value: bytes | None) -> None:
        try:
            old = self._read(space, key)
        except Exception:
            return  # An unreadable row must not fail the write that replaces it.
        if old is not None:
            overwritten_bytes = 0 if value is None else len(key) + min(len(old), len(value))
            self._add(space, self._stride * (len(key) + len(old) - overwritten_bytes), self._stride * overwritten_bytes)
