"""Runs the steps of all of a node's transfers in turn, at most one in each iteration of the event loop."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from quorate.base.admission.transfer_share import TransferShare
from quorate.base.node_ports import Ports
from quorate.base.steps import Wait


class Transfers:
    """The callers bound the queue: each has a limit on the blocks that it works on."""

    def __init__(self, ports: Ports) -> None:
        self._ports = ports
        self.share = TransferShare()
        self._waiting: deque[Callable[[None], None]] = deque()
        self._is_scheduled = False
        self._size_bytes = 0

    def step(self) -> Wait[None]:
        """Wait for the next slot. All that the coroutine does until its next wait counts as the step."""
        return Wait(self._enqueue)

    def count_bytes(self, size_bytes: int) -> None:
        """A block of this size was sent or received."""
        self._size_bytes += size_bytes

    def _enqueue(self, resume: Callable[[None], None]) -> None:
        self._waiting.append(resume)
        if not self._is_scheduled:
            self._schedule()

    def _schedule(self) -> None:
        self._is_scheduled = True
        rest_ms = self.share.rest_ms(self._ports.clock.monotonic_ms())
        if rest_ms:
            self._ports.scheduler.call_later(rest_ms, self._run)
        else:
            self._ports.scheduler.call_soon(self._run)

    def _run(self) -> None:
        now_ms = self._ports.clock.monotonic_ms
        began_ms = now_ms()
        try:
            self._waiting.popleft()(None)
        finally:
            self.share.on_step(began_ms, now_ms(), self._size_bytes, self._ports.options.transfer_percent)
            self._size_bytes, self._is_scheduled = 0, False
            if self._waiting:
                self._schedule()
