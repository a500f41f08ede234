"""Throttles bulk copies (bootstrap, restore and hints). They work in short *steps*, each on a block of records. At most
one step runs in each iteration of the event loop."""

from collections import deque
from collections.abc import Callable
from typing import Final

from quorate.base.limits import KIB
from quorate.base.node_ports import Ports
from quorate.base.steps import Wait

BYTES_PER_MS: Final = 512 * KIB
"""The assumed speed of encrypting and sending a block of records. The transport does that later, so its time must be
estimated instead of measured."""
STEP_COUNTED_MAX_MS: Final = 10.0
"""The pause after a step of a bulk copy depends on the step's duration, which is capped at this value. A step takes
longer only if it was preempted, or has copied one very large record."""
REST_MIN_MS: Final = 1.0
"""The resolution of timers. Shorter pauses between steps are accumulated until they reach it."""
DISK_REST_MS: Final = 20.0
"""The pause between two steps while the storage engine is behind with its work."""


class Transfers:
    """Runs the steps of bulk copies in turn. The queue needs no limit, as each caller limits its blocks in flight."""

    def __init__(self, ports: Ports) -> None:
        self._ports = ports
        self.share = TransferShare()
        self._waiting: deque[Callable[[None], None]] = deque()
        self._is_scheduled = False
        self._step_bytes = 0

    def step(self) -> Wait[None]:
        """Wait for a turn to run one step. The step is everything that the coroutine does until its next `await`."""
        return Wait(self._enqueue)

    def count_bytes(self, size_bytes: int) -> None:
        """Charge the current step for a block of `size_bytes` that was sent or received."""
        self._step_bytes += size_bytes

    def _enqueue(self, resume: Callable[[None], None]) -> None:
        self._waiting.append(resume)
        if not self._is_scheduled:
            self._schedule_next_step()

    def _schedule_next_step(self) -> None:
        self._is_scheduled = True
        rest_ms = self.share.rest_ms(self._ports.clock.monotonic_ms())
        if rest_ms:
            self._ports.scheduler.call_later(rest_ms, self._run_next_step)
        else:
            self._ports.scheduler.call_soon(self._run_next_step)

    def _run_next_step(self) -> None:
        now_ms = self._ports.clock.monotonic_ms
        began_ms = now_ms()
        try:
            self._waiting.popleft()(None)
        finally:
            self.share.on_step(began_ms, now_ms(), self._step_bytes, self._ports.options.transfer_percent)
            self._step_bytes, self._is_scheduled = 0, False
            if self._waiting:
                self._schedule_next_step()


class TransferShare:
    """Limits the share of a node's time that bulk copies take.

    While the node serves clients, each step is followed by a pause in proportion to its duration. Other background work
    slows down when clients' p99 latency rises (`BackgroundAdmission`). Transfers cannot use that rule: they always
    raise the p99, so they would always run at the minimum rate.
    """

    def __init__(self) -> None:
        self.has_clients = False
        self.disk_is_behind = False
        """True if the storage engine has such a backlog that it will soon refuse clients' writes."""
        self._next_step_due_ms = float("-inf")

    def on_step(self, began_ms: float, ended_ms: float, size_bytes: int, percent: int) -> None:
        """Delay the next step after one that moved `size_bytes`, so that transfers take `percent` of the time."""
        cost_ms = min(STEP_COUNTED_MAX_MS, ended_ms - began_ms + size_bytes / BYTES_PER_MS)
        if self.has_clients and percent < 100:
            self._next_step_due_ms = max(self._next_step_due_ms, began_ms - REST_MIN_MS) + cost_ms * 100 / percent
        if self.disk_is_behind:
            self._next_step_due_ms = max(self._next_step_due_ms, ended_ms + DISK_REST_MS)

    def rest_ms(self, now_ms: float) -> float:
        """The time until the next step may run."""
        rest_ms = self._next_step_due_ms - now_ms
        return rest_ms if rest_ms >= REST_MIN_MS else 0.0
