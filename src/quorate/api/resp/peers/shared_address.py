"""A worker's view of its host, for the clients of the shared address. They must find one server there, whichever
worker has their connection.

Questions about clients, subscribers and scripts go straight to the other workers. Counters, the slow log and settings
must outlive a worker, so the supervisor keeps them (`server.host.ledger`).
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.base.failure import Failure
from quorate.base.ports import Cancellable, Scheduler
from quorate.interface.reports.server_figures import WORKER_WAIT_MS, HostAsk, HostReport, HostRequest
from quorate.interface.store import Store
from quorate.metadata.workers import named_hosts

_SUPERVISOR_WAIT_MS: Final = 5 * WORKER_WAIT_MS
_STOPPING: Final = "this worker is stopping. Connect again"
_NO_ANSWER: Final = "this host's supervisor did not answer in time. Try again, or use a worker's own port"

ReportCallback = Callable[[HostReport | Failure], None]


def workers_of_own_host(store: Store) -> list[int]:
    """Return the member numbers of this node and the other workers of its host."""
    own = store.self_number()
    for _, workers in named_hosts(store.ring().members):
        numbers = [worker.number for worker in workers]
        if own in numbers:
            return numbers
    return [own]


class SharedAddress:
    def __init__(self, store: Store, scheduler: Scheduler, send: Callable[[HostAsk], None]) -> None:
        self._store = store
        self._scheduler = scheduler
        self._send = send
        self._ring = store.ring()
        self._workers = workers_of_own_host(store)
        self._queue: deque[tuple[HostRequest, list[ReportCallback]]] = deque()
        """Only the first request has been sent. The limits on clients' pipelines bound the others."""
        self._last_id = 0
        self._timer: Cancellable | None = None
        self._is_closed = False

    def workers(self) -> list[int]:
        if self._ring is not self._store.ring():
            self._ring = self._store.ring()
            self._workers = workers_of_own_host(self._store)
        return self._workers

    def ask(self, request: HostRequest, reply: ReportCallback) -> None:
        """Send a request to the supervisor. Equal ones share a message, as many clients send INFO when they connect."""
        if len(self._queue) > 1 and self._queue[-1][0] == request:
            self._queue[-1][1].append(reply)
        else:
            self._queue.append((request, [reply]))
        self._send_next()

    def on_report(self, report: HostReport) -> None:
        if self._timer is not None and report.id == self._last_id:
            self._timer.cancel()
            self._timer = None
            _, callbacks = self._queue.popleft()
            self._send_next()
            for reply in callbacks:
                reply(report)

    def close(self) -> None:
        """Fail all requests from now on, because this worker stops, and has left its supervisor."""
        self._is_closed = True
        self._send_next()

    def _send_next(self) -> None:
        if self._is_closed:
            self._fail_all(_STOPPING)
        elif self._timer is None and self._queue:
            self._last_id += 1
            self._timer = self._scheduler.call_later(_SUPERVISOR_WAIT_MS, partial(self._fail_all, _NO_ANSWER))
            self._send(HostAsk(self._last_id, self._queue[0][0]))

    def _fail_all(self, message: str) -> None:
        failed = self._queue
        self._queue = deque()
        self._timer = None
        for request, callbacks in failed:
            for reply in callbacks:
                reply(Failure("unknown" if request.is_change else "unavailable", message))
