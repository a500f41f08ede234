"""A pool of worker processes with a chosen hash seed.

Invariants:
- Results arrive in the order of the tasks. Each worker runs at most a few tasks ahead.
- If a process dies or exceeds the time limit, only its task is lost, and the process is replaced.
- `close` ends all processes immediately, even during a task. Workers themselves ignore Ctrl-C.

Rejected: `ProcessPoolExecutor`. It cannot cancel a running task, one dead process breaks the whole pool, and its
processes inherit this one's hash seed.
"""

import gc
import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection, wait
from typing import cast

from quorate._process import start_child
from quorate.base.errors import QuorateError

TASKS_AHEAD_PER_JOB = 3
JOIN_TIMEOUT_S = 10.0
LOST_IN_A_ROW_MAX = 8
"""After this many workers in a row have died, the pool gives up."""
HASH_SEED_VARIABLE = "PYTHONHASHSEED"


class WorkerLost(QuorateError):
    """A worker process ended during its task. The message says how."""


class _Worker:
    """One worker process, and its current task if it has one."""

    def __init__[Result, Task](self, function: Callable[[Task], Result]) -> None:
        context = multiprocessing.get_context("spawn")
        self.connection, theirs = context.Pipe()
        self.process = context.Process(target=_serve, args=(theirs, function), daemon=True)
        start_child(self.process)
        theirs.close()
        self.ticket: tuple[int, int] | None = None
        """Identifies the current task as (number of the `results` call, index of the task). None if idle."""
        self.deadline_s = 0.0

    def end(self) -> None:
        self.process.kill()
        self.process.join(JOIN_TIMEOUT_S)
        self.connection.close()


class Workers[Task, Result]:
    """Applies a module-level `function` to tasks in up to `jobs` processes, which start on demand."""

    def __init__(
        self, function: Callable[[Task], Result], jobs: int, *, limit_s: float, hash_seed: int | None = None
    ) -> None:
        """`limit_s` is the time limit of one task. `hash_seed` is the workers' PYTHONHASHSEED, or None to inherit
        it."""
        assert jobs >= 1
        self._function = function
        self._jobs = jobs
        self._limit_s = limit_s
        self._hash_seed = hash_seed
        self._workers: list[_Worker] = []
        self._call_count = 0
        self._lost_in_a_row = 0

    def results(self, tasks: Iterable[Task]) -> Iterator[Result | WorkerLost]:
        """Yield the result of each task, in order. A new call discards the unfinished tasks of the previous one.

        Raises `WorkerLost` if too many processes in a row end without a result.
        """
        self._call_count += 1
        call = self._call_count
        waiting = enumerate(tasks)
        found: dict[int, Result | WorkerLost] = {}
        given = yielded = 0
        exhausted = False
        while True:
            while not exhausted and given - yielded < self._jobs * TASKS_AHEAD_PER_JOB:
                worker = self._idle_worker()
                if worker is None:
                    break
                index, task = next(waiting, (-1, None))
                if index < 0:
                    exhausted = True
                    break
                self._assign_task(worker, (call, index), cast(Task, task))
                given += 1
            if yielded in found:
                yield found.pop(yielded)
                yielded += 1
                assert call == self._call_count, "a later call of `results` has taken over"
            elif exhausted and yielded == given:
                return
            else:
                self._collect_results(call, found)

    def _idle_worker(self) -> _Worker | None:
        for worker in self._workers:
            if worker.ticket is None:
                return worker
        if len(self._workers) == self._jobs:
            return None
        with _hash_seed_environment(self._hash_seed):
            worker = _Worker(self._function)
        self._workers.append(worker)
        return worker

    def _assign_task(self, worker: _Worker, ticket: tuple[int, int], task: Task) -> None:
        worker.ticket = ticket
        worker.deadline_s = time.monotonic() + self._limit_s
        with suppress(OSError):  # The worker has died. Waiting for its result will report that.
            worker.connection.send(task)

    def _collect_results(self, call: int, found: dict[int, Result | WorkerLost]) -> None:
        """Wait until a worker finishes, dies or exceeds its time limit."""
        busy = {worker.connection: worker for worker in self._workers if worker.ticket is not None}
        assert busy, "nothing is under way that could be waited for"
        patience_s = max(0.0, min(worker.deadline_s for worker in busy.values()) - time.monotonic())
        ready = wait(list(busy), patience_s)
        late = [worker for worker in busy.values() if worker.deadline_s <= time.monotonic()]
        for worker in [busy[cast("Connection[object, object]", connection)] for connection in ready] or late:
            assert worker.ticket is not None
            its_call, index = worker.ticket
            result = self._result_of(worker, bool(ready))
            worker.ticket = None
            if its_call == call:
                found[index] = result

    def _result_of(self, worker: _Worker, ready: bool) -> Result | WorkerLost:
        reason = f"was killed after exceeding the time limit of {self._limit_s:.0f} s"
        if ready:
            try:
                result = cast(Result, worker.connection.recv())
                self._lost_in_a_row = 0
                return result
            except EOFError, OSError:
                worker.process.join(JOIN_TIMEOUT_S)
                reason = f"exited with code {worker.process.exitcode}"
        worker.end()
        self._workers.remove(worker)
        self._lost_in_a_row += 1
        if self._lost_in_a_row == LOST_IN_A_ROW_MAX:
            raise WorkerLost(
                f"{LOST_IN_A_ROW_MAX} worker processes in a row have died; the last one {reason}. See the output above"
            )
        return WorkerLost(f"the process that ran it {reason}")

    def close(self) -> None:
        """End all processes, even those with a running task."""
        for worker in self._workers:
            worker.end()
        self._workers.clear()

    def __enter__(self) -> Workers[Task, Result]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@contextmanager
def _hash_seed_environment(hash_seed: int | None) -> Iterator[None]:
    """Set PYTHONHASHSEED for processes that start within the block."""
    if hash_seed is None:
        yield
        return
    before = os.environ.get(HASH_SEED_VARIABLE)
    os.environ[HASH_SEED_VARIABLE] = str(hash_seed)
    try:
        yield
    finally:
        if before is None:
            del os.environ[HASH_SEED_VARIABLE]
        else:
            os.environ[HASH_SEED_VARIABLE] = before


def _serve(connection: Connection[object, object], function: Callable[[object], object]) -> None:
    """The main loop of a worker: run tasks until the connection closes."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    gc.freeze()  # Imported objects live forever, so garbage collection can skip them.
    while True:
        try:
            task = connection.recv()
        except EOFError:
            return
        connection.send(function(task))
