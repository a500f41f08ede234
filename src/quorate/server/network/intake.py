"""Takes new connections from a socket, as fast as the node's `AcceptBudget` allows.

The event loop's own server cannot be paced, and takes only one connection in each iteration.
"""

import asyncio
import logging
import socket
import time
from collections.abc import Callable
from typing import Final, Protocol

from quorate import _platform
from quorate.api.client_presence import WAIT_MS
from quorate.api.sockets import reset_on_close
from quorate.base.admission.accept_budget import DEPARTED_COST_MS, PAUSE_MS, AcceptBudget
from quorate.base.admission.fair_queue import FairQueue

_FAILURE_PAUSE_S: Final = 1.0

log = logging.getLogger("quorate.server")


class Destination(Protocol):
    cost_ms: float

    def serve(self, client: socket.socket) -> None: ...


class Intake:
    """Calls `take` while `source` is readable, until `close`. It returns a client and its destination, or None.

    `on_late_client` shortens the backlog in front of `source`.
    """

    def __init__(
        self,
        source: socket.socket,
        take: Callable[[], tuple[Destination, socket.socket] | None],
        queue: FairQueue,
        on_late_client: Callable[[float], None],
    ) -> None:
        self._on_late_client = on_late_client
        self._source = source
        self._take = take
        self._queue = queue
        self._loop = asyncio.get_running_loop()
        self._budget = AcceptBudget(queue, 1000 * self._loop.time(), 1000 * time.thread_time())
        self._pause: asyncio.TimerHandle | None = None
        self._resume()

    def close(self) -> None:
        """Take no more clients, and close `source`. Safe to call twice."""
        if self._pause is not None:
            self._pause.cancel()
        if self._source.fileno() >= 0:
            self._loop.remove_reader(self._source)
            self._source.close()

    def _resume(self) -> None:
        self._pause = None
        self._loop.add_reader(self._source, self._take_clients)

    def _pause_for(self, duration_s: float) -> None:
        self._loop.remove_reader(self._source)
        self._pause = self._loop.call_later(duration_s, self._resume)

    def _take_clients(self) -> None:
        budget = self._budget
        budget.refill(1000 * self._loop.time(), 1000 * time.thread_time())
        while budget.may_accept():
            try:
                taken = self._take()
            except OSError as error:  # Usually there are too many open files. The client stays in the kernel's queue.
                log.warning("not accepting clients for one second: %s", error.strerror)
                self._pause_for(_FAILURE_PAUSE_S)
                return
            if taken is None:
                return
            budget.spend(self._serve(*taken))
        if budget.is_used_up():
            self._pause_for(PAUSE_MS / 1000)

    def _serve(self, destination: Destination, client: socket.socket) -> float:
        """Serve a client, unless it has already given up on a busy node. Returns the cost."""
        is_busy = self._queue.is_peak or self._queue.is_full()
        ages = _platform.traffic_ages(client.fileno()) if is_busy else None
        if ages is not None:
            if lateness := self._budget.lateness(ages.data_ms):
                self._on_late_client(lateness)
            if waited_ms := _wait_of_departed_ms(client, ages):
                reset_on_close(client)
                client.close()
                self._queue.note_lost_wait(waited_ms)
                return DEPARTED_COST_MS
        destination.serve(client)
        return destination.cost_ms


def _wait_of_departed_ms(client: socket.socket, ages: _platform.TrafficAges) -> float:
    """How long a client has waited before it gave up, or 0. One that has sent and closed has not given up."""
    if ages.data_ms < WAIT_MS or not _platform.peer_closed(client.fileno()):
        return 0.0
    waited_ms = ages.data_ms if _platform.peer_reset(client.fileno()) else ages.data_ms - ages.packet_ms
    return waited_ms if waited_ms >= WAIT_MS else 0.0


def call_later(delay_ms: float, callback: Callable[[], None]) -> asyncio.TimerHandle:
    return asyncio.get_running_loop().call_later(delay_ms / 1000, callback)
