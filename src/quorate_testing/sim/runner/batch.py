"""Runs many seeds on several cores, and yields their outcomes in order.

Runs share no state, so each worker process takes one seed after another (`workers.py`). If a process dies or hangs, its
seed fails and the batch continues.
"""

from collections.abc import Iterable, Iterator
from itertools import zip_longest

import msgspec

from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.mutants.registry import planted
from quorate_testing.sim.run import quiet_logs, run, simulation_of
from quorate_testing.sim.runner.replay import replay_command
from quorate_testing.sim.runner.workers import WorkerLost, Workers

__all__ = ["Difference", "Task", "replay_command", "run_batch", "run_task", "run_tasks", "run_twice"]

HASH_SEEDS = (1, 4242)
"""The PYTHONHASHSEED values of the two groups of processes that run each seed twice."""
LINE_LENGTH_MAX = 300
"""Lines are truncated to this length when two runs are compared event by event."""

Task = tuple[int, SimOptions]
"""A seed, and the options of its run."""


class Difference(msgspec.Struct, frozen=True):
    """A seed whose two runs differed."""

    seed: int
    first_hash: str
    second_hash: str
    where: str
    """The first event that differs, as each run describes it."""


def run_task(task: Task) -> Outcome:
    """Run one task in a worker process."""
    return run(*task)


def limit_s(options: SimOptions) -> float:
    """Return the real time limit of one run: about a hundred times its usual duration, so only a hung run reaches
    it."""
    return 120.0 + 10.0 * options.seconds


def run_tasks(tasks: Iterable[Task], workers: Workers[Task, Outcome]) -> Iterator[Outcome]:
    """Yield the outcome of each task, in order. Needs exclusive use of `workers`."""
    given: list[Task] = []

    def remembered() -> Iterator[Task]:
        for task in tasks:
            given.append(task)
            yield task

    for result in workers.results(remembered()):
        seed, _ = given.pop(0)
        yield lost_run_outcome(seed, str(result)) if isinstance(result, WorkerLost) else result


def run_batch(seeds: Iterable[int], options: SimOptions, jobs: int, hash_seed: int | None = None) -> Iterator[Outcome]:
    """Yield the outcome of each seed, in order. With one job and no `hash_seed`, they run in this process."""
    assert jobs >= 1
    if jobs == 1 and hash_seed is None:
        for seed in seeds:
            yield run(seed, options)
        return
    with Workers(run_task, jobs, limit_s=limit_s(options), hash_seed=hash_seed) as workers:
        yield from run_tasks(((seed, options) for seed in seeds), workers)


def lost_run_outcome(seed: int, why: str) -> Outcome:
    """Return the outcome of a run whose process died or hung."""
    return Outcome(seed, "", 0, 0, "", {}, {}, [Violation("exception", f"{why}; run this seed alone for details")])


def run_twice(seeds: Iterable[int], options: SimOptions, jobs: int) -> Iterator[tuple[Outcome, Difference | None]]:
    """Run each seed in two processes with different string hashes. Yields its outcome, and any difference.

    The counters and violations must match, as well as the traces.
    """
    wanted = list(seeds)
    each = max(1, jobs // 2)
    pair = [run_batch(wanted, options, each, hash_seed) for hash_seed in HASH_SEEDS]
    try:
        for first, second in zip_longest(*pair):
            yield first, None if first == second else _find_difference(first, second, options)
    finally:
        for batch in pair:
            batch.close()  # type: ignore[attr-defined]


def _find_difference(first: Outcome, second: Outcome, options: SimOptions) -> Difference:
    where = [f"the {name}" for name in first.__struct_fields__ if getattr(first, name) != getattr(second, name)]
    if first.trace_hash != second.trace_hash:
        sides = [_events_in_new_process(first.seed, options, hash_seed) for hash_seed in HASH_SEEDS]
        where = [_first_difference(*sides)]
    return Difference(first.seed, first.trace_hash, second.trace_hash, ", ".join(where))


Events = list[tuple[str, str]]
"""For each event, the trace hash up to that event and its transcript line."""


def _events_in_new_process(seed: int, options: SimOptions, hash_seed: int) -> Events:
    with Workers(events_of, 1, limit_s=2 * limit_s(options), hash_seed=hash_seed) as workers:
        for result in workers.results([(seed, options)]):
            return [("", str(result))] if isinstance(result, WorkerLost) else result
    raise AssertionError("one task has one result")


def events_of(task: Task) -> Events:
    """Return every event of a run. This is as slow as a transcript, so it is used only for runs that differ."""
    events: Events = []

    def tell(line: str) -> None:
        events.append((simulation.trace.digest(), line[:LINE_LENGTH_MAX]))

    with quiet_logs(), planted(task[1].mutant):
        simulation = simulation_of(*task, transcript=tell)
        simulation.run()
    return events


def _first_difference(first: Events, second: Events) -> str:
    for number, (one, other) in enumerate(zip_longest(first, second, fillvalue=("", "(no further event)")), start=1):
        if one != other:
            return f"event {number} is «{one[1].strip()}» and «{other[1].strip()}»"
    return "the two runs were equal when they were repeated"
