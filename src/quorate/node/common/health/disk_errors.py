"""Judges the errors of this node's disk. Damaged data is not its subject (`server.directory.healing`).

After a failed *write*, the node stores nothing until it restarts. It can still serve reads and forward writes, but only
under the ring that it has, and the others must not wait for it to store the next. So it withdraws at a ring change.

A node whose *reads* keep failing withdraws immediately. It repeats the failed read, and returns once that succeeds.

In both cases, it stays in the cluster unless a majority of the hosts can do without it.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.read_only import Cause
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.health.messages import HostState
from quorate.node.common.health.syncs import CHECK_INTERVAL_MS, COMPARISON_INTERVAL_MS, HUNG_SYNC_MS, Syncs

FAILED_CHECKS_MIN: Final = 3
"""Reads must fail in this many intervals between checks, and then once more, so that one hiccup changes nothing."""
GOOD_RETRIES_MIN: Final = 20
"""Earlier read errors are forgotten after this many successful retries in a row."""


class DiskErrors(Component):
    """Runs the background task `disk-errors`. It calls `on_change` when `state` may have changed."""

    def __init__(self, node: NodeContext, syncs: Syncs, on_change: Callable[[], None]) -> None:
        super().__init__(node)
        self._syncs = syncs
        self._on_change = on_change
        self.read_error = ""
        """The error of reads that keep failing, or empty."""
        self.is_dispensable = False
        """True if the disk has errors, and a majority of the hosts has working disks."""
        self._has_unchecked_error = False
        self._failed_checks = 0
        self._good_retries = 0
        self._is_retrying = False
        self._compared_ms = -inf
        self._version_at_failure: int | None = None
        self._is_sync_awaited = False
        self._task = node.ports.tasks.add("disk-errors", self._check, 0)
        node.ports.engine.reads.watch_errors(self._on_read_error)

    @property
    def write_error(self) -> str:
        return self._read_only_mode.reason_for(Cause.DISK_FAILED)

    @property
    def state(self) -> HostState:
        """The state that the disk's errors call for."""
        if not (self.read_error or self.write_error):
            return HostState.HEALTHY
        must_leave = bool(self.read_error) or self._obstructs_ring_change()
        return HostState.WITHDRAWN if must_leave and self.is_dispensable else HostState.DEMOTED

    def on_write_error(self) -> None:
        self._task.wake()

    def on_sync_awaited(self) -> None:
        """Note that a peer is about to take a step that needs this disk."""
        if self.write_error:
            self._is_sync_awaited = True
            self._on_change()

    def _obstructs_ring_change(self) -> bool:
        return self._is_sync_awaited or self._rings.failed or self._version_at_failure not in (None, self._view.version)

    def _on_read_error(self, error: StorageError) -> None:
        self._has_unchecked_error = True
        self._good_retries = 0
        if not self._failed_checks:
            self._task.wake()
        elif self._failed_checks >= FAILED_CHECKS_MIN and not self.read_error:
            self.read_error = str(error)
            self._task.hurry()

    def _on_retried(self, error: StorageError | None) -> None:
        self._is_retrying = False
        if error is None:
            self._good_retries += 1
        else:
            self._on_read_error(error)

    def _check_reads(self) -> None:
        if self._has_unchecked_error:
            self._failed_checks += 1
            self._has_unchecked_error = False
        elif self._good_retries >= GOOD_RETRIES_MIN:
            self._failed_checks = 0
            self.read_error = ""
        if self._failed_checks and not self._is_retrying:
            self._is_retrying = True
            self._ports.engine.reads.retry_failed_read(self._on_retried)

    async def _check(self) -> float | None:
        if self.write_error and self._version_at_failure is None:
            self._version_at_failure = self._view.version
        self._check_reads()
        self._on_change()
        clock = self._ports.clock
        if self.state is HostState.HEALTHY:
            self.is_dispensable = False
            self._compared_ms = -inf
            return CHECK_INTERVAL_MS if self._failed_checks else None
        if clock.monotonic_ms() >= self._compared_ms + COMPARISON_INTERVAL_MS:
            self.is_dispensable = await self._syncs.sync_ms_of_majority(HUNG_SYNC_MS, needs_sync=False) < HUNG_SYNC_MS
            self._compared_ms = clock.monotonic_ms()
            self._on_change()
        return CHECK_INTERVAL_MS
