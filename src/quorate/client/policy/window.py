"""Limits the bytes that the large calls of a client have in flight. No IO, no clock.

A call is *large* if its request is, or if it reads while replies are. It waits for a place in the window, and its time
limit starts afterwards. Unless the caller has set that limit, it grows with the bytes in flight. Small calls
bypass the window.

The size of a reply is estimated from recent ones. So a burst of reads may be sent before its first reply proves large.
If such a read fails, it starts again in the window. So does one that follows while the nodes are still busy with it.

Threads share a window without a lock, for the reasons in `connections.sockets`. Each change is one operation on a
dictionary, and a race admits only a few calls too many.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import Final

from quorate.base.errors import OutcomeUnknown, QuorateError, Unavailable
from quorate.base.limits import BYTES_PER_MS_MIN, CALLS_WAITING_MAX, MIB
from quorate.base.time_limits import default_limit_ms
from quorate.client.wire.protocol import LARGE_BYTES, Command, Reply, Safety

WINDOW_BYTES: Final = 2 * MIB
"""Calls are admitted while fewer bytes are in flight, so a larger call runs too."""
_STALLED_LIMITS: Final = 2
"""A waiting call fails once the cluster has answered no large call for this many of its time limits."""
_ESTIMATE_DECAY: Final = 7 / 8
_RESTARTS_MAX: Final = 8
_FLOOD_LIMITS: Final = 3
"""For this many time limits after a flood of reads, the nodes may still be busy with it."""
_OUTWAITED_FACTOR: Final = 1.25
CLOSED: Final = "the client was closed"
FULL: Final = f"{CALLS_WAITING_MAX} other calls of this client are already waiting"


class QueueOrder:
    """Decides whether the oldest or the newest call of a queue goes next.

    Callers may have timeouts of their own. Say a web server cancels each call after a second, and starts more than the
    cluster can serve. The oldest call is then always about to be cancelled. So while callers give up, the newest goes
    first, as on a node (`base.admission.fair_queue`), unless the oldest has outwaited those callers.
    """

    def __init__(self) -> None:
        self._callers_timeout_ms = 0.0
        """The longest wait after which a caller has given up, which counts until `_peak_ends_ms`."""
        self._peak_ends_ms = 0.0

    def note_departure(self, waited_ms: float, now_ms: float) -> None:
        """Record that a caller has cancelled its call after `waited_ms` in the queue."""
        if now_ms >= self._peak_ends_ms or waited_ms > self._callers_timeout_ms:
            self._callers_timeout_ms = waited_ms
        self._peak_ends_ms = now_ms + self._callers_timeout_ms

    def is_oldest_next(self, since_ms: float, now_ms: float) -> bool:
        return now_ms >= self._peak_ends_ms or now_ms - since_ms > _OUTWAITED_FACTOR * self._callers_timeout_ms


class Place:
    """The place of one call, or of one batch. `wake` gets "" when it may be sent, or the reason why it has failed."""

    __slots__ = ("base_limit_ms", "commands", "limit_ms", "reply_bytes", "since_ms", "wake")

    def __init__(
        self, commands: Sequence[Command], limit_ms: float, now_ms: float, wake: Callable[[str], object]
    ) -> None:
        self.commands = commands
        self.base_limit_ms = limit_ms
        self.limit_ms = limit_ms
        self.since_ms = now_ms
        """When the call began to wait, and later when it was admitted."""
        self.wake = wake
        self.reply_bytes = 0
        """The size that was expected of each reply when the call was admitted."""

    def measure(self, reply_bytes: int, ahead_bytes: int) -> int:
        """Return the bytes that the call is expected to move, and allow the time for them and for `ahead_bytes`."""
        first = self.commands[0]
        self.reply_bytes = reply_bytes if first.safety is Safety.READ else 0
        size_bytes = max(LARGE_BYTES, sum([one.size_bytes + self.reply_bytes for one in self.commands]))
        for command in self.commands:
            command.transfer_ms = (ahead_bytes + size_bytes) / BYTES_PER_MS_MIN
        if first.is_limit_default:  # The bytes travel to a node, and on to its replicas.
            self.limit_ms = float(default_limit_ms(self.base_limit_ms, 0.0, ahead_bytes + size_bytes, hops=2))
        return size_bytes


class ByteWindow:
    """The large calls of one session: those that run, and those that wait."""

    def __init__(self) -> None:
        self.reply_bytes = 0
        """The expected size of a read's reply, or 0 while replies are small."""
        self.waiting: OrderedDict[Place, bool] = OrderedDict()
        self._moved_ms = 0.0
        """When the cluster last answered a large call, or the event loop was too busy to notice."""
        self._bytes_by_running_place: dict[Place, int] = {}
        self._shortest_limit_ms = inf
        """No waiting call has a shorter time limit."""
        self._flooded_ms = -inf
        """When a read last failed that was sent while much smaller replies were expected."""
        self._order = QueueOrder()

    def is_large(self, command: Command) -> bool:
        return command.size_bytes > LARGE_BYTES or (self.reply_bytes > 0 and command.safety is Safety.READ)

    def join(self, place: Place) -> None:
        """Add a call, which must later `leave`. It may be woken before this returns."""
        if len(self.waiting) >= CALLS_WAITING_MAX:
            place.wake(FULL)
            return
        place.measure(self.reply_bytes, 0)
        for command in place.commands:
            command.queue_behind(len(self.waiting))
        self.waiting[place] = True
        self._shortest_limit_ms = min(self._shortest_limit_ms, place.limit_ms)
        self._admit(place.since_ms)

    def leave(self, place: Place, now_ms: float) -> None:
        """Remove a call, whether it waits or runs. It is idempotent."""
        if self.waiting.pop(place, False):
            self._order.note_departure(now_ms - place.since_ms, now_ms)
        self._bytes_by_running_place.pop(place, 0)
        self._admit(now_ms)

    def note_outcome(self, command: Command, outcome: Reply, now_ms: float) -> None:
        """Record the reply to a large call, or the error with which it has ended."""
        if not isinstance(outcome, Unavailable | OutcomeUnknown):
            self._moved_ms = now_ms
        if command.safety is Safety.READ and not isinstance(outcome, QuorateError):
            expected = max(_size_of(outcome), int(self.reply_bytes * _ESTIMATE_DECAY))
            self.reply_bytes = expected if expected > LARGE_BYTES else 0

    def note_arrival(self, size_bytes: int) -> None:
        """Record that `size_bytes` of one reply have arrived so far."""
        if size_bytes > LARGE_BYTES:
            self.reply_bytes = max(self.reply_bytes, size_bytes)

    def note_busy_loop(self, delay_ms: float, now_ms: float) -> None:
        """Record that the event loop has stalled. No call should fail for that."""
        if 2 * delay_ms > self._shortest_limit_ms:
            self._moved_ms = now_ms

    def try_restart(self, command: Command, place: Place | None, now_ms: float) -> bool:
        """Decide whether a read whose attempt has failed starts again, because this client has flooded the nodes."""
        if command.safety is not Safety.READ or command.restart_count >= _RESTARTS_MAX:
            return False
        if self.reply_bytes > 2 * (0 if place is None else place.reply_bytes):
            self._flooded_ms = now_ms
        elif place is None or place.since_ms > self._flooded_ms + _FLOOD_LIMITS * place.limit_ms:
            return False
        command.restart_count += 1
        if place is not None:
            self.leave(place, now_ms)
        return True

    def fail_overdue(self, now_ms: float) -> None:
        """Fail the calls that have waited too long. Call this periodically while any wait."""
        if now_ms - self._moved_ms < self._shortest_limit_ms:
            return
        # A call with a long time limit must not block the others. Nor must one that a signal has kept from leaving.
        for place in list(self._bytes_by_running_place):
            if now_ms - place.since_ms >= self._shortest_limit_ms:
                self._bytes_by_running_place.pop(place, 0)
        self._admit(now_ms)
        self._shortest_limit_ms = inf
        for place in list(self.waiting):
            stalled_ms = now_ms - max(place.since_ms, self._moved_ms)
            if stalled_ms < _STALLED_LIMITS * place.limit_ms:
                self._shortest_limit_ms = min(self._shortest_limit_ms, place.limit_ms)
            elif self.waiting.pop(place, False):
                place.wake(f"the large calls ahead of it got no answer for {stalled_ms:.0f} ms")

    def close(self) -> None:
        """Fail all waiting calls, because the client is being closed."""
        with suppress(KeyError):
            while True:
                self.waiting.popitem()[0].wake(CLOSED)

    def _admit(self, now_ms: float) -> None:
        with suppress(KeyError):  # Another thread has taken the last waiting call.
            while self.waiting and (ahead := sum(self._bytes_by_running_place.copy().values())) < WINDOW_BYTES:
                place = self._pop_next(now_ms)
                place.since_ms = now_ms
                self._bytes_by_running_place[place] = place.measure(self.reply_bytes, ahead)
                place.wake("")

    def _pop_next(self, now_ms: float) -> Place:
        oldest, _ = self.waiting.popitem(last=False)
        if not self.waiting or self._order.is_oldest_next(oldest.since_ms, now_ms):
            return oldest
        self.waiting[oldest] = True
        self.waiting.move_to_end(oldest, last=False)
        return self.waiting.popitem()[0]


def _size_of(reply: Reply) -> int:
    if isinstance(reply, list):
        return sum(map(_size_of, reply))
    return len(reply) if isinstance(reply, bytes) else 0
