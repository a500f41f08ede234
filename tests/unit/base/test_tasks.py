"""Background tasks: when their steps run, and what happens after an error or a stop."""

from itertools import pairwise

import pytest

from quorate.base.errors import StorageError
from quorate.base.limits import TASK_ERROR_CHARACTERS_MAX
from quorate.base.steps import Wait
from quorate.base.tasks import Tasks
from tests.support.clusters.small_machine import Ports, World


@pytest.fixture
def world():
    return World()


@pytest.fixture
def tasks(world):
    ports = Ports(world)
    tasks = Tasks(ports, ports)
    tasks.start()
    return tasks


def sleep(world, delay_ms):
    return Wait(lambda resume: world.at(delay_ms, lambda: resume(None)))


def test_each_task_step_chooses_when_the_next_one_runs(world, tasks):
    times, delays = [], iter([30, 0, None])
    task = tasks.add("t", lambda: times.append(round(world.now_ms)) or next(delays), 10)
    world.run(1_000)
    assert (times, task.state) == ([10, 40, 40], "idle")


def test_periodic_tasks_keep_their_rates_and_come_to_share_their_wake_ups(world, tasks):
    times = {50: [], 100: [], 500: [], 1_000: []}
    for period_ms, first_ms in zip(times, [7, 43, 161, 88], strict=True):
        tasks.add(f"t{period_ms}", lambda ms=period_ms: times[ms].append(round(world.now_ms)) or ms, first_ms)
    world.run(5_000)
    for period_ms, own in times.items():
        assert all(abs(later - earlier - period_ms) <= 0.06 * period_ms for earlier, later in pairwise(own))
    assert len({time for own in times.values() for time in own if 3_000 < time <= 4_000}) == 20


def test_no_task_step_runs_before_the_task_is_started(world):
    tasks = Tasks(Ports(world), Ports(world))
    task = tasks.add("t", lambda: None, 0)
    world.run(10)
    assert task.report().steps == 0
    tasks.start()
    world.run(10)
    assert task.report().steps == 1


@pytest.mark.parametrize(
    ("call", "at_ms", "delay_ms", "expected"),
    [
        ("wake", 5, None, [0, 10]),
        ("wake", 5, 100, [0, 110]),
        ("wake", 50, None, [0, 50]),
        ("wake", 50, 100, [0, 110]),
        ("hurry", 5, 90, [0, 10, 110]),
        ("hurry", 50, 100, [0, 50]),
    ],
)
def test_wakeups_of_a_task_are_neither_lost_nor_run_concurrently(world, tasks, call, at_ms, delay_ms, expected):
    times = []

    async def step():
        times.append(round(world.now_ms))
        await sleep(world, 10)
        return delay_ms

    world.at(at_ms, getattr(tasks.add("t", step, 0), call))
    world.run(150)
    assert times == expected


def test_a_failing_step_is_retried_with_bounded_backoff(world, tasks, caplog):
    times = []

    def step():
        times.append(round(world.now_ms))
        if len(times) < 9:
            raise StorageError("bad block " * 100)

    task = tasks.add("t", step, 0)
    world.run(1_000)
    task.hurry()
    assert task.state == "failing"
    world.run(60_000)
    assert [after - before for before, after in pairwise(times)] == [250, 500, 1000, 2000, 4000, 8000, 10_000, 10_000]
    report = task.report()
    assert (report.state, report.errors, len(report.last_error)) == ("idle", 8, TASK_ERROR_CHARACTERS_MAX)
    assert len(caplog.records) == 1


@pytest.mark.parametrize("inside_wait", [False, True])
def test_an_exception_in_a_task_reaches_the_event_loop_and_the_task_continues(world, tasks, inside_wait):
    divisors = iter([0, 1])

    async def step():
        await sleep(world, 1)
        if inside_wait:
            await Wait(lambda resume: resume(1 / next(divisors)))
        else:
            await sleep(world, 1 / next(divisors))

    task = tasks.add("t", step, 0)
    with pytest.raises(ZeroDivisionError):
        world.run(100)
    world.run(1_000)
    assert (task.state, task.report().steps, task.report().errors) == ("idle", 2, 1)


def test_no_task_step_begins_or_resumes_after_the_task_is_stopped(world, tasks):
    events = []

    async def step():
        events.append("began")
        await sleep(world, 10)
        events.append("resumed")

    tasks.add("running", step, 0)
    world.run(5)
    tasks.add("scheduled", step, 0)
    tasks.stop()
    tasks.add("late", step, 0).wake()
    world.run(100)
    assert events == ["began"]
    assert {one.state for one in tasks.report()} == {"stopped"}
