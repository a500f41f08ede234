"""The table of requests in flight, and the single timer wheel that they share.

Each operation gets a request id, which its messages carry and its replies repeat. Each slot of the wheel lists the ids
that are due at that tick. Finishing an operation only removes it from the table, and its id in the wheel is skipped
later. So a request needs no timer of its own, which saves 0.8 µs. A reminder can be one tick late. It is early only if
it is set while a tick is overdue, as after a stall.

If an operation raises an exception, the others still run, and the exception is raised afterwards.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Protocol

from quorate.base.ports import Clock, Rng, Scheduler

TICK_MS: Final = 10.0
STALL_TICKS: Final = 15
"""If the timer fires more than this many ticks late, the node counts as having stalled."""
AGED_TICKS: Final = 2
"""`RequestTable.aged_operations` yields the operations that have been open for this many ticks. Most finish sooner."""
LATE_TICKS_MAX: Final = 256
"""How many late ticks are remembered."""
BLOCK_MASK: Final = 127
"""A mask for the low bits in which the request ids of one `IdBlock` differ."""


class Operation(Protocol):
    """A request in flight that waits for replies or for a timer."""

    @property
    def reply_kinds(self) -> tuple[type, ...]:
        """The reply types that the operation accepts. A peer that sends another type is disconnected."""

    def on_time(self) -> None:
        """Called when the delay given to `RequestTable.open` or `remind` has passed."""

    def on_disconnected(self, member: int) -> None:
        """Called when the connection to `member` ends. Unanswered requests to it may be lost."""

    def owed(self) -> Iterable[tuple[int, float]]:
        """Return (member, time sent) for each unanswered request. It is called only after `AGED_TICKS` have passed."""

    def on_silent(self, member: int) -> None:
        """Called when `member` has stopped responding, so that the operation can ask another replica."""


class IdBlock:
    """An operation that owns a block of request ids, and receives the replies to all of them.

    The block is the operation's own id, a multiple of `BLOCK_MASK` + 1, and the `BLOCK_MASK` ids that follow.
    """


class RequestTable:
    """The operations in flight by request id, and their timer wheel.

    If the event loop was blocked for over `STALL_TICKS`, `on_stall(now_ms)` is called before the overdue reminders.
    `on_tick(now_ms, late_ms)` is called after each tick's reminders; `late_ms` is how late the timer fired.
    """

    def __init__(
        self,
        clock: Clock,
        scheduler: Scheduler,
        rng: Rng,
        on_stall: Callable[[float], None],
        on_tick: Callable[[float, float], None],
    ) -> None:
        self._clock = clock
        self._on_stall = on_stall
        self._on_tick = on_tick
        self._scheduler = scheduler
        self.pending: dict[int, Operation] = {}
        self._ids_by_due_tick: dict[int, list[int]] = {}
        # Start the ids at a random number, so that a late reply from before a restart matches no new request.
        self._next_id = rng.below(1 << 48)
        self._round_robin_counter = 0
        self._current_tick = 0
        self._started_ms = 0.0
        self._is_timer_running = False
        self._next_tick_ms = 0.0
        self._recent_ids: deque[int] = deque(maxlen=AGED_TICKS)
        """The highest request id at each of the last few ticks, oldest first."""
        self._late_ticks: deque[tuple[float, float]] = deque(maxlen=LATE_TICKS_MAX)
        """When each late tick was due, and when it came. Newest first."""

    def open(self, operation: Operation, remind_ms: float) -> int:
        """Add `operation`, and return its request id. Its `on_time` is called after `remind_ms`."""
        number = self.add(operation)
        self.remind(number, remind_ms)
        return number

    def add(self, operation: Operation) -> int:
        """Add `operation`, and return its request id. Unlike `open`, this sets no timer."""
        self._next_id = number = self._next_id + 1
        self.pending[number] = operation
        return number

    def add_block(self, operation: Operation) -> int:
        """Like `add`, but reserve a whole block of request ids for the operation (`IdBlock`)."""
        self._next_id |= BLOCK_MASK
        number = self.add(operation)
        self._next_id |= BLOCK_MASK
        return number

    def operations(self, numbers: list[int]) -> Iterator[Operation]:
        """Yield the operations among `numbers` that are still open. The table may change during the iteration."""
        for number in numbers:
            operation = self.pending.get(number)
            if operation is not None:
                yield operation

    def next_rotation(self) -> int:
        """Return the next value of a counter that callers use to choose replicas round-robin.

        Request ids would not work for this: if each get uses two ids, `id % 2` always chooses the same replica.
        """
        self._round_robin_counter += 1
        return self._round_robin_counter

    def remind(self, number: int, delay_ms: float) -> None:
        """Call `on_time` of operation `number` after `delay_ms`, if it is still open."""
        self.slot(delay_ms).append(number)

    def slot(self, delay_ms: float) -> list[int]:
        """Return the timer wheel's list of the ids that are due after `delay_ms`.

        The caller may append ids to the list until the timer has handled the list's last id.
        """
        if not self._is_timer_running:
            self._is_timer_running = True
            self._started_ms = self._clock.monotonic_ms()
            self._current_tick = 0
            self._schedule_tick(self._started_ms)
        due = self._current_tick + math.ceil(delay_ms / TICK_MS) + 1
        slot = self._ids_by_due_tick.get(due)
        if slot is None:
            slot = self._ids_by_due_tick[due] = []
        return slot

    def close(self, number: int) -> None:
        if number in self.pending:  # In compiled code, this is twice as fast as `pop`.
            del self.pending[number]

    def on_disconnected(self, member: int, numbers: list[int] | None = None) -> None:
        """Tell the operations with the ids `numbers` (by default, all operations) that `member` has disconnected."""
        failure: Exception | None = None
        for operation in self.operations(list(self.pending) if numbers is None else numbers):
            try:
                operation.on_disconnected(member)
            except Exception as error:
                failure = error
        if failure is not None:
            raise failure

    def aged_operations(self) -> Iterator[Operation]:
        """Yield the operations open for `AGED_TICKS`, oldest first. The table must not change while iterating."""
        recent_ids = self._recent_ids
        if len(recent_ids) < AGED_TICKS:
            return
        for number, operation in self.pending.items():
            if number > recent_ids[0]:
                return
            yield operation

    def stalled_ms(self, from_ms: float, to_ms: float) -> float:
        """Return for how long the event loop has kept the timer waiting between two recent times."""
        stalled_ms = 0.0
        if self._is_timer_running and self._clock.monotonic_ms() - self._next_tick_ms > TICK_MS / 2:
            stalled_ms = max(0.0, to_ms - max(from_ms, self._next_tick_ms))
        for due_ms, came_ms in self._late_ticks:
            if came_ms <= from_ms:
                break
            if due_ms < self._next_tick_ms:  # Otherwise this tick is still running, and has been counted above.
                stalled_ms += max(0.0, min(to_ms, came_ms) - max(from_ms, due_ms))
        return stalled_ms

    def _schedule_tick(self, now_ms: float) -> None:
        self._next_tick_ms = now_ms + TICK_MS
        self._scheduler.call_later(TICK_MS, self._run_due_timers)

    def _run_due_timers(self) -> None:
        now_ms = self._clock.monotonic_ms()
        now = int((now_ms - self._started_ms) / TICK_MS)
        if now_ms - self._next_tick_ms > TICK_MS / 2:
            self._late_ticks.appendleft((self._next_tick_ms, now_ms))
        if now - self._current_tick > STALL_TICKS:
            self._on_stall(now_ms)
        failure: Exception | None = None
        while self._current_tick < now:
            self._current_tick += 1
            for number in self._ids_by_due_tick.pop(self._current_tick, ()):
                operation = self.pending.get(number)
                if operation is not None:
                    try:
                        operation.on_time()
                    except Exception as error:
                        failure = error
        try:
            self._on_tick(now_ms, now_ms - self._next_tick_ms)
        finally:
            self._recent_ids.append(self._next_id)
            if self.pending:
                self._schedule_tick(now_ms)
            else:
                self._ids_by_due_tick.clear()
                self._is_timer_running = False
        if failure is not None:
            raise failure
