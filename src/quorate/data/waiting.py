"""Queues the blocked clients of this node that wait for a key to change, in order of arrival.

Clients that wait for the same thing form a queue. Only the first client tries to pop: if it finds nothing, the others
would find nothing too. A queue has one watch on its key, so an idle queue costs one read a second, whatever its length.
"""

from collections.abc import Callable, Hashable
from typing import Final, Protocol

from quorate.base.limits import WATCH_RENEWAL_MS
from quorate.base.ports import Scheduler
from quorate.data.keys import Key
from quorate.dynamo.versions.record_types import Context
from quorate.interface.store import KeyStore
from quorate.values.transactions.protocol import Watch

POLL_MS: Final = 100
"""The delay before another attempt to pop, after one has failed."""
_UNCOMMITTED_RETRY_MS: Final = 20
"""The delay before another attempt to pop, if a wake-up found no new version. The write that caused the wake-up may not
be committed yet."""
_TIMER_STEP_MS: Final = 10_000


class Timer:
    """A cancellable timer. It splits a long wait into shorter ones, so that its memory is freed soon after it is
    cancelled."""

    def __init__(self, scheduler: Scheduler, delay_ms: float, callback: Callable[[], None]) -> None:
        self._scheduler = scheduler
        self._left_ms = delay_ms
        self._callback: Callable[[], None] | None = callback
        self._schedule_next_step()

    def cancel(self) -> None:
        self._callback = None

    def _schedule_next_step(self) -> None:
        step_ms = min(self._left_ms, _TIMER_STEP_MS)
        self._left_ms -= step_ms
        self._scheduler.call_later(step_ms, self._on_step_elapsed)

    def _on_step_elapsed(self) -> None:
        if self._callback is not None:
            self._schedule_next_step() if self._left_ms else self._callback()


class Waiter(Protocol):
    since_ms: int
    """The Unix time at which the client began to wait. It is 0 for a client that only reads, which need not wait for
    its turn."""

    def serve(self, queue: WaitQueue, /) -> None:
        """Try to pop from `queue.key`, and then call one of the queue's `on_…` methods."""


class WaitQueues:
    """All queues of blocked clients on one node, by their key and by what they wait for."""

    def __init__(self, store: KeyStore, scheduler: Scheduler) -> None:
        self.store = store
        self.scheduler = scheduler
        self.open: dict[tuple[Key, Hashable], WaitQueue] = {}

    def join(self, waiter: Waiter, key: Key, wanted: Hashable, seen: Context) -> WaitQueue:
        """Add `waiter` to the queue of clients that want the same thing from `key`. `seen` is the version of the key
        in which the waiter found nothing."""
        queue = self.open.get((key, wanted))
        if queue is None:
            queue = self.open[key, wanted] = WaitQueue(self, key, wanted, seen)
        queue.add(waiter)
        return queue


class WaitQueue:
    """The clients that wait for the same thing from one key. A queue closes when it is empty and no attempt runs."""

    def __init__(self, queues: WaitQueues, key: Key, wanted: Hashable, seen: Context) -> None:
        self.key = key
        self._queues = queues
        self._wanted = wanted
        self._seen_version = seen
        self._waiters: dict[Waiter, None] = {}
        self._watch: Watch | None = None
        self._timer: Timer | None = None
        self._is_serving = False
        self.is_woken = False
        """True if the watch started the current attempt, and False if the timer did."""

    def add(self, waiter: Waiter) -> None:
        first = next(iter(self._waiters), None)
        last = next(reversed(self._waiters), None)
        self._waiters[waiter] = None
        # Keep the order of arrival: this client may have arrived earlier, and been slower in its first attempt.
        if last is not None and waiter.since_ms < last.since_ms:
            self._waiters = dict.fromkeys(sorted(self._waiters, key=lambda one: one.since_ms))
        if next(iter(self._waiters)) is not first and not self._is_serving:
            self._watch_key_or_close()

    def remove(self, waiter: Waiter) -> None:
        was_first = next(iter(self._waiters), None) is waiter
        self._waiters.pop(waiter, None)
        if was_first and not self._is_serving:
            self._watch_key_or_close()

    def on_nothing_found(self, seen: Context) -> None:
        """Report that the attempt to pop has found nothing. `seen` is the version of the key that it read."""
        is_undecided = self.is_woken and seen.clock == self._seen_version.clock
        self._seen_version, self._is_serving = seen, False
        if is_undecided and self._waiters:
            self._set_timer(_UNCOMMITTED_RETRY_MS)
        else:
            self._watch_key_or_close()

    def on_client_left(self) -> None:
        """Report that the client being served has left the queue, so that the next client gets its turn."""
        self._is_serving = False
        self._watch_key_or_close()

    def on_failed(self) -> None:
        """Report that the attempt could not read or write the key."""
        self._is_serving = False
        if self._waiters:
            self._set_timer(POLL_MS)
        else:
            self._watch_key_or_close()

    def _watch_key_or_close(self) -> None:
        if not self._waiters:
            self._close()
            return
        if self._watch is None:
            self._watch = self._queues.store.transactions().watches.open(
                self.key, lambda: self._serve_first(woken=True)
            )
        self._watch.wait(self._seen_version, next(iter(self._waiters)).since_ms)
        # Do not restart a running timer, or clients with short timeouts could postpone it for ever.
        if self._timer is None:
            self._set_timer(WATCH_RENEWAL_MS)

    def _serve_first(self, woken: bool = False) -> None:
        if self._waiters and not self._is_serving:
            self._cancel_timer()
            self._is_serving, self.is_woken = True, woken
            next(iter(self._waiters)).serve(self)

    def _set_timer(self, delay_ms: int) -> None:
        if self._timer is None:
            self._timer = Timer(self._queues.scheduler, delay_ms, self._serve_first)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _close(self) -> None:
        self._cancel_timer()
        if self._watch is not None:
            self._watch.close()
        del self._queues.open[self.key, self._wanted]
