"""The system's runtime adapters keep the ports' contract, on asyncio's loop and on uvloop's.

No test measures how long something took; they compare orders, and deadlines with the clock.
"""

import asyncio
import time
from collections.abc import Callable, Iterator
from functools import partial

import pytest
import uvloop

from quorate.adapters.runtime import system
from quorate.adapters.runtime.system import LoopScheduler, SystemClock, SystemRng
from quorate.base.ports import Cancellable

LOOP_FACTORIES: dict[str, Callable[[], asyncio.AbstractEventLoop]] = {
    "asyncio": asyncio.new_event_loop,
    "uvloop": uvloop.new_event_loop,
}


class LoopRunner:
    """An event loop with a scheduler, and a record of the callbacks that have run."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.scheduler = LoopScheduler(loop)
        self.timers_to_cancel: list[Cancellable] = []
        self.notes: list[object] = []
        self.failures: list[dict[str, object]] = []
        loop.set_exception_handler(lambda _, context: self.failures.append(context))

    def note(self, what: object) -> Callable[[], None]:
        return lambda: self.notes.append(what)

    def run_until_noted(self, what: object) -> None:
        """Run the loop until `what` is recorded. The check uses a loop timer that runs after all others."""

        def look() -> None:
            if what in self.notes:
                self.loop.stop()
            else:
                self.loop.call_later(0.001, look)

        guard = self.loop.call_later(20, self.loop.stop)
        look()
        self.loop.run_forever()
        guard.cancel()
        assert what in self.notes


def freeze_scheduler_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stop the scheduler's clock (not the loop's) until `monkeypatch.undo`."""
    now = time.monotonic()
    monkeypatch.setattr(system, "monotonic", lambda: now)


@pytest.fixture(params=list(LOOP_FACTORIES))
def turns(request: pytest.FixtureRequest) -> Iterator[LoopRunner]:
    """A scheduler on a new event loop. The test runs once on asyncio and once on uvloop."""
    loop = LOOP_FACTORIES[request.param]()
    yield LoopRunner(loop)
    loop.close()


def test_the_runtime_clocks_agree_with_the_system_clocks() -> None:
    clock = SystemClock()
    before, wall, after = time.time(), clock.wall_ms(), time.time()
    assert isinstance(wall, int)
    assert before * 1000 - 1 <= wall <= after * 1000
    readings = [clock.monotonic_ms() for _ in range(1000)]
    assert readings == sorted(readings)
    assert time.monotonic() * 1000 >= readings[-1] > 0


def test_random_numbers_stay_in_their_range_and_vary() -> None:
    rng = SystemRng()
    assert all(0.0 <= rng.random() < 1.0 for _ in range(1000))
    assert {rng.below(4) for _ in range(1000)} == {0, 1, 2, 3}
    assert rng.below(1) == 0
    assert [len(rng.token_bytes(size)) for size in (0, 1, 32)] == [0, 1, 32]
    assert rng.token_bytes(16) != rng.token_bytes(16)
    assert [SystemRng().random() for _ in range(3)] != [SystemRng().random() for _ in range(3)]


def test_call_soon_runs_callbacks_later_and_in_order(turns: LoopRunner) -> None:
    for number in range(5):
        turns.scheduler.call_soon(turns.note(number))
    assert turns.notes == []
    turns.run_until_noted(4)
    assert turns.notes == [0, 1, 2, 3, 4]


def test_timers_run_in_the_order_of_their_deadlines(turns: LoopRunner, monkeypatch: pytest.MonkeyPatch) -> None:
    freeze_scheduler_clock(monkeypatch)
    for delay_ms in (30, 10, 20, 0, 5):
        turns.scheduler.call_later(delay_ms, turns.note(delay_ms))
    monkeypatch.undo()
    assert turns.notes == []
    turns.run_until_noted(30)
    assert turns.notes == [0, 5, 10, 20, 30]


def test_timers_with_equal_deadlines_run_in_the_order_of_their_creation(
    turns: LoopRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    """There are enough timers that a heap which compares only deadlines would reorder them."""
    freeze_scheduler_clock(monkeypatch)
    for number in range(200):
        turns.scheduler.call_later(2, turns.note(number))
    monkeypatch.undo()
    turns.run_until_noted(199)
    assert turns.notes == list(range(200))


def test_no_timer_runs_before_its_deadline(turns: LoopRunner) -> None:
    """This also holds for a timer that is set late in a long iteration, when the loop's cached clock is behind."""
    early: list[float] = []

    def begin() -> None:
        busy_until = time.monotonic() + 0.03
        while time.monotonic() < busy_until:
            pass
        for delay_ms in (0.4, 1.0, 3.7, 12.0):
            deadline = time.monotonic() + delay_ms / 1000
            turns.scheduler.call_later(delay_ms, lambda deadline=deadline: early.append(time.monotonic() - deadline))  # type: ignore[misc]
        turns.scheduler.call_later(13, turns.note("end"))

    turns.scheduler.call_soon(begin)
    turns.run_until_noted("end")
    assert len(early) == 4
    assert min(early) >= 0


def test_a_cancelled_timer_does_not_run(turns: LoopRunner) -> None:
    first = turns.scheduler.call_later(1, turns.note("cancelled"))
    turns.scheduler.call_later(5, turns.note("kept"))
    first.cancel()
    first.cancel()
    assert turns.scheduler.pending() == 1
    turns.run_until_noted("kept")
    assert turns.notes == ["kept"]
    assert turns.scheduler.pending() == 0


def test_timers_that_are_due_together_can_cancel_each_other(turns: LoopRunner, monkeypatch: pytest.MonkeyPatch) -> None:
    freeze_scheduler_clock(monkeypatch)
    turns.scheduler.call_later(1, lambda: [timer.cancel() for timer in turns.timers_to_cancel])
    turns.timers_to_cancel = [turns.scheduler.call_later(1, turns.note("cancelled")) for _ in range(3)]
    monkeypatch.undo()
    turns.scheduler.call_later(3, turns.note("end"))
    turns.run_until_noted("end")
    assert turns.notes == ["end"]
    assert turns.scheduler.pending() == 0


def test_cancelled_timers_do_not_pile_up(turns: LoopRunner) -> None:
    for _ in range(10_000):
        turns.scheduler.call_later(60_000, turns.note("never")).cancel()
    kept = turns.scheduler.call_later(60_000, turns.note("never"))
    assert turns.scheduler.pending() == 1
    assert len(turns.scheduler._timers) < 200
    kept.cancel()


def test_a_timer_that_reschedules_itself_does_not_block_the_loop(
    turns: LoopRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The timer yields even if the clock has not moved, so that its next deadline is already due."""

    def renew() -> None:
        turns.notes.append("renewed")
        if len(turns.notes) < 100:
            turns.scheduler.call_later(0, renew)

    freeze_scheduler_clock(monkeypatch)
    turns.scheduler.call_later(0, renew)
    turns.scheduler._on_wake_up()
    assert turns.notes == ["renewed"]
    monkeypatch.undo()
    turns.loop.call_later(0.001, turns.note("others run"))
    turns.run_until_noted("others run")


def test_a_negative_delay_counts_as_zero(turns: LoopRunner) -> None:
    turns.scheduler.call_later(-1000, turns.note("ran"))
    assert turns.notes == []
    turns.run_until_noted("ran")


def test_a_failing_callback_is_reported_and_the_others_run(turns: LoopRunner, monkeypatch: pytest.MonkeyPatch) -> None:
    freeze_scheduler_clock(monkeypatch)
    turns.scheduler.call_later(1, turns.note("first"))
    turns.scheduler.call_later(1, {}.popitem)
    turns.scheduler.call_later(1, turns.note("last"))
    monkeypatch.undo()
    turns.run_until_noted("last")
    assert turns.notes == ["first", "last"]
    assert [type(failure["exception"]) for failure in turns.failures] == [KeyError]


def test_a_timer_with_a_short_delay_runs_before_one_set_earlier_with_a_long_delay(turns: LoopRunner) -> None:
    turns.scheduler.call_later(60_000, turns.note("never"))
    turns.scheduler.call_later(1, turns.note("soon"))
    turns.run_until_noted("soon")
    assert turns.notes == ["soon"]
    assert turns.scheduler.pending() == 1


def test_call_last_runs_after_the_other_work_of_the_same_loop_iteration(turns: LoopRunner) -> None:
    scheduler = turns.scheduler

    def work() -> None:
        turns.loop.call_soon(turns.note("next iteration"))
        scheduler.call_last(flush)

    def flush() -> None:
        turns.notes.append("flush")
        scheduler.call_last(turns.note("flush of a flush"))

    scheduler.call_last(turns.note("earlier flush"))
    scheduler.call_soon(work)
    scheduler.call_soon(turns.note("other work"))
    turns.run_until_noted("flush of a flush")
    assert turns.notes == ["other work", "earlier flush", "flush", "next iteration", "flush of a flush"]


def test_no_callback_runs_after_the_scheduler_is_closed(turns: LoopRunner, monkeypatch: pytest.MonkeyPatch) -> None:
    """This covers callbacks scheduled before and after the close, and those that threads deliver."""
    freeze_scheduler_clock(monkeypatch)
    scheduler = turns.scheduler
    ways = (scheduler.call_soon, scheduler.call_last, scheduler.deliver, partial(scheduler.call_later, 0))
    for schedule in ways:
        schedule(turns.note("scheduled before"))
    scheduler.close()
    for schedule in ways:
        schedule(turns.note("scheduled after"))
    monkeypatch.undo()
    scheduler.call_later(0, turns.note("scheduled after")).cancel()
    assert scheduler.pending() == 0
    turns.loop.call_later(0.01, turns.note("end"))
    turns.run_until_noted("end")
    assert turns.notes == ["end"]


def test_a_callback_that_closes_the_scheduler_cancels_the_others_of_the_same_loop_iteration(
    turns: LoopRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    freeze_scheduler_clock(monkeypatch)
    turns.scheduler.call_later(1, turns.scheduler.close)
    turns.scheduler.call_later(1, turns.note("timer"))
    turns.scheduler._on_wake_up()
    other = LoopScheduler(turns.loop)
    other.call_soon(other.close)
    other.call_soon(turns.note("soon"))
    monkeypatch.undo()
    turns.loop.call_later(0.01, turns.note("end"))
    turns.run_until_noted("end")
    assert turns.notes == ["end"]
