"""A memory engine with the failures of real machines, for tests.

Each write batch that is not yet synced has an undo entry. A power loss undoes the newest of these batches. Like a torn
log, that leaves a prefix of the batches, and never part of one. A killed process loses nothing, because its batches had
reached the operating system.

Invariants:
- a crash or a restart gives a new engine and ends the old one: it answers nothing any more, and syncs that it had
  under way are never reported, as in a process that has died;
- what a sync reported as done is never undone;
- after a failed write or sync the engine refuses both for the rest of its life, even if the disk has healed: the stored
  state is unknown. The next incarnation starts unclean;
- `report` matches that of RocksDB's adapter. A warning that writes may be missing is repeated at each start, until a
  sync has completed. So a node that dies before it can act on the warning gets it again.

Rejected: two copies of the data, synced and current, which would double the cost of every write.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Final, Literal

from quorate.adapters.storage.memory import MemoryEngine
from quorate.base.errors import StorageError
from quorate.base.ports import OpenReport, Rng, Scheduler, Space, Witness, WriteOperation

Operation = Literal["get", "write", "sync"]
"""The operations that a test can make fail. `get` includes scans."""

NO_SPACE: Final = "ENOSPC: no space left on device"
INPUT_OUTPUT_ERROR: Final = "EIO: input/output error"


class UnreliableEngine(MemoryEngine):
    """A memory engine whose machine can crash and whose disk can fail. See `crash`, `restart`, `fail_with`.

    `sync` answers after `sync_delay_ms`.
    """

    def __init__(self, scheduler: Scheduler, *, sync_delay_ms: float = 0.0) -> None:
        super().__init__(scheduler)
        self._sync_delay_ms = sync_delay_ms
        self._undo_batches: list[list[WriteOperation]] = []
        """For each unsynced batch, oldest first, the values that its keys had before it."""
        self._batch_count = 0
        """Batches in the store, synced ones included."""
        self._has_crashed = False
        self._may_have_lost_writes = False
        self._witness = Witness.AGREES
        self._permanent_failure: StorageError | None = None
        self._failures: dict[Operation, StorageError] = {}
        self._apply_failed_writes = False
        self._free_fraction = 1.0

    @property
    def unsynced_batches(self) -> int:
        """How many batches a loss of power could undo now."""
        return len(self._undo_batches)

    def crash(self, lose_unsynced: bool, rng: Rng | None = None) -> UnreliableEngine:
        """End this engine as a crash would, and return a new engine with the data that survived.

        If `lose_unsynced` is false, the process was killed, and every batch survives. If it is true, the power failed,
        and all unsynced batches are lost. With `rng`, only a random number of the newest ones are lost. An engine that
        was closed before loses nothing.
        """
        if not self._open:
            return self.restart()
        lost = 0
        if lose_unsynced:
            lost = len(self._undo_batches) - (rng.below(len(self._undo_batches) + 1) if rng is not None else 0)
        for _ in range(lost):
            for space, key, value in self._undo_batches.pop():
                self._put_or_delete(space, key, value)
        self._batch_count -= lost
        if lose_unsynced:
            self._undo_batches.clear()
        return self._make_successor(clean=False, lost=lose_unsynced)

    def restart(self) -> UnreliableEngine:
        """Return a new engine with the data that this one left at its clean close."""
        assert not self._open and not self._has_crashed, "only a closed engine restarts; one that runs can crash"
        return self._make_successor(clean=self._permanent_failure is None, lost=False)

    def fail_with(
        self,
        error: StorageError | None,
        operations: Collection[Operation] = ("write", "sync"),
        *,
        apply_failed_writes: bool = False,
    ) -> None:
        """Make `operations` fail with `error` from now on. None ends the failures, but after a failed write or sync,
        this engine keeps refusing both.

        With `apply_failed_writes`, a write that fails is stored anyway. The port allows both outcomes, so callers must
        handle both.
        """
        for operation in operations:
            if error is None:
                self._failures.pop(operation, None)
            else:
                self._failures[operation] = error
        self._apply_failed_writes = apply_failed_writes and error is not None

    def flip_byte(self, space: Space, key: bytes, index: int, mask: int = 0x01) -> bool:
        """Damage the stored value of `key`: xor its byte at `index` with `mask`. False if there is no such byte."""
        value = self._values[space].get(key)
        if value is None or not 0 <= index < len(value):
            return False
        damaged = bytearray(value)
        damaged[index] ^= mask
        self._values[space][key] = bytes(damaged)
        return True

    def set_free_fraction(self, fraction: float) -> None:
        """Set the value that `free_fraction` returns from now on."""
        self._free_fraction = fraction

    def free_fraction(self) -> float:
        super().free_fraction()
        return self._free_fraction

    def get(self, space: Space, key: bytes) -> bytes | None:
        if self._failures:
            self._maybe_fail("get")
        return super().get(space, key)

    def get_many(self, space: Space, keys: list[bytes]) -> list[bytes | None]:
        return [self.get(space, key) for key in keys]

    def scan(self, space: Space, start: bytes, end: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        if self._failures:
            self._maybe_fail("get")
        return super().scan(space, start, end, reverse)

    def write(self, batch: Sequence[WriteOperation]) -> None:
        self._refuse_if_broken()
        if not batch:
            return
        failure = self._failures.get("write")
        if failure is None or self._apply_failed_writes:
            undo: list[WriteOperation] = [(space, key, self._values[space].get(key)) for space, key, _ in batch]
            super().write(batch)
            self._undo_batches.append(undo)
            self._batch_count += 1
        if failure is not None:
            self._permanent_failure = failure
            raise failure

    def sync(self, done: Callable[[StorageError | None], None]) -> None:
        if not self._open:
            self._raise_closed()
        covered = self._batch_count
        self._scheduler.call_later(self._sync_delay_ms, lambda: self._finish_sync(covered, done))

    def close(self) -> None:
        if self._open:
            self._permanent_failure = self._permanent_failure or self._failures.get("sync")
            if self._permanent_failure is None:
                self._undo_batches.clear()
        super().close()

    def _finish_sync(self, covered_batches: int, done: Callable[[StorageError | None], None]) -> None:
        if self._has_crashed:
            return
        self._permanent_failure = failure = self._permanent_failure or self._failures.get("sync")
        if failure is None:
            still_unsynced = max(self._batch_count - covered_batches, 0)
            del self._undo_batches[: max(len(self._undo_batches) - still_unsynced, 0)]
            self._may_have_lost_writes, self._witness = False, Witness.AGREES
        done(failure)

    def _make_successor(self, *, clean: bool, lost: bool) -> UnreliableEngine:
        heir = UnreliableEngine(self._scheduler, sync_delay_ms=self._sync_delay_ms)
        heir._values = self._values
        heir._undo_batches, heir._batch_count = self._undo_batches, self._batch_count
        heir._may_have_lost_writes = self._may_have_lost_writes or lost or self._permanent_failure is not None
        heir._failures = self._failures
        heir._apply_failed_writes = self._apply_failed_writes
        heir._free_fraction = self._free_fraction
        fresh = self._batch_count == 0
        heir._witness = max(self._witness, Witness.SILENT if lost else Witness.AGREES)
        heir._report = OpenReport(fresh, clean or fresh, heir._may_have_lost_writes, heir._witness)
        self._open, self._has_crashed = False, True
        self._values, self._undo_batches = [], []
        return heir

    def _maybe_fail(self, operation: Operation) -> None:
        failure = self._failures.get(operation)
        if failure is not None and self._open:
            raise failure

    def _refuse_if_broken(self) -> None:
        if not self._open:
            self._raise_closed()
        if self._permanent_failure is not None:
            raise self._permanent_failure
