"""Producers and blocked workers of a job queue, on a cluster with `as_redis`. No job is lost, repeated or incomplete.

A producer pipelines a job's data and the push of its name. A worker blocks until it can move a name to the list of
taken jobs, and then reads the data.
"""

from collections import Counter
from typing import Final, NamedTuple

from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN, Outcome
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.transactions.dialogue import Dialogue, Table, Words

CHECK_NAME: Final = "pipeline"
JOBS_PER_PIPELINE: Final = 2


class Job(NamedTuple):
    began_us: int
    ended_us: int = 0
    stored: Outcome = UNKNOWN
    pushed: Outcome = UNKNOWN


class JobQueueScenario:
    """A scenario in which producers queue jobs and workers take them."""

    def __init__(self, table: Table, bucket: str = "") -> None:
        self._table = table
        self._jobs: dict[str, Job] = {}
        self._taken_without_data: list[str] = []
        """The jobs that a worker took before their data was stored."""
        self.keys = self._todo_key, self._taken_key, self._data_key = [
            f"{bucket or table.buckets[1]}:{name}" for name in ("todo", "taken", "data")
        ]

    def set_up(self) -> Dialogue[bool]:
        return (yield from self._table.command("HSET", self._data_key, "none", "1")).ok

    def take_turn(self, rng: SeededRng) -> Dialogue[object]:
        return self._run_producer() if rng.chance(0.3) else self._run_worker(rng.choice(("0.05", "0.5")))

    def _run_producer(self) -> Dialogue[None]:
        table = self._table
        names, began_us = [f"job{next(table.numbers)}" for _ in range(JOBS_PER_PIPELINE)], table.now_us()
        commands: list[Words] = []
        for name in names:
            self._jobs[name] = Job(began_us)
            commands += [("HSET", self._data_key, name, table.pad("1")), ("RPUSH", self._todo_key, name)]
        answers = yield from table.pipeline(commands)
        for name, stored, pushed in zip(names, answers[::2], answers[1::2], strict=True):
            self._jobs[name] = Job(began_us, table.now_us(), stored.outcome, pushed.outcome)

    def _run_worker(self, timeout_s: str) -> Dialogue[None]:
        name = (
            yield from self._table.command("BLMOVE", self._todo_key, self._taken_key, "LEFT", "RIGHT", timeout_s)
        ).value
        if name is not None and (yield from self._table.command("HEXISTS", self._data_key, name)).value == 0:
            self._taken_without_data.append(name)

    def audit(self, table: Table) -> Dialogue[bool]:
        lists = [("LRANGE", key, "0", "-1") for key in (self._todo_key, self._taken_key)]
        answer = yield from table.multi([*lists, ("HKEYS", self._data_key)])
        if not answer.ok:
            return False
        waiting, taken, with_data = answer.value
        copies = Counter([*waiting, *taken])
        for name, job in self._jobs.items():
            if copies[name] > (job.pushed != FAILED):
                table.report_violation(
                    CHECK_NAME, f"{name} is queued {copies[name]} times after a push that ended '{job.pushed}'"
                )
            if not table.must_be_present(job.began_us, job.ended_us):
                continue
            if job.pushed == OK and not copies[name]:
                table.report_violation(CHECK_NAME, f"{name} is lost")
            if name in self._taken_without_data and (job.stored == OK or name in with_data):
                table.report_violation(CHECK_NAME, f"a worker took {name} before its data was there")
        return True
