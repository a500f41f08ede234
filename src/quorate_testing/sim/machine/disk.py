"""A simulated disk, and a storage engine that loses unsynced writes in a power cut.

The disk outlives processes. It applies each write batch immediately, and keeps an undo log of unsynced batches. A
killed process loses nothing, because the operating system has its writes. A power cut keeps all synced batches and a
prefix of the rest, as a write-ahead log with checksums does. A wiped disk is empty.

A disk can fail (`fail_with`): reads, writes or syncs then raise errors. The engine reacts as RocksDB does. After a
failed write or sync it refuses both until it is reopened, and the failed write may or may not be stored.

A block can go bad (`break_block`), as `faults.bad_blocks` describes.

Invariants:
- Batches survive in order: if one survives, so do all before it.
- A flipped bit is not reported, and stays flipped until its record is rewritten.
- After a power cut or an engine failure, every new process is warned that writes may be missing, until one has synced.
- An engine belongs to one process, and cannot use the disk after that process ends.

Rejected: using the memory adapter. Its sync is instant, so no crash could happen during one.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Final, Literal

from quorate.adapters.storage.memory import CopiedPin
from quorate.base.errors import DamagedBlock, StorageError
from quorate.base.ports import OpenReport, Space, Witness, WriteOperation
from quorate.values.pages.page_log import LOG_KEY_PREFIX, pages_in
from quorate.values.pages.page_set import ID_BYTES, PAGE_KEY_PREFIX
from quorate_testing.sim.base.loop import Process, VirtualLoop
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.machine.slow_reads import SlowReads

UNSYNCED_BATCHES_MAX = 20_000
"""Above this limit, the older half of the batches counts as flushed by the operating system."""

DEFAULT_FREE_SHARE: Final = 0.9
"""The share of free space on a disk that no fault has filled."""

Operation = Literal["get", "write", "sync"]
"""The operations that can fail. `get` includes scans, and `write` includes range deletions."""

Observer = Callable[[Space, bytes, bytes | None, bytes | None], None]
"""Called as observer(space, key, old value, new value) for every operation that is applied."""


DIRECTORY_MISSING: Final = "the data directory is gone from the disk: bring it back and restart the node"


class DiskSnapshot:
    """The contents of a disk at one moment."""

    __slots__ = ("clean", "keys", "values")

    def __init__(self, values: dict[Space, dict[bytes, bytes]], keys: dict[Space, list[bytes]], clean: bool) -> None:
        self.values = {space: dict(stored) for space, stored in values.items()}
        self.keys = {space: list(ordered) for space, ordered in keys.items()}
        self.clean = clean
        """True if the store had been closed cleanly."""


class BadBlock:
    """Neighbouring keys that cannot be read."""

    def __init__(self, space: Space, keys: list[bytes], writes_until_merge: int) -> None:
        self.space = space
        self.keys = keys
        self.writes_until_merge = writes_until_merge
        """Number of writes that succeed before a compaction reaches the block and fails."""
        self.shadowed: set[bytes] = set()
        """Keys that were written after the block went bad. They stay readable, because a get finds the newer value
        first."""
        self.found_by = ""
        """The operation that first hit the block, such as "a scan". Empty if none has."""

    def error(self, by: str) -> DamagedBlock:
        self.found_by = self.found_by or by
        return DamagedBlock("a block on the disk does not match its checksum", "")


class WriteLog:
    """Every batch that a disk has applied and not lost, as a write-ahead log that is never removed."""

    def __init__(self, is_whole: bool) -> None:
        self.is_whole = is_whole
        """True if the log begins with the store's first write."""
        self.batches: list[Sequence[WriteOperation]] = []


class Disk:
    """The contents and the state of one machine's disk, which outlives its processes."""

    def __init__(self, loop: VirtualLoop, rng: SeededRng, observer: Observer | None = None) -> None:
        self._loop = loop
        self._rng = rng
        self._observer = observer
        self.sync_min_ms = 0.3
        self.sync_mean_ms = 1.0
        self._held_syncs: list[tuple[Process, Callable[[], None]]] | None = None
        """The syncs that wait for the end of a hang, or None if the disk does not hang."""
        self.read_ms = 0.0
        """The time to read a row that is not cached. A change applies only to engines that are opened later."""
        self.cached_rows = 100_000
        self.on_failed: Callable[[StorageError], None] = lambda error: None
        """Called on the first failed write or sync of each engine."""
        self._errors_by_operation: dict[Operation, StorageError] = {}
        self._stores_failed_writes = False
        self.free = DEFAULT_FREE_SHARE
        self.fill_count = 0
        """Number of times that a fault has filled the disk."""
        self.detached = False
        """True if the volume was detached. The process can still write to its open files."""
        self.written_pages: dict[bytes, bytes] = {}
        """Every page of a collection that was ever written to this disk, by id (see `pages.py`)."""
        self.log: WriteLog | None = None
        self._on_logged: Callable[[Sequence[WriteOperation]], None] = lambda batch: None
        self.wipe()

    def keep_log(self, on_logged: Callable[[Sequence[WriteOperation]], None]) -> None:
        self.write_back()
        self.log, self._on_logged = WriteLog(self._fresh), on_logged

    def wipe(self) -> None:
        """Replace the disk with an empty one."""
        self.log = self.log and WriteLog(is_whole=True)
        self.values: dict[Space, dict[bytes, bytes]] = {space: {} for space in Space}
        self.keys: dict[Space, list[bytes]] = {space: [] for space in Space}
        self._undo: list[list[WriteOperation]] = []
        self._flushed_batch_count = 0
        self._fresh = True
        self._clean = True
        self._suspect = False
        self._witness = Witness.AGREES
        self.bad_block: BadBlock | None = None

    def take_snapshot(self) -> DiskSnapshot:
        """Take a snapshot. The process can keep running."""
        return DiskSnapshot(self.values, self.keys, self._clean)

    def set_back(self, picture: DiskSnapshot, restarted: bool) -> None:
        """Roll back to `picture`. Unless the machine is `restarted`, the node can detect the rollback."""
        copy = DiskSnapshot(picture.values, picture.keys, picture.clean)
        self.values, self.keys = copy.values, copy.keys
        self.log = self.log and WriteLog(is_whole=False)
        self.bad_block = None
        self._undo.clear()
        self._flushed_batch_count = 0
        self._fresh, self._clean = False, picture.clean
        self._suspect = not picture.clean
        self._witness = Witness.SILENT if restarted else Witness.DISAGREES

    def fail_with(
        self, error: StorageError, operations: Collection[Operation], stores_failed_writes: bool = False
    ) -> None:
        """Make these operations fail until `repair`. With `stores_failed_writes`, a failed write is stored anyway,
        which the port allows."""
        self._errors_by_operation = dict.fromkeys(operations, error)
        self._stores_failed_writes = stores_failed_writes

    def repair(self) -> None:
        """End the failure and free the space. An engine that has failed stays broken."""
        self._errors_by_operation = {}
        self._stores_failed_writes = False
        self.free = DEFAULT_FREE_SHARE

    @property
    def is_failing(self) -> bool:
        """True if any operation fails or the volume is detached, so no store can be opened."""
        return bool(self._errors_by_operation) or self.detached or self.bad_block is not None

    def fill(self, free: float) -> None:
        """Fill the disk until only the share `free` is left."""
        self.free = free
        self.fill_count += 1

    @property
    def is_filled(self) -> bool:
        return self.free < DEFAULT_FREE_SHARE

    def failure(self, operation: Operation) -> StorageError | None:
        """Return the error that `operation` currently fails with, or None if it works."""
        return self._errors_by_operation.get(operation)

    def open(self, process: Process) -> SimEngine:
        """Open an engine for a new process, with a report of the recovery.

        Like RocksDB, this syncs everything that it replays from the log.
        """
        report = OpenReport(self._fresh, self._clean, self._suspect, self._witness)
        self._fresh = False
        self._clean = False
        self.write_back()
        return SimEngine(self, process, report, SlowReads(process, self._rng, self.read_ms, self.cached_rows))

    def lose_power(self, loses_all: bool = False) -> int:
        """Drop the newest unsynced batches: a random number of them, or all. Returns the number dropped."""
        lost = len(self._undo) if loses_all else self._rng.below(len(self._undo) + 1)
        for _ in range(lost):
            if self.log is not None:
                self.log.batches.pop()
            for space, key, value in reversed(self._undo.pop()):
                self._set_value(space, key, value)
        self._undo.clear()
        self._suspect = True
        self._witness = max(self._witness, Witness.SILENT)
        return lost

    def flip_bit(self, key: bytes, bit: int, space: Space = Space.DATA) -> None:
        """Corrupt the value that is stored under `key`."""
        stored = bytearray(self.values[space][key])
        stored[bit // 8 % len(stored)] ^= 1 << bit % 8
        self.values[space][key] = bytes(stored)

    def break_block(self, block: BadBlock) -> None:
        """Make the keys of `block` unreadable until the disk is rolled back."""
        self.write_back()
        for key in block.keys:
            self._set_value(block.space, key, None)
        self.bad_block = block

    def write_back(self) -> None:
        """Flush all unsynced batches, as the operating system does over time."""
        self._flush_up_to(self._flushed_batch_count + len(self._undo))

    def unsynced_batches(self) -> int:
        return len(self._undo)

    def without_unsynced(self, touched_space: Space = Space.DATA) -> dict[bytes, bytes | None]:
        """Return, for each key with unsynced writes, the value that it would have if those writes were lost."""
        before: dict[bytes, bytes | None] = {}
        for batch in self._undo:
            for space, key, value in batch:
                if space == touched_space:
                    before.setdefault(key, value)
        return before

    def synced_value(self, key: bytes, of_space: Space = Space.DATA) -> bytes | None:
        """Return the value that this key would have if all unsynced batches were lost."""
        for batch in self._undo:
            for space, touched, value in batch:
                if touched == key and space == of_space:
                    return value
        return self.values[of_space].get(key)

    def apply(self, batch: Sequence[WriteOperation]) -> None:
        undo: list[WriteOperation] = []
        for space, key, value in batch:
            old = self.values[space].get(key)
            undo.append((space, key, old))
            self._set_value(space, key, value)
            if self._observer is not None:
                self._observer(space, key, old, value)
        self._undo.append(undo)
        if self.log is not None:
            self.log.batches.append(list(batch))
            self._on_logged(batch)
        if len(self._undo) > UNSYNCED_BATCHES_MAX:
            self._flush_up_to(self._flushed_batch_count + UNSYNCED_BATCHES_MAX // 2)

    def sync(self, process: Process, broken: Callable[[], bool], done: Callable[[bool], None]) -> None:
        """Sync all batches so far, and then call `done(True)`. A crash before that may lose any suffix of them. Calls
        `done(False)` if the disk has failed or the engine is `broken`."""
        position = self._flushed_batch_count + len(self._undo)

        def synced() -> None:
            if self._held_syncs is not None:
                self._held_syncs.append((process, synced))
                return
            if broken() or "sync" in self._errors_by_operation:
                done(False)
                return
            self._flush_up_to(position)
            self._suspect, self._witness = False, Witness.AGREES
            done(True)

        delay_ms = self.sync_min_ms + self._rng.exponential(self.sync_mean_ms)
        process.at_true_time(self._loop.now_us + int(delay_ms * 1000), synced)

    def attempt(self, batch: Sequence[WriteOperation]) -> None:
        """Apply a batch. If this raises `StorageError`, the batch may or may not have been applied."""
        if (block := self.bad_block) is not None:
            block.writes_until_merge -= 1
            if block.writes_until_merge < 0:
                raise block.error("a merge")
            block.shadowed.update(key for space, key, _ in batch if space == block.space)
        failure = self._errors_by_operation.get("write")
        if failure is None or self._stores_failed_writes:
            self.apply(batch)
        if failure is not None:
            raise failure

    def mark_suspect(self) -> None:
        """Record that an engine has failed, so the next process is warned that writes may be missing."""
        self._suspect = True

    def mark_clean(self) -> None:
        """Record that the process closed the store cleanly, which also syncs it."""
        self._flush_up_to(self._flushed_batch_count + len(self._undo))
        self._clean = True

    def hang(self) -> None:
        """Finish no sync until `recover`. Reads and writes go on, as they do in the operating system's cache."""
        self._held_syncs = self._held_syncs or []

    def recover(self) -> None:
        """Restore the disk's normal speed."""
        held, self._held_syncs = self._held_syncs or [], None
        for process, synced in held:
            process.at_true_time(self._loop.now_us, synced)
        self.sync_min_ms = 0.3
        self.sync_mean_ms = 1.0

    def _flush_up_to(self, position: int) -> None:
        count = position - self._flushed_batch_count
        if count > 0:
            del self._undo[:count]
            self._flushed_batch_count = position

    def _set_value(self, space: Space, key: bytes, value: bytes | None) -> None:
        values, keys = self.values[space], self.keys[space]
        if value is None:
            if key in values:
                del values[key]
                del keys[bisect_left(keys, key)]
        else:
            if key not in values:
                insort(keys, key)
            values[key] = value


def _space_for(space: Space, key: bytes) -> Space:
    """Return the space that the simulated disk uses for `key`.

    Pages of collections go to `Space.META`, so that checks and faults can treat everything in `Space.DATA` as a record.
    """
    return Space.META if space == Space.DATA and key.startswith(PAGE_KEY_PREFIX) else space


class SimEngine:
    """The `Engine` port on a `Disk`, for one incarnation of a process."""

    def __init__(self, disk: Disk, process: Process, report: OpenReport, reads: SlowReads) -> None:
        self.reads = reads
        self._disk = disk
        self._process = process
        self._report = report
        self._closed = False
        self._write_count = 0
        self.broken: StorageError | None = None
        """The error that made the engine refuse all writes and syncs."""

    @property
    def report(self) -> OpenReport:
        return self._report

    def get(self, space: Space, key: bytes) -> bytes | None:
        self.reads.on_get((space, key))
        space = _space_for(space, key)
        self._check_read()
        block = self._disk.bad_block
        if block is not None and space == block.space and key in block.keys and key not in block.shadowed:
            raise block.error("a read")
        return self._disk.values[space].get(key)

    def get_many(self, space: Space, keys: list[bytes]) -> list[bytes | None]:
        return [self.get(space, key) for key in keys]

    def scan(self, space: Space, start: bytes, end: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        asked, space = space, _space_for(space, start)
        self._check_read()
        keys, values = self._disk.keys[space], self._disk.values[space]
        found = keys[bisect_left(keys, start) : bisect_left(keys, end)] if start < end else []
        block = self._disk.bad_block
        if block is not None and space == block.space and start <= block.keys[-1] and block.keys[0] < end:
            found = [key for key in found if (key > block.keys[-1] if reverse else key < block.keys[0])]
        else:
            block = None
        return self.reads.scanned(
            asked,
            self._yield_scanned_pairs([(key, values[key]) for key in (reversed(found) if reverse else found)], block),
        )

    def bulk_scan(self, space: Space, start: bytes, end: bytes, caches: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return self.scan(space, start, end)

    def pin(self) -> CopiedPin:
        return CopiedPin(
            [
                *self.scan(Space.DATA, b"", PAGE_KEY_PREFIX),
                *self.scan(Space.DATA, PAGE_KEY_PREFIX, PAGE_KEY_PREFIX + b"\xff"),
            ]
        )

    def _yield_scanned_pairs(
        self, pairs: list[tuple[bytes, bytes]], block: BadBlock | None
    ) -> Iterator[tuple[bytes, bytes]]:
        for pair in pairs:
            self._check_read()
            yield pair
        if block is not None:
            raise block.error("a scan")

    def write(self, batch: Sequence[WriteOperation]) -> None:
        self._check_write()
        self._write_count += len(batch)
        self.reads.on_write(batch)
        if any(key.startswith(PAGE_KEY_PREFIX) for _, key, _ in batch):
            for _, key, value in batch:
                if value and key.startswith(LOG_KEY_PREFIX):
                    self._disk.written_pages.update(pages_in(value, self._disk.written_pages.get))
                elif value and key.startswith(PAGE_KEY_PREFIX):
                    self._disk.written_pages[key[-ID_BYTES:]] = value
            batch = [(_space_for(space, key), key, value) for space, key, value in batch]
        try:
            self._disk.attempt(batch)
        except StorageError as error:
            raise self._mark_broken(error) from error

    def delete_range(self, space: Space, start: bytes, end: bytes, size_bytes: int = 0) -> None:
        self.write([(space, key, None) for key in self._disk.keys[space] if start <= key < end])

    def sync(self, done: Callable[[StorageError | None], None]) -> None:
        self._check_usable()

        def synced(healthy: bool) -> None:
            if not healthy and self.broken is None:
                failure = self._disk.failure("sync")
                assert failure is not None
                self._mark_broken(failure)
            done(self.broken)

        self._disk.sync(self._process, lambda: self.broken is not None, synced)

    def write_count(self) -> int:
        return self._write_count

    def data_bytes(self) -> int:
        return sum(len(key) + len(value) for key, value in self._disk.values[Space.DATA].items())

    def free_fraction(self) -> float:
        self._check_usable()
        if self._disk.detached:
            raise StorageError(DIRECTORY_MISSING)
        return self._disk.free

    def close(self) -> None:
        if not self._closed:
            self._check_usable()
            failure = self._disk.failure("write") or self._disk.failure("sync")
            if self.broken is not None or failure is not None:
                self._disk.mark_suspect()
            else:
                self._disk.mark_clean()
            self._closed = True

    def _check_usable(self) -> None:
        assert self._process.alive, "a dead process touches no disk"
        if self._closed:
            raise StorageError("this engine is closed; open the store again to use it")

    def _check_read(self) -> None:
        self._check_usable()
        if self._disk.is_failing:
            self.reads.check(lambda: self._disk.failure("get"))

    def _check_write(self) -> None:
        self._check_usable()
        if self.broken is not None:
            raise self.broken

    def _mark_broken(self, error: StorageError) -> StorageError:
        """Refuse all further writes and syncs. Returns `error`."""
        self.broken = error
        self._disk.mark_suspect()
        self._disk.on_failed(error)
        return error
