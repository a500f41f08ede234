"""Follows the progress that nodes report for their long jobs, and compares it with what then happened."""

from collections.abc import Iterator
from itertools import groupby, pairwise
from typing import Any, NamedTuple


class Sample(NamedTuple):
    time_s: float
    done: float
    seconds_left: float | None


class JobWatch:
    def __init__(self) -> None:
        self._samples: dict[str, list[Sample]] = {}
        self._ends_s: dict[str, float] = {}
        self.running: dict[str, dict[str, Any]] = {}
        """The jobs of the latest reports, under labels such as "refill on n3"."""

    def add(self, reports: list[dict[str, Any]], now_s: float) -> None:
        self.running = {f"{job['name']} on {one['name']}": job for one in reports for job in one.get("jobs", [])}
        for label, job in self.running.items():
            self._samples.setdefault(label, []).append(Sample(now_s, job["done"], job["seconds_left"]))
            self._ends_s.pop(label, None)
        for label in self._samples.keys() - self.running.keys():
            self._ends_s.setdefault(label, now_s)

    def describe_running(self) -> Iterator[str]:
        for label, job in self.running.items():
            total = "?" if job["total"] is None else f"{job['total']:,.0f}"
            yield f"{label}: {job['done']:,.0f} of {total} {job['unit']}, {_seconds_text(job['seconds_left'])} left"

    def verdicts(self, now_s: float) -> Iterator[str]:
        """For each job, the longest time without movement, and the time left that it announced after half its time."""
        for label, samples in self._samples.items():
            end_s = self._ends_s.get(label, now_s)
            moves_s = [next(equal).time_s for _, equal in groupby(samples, lambda sample: sample.done)]
            still_s = max(later - earlier for earlier, later in pairwise([*moves_s, end_s]))
            text = f"{label}: stood still for up to {still_s:.1f} s"
            if label in self._ends_s:
                halfway = [one for one in samples if 2 * one.time_s <= samples[0].time_s + end_s][-1]
                announced = _seconds_text(halfway.seconds_left)
                text += f"; halfway it announced {announced}, and took {end_s - halfway.time_s:.1f} s more"
            yield text


def _seconds_text(seconds: float | None) -> str:
    return "an unknown time" if seconds is None else f"{seconds:.1f} s"
