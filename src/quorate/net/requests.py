"""The requests in flight, and the one timer that all of them share.

An operation is opened under a number that its messages carry, and looked up by that number when a reply comes. Time
is kept in ticks of a wheel: each tick holds the numbers that want to be looked at then. Completing an operation only
removes it from the table; its number in the wheel finds nothing and is dropped. So a request costs no timer and no
cancellation, and an operation may be late by one tick, never early. One that raises an error holds up no other: the
error comes out when all have had their turn.

Rejected: a loop timer for each request (0.8 µs more, and a heap that grows with cancelled entries).
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Protocol

from quorate.base.ports import Clock, Rng, Scheduler

TICK_MS: Final = 10.0
STALL_TICKS: Final = 15
"""A turn of the wheel that skips more ticks was held up by a stall of this node."""
AGED_TURNS: Final = 2
"""Operations that were open so many turns ago are no longer young: most are answered by then."""


class Operation(Protocol):
    """Something in flight that messages and time act upon."""

    @property
    def reply_kinds(self) -> tuple[type, ...]:
        """The types of the replies that it waits for. Another one costs its sender the connection."""
        ...

    def on_time(self) -> None:
        """The moment asked for with `RequestTable.remind` has come."""
        ...

    def on_disconnected(self, member: int) -> None:
        """What was sent to `member` and not yet answered may be lost."""
        ...

    def owed(self) -> Iterable[tuple[int, float]]:
        """(member that owes this operation an answer, when it was asked); only asked for when no longer young."""
        ...

    def on_silent(self, member: int) -> None:
        """`member` says nothing at all: ask somebody else if that is worth it."""
        ...


def _nothing(now_ms: float, late_ms: float) -> None:
    pass


class RequestTable:
    """Number → operation, and the wheel.

    `on_stall(now_ms)` is called before any reminder that a stall made late, `on_turn(now_ms, late_ms)` after the
    reminders of each turn, which came `late_ms` after its time.
    """

    __slots__ = (
        "_clock",
        "_due_ms",
        "_marks",
        "_next_id",
        "_on_stall",
        "_on_turn",
        "_running",
        "_scheduler",
        "_started_ms",
        "_tick",
        "_turns",
        "_wheel",
        "pending",
    )

    def __init__(
        self,
        clock: Clock,
        scheduler: Scheduler,
        rng: Rng,
        on_stall: Callable[[float], None],
        on_turn: Callable[[float, float], None] = _nothing,
    ) -> None:
        self._clock = clock
        self._on_stall = on_stall
        self._on_turn = on_turn
        self._scheduler = scheduler
        self.pending: dict[int, Operation] = {}
        self._wheel: dict[int, list[int]] = {}
        # From a random number: a reply to a process that was killed must mean nothing to its next incarnation.
        self._next_id = rng.below(1 << 48)
        self._turns = 0
        self._tick = 0
        self._started_ms = 0.0
        self._running = False
        self._due_ms = 0.0
        self._marks: deque[int] = deque(maxlen=AGED_TURNS)
        """The latest number at each of the last turns, oldest first."""

    def open(self, operation: Operation, remind_ms: float) -> int:
        """Number `operation`, and call its `on_time` after `remind_ms`."""
        self._next_id = number = self._next_id + 1
        self.pending[number] = operation
        self.remind(number, remind_ms)
        return number

    def open_batch(self, batch: Operation, count: int, remind_ms: float) -> int:
        """As `open`, and give `batch` the next `count` numbers as well, with the same reminder."""
        number = self.open(batch, remind_ms)
        slot = self._slot(remind_ms)
        for _ in range(count):
            self._next_id = following = self._next_id + 1
            self.pending[following] = batch
            slot.append(following)
        return number

    def operations(self, numbers: list[int]) -> Iterator[Operation]:
        """Those of `numbers` that are open. Each is looked up only when it is needed, so the table may change."""
        for number in numbers:
            operation = self.pending.get(number)
            if operation is not None:
                yield operation

    def next_turn(self) -> int:
        """A number that goes round: what spreads reads over replicas.

        Not a request number: a get takes one of those as well, so that of two replicas it would always ask the same.
        """
        self._turns += 1
        return self._turns

    def remind(self, number: int, delay_ms: float) -> None:
        """Call `on_time` of operation `number` after `delay_ms`, if it is still open."""
        self._slot(delay_ms).append(number)

    def _slot(self, delay_ms: float) -> list[int]:
        if not self._running:
            self._running = True
            self._started_ms = self._clock.monotonic_ms()
            self._tick = 0
            self._turn_later(self._started_ms)
        due = self._tick + math.ceil(delay_ms / TICK_MS) + 1
        slot = self._wheel.get(due)
        if slot is None:
            slot = self._wheel[due] = []
        return slot

    def close(self, number: int) -> None:
        self.pending.pop(number, None)

    def on_disconnected(self, member: int) -> None:
        failure: Exception | None = None
        for operation in self.operations(list(self.pending)):
            try:
                operation.on_disconnected(member)
            except Exception as error:
                failure = error
        if failure is not None:
            raise failure

    def aged(self) -> Iterator[Operation]:
        """The operations that are no longer young, oldest first. The table must not change meanwhile."""
        marks = self._marks
        if len(marks) < AGED_TURNS:
            return
        for number, operation in self.pending.items():
            if number > marks[0]:
                return
            yield operation

    def _turn_later(self, now_ms: float) -> None:
        self._due_ms = now_ms + TICK_MS
        self._scheduler.call_later(TICK_MS, self._turn)

    def _turn(self) -> None:
        now_ms = self._clock.monotonic_ms()
        now = int((now_ms - self._started_ms) / TICK_MS)
        if now - self._tick > STALL_TICKS:
            self._on_stall(now_ms)
        failure: Exception | None = None
        while self._tick < now:
            self._tick += 1
            for number in self._wheel.pop(self._tick, ()):
                operation = self.pending.get(number)
                if operation is not None:
                    try:
                        operation.on_time()
                    except Exception as error:
                        failure = error
        try:
            self._on_turn(now_ms, now_ms - self._due_ms)
        finally:
            self._marks.append(self._next_id)
            if self.pending:
                self._turn_later(now_ms)
            else:
                self._wheel.clear()
                self._running = False
        if failure is not None:
            raise failure
