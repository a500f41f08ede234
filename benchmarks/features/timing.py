"""Measures the elapsed time and the processor time of one case."""

import os
import resource
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

ROUNDS = 3
ROUND_MS = 12
SINGLE_CALL_MS = 60
"""A call that takes this long is measured only once."""
CALLS_PER_ROUND_MAX = 20
QUIET_SHARE = 0.15
"""The nodes are quiet if together they use less than this share of a core."""
QUIET_CHECK_S = 0.01
QUIET_WAIT_S = 0.1
QUIET_WAIT_MAX_S = 5

Call = Callable[[], object]


class Case(NamedTuple):
    name: str
    prepare: Callable[[], Call]
    """Chooses the inputs of one call, and stores the data that it needs. This is not timed."""
    requests: int = 1
    """The cost of a call is divided by this number."""
    is_repeatable: bool = True


class Group(NamedTuple):
    interface: str
    cases: Sequence[Case]
    """The first is the plain operation, with which the others are compared."""
    counts_client: bool = False


class Cost(NamedTuple):
    elapsed_ms: float
    nodes_ms: float
    client_ms: float


class Meter:
    def __init__(self, pids: list[int]) -> None:
        self._statistics_paths = [Path(f"/proc/{pid}/schedstat") for pid in pids]

    def measure(self, case: Case) -> Cost:
        """Return the cost of one request of `case` in its cheapest round, which background work has disturbed least."""
        began = time.monotonic()
        call = case.prepare()
        # A case that has just stored its data has left more work behind.
        self._wait_until_quiet(min(QUIET_WAIT_MAX_S, QUIET_WAIT_S + time.monotonic() - began))
        rounds = [self._time_calls([call])]
        first_ms = rounds[0].elapsed_ms
        if case.is_repeatable and first_ms < SINGLE_CALL_MS:
            count = min(CALLS_PER_ROUND_MAX, 1 + int(ROUND_MS / first_ms))
            rounds = [self._time_calls([case.prepare() for _ in range(count)]) for _ in range(ROUNDS)]
        return Cost(*[min(figures) / case.requests for figures in zip(*rounds, strict=True)])

    def _time_calls(self, calls: list[Call]) -> Cost:
        nodes_ms, client_ms, began = self._nodes_ms(), _client_ms(), time.perf_counter()
        for call in calls:
            call()
        elapsed_ms, client_ms = 1000 * (time.perf_counter() - began), _client_ms() - client_ms
        os.sched_yield()  # Linux updates a process's time when it leaves the processor.
        return Cost(*[one / len(calls) for one in (elapsed_ms, self._nodes_ms() - nodes_ms, client_ms)])

    def _wait_until_quiet(self, limit_s: float) -> None:
        """Wait for the work that earlier cases have left behind, such as third copies."""
        ends = time.monotonic() + limit_s
        while time.monotonic() < ends:
            before_ms = self._nodes_ms()
            time.sleep(QUIET_CHECK_S)
            if self._nodes_ms() - before_ms < QUIET_SHARE * 1000 * QUIET_CHECK_S:
                return

    def _nodes_ms(self) -> float:
        """The time of the nodes' main threads. Compactions run in other threads, and belong to no single case."""
        return sum(int(path.read_text().split()[0]) for path in self._statistics_paths) / 1e6


def _client_ms() -> float:
    """The time of this process, and of the commands that it has run."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * (time.process_time() + children.ru_utime + children.ru_stime)
