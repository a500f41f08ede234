"""Makes the requests of an HTTP or DynamoDB connection wait for a busy node (`base.admission.fair_queue`).

A request takes its turn once its body has arrived, so a slow upload holds up no other client. The turn ends when the
response is ready, so a slow reader does not either.
"""

from collections.abc import Callable
from functools import partial

from quorate.api.client_presence import WAIT_MS, ClientPresence
from quorate.base.admission.fair_queue import TOO_BUSY, TOO_BUSY_FOR_DEADLINE, FairQueue, wait_ms_within
from quorate.base.admission.limit import ABANDONED
from quorate.base.admission.seats import Seat
from quorate.base.failure import Failure
from quorate.base.ports import Clock
from quorate.interface.reports.user_counts import UserCounts
from quorate.metadata.users import DEFAULT_USER

OnTurn = Callable[[Failure | None], None]
"""Gets None if the request may start, or else the reason why it was not done."""


class Turn:
    """One connection's place in the queue. It has one request at a time."""

    def __init__(self, queue: FairQueue, clock: Clock, presence: ClientPresence, count: Callable[[str], None]) -> None:
        self._queue = queue
        self._clock = clock
        self._presence = presence
        self._count = count
        self._seat = Seat(presence)
        self._user_counts = UserCounts()
        self._waiting: OnTurn | None = None
        self._is_running = False
        self.waited_ms = 0.0
        """How long the current request has waited."""
        self._asked_ms = 0.0
        self._ended_ms = 0.0

    def log_in(self, user: str, address: str, counts: UserCounts) -> None:
        self._seat.address = address
        self._user_counts = counts
        if self._presence.is_served:
            self._queue.join(self._seat, "" if user == DEFAULT_USER else user)

    def try_begin(self, weight: int) -> bool:
        """Begin the turn of a request that counts as `weight` requests, or return False if it must `wait`."""
        self.waited_ms = 0.0
        self._asked_ms = self._clock.monotonic_ms()
        if self._presence.has_given_up and (self._queue.is_peak or not self._presence.is_served):
            return False
        seat = self._seat
        self._queue.begin_turn(seat, False)
        if seat.allowance <= 0 and not (weight == 1 and self._queue.overtake(seat, False)):
            return False
        self._start(weight)
        return True

    def wait(self, weight: int, limit_ms: int, then: OnTurn) -> None:
        """Wait for the turn. `limit_ms` is the time limit that the client has stated, or 0."""
        self._waiting = then
        if self._presence.has_given_up:
            self.on_close()
        elif not self._presence.is_served:
            self.leave()
        else:
            resume = partial(self._on_waited, weight, limit_ms)
            self._queue.wait(self._seat, resume, False, wait_ms_within(limit_ms, limit_ms))

    def end(self) -> None:
        if self._is_running:
            self._is_running = False
            self._ended_ms = self._clock.monotonic_ms()
            self._queue.finish(self._seat)
            if not self._presence.is_served:
                self._queue.leave(self._seat)

    def times_since(self, head_ms: float) -> tuple[float, float, float]:
        """Return when the request whose head came at `head_ms` had arrived whole, began, and had its response."""
        now_ms = self._clock.monotonic_ms()
        if self._asked_ms < head_ms:  # It was refused before its turn.
            return now_ms, now_ms, now_ms
        ended_ms = now_ms if self._is_running or self._ended_ms < self._asked_ms else self._ended_ms
        return self._asked_ms, min(self._asked_ms + self.waited_ms, ended_ms), ended_ms

    def on_close(self) -> None:
        """Drop the waiting request, if any, of a client that has given up."""
        if self._presence.has_given_up:
            if self._presence.waited_ms >= WAIT_MS and (self._waiting is not None or self._seat.in_flight):
                self._queue.note_departure(self._seat, self._presence.waited_ms)
            self._queue.cancel(self._seat)
            self._resume(ABANDONED)

    def leave(self) -> None:
        """The connection is gone. A running request counts until its `end`, because it still occupies the node."""
        if not self._is_running:
            self._queue.leave(self._seat)
        self._resume(ABANDONED)

    def _start(self, weight: int) -> None:
        if self._presence.is_served:
            self._is_running = True
            self._queue.count_started(self._seat, weight, weight)

    def _on_waited(self, weight: int, limit_ms: int, is_admitted: bool) -> None:
        self.waited_ms = self._clock.monotonic_ms() - self._seat.waiting_since_ms
        self._user_counts.waited_ms += self.waited_ms
        if not is_admitted:
            self._count("requests_shed")
            if limit_ms:
                self._queue.note_missed_deadline(limit_ms)
            self._resume(TOO_BUSY_FOR_DEADLINE if limit_ms else TOO_BUSY)
        elif self._presence.gave_up():
            self.on_close()
        else:
            self._queue.begin_turn(self._seat, True)
            self._start(weight)
            self._resume(None)

    def _resume(self, failure: Failure | None) -> None:
        waiting = self._waiting
        self._waiting = None
        if waiting is not None:
            waiting(failure)
