"""Background tasks: the recurring work of a node, which `quorate tasks` lists. They are modelled on the background
workers of the Garage object store.

A task is a name and a *step*: a function or coroutine (`steps`) that does some work, and returns the milliseconds until
its next step, or None to stay idle until it is woken. To work in slices, keep a position and return 0.

- Steps of one task never overlap, and never run inside `wake` or `hurry`.
- A step that raises is retried with backoff. Errors other than `StorageError` are bugs, and also reach the event loop.
- A task that keeps returning the same period drifts onto a common beat, so that many share one wake-up of the process.
- After `stop`, no step begins or resumes, so a step need not check whether the store is still open.

The timeouts and retries of one request or connection are not tasks.
"""

import logging
from collections.abc import Callable, Coroutine
from functools import partial
from math import inf, remainder
from typing import Any, Literal

import msgspec

from quorate.base.errors import StorageError
from quorate.base.jobs import Jobs
from quorate.base.limits import TASK_ERROR_CHARACTERS_MAX, TASK_RETRY_MAX_MS, TASK_RETRY_MIN_MS
from quorate.base.ports import Cancellable, Clock, Scheduler
from quorate.base.steps import Wait, run

log = logging.getLogger(__name__)

BEAT_MS = 100
_DRIFT_FRACTION_MAX = 0.05

RunningStep = Coroutine[Any, Any, float | None]
TaskStep = Callable[[], RunningStep | float | None]
TaskState = Literal["running", "scheduled", "idle", "failing", "stopped"]


class TaskReport(msgspec.Struct, frozen=True):
    """The state of one background task, as `quorate tasks` shows it."""

    name: str
    state: TaskState
    progress: str
    steps: int
    errors: int
    last_error: str | None
    last_error_s_ago: float | None


class Task:
    """Runs the steps of one task. `Tasks.add` creates it."""

    def __init__(
        self, clock: Clock, scheduler: Scheduler, name: str, step: TaskStep, progress: Callable[[], str]
    ) -> None:
        self.name = name
        self._clock, self._scheduler = clock, scheduler
        self._step, self._describe_progress = step, progress
        self._phase: TaskState | Literal["new"] = "new"
        self._timer: Cancellable | None = None
        self.due_ms = 0.0
        self._last_delay_ms: float | None = None
        self._woken_ms = self._hurried_ms = inf
        """The delays requested by `wake` and `hurry` while a step was running, or before the task started."""
        self._backoff_ms = 0.0
        """The delay before the next retry. Zero unless the last step has failed."""
        self._has_new_error = False
        self._step_count = self._error_count = 0
        self._last_error: str | None = None
        self._last_error_ms = 0.0

    def start(self) -> None:
        if self._phase == "new":
            self._schedule_next_step(None)

    def stop(self) -> None:
        self._phase = "stopped"
        if self._timer is not None:
            self._timer.cancel()

    def wake(self, delay_ms: float = 0) -> None:
        """Schedule a step after `delay_ms`, unless the task has scheduled its next step itself."""
        if self._phase == "idle":
            self._schedule(delay_ms)
        elif self._phase != "scheduled":
            self._woken_ms = min(self._woken_ms, delay_ms)

    def hurry(self, delay_ms: float = 0) -> None:
        """Like `wake`, but also bring forward a step that is scheduled for later. A failing task keeps its backoff."""
        if self._phase == "idle":
            self._schedule(delay_ms)
        elif self._phase != "scheduled":
            self._hurried_ms = min(self._hurried_ms, delay_ms)
        elif self._timer is not None and not self._backoff_ms and self._clock.monotonic_ms() + delay_ms < self.due_ms:
            self._timer.cancel()
            self._schedule(delay_ms)

    def record_error(self, error: Exception, subject: str = "") -> None:
        """Record an error that the task has caught in order to continue. Its step counts as failed, and is retried."""
        text = ": ".join(filter(None, [subject, type(error).__name__, str(error)]))
        text = text.encode(errors="backslashreplace").decode()[:TASK_ERROR_CHARACTERS_MAX]
        if text != self._last_error or not (self._backoff_ms or self._has_new_error):
            log.error("background task %s has failed: %s", self.name, text)
        self._last_error, self._last_error_ms, self._has_new_error = text, self._clock.monotonic_ms(), True
        self._error_count += 1
        self.wake()

    @property
    def state(self) -> TaskState:
        if self._phase != "stopped" and (self._backoff_ms or self._has_new_error):
            return "failing"
        return "idle" if self._phase == "new" else self._phase

    def report(self) -> TaskReport:
        progress = "" if self._phase == "idle" else self._describe_progress()
        age_s = round((self._clock.monotonic_ms() - self._last_error_ms) / 1000, 1) if self._error_count else None
        return TaskReport(self.name, self.state, progress, self._step_count, self._error_count, self._last_error, age_s)

    def _schedule(self, delay_ms: float) -> None:
        self._phase, self.due_ms = "scheduled", self._clock.monotonic_ms() + delay_ms
        if delay_ms > 0:
            self._timer = self._scheduler.call_later(delay_ms, self._begin_step)
        else:
            self._timer = None
            self._scheduler.call_soon(self._begin_step)

    def _begin_step(self) -> None:
        if self._phase != "scheduled":
            return
        self._phase, self._timer = "running", None
        try:
            outcome = self._step()
        except Exception as error:
            self._fail_step(error)
            return
        if outcome is None or isinstance(outcome, (int, float)):
            self._end_step(outcome)
        else:
            run(self._await_step(outcome))

    async def _await_step(self, step: RunningStep) -> None:
        """Run the coroutine `step` to its end. Abandon it if the task stops, or if starting one of its waits raises."""

        def start(wait: Wait[Any], resume: Callable[[Any], None]) -> None:
            try:
                wait.start(resume)
            except Exception as error:
                step.close()
                self._fail_step(error)

        number, value = self._step_count, None
        try:
            while self._phase == "running" and self._step_count == number:
                value = await Wait(partial(start, step.send(value)))
            step.close()
        except StopIteration as end:
            self._end_step(end.value)
        except Exception as error:
            self._fail_step(error)

    def _fail_step(self, error: Exception) -> None:
        self.record_error(error)
        self._end_step(None)
        if not isinstance(error, StorageError):
            # Raise the error in a separate callback, so that it is not attributed to the code that resumed the step.
            self._scheduler.call_soon(partial(_raise, error))

    def _end_step(self, delay_ms: float | None) -> None:
        self._step_count += 1
        has_failed, self._has_new_error = self._has_new_error, False
        self._backoff_ms = min(2 * self._backoff_ms or TASK_RETRY_MIN_MS, TASK_RETRY_MAX_MS) if has_failed else 0
        is_periodic = delay_ms == self._last_delay_ms
        self._last_delay_ms = delay_ms
        if is_periodic and delay_ms:
            delay_ms = _towards_beat(self._clock.monotonic_ms(), delay_ms)
        if self._phase != "stopped":
            self._schedule_next_step(0 if has_failed and delay_ms is None else delay_ms)

    def _schedule_next_step(self, delay_ms: float | None) -> None:
        delay_ms = min(self._woken_ms if delay_ms is None else delay_ms, self._hurried_ms)
        self._phase, self._woken_ms, self._hurried_ms = "idle", inf, inf
        if delay_ms < inf:
            self._schedule(max(delay_ms, self._backoff_ms))


def _towards_beat(now_ms: float, period_ms: float) -> float:
    """Stretch or shrink a period a little. Steps 100 ms apart that begin at 112 go on at 207, 302, 400 and 500."""
    beat_ms = BEAT_MS / 2 if period_ms % BEAT_MS else BEAT_MS
    if period_ms % beat_ms:
        return period_ms
    drift_ms_max = _DRIFT_FRACTION_MAX * period_ms
    return period_ms - max(-drift_ms_max, min(remainder(now_ms, beat_ms), drift_ms_max))


def _raise(error: Exception) -> None:
    raise error


class Tasks:
    """A group of background tasks that start and stop together."""

    def __init__(self, clock: Clock, scheduler: Scheduler) -> None:
        self._clock, self._scheduler = clock, scheduler
        self._tasks_by_name: dict[str, Task] = {}
        self._started = self.stopped = False
        self.jobs = Jobs(clock)

    def __getitem__(self, name: str) -> Task:
        return self._tasks_by_name[name]

    def add(self, name: str, step: TaskStep, first_ms: float | None = None, progress: Callable[[], str] = str) -> Task:
        """Add a task whose first step runs `first_ms` after the start, or else when it is woken.

        `progress()` returns a few words for operators. It must be quick, and must not read the disk.
        """
        assert name not in self._tasks_by_name, f"two tasks are named {name}"
        task = self._tasks_by_name[name] = Task(self._clock, self._scheduler, name, step, progress)
        if first_ms is not None:
            task.wake(first_ms)
        if self.stopped:
            task.stop()
        elif self._started:
            task.start()
        return task

    def include(self, other: Tasks) -> None:
        """Add the current tasks of `other` to this group, so that they are reported and stopped with it."""
        self._tasks_by_name.update(other._tasks_by_name)

    def start(self) -> None:
        self._started = True
        for task in self._tasks_by_name.values():
            task.start()

    def stop(self) -> None:
        self.stopped = True
        for task in self._tasks_by_name.values():
            task.stop()

    def report(self) -> list[TaskReport]:
        return [self._tasks_by_name[name].report() for name in sorted(self._tasks_by_name)]
