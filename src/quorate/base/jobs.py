"""The progress of long jobs, such as a refill or a backup. A job reports how much it has done of its total, and this
module derives the rate and the time left.

The rate covers the last minute or so, up to the moment of the report. So it follows a change of load, and falls to
zero if the job is stuck. In that first minute, only a near end is predicted, because many jobs begin with a trickle.
"""

from collections import deque
from math import inf
from typing import Final, Literal

import msgspec

from quorate.base.ports import Clock

SAMPLE_INTERVAL_MS: Final = 1_000.0
RATE_WINDOW_MS: Final = 60_000.0

Unit = Literal["records", "bytes", "partitions", "segments"]


class JobReport(msgspec.Struct, frozen=True):
    """The progress of one job. `total` may be an estimate. It and `seconds_left` are None while they are unknown."""

    name: str
    subject: str
    unit: Unit
    done: int | float
    total: int | float | None
    rate_per_s: float
    seconds_left: float | None


class Job:
    """Measures the rate of one job. Work before the first `update` does not count, nor does the time until the job
    has a total or has done something."""

    def __init__(self, name: str, unit: Unit, subject: str = "") -> None:
        self._name = name
        self._subject = subject
        self.unit = unit
        self._done: float = 0
        self._total: float | None = None
        self._samples: deque[tuple[float, float]] = deque()
        """(time, done), oldest first."""

    def update(self, done: float, total: float | None, now_ms: float) -> None:
        is_preparing = not self._done and self._total is None
        if is_preparing or done < self._done:  # The work begins now, or begins again.
            self._samples.clear()
        self._done = done
        self._total = None if total is None else max(total, done)
        self._take_sample(now_ms)

    def _take_sample(self, now_ms: float) -> None:
        samples = self._samples
        if not samples or now_ms - samples[-1][0] >= SAMPLE_INTERVAL_MS:
            samples.append((now_ms, self._done))
        while len(samples) > 1 and now_ms - samples[1][0] >= RATE_WINDOW_MS:
            samples.popleft()

    def report(self, now_ms: float) -> JobReport:
        self._take_sample(now_ms)
        since_ms, done_then = self._samples[0]
        rate = 1000 * (self._done - done_then) / (now_ms - since_ms) if now_ms > since_ms else 0.0
        left_s = round((self._total - self._done) / rate, 1) if rate and self._total is not None else None
        if left_s is not None and left_s > _horizon_s((now_ms - since_ms) / 1000):
            left_s = None
        return JobReport(self._name, self._subject, self.unit, self._done, self._total, round(rate, 3), left_s)


def _horizon_s(measured_s: float) -> float:
    """How far a rate is extrapolated: 30 s after three seconds of work, and 15 minutes after thirty."""
    return inf if 1000 * measured_s >= RATE_WINDOW_MS else measured_s * max(10.0, measured_s)


class Walk:
    """Estimates the number of records that a walk over partitions will read, from the partitions that it has finished.

    If 3 partitions had 300 records and 7 are left, the total is 1,000.
    """

    def __init__(self, known_records: int = 0) -> None:
        """`known_records` replaces the estimate until the walk has read that many."""
        self._known_records = known_records
        self.records = 0
        """The number of records read so far. The walk raises it."""
        self._partitions_left = 0
        self._finished_partitions = 0
        self._finished_records = 0

    def estimate_total(self, partitions_left: int) -> int | None:
        """The total, or None if the finished partitions say nothing about the rest."""
        if partitions_left < self._partitions_left:
            self._finished_partitions += self._partitions_left - partitions_left
            self._finished_records = self.records
        self._partitions_left = partitions_left
        if self.records < self._known_records:
            return self._known_records
        total = self._finished_records + self._finished_records * partitions_left // max(1, self._finished_partitions)
        return total if total > self.records else None


class Jobs:
    """The jobs that are running on a node. A job that a background task runs has that task's name."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._running: dict[tuple[str, str], Job] = {}

    def update(self, name: str, done: float, total: float | None, unit: Unit = "records", subject: str = "") -> None:
        """Begin or advance a job. `subject`, such as a bucket, distinguishes jobs that have the same name."""
        job = self._running.get((name, subject))
        if job is None or job.unit != unit:
            job = self._running[name, subject] = Job(name, unit, subject)
        job.update(done, total, self._clock.monotonic_ms())

    def update_walk(self, name: str, walk: Walk, partitions_left: int, subject: str = "") -> None:
        """Call this after each step of a walk. It becomes a job when it finds its first record."""
        total = walk.estimate_total(partitions_left)
        if walk.records:
            self.update(name, walk.records, total, subject=subject)

    def end(self, name: str, subject: str | None = None) -> None:
        """Remove the job of `subject`, or else all jobs of this name."""
        for key in list(self._running):
            if key[0] == name and subject in (None, key[1]):
                del self._running[key]

    def find(self, name: str) -> JobReport | None:
        job = self._running.get((name, ""))
        return None if job is None else job.report(self._clock.monotonic_ms())

    def report(self) -> list[JobReport]:
        now_ms = self._clock.monotonic_ms()
        return [self._running[key].report(now_ms) for key in sorted(self._running)]
