"""Batches of seeds: their order, processes that die or hang, running each seed twice, and cleanup."""

import multiprocessing
import os
from collections.abc import Iterator
from contextlib import closing
from itertools import count, islice

import pytest

from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.run import run
from quorate_testing.sim.runner import batch as module
from quorate_testing.sim.runner.batch import run_batch, run_twice
from quorate_testing.sim.runner.workers import LOST_IN_A_ROW_MAX, WorkerLost, Workers
from tests.tools.worker_tasks import work

pytestmark = [pytest.mark.slow, pytest.mark.sources]

OPTIONS = SimOptions(seconds=2, nodes=3, clients=2)
LIMIT_S = 60.0


def test_workers_yield_results_in_the_order_of_the_tasks() -> None:
    with Workers(work, 2, limit_s=LIMIT_S) as workers:
        results = list(workers.results(range(20, 40)))
        assert [result[0] for result in results if not isinstance(result, WorkerLost)] == list(range(20, 40))
        processes = {result[1] for result in results if not isinstance(result, WorkerLost)}
        assert 1 <= len(processes) <= 2 and os.getpid() not in processes, "processes are used again"


def test_a_process_that_dies_fails_only_its_own_task() -> None:
    with Workers(work, 2, limit_s=LIMIT_S) as workers:
        results = list(workers.results([1, 13, 2, 7, 3]))
    lost = [isinstance(result, WorkerLost) for result in results]
    assert lost == [False, True, False, True, False]
    assert "exited with code 3" in str(results[1]) and "exited with code 1" in str(results[3])


def test_a_task_that_exceeds_its_time_limit_fails_and_the_next_task_still_runs() -> None:
    with Workers(work, 1, limit_s=10.0) as workers:  # The limit includes the start of a process.
        first, second = workers.results([99, 1])
    assert isinstance(first, WorkerLost) and "time limit of 10 s" in str(first)
    assert not isinstance(second, WorkerLost)


def test_the_pool_gives_up_after_too_many_workers_in_a_row_have_died() -> None:
    with Workers(work, 1, limit_s=LIMIT_S) as workers, pytest.raises(WorkerLost, match="in a row have died"):
        for number, result in enumerate(workers.results([13] * 100)):
            assert isinstance(result, WorkerLost) and number < LOST_IN_A_ROW_MAX


def test_workers_fetch_tasks_lazily_and_a_new_call_drops_the_old_ones() -> None:
    taken: list[int] = []

    def endless() -> Iterator[int]:
        for task in count(100):
            taken.append(task)
            yield task

    with Workers(work, 2, limit_s=LIMIT_S) as workers:
        assert len(list(islice(workers.results(endless()), 3))) == 3
        assert len(taken) <= 3 + 2 * 3
        again = [result for result in workers.results([1, 2, 3]) if not isinstance(result, WorkerLost)]
        assert [result[0] for result in again] == [1, 2, 3]


def test_closing_the_pool_stops_workers_that_are_running_a_task() -> None:
    before = set(multiprocessing.active_children())
    with closing(Workers(work, 2, limit_s=LIMIT_S)) as workers:
        assert next(workers.results([1, 99])) is not None
        started = set(multiprocessing.active_children()) - before
        assert started
    assert not any(process.is_alive() for process in started)


def test_the_hash_seed_applies_only_to_the_worker_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONHASHSEED", "77")
    hashes = set()
    for hash_seed in (1, 4242, 1):
        with Workers(work, 1, limit_s=LIMIT_S, hash_seed=hash_seed) as workers:
            (result,) = workers.results([1])
            assert not isinstance(result, WorkerLost)
            hashes.add(result[2])
    assert len(hashes) == 2
    assert os.environ["PYTHONHASHSEED"] == "77"


def test_a_parallel_batch_gives_the_same_outcomes_in_the_same_order_as_a_serial_one() -> None:
    assert list(run_batch(range(4), OPTIONS, jobs=2)) == list(run_batch(range(4), OPTIONS, jobs=1))


def test_each_seed_can_be_run_twice_to_check_determinism() -> None:
    found = list(run_twice(range(2), OPTIONS, jobs=2))
    assert [difference for _, difference in found] == [None, None]
    assert [outcome for outcome, _ in found] == [run(seed, OPTIONS) for seed in range(2)]


def test_two_runs_that_differ_are_compared_event_by_event(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulates an order that depends on hashes, by running the second process with other options."""
    real = run_batch

    def batch(seeds: list[int], options: SimOptions, jobs: int, hash_seed: int) -> Iterator[Outcome]:
        return real(seeds, options if hash_seed == 1 else SimOptions(seconds=6, nodes=3, clients=2), 1)

    def events(seed: int, options: SimOptions, hash_seed: int) -> list[tuple[str, str]]:
        return [("a", "same"), (f"b{hash_seed}", f"after {hash_seed}")]

    monkeypatch.setattr(module, "run_batch", batch)
    monkeypatch.setattr(module, "_events_in_new_process", events)
    ((outcome, difference),) = run_twice([5], OPTIONS, 1)
    assert difference is not None and difference.first_hash == outcome.trace_hash != difference.second_hash
    assert difference.where == "event 2 is «after 1» and «after 4242»"


def test_the_last_event_of_a_run_has_the_trace_hash_of_the_whole_run() -> None:
    events = module.events_of((3, OPTIONS))
    outcome = run(3, OPTIONS)
    assert len(events) == outcome.events and events[-1][0] == outcome.trace_hash
    assert len({digest for digest, _ in events}) == len(events)
