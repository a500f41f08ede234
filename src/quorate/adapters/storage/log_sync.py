"""Group commit: one thread syncs the write-ahead log for all waiting requests, so the event loop never waits for it.

The thread takes all queued requests, syncs once, and reports to them in one callback on the loop. A slow disk therefore
makes the groups larger, and does not lengthen the queue of syncs.

Invariants:
- Each request is answered exactly once, on the loop and in order, unless the loop is closed.
- A request leaves the queue before its sync begins, so that sync covers all writes made before the request.
- After the first failure, all requests get that error. The kernel reports lost pages only once, so a second sync could
  succeed falsely.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from queue import Empty, SimpleQueue

from quorate.base.errors import StorageError
from quorate.base.limits import IN_FLIGHT_REQUESTS_MAX

SyncCallback = Callable[[StorageError | None], None]
Deliver = Callable[[Callable[[], None]], object]
"""A function that any thread can call to run a callback on the event loop, such as `loop.call_soon_threadsafe`."""

STOP_TIMEOUT_SECONDS = 30.0


class LogSyncer:
    """Runs `flush` in its own thread for each group of requests. `flush` raises `StorageError` if it fails.

    `on_failure` runs once in that thread, before the failure is reported to the requests.
    """

    def __init__(
        self,
        flush: Callable[[], None],
        on_failure: Callable[[StorageError], None],
        deliver: Deliver,
    ) -> None:
        self._flush = flush
        self._on_failure = on_failure
        self._deliver = deliver
        self._requests: SimpleQueue[SyncCallback | None] = SimpleQueue()
        self._pending_syncs = 0
        self._failure: StorageError | None = None
        self.syncs = 0
        """The number of syncs so far. One sync can serve many requests."""
        self._thread = threading.Thread(target=self._run_sync_thread, name="quorate-log-sync", daemon=True)
        self._thread.start()

    def request(self, done: SyncCallback) -> None:
        """Call `done` on the event loop when all earlier writes are on the disk, or the sync has failed.

        Raises `StorageError` if too many requests are waiting, which means that the disk hangs.
        """
        if self._pending_syncs >= IN_FLIGHT_REQUESTS_MAX:
            raise StorageError(
                f"{self._pending_syncs} syncs are waiting for the disk: check the kernel's log, then restart the node"
            )
        self._pending_syncs += 1
        self._requests.put(done)

    def fail(self, error: StorageError) -> None:
        """Fail all later sync requests with `error`, because a write has failed. Call it on the event loop."""
        if self._failure is None:
            self._failure = error
            self._requests.put(lambda _: None)  # This only wakes up the thread.
            self._pending_syncs += 1

    def stop(self) -> bool:
        """Answer the waiting requests, and end the thread. Return False if the thread is stuck on a hanging disk."""
        self._requests.put(None)
        self._thread.join(STOP_TIMEOUT_SECONDS)
        return not self._thread.is_alive()

    def _run_sync_thread(self) -> None:
        told = False
        while True:
            group, last = self._take_group()
            if group:
                failure = self._sync_once()
                if failure is not None and not told:
                    told = True
                    self._on_failure(failure)
                try:
                    self._deliver(partial(self._complete_requests, group, failure))
                except RuntimeError:
                    return  # The event loop is closed, so no request is waiting for the result.
            if last:
                return

    def _take_group(self) -> tuple[list[SyncCallback], bool]:
        """Wait for a request. Return all queued requests, and whether the thread should stop afterwards."""
        group: list[SyncCallback] = []
        request = self._requests.get()
        try:
            while request is not None:
                group.append(request)
                request = self._requests.get_nowait()
        except Empty:
            return group, False
        return group, True

    def _sync_once(self) -> StorageError | None:
        if self._failure is None:
            try:
                self._flush()
                self.syncs += 1
            except StorageError as error:
                self._failure = error
        return self._failure

    def _complete_requests(self, group: list[SyncCallback], failure: StorageError | None) -> None:
        self._pending_syncs -= len(group)
        for done in group:
            done(failure)
