"""Decides which clients may start requests on a busy node, for all protocols. The others wait, and TCP slows them down.

An admitted request does not queue again on other nodes. Only a hard bound or a slow disk can still refuse it.

**The window.** Clients start requests freely while those in flight fit into the window (`window`). A large value counts
as many requests. A node with few requests in flight only counts them, and runs no timer.

**Shares.** Beyond the window, clients queue, and the share with the least recent usage goes first. All connections of a
user have one share, in which the oldest goes first. A connection without a user has its own.

A *light* client overtakes the queue: its share has used little, or it sends one command while pipelines wait. Such
requests have their own room, a quarter of the window's size, so neither kind of client can starve the other.

**A peak.** Say clients time out after a second, and three times as many arrive as the node can serve. The oldest has
then always waited for 999 ms, and leaves while it is being served. So while clients give up (`departures`), their user
gets a second share, its *crowd*, in which the newest goes first. A third of them are served promptly, and the others
leave without having cost any work. This is the adaptive LIFO of Maurer, "Fail at Scale" (2015).

A connection joins the crowd if it is new, or has waited for half of the timeout. It leaves the crowd once it has
outwaited those that give up. So a job queue that never times out waits once for a little over one timeout, and then has
its own share again.

Clients that sent and closed would outwait all others, and a proxy that connects late makes every client look like one.
So during a peak they have a third share, and cannot take the whole node.

A request with a deadline needs no such guess. It waits until half of its time is over, and is then refused
(`refusals`).
"""

from functools import partial
from heapq import heapify, heappop, heappush
from math import inf
from typing import Final

from quorate.base.admission.departures import Departures
from quorate.base.admission.pressure import Capacity
from quorate.base.admission.refusals import Refusals
from quorate.base.admission.seats import Resume, Seat, Share, ShareKind
from quorate.base.admission.window import WINDOW_INITIAL, WINDOW_SIZES, next_window, tolerated_delay_ms
from quorate.base.failure import Failure
from quorate.base.limits import (
    COMMAND_WAIT_MS_MAX,
    PIPELINE_COMMANDS_MAX,
    PIPELINE_REQUEST_BYTES,
    PIPELINE_REQUESTS_MIN,
)
from quorate.base.ports import Clock, Scheduler

_TOO_BUSY_MESSAGE: Final = "this node was too busy to start the command in time; retry later"
TOO_BUSY: Final = Failure("overloaded", _TOO_BUSY_MESSAGE, [], 1_000)
TOO_BUSY_FOR_DEADLINE: Final = Failure("overloaded", _TOO_BUSY_MESSAGE, [], 100)

_LIGHT_FACTOR: Final = 4.0
"""A share is light if another has recently used this many times as much."""
_LIGHT_REMEMBERED_MS: Final = 5_000.0
_LIMIT_REMEMBERED_MS: Final = 1_000.0
_UNLIMITED: Final = 1 << 30
_TICK_MS: Final = 100.0
_USAGE_DECAY_PER_TICK: Final = 0.9
_STUCK_TICKS: Final = 10
"""A client that gets no reply for this long stops counting, or waiting for one locked key could block all others."""
_OUTWAITED_FACTOR: Final = 1.25
_LAST_MOMENTS_MS: Final = 1_000.0
_RATE_WEIGHT_AT_PEAK: Final = 0.3


def weight_of(size_bytes: int) -> int:
    """How many requests `size_bytes` of values count as. One client's values alone do not fill an idle node."""
    return min(size_bytes // PIPELINE_REQUEST_BYTES, WINDOW_INITIAL // 2)


def wait_ms_within(limit_ms: int, left_ms: float) -> float:
    """How much longer a request may wait, if `left_ms` of its time limit remain. It needs the other half to run."""
    return min(left_ms - limit_ms / 2, COMMAND_WAIT_MS_MAX)


class FairQueue:
    """Admits the clients of one node."""

    def __init__(self, clock: Clock, scheduler: Scheduler, capacity: Capacity) -> None:
        self._clock = clock
        self._scheduler = scheduler
        self._capacity = capacity
        self.in_flight = 0
        self._overtaking = 0
        """The requests in flight outside the window. They are not part of `in_flight`."""
        self._heaviest_usage = 0.0
        self.sizes = WINDOW_SIZES
        self.window = WINDOW_INITIAL
        self.departures: Final = Departures()
        self.refusals: Final = Refusals()
        self.is_peak = False
        self._missed_deadlines = Departures()
        """The requests that were refused for their deadlines. They size the window, but need no crowd."""
        self.timeout_ms = inf
        """How long clients wait while they give up or miss their deadlines. Otherwise it is infinite."""
        self._impatient_users: dict[str, None] = {}
        """The users whose clients have given up since the node became busy. Only they have a crowd."""
        self._seats: dict[Seat, None] = {}
        self._shares: dict[tuple[str, ShareKind], Share] = {}
        """The shares that several connections may have, by their user and kind."""
        self._heap: list[tuple[float, int, Share]] = []
        """The shares with waiting clients, by usage and then by order of arrival."""
        self._finished: list[Seat] = []
        self._arrivals = 0
        self._ticks = 0
        self._is_ticking = False
        self._was_busy = False
        self._ticked_ms = 0.0
        self._light_until_ms = 0.0
        self._limit_reached_ms = -inf
        self._per_ms = 0.0
        self._ended = 0
        self._turns = 0
        self._prompt_turns = 0
        self._slow_turns = 0
        """Since the last tick: the requests that have ended, the turns that have begun, and the turns that have ended
        within the tolerated delay, or after it."""

    # Connections.

    def join(self, seat: Seat, user: str) -> None:
        """Give `seat` the share of `user`, or one of its own if `user` is empty."""
        if seat not in self._seats or seat.share.user != user:
            is_in_crowd = not seat.has_had_turn and self._has_crowd(user)
            self._move(seat, user, ShareKind.CROWD if is_in_crowd else ShareKind.ORDINARY)

    def leave(self, seat: Seat, in_flight: int = 0) -> None:
        """Remove the seat of a closed connection. During a peak, it stays until this is called with nothing
        `in_flight`. Otherwise each timeout would make room for more work, while its own still runs."""
        if seat not in self._seats:
            return
        self.cancel(seat)
        seat.is_closed = True
        if in_flight and self.is_peak:
            self.count(seat, in_flight)
            return
        del self._seats[seat]
        self.count(seat, 0)
        self._leave_share(seat)

    def note_departure(self, seat: Seat, waited_ms: float) -> None:
        """Record that the client of `seat` has given up after `waited_ms`. Only the first call counts."""
        if not seat.has_left:
            seat.has_left = True
            self._impatient_users[seat.share.user] = None
            self.note_lost_wait(waited_ms)

    def note_lost_wait(self, waited_ms: float) -> None:
        """Record a client that has given up before it had a seat."""
        self.departures.add(waited_ms)
        self.note_busy()

    def note_connection_limit(self) -> None:
        """Record that a port has closed a connection because it has too many."""
        self._limit_reached_ms = self._clock.monotonic_ms()

    def is_losing_clients(self) -> bool:
        """True if more connections would not help: clients give up, or a port has just been at its limit."""
        return self.is_peak or self._clock.monotonic_ms() - self._limit_reached_ms < _LIMIT_REMEMBERED_MS

    def note_missed_deadline(self, limit_ms: float) -> None:
        """Record a request that is refused because half of its time limit is over."""
        self._missed_deadlines.add(limit_ms)
        self.note_busy()

    # Turns.

    def count(self, seat: Seat, in_flight: int) -> None:
        """Record how many requests `seat` has in flight."""
        if seat.is_overtaking:
            self._overtaking += in_flight - seat.in_flight
        else:
            self.in_flight += in_flight - seat.in_flight
            if self._is_ticking and (in_flight == 0) != (seat.in_flight == 0):
                self._time_turn(seat)
        if in_flight < seat.in_flight:
            self._ended += seat.in_flight - in_flight
        seat.in_flight = in_flight
        seat.counted_at_tick = self._ticks
        if self.in_flight > self.sizes.least:
            self.note_busy()

    def count_started(self, seat: Seat, started: int, in_flight: int) -> None:
        """Add `started` requests to the usage of `seat`, which now has `in_flight`."""
        seat.share.started += started
        seat.has_had_turn = True
        self._turns += 1
        self.count(seat, in_flight)

    def finish(self, seat: Seat) -> None:
        """End the requests of `seat` at the end of this iteration of the event loop.

        Requests that end as they begin would otherwise never fill the window, and would queue in the sockets instead.
        """
        self._finished.append(seat)
        if len(self._finished) == 1:
            self._scheduler.call_last(self._release_finished)

    def begin_turn(self, seat: Seat, has_waited: bool, has_begun: bool = False) -> None:
        """Set how many commands `seat` may start now. A turn is short, or one pipeline could exceed the window.

        During a peak, a pipeline that `has_begun` keeps its turn, because its client could leave while it waits again.
        """
        if has_waited or (not self._heap and self.in_flight < self.window):
            if seat.is_overtaking:
                self._overtaking -= seat.in_flight
                self.in_flight += seat.in_flight
                seat.is_overtaking = False
            if self.is_peak:
                seat.allowance = PIPELINE_COMMANDS_MAX
            else:
                seat.allowance = self.window if self._heap or self.timeout_ms < inf else _UNLIMITED
        elif self.is_peak and has_begun:
            seat.allowance = min(seat.allowance, PIPELINE_COMMANDS_MAX)
        else:
            seat.allowance = 0

    def overtake(self, seat: Seat, is_pipelined: bool) -> bool:
        """Give the idle `seat` a turn outside the window, if it is light. Returns False if it must wait."""
        if seat.share.waiting or _LIGHT_FACTOR * self._overtaking >= self.window:
            return False
        is_alone_behind_bulk = not is_pipelined and bool(self._heap) and self._heap[0][2].has_backlog
        if not is_alone_behind_bulk and _LIGHT_FACTOR * (seat.share.usage() + 1) >= self._heaviest_usage:
            return False
        self.count(seat, 0)
        seat.is_overtaking = True
        seat.allowance = PIPELINE_REQUESTS_MIN
        self._light_until_ms = self._ticked_ms + _LIGHT_REMEMBERED_MS
        return True

    # Waiting.

    def wait(self, seat: Seat, resume: Resume, is_pipelined: bool = False, wait_ms_max: float = 0.0) -> None:
        """Call `resume(True)` when `seat` is admitted, or `resume(False)` after `wait_ms_max`, which is at most
        `COMMAND_WAIT_MS_MAX`, and is that by default."""
        if wait_ms_max:
            seat.deadline = self._scheduler.call_later(wait_ms_max, partial(self.refusals.add, seat))
            if seat.share.is_crowd:
                self._move(seat, seat.share.user, ShareKind.ORDINARY)
        if seat.presence.has_sent_and_closed():
            self._classify(seat, 0.0)
        seat.share.has_backlog = is_pipelined or bool(seat.share.waiting)
        self.note_busy()
        seat.waiting_since_ms = self._clock.monotonic_ms()
        seat.share.waiting[seat] = resume
        self._enqueue(seat.share)

    def cancel(self, seat: Seat) -> None:
        seat.share.waiting.pop(seat, None)
        self.refusals.due.pop(seat, None)
        if seat.deadline is not None:
            seat.deadline.cancel()
            seat.deadline = None

    def admit_waiting(self) -> None:
        """Resume waiting clients until the window is full."""
        while self._heap and self.in_flight < self.window:
            share = heappop(self._heap)[2]
            share.is_in_heap = False
            seat = next(reversed(share.waiting) if share.is_crowd else iter(share.waiting), None)
            if seat is None or (share.is_crowd and self._is_about_to_leave(seat)):
                continue  # The share queues again with its next client.
            try:
                self._end_wait(seat, True)
            finally:
                self._enqueue(share)

    def is_full(self) -> bool:
        """True while clients must wait."""
        return bool(self._heap)

    def seats(self) -> list[Seat]:
        return list(self._seats)

    def note_busy(self) -> None:
        """Start or continue adapting the window."""
        self._was_busy = True
        if not self._is_ticking:
            self._is_ticking = True
            self._ticked_ms = self._clock.monotonic_ms()
            self._turns = self._ended = 0
            self._scheduler.call_later(_TICK_MS, self._tick)
            for seat in self._seats:
                seat.share.started = seat.in_flight
                seat.share.earlier_usage = 0.0
                seat.began_ms = self._ticked_ms

    def _end_wait(self, seat: Seat, is_admitted: bool) -> None:
        resume = seat.share.waiting[seat]
        self.cancel(seat)
        resume(is_admitted)

    def _enqueue(self, share: Share) -> None:
        if share.waiting and not share.is_in_heap:
            share.is_in_heap = True
            self._arrivals += 1
            heappush(self._heap, (share.usage() / share.weight, self._arrivals, share))

    def _release_finished(self) -> None:
        finished = self._finished
        self._finished = []
        for seat in finished:
            self.count(seat, 0)
        self.admit_waiting()

    # Shares.

    def _move(self, seat: Seat, user: str, kind: ShareKind) -> None:
        """Give `seat` another share. If it waits, it becomes the last in line there."""
        resume = seat.share.waiting.pop(seat, None)
        if seat in self._seats:
            self._leave_share(seat)
        self._seats[seat] = None
        share = self._shares.get((user, kind)) or Share(user, kind)
        if user or kind is not ShareKind.ORDINARY:
            self._shares[user, kind] = share
        share.seat_count += 1
        seat.share = share
        if resume is not None:
            share.waiting[seat] = resume
            share.waiting.move_to_end(seat, not share.is_crowd)
            self._enqueue(share)

    def _leave_share(self, seat: Seat) -> None:
        share = seat.share
        share.seat_count -= 1
        if not share.seat_count:
            self._shares.pop((share.user, share.kind), None)

    def _classify(self, seat: Seat, waited_ms: float) -> None:
        """Move a client that has waited for `waited_ms` to the kind of share that it belongs in."""
        kind = ShareKind.ORDINARY
        if self._has_crowd(seat.share.user):
            if seat.presence.has_sent_and_closed():
                kind = ShareKind.SENT_AND_CLOSED
            elif self._belongs_to_crowd(seat, waited_ms):
                kind = ShareKind.CROWD
        if kind is not seat.share.kind:
            self._move(seat, seat.share.user, kind)

    def _has_crowd(self, user: str) -> bool:
        return self.is_peak and (not user or user in self._impatient_users)

    def _is_about_to_leave(self, seat: Seat) -> bool:
        patience_ms = self.departures.patience_ms
        left_ms = patience_ms - (self._clock.monotonic_ms() - seat.waiting_since_ms)
        return left_ms < min(patience_ms / 2, _LAST_MOMENTS_MS)

    def _belongs_to_crowd(self, seat: Seat, waited_ms: float) -> bool:
        """Decide during a peak whether a client that has waited for `waited_ms` is likely to give up."""
        patience_ms = self.departures.patience_ms
        if waited_ms > _OUTWAITED_FACTOR * patience_ms:
            seat.outwaited_ms = max(seat.outwaited_ms, waited_ms)
        if seat.deadline is not None or seat.outwaited_ms > patience_ms:
            return False
        return seat.share.is_crowd or not seat.has_had_turn or 2 * waited_ms > patience_ms

    # The periodic work of a busy node.

    def _tick(self) -> None:
        if not (self._was_busy or self.timeout_ms < inf or self._heap or self.in_flight > self.sizes.least):
            self._is_ticking = False
            self._heaviest_usage = 0.0
            self.window = self.sizes.initial
            self.departures.forget()
            self._missed_deadlines.forget()
            self._impatient_users.clear()
            return
        self._scheduler.call_later(_TICK_MS, self._tick)
        self.refusals.tick()
        self._was_busy = bool(self.refusals.due)
        self._ticks += 1
        now_ms = self._clock.monotonic_ms()
        self.is_peak = self.departures.tick(now_ms, self._turns)
        self.timeout_ms = self.departures.typical_wait_ms if self.is_peak else inf
        if self._missed_deadlines.tick(now_ms, self._turns):
            self.timeout_ms = min(self.timeout_ms, self._missed_deadlines.typical_wait_ms)
        self._decay_usage(now_ms)
        self._resize_window(now_ms)
        self._ticked_ms = now_ms
        self._ended = self._turns = self._prompt_turns = self._slow_turns = 0
        for seat in list(self._seats):
            self._review(seat, now_ms)
        for _, _, share in self._heap:
            share.is_in_heap = bool(share.waiting)
        self._heap = [(share.rank(now_ms), arrival, share) for _, arrival, share in self._heap if share.is_in_heap]
        heapify(self._heap)
        self.admit_waiting()

    def _review(self, seat: Seat, now_ms: float) -> None:
        if seat not in self._seats:
            return
        if seat.in_flight and self._ticks - seat.counted_at_tick > _STUCK_TICKS:
            self.count(seat, 0)
        if seat.is_closed:
            if not (seat.in_flight and self.is_peak):
                self.leave(seat)
            return
        waited_ms = now_ms - seat.waiting_since_ms if seat in seat.share.waiting else 0.0
        if waited_ms >= COMMAND_WAIT_MS_MAX:
            self._end_wait(seat, False)
        else:
            self._classify(seat, waited_ms)

    def _decay_usage(self, now_ms: float) -> None:
        usages: list[float] = []
        for share in dict.fromkeys([seat.share for seat in self._seats]):
            if share.started:
                usages.append(share.usage())
            share.earlier_usage = share.usage() * _USAGE_DECAY_PER_TICK
            share.started = 0
        self._heaviest_usage = max([self._heaviest_usage * _USAGE_DECAY_PER_TICK, *usages])
        if usages and _LIGHT_FACTOR * min(usages) < max(usages):
            self._light_until_ms = now_ms + _LIGHT_REMEMBERED_MS
        for kind in (ShareKind.CROWD, ShareKind.SENT_AND_CLOSED):
            joint = self._shares.get(("", kind))
            if joint is not None:  # It stands for many users, so it gets as much as all ordinary shares together.
                joint.weight = max(1, len(usages) - 1)

    def _resize_window(self, now_ms: float) -> None:
        has_timeouts = self.timeout_ms < inf
        per_ms = self._ended / max(_TICK_MS, now_ms - self._ticked_ms)
        # A small window of costly requests starts them in bursts, so one tick says little about the rate.
        self._per_ms += (_RATE_WEIGHT_AT_PEAK if has_timeouts else 1.0) * (per_ms - self._per_ms)
        has_light_share = now_ms < self._light_until_ms
        window = next_window(
            self.window, self._per_ms, self.timeout_ms, self._capacity.network_ms(), has_light_share, self.sizes
        )
        if self._prompt_turns > self._slow_turns:  # A fault delays only some requests. A smaller window would not help.
            window = max(window, self.window if has_timeouts else min(self.window, self.sizes.efficient))
        # Leave a quarter of the node's limit to peers.
        self.window = min(window, self._capacity.limit() * 3 // 4 + 1)

    def _time_turn(self, seat: Seat) -> None:
        now_ms = self._clock.monotonic_ms()
        if not seat.in_flight:
            seat.began_ms = now_ms
        elif now_ms - seat.began_ms > tolerated_delay_ms(self.timeout_ms):
            self._slow_turns += 1
        else:
            self._prompt_turns += 1
