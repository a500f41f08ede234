"""Records the outcomes of one benchmark phase, and computes its throughput, latency percentiles and errors.

A phase can be divided into time *windows*. An operation counts in the window of its scheduled start, from which its
latency is measured. So a stall appears in the window in which it began. Without windows, the whole phase is one window.

Latencies have a resolution of 1 µs, or of 100 µs from 100 ms upwards. Counts of several processes can be added up
without loss. Failed operations have no latency, and are counted by the class of their error.
"""

import math
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from quorate_testing.bench import histograms

READS: Final = ("get", "read")
"""The kinds of operation that do not write."""


class Tally(msgspec.Struct):
    """The latencies and errors of one kind of operation in one time window."""

    latencies_us: defaultdict[int, int] = msgspec.field(default_factory=lambda: defaultdict(int))
    """The number of operations for each latency. A `Counter` would cost each operation half a microsecond more."""
    errors: Counter[str] = msgspec.field(default_factory=Counter)


_Entry = tuple[tuple[int, str], Tally]
"""The outcomes of one kind of operation in one window, as ((window, kind), outcomes)."""


class PhaseRecorder:
    """Records the latencies and errors of one benchmark phase, and reports statistics about them."""

    def __init__(self, phase: str, window_s: float = math.inf) -> None:
        self.phase = phase
        self.seconds = 0.0
        """How long the phase took."""
        self._window_s = window_s
        self._began_unix_ms = int(time.time() * 1000)
        self._tallies: defaultdict[tuple[int, str], Tally] = defaultdict(Tally)
        """The outcomes, by window and kind of operation."""

    def succeeded(self, due_s: float, kind: str, latency_s: float) -> None:
        """Record an operation that was due `due_s` after the start of the phase, and took `latency_s`."""
        latency_us = int(latency_s * 1e6)
        if latency_us >= 100_000:
            latency_us -= latency_us % 100
        self._tallies[int(due_s / self._window_s), kind].latencies_us[latency_us] += 1

    def failed(self, due_s: float, kind: str, error: str) -> None:
        """Record an operation that was due `due_s` after the start of the phase, and failed with `error`."""
        self._tallies[int(due_s / self._window_s), kind].errors[error] += 1

    def add(self, other: PhaseRecorder) -> None:
        """Add another process's outcomes for the same phase."""
        self.seconds = max(self.seconds, other.seconds)
        self._began_unix_ms = min(self._began_unix_ms, other._began_unix_ms)
        for place, tally in other._tallies.items():
            mine = self._tallies[place]
            mine.errors.update(tally.errors)
            for latency_us, count in tally.latencies_us.items():
                mine.latencies_us[latency_us] += count

    def report(self) -> dict[str, Any]:
        """Return throughput, latency and errors for the whole phase, and for each kind of operation."""
        return {
            "phase": self.phase,
            "unix_ms": self._began_unix_ms,
            "seconds": round(self.seconds, 3),
            **_compute_statistics(self._tallies.items(), self.seconds),
            "operations": {
                kind: _compute_statistics(items, self.seconds) for kind, items in self._tallies_by_kind().items()
            },
        }

    def windows(self) -> list[dict[str, Any]]:
        """Return throughput, latency and errors for each time window, including windows without operations."""
        places = self._tallies_by_window()
        return [
            {
                "phase": self.phase,
                "unix_ms": self._began_unix_ms + round(place * self._window_s * 1000),
                "at_s": round(place * self._window_s, 3),
                **_compute_statistics(places[place], self._window_s),
            }
            for place in range(max(places, default=-1) + 1)
        ]

    def histograms(self) -> dict[str, Any]:
        """Return the encoded latency histograms, by kind of operation and by time window."""
        return {
            "phase": self.phase,
            "began_unix_ms": self._began_unix_ms,
            "seconds": self.seconds,
            "kinds": {kind: _histogram_report(items) for kind, items in self._tallies_by_kind().items()},
            "window_s": 0.0 if self._window_s == math.inf else self._window_s,
            "windows": {place: _histogram_report(items) for place, items in sorted(self._tallies_by_window().items())},
        }

    def _tallies_by_kind(self) -> dict[str, list[_Entry]]:
        kinds = sorted({kind for _, kind in self._tallies})
        return {kind: [item for item in self._tallies.items() if item[0][1] == kind] for kind in kinds}

    def _tallies_by_window(self) -> defaultdict[int, list[_Entry]]:
        places: defaultdict[int, list[_Entry]] = defaultdict(list)
        for item in self._tallies.items() if self._window_s != math.inf else ():
            places[item[0][0]].append(item)
        return places


def _sum_tallies(tallies: Iterable[_Entry]) -> tuple[Counter[int], dict[str, Any]]:
    """Return the latencies of the operations that succeeded, and the counts of those that failed."""
    latencies, errors, failed_gets = Counter[int](), Counter[str](), 0
    for (_, kind), tally in tallies:
        latencies.update(tally.latencies_us)
        errors.update(tally.errors)
        failed_gets += tally.errors.total() if kind in READS else 0
    failed_puts = errors.total() - failed_gets
    return latencies, {"failed_puts": failed_puts, "failed_gets": failed_gets, "errors": dict(sorted(errors.items()))}


def _histogram_report(tallies: Iterable[_Entry]) -> dict[str, Any]:
    latencies, failures = _sum_tallies(tallies)
    return {"histogram": histograms.encode(latencies), **failures}


def _compute_statistics(tallies: Iterable[_Entry], seconds: float) -> dict[str, Any]:
    latencies, failures = _sum_tallies(tallies)
    count, failed = latencies.total(), failures["failed_puts"] + failures["failed_gets"]
    p50_ms, p99_ms, p999_ms = percentiles_ms(latencies, (50, 99, 99.9))
    return {
        "count": count,
        "ops_per_s": round(count / seconds) if seconds else 0,
        "p50_ms": p50_ms,
        "p99_ms": p99_ms,
        "p999_ms": p999_ms,
        "success": round(count / (count + failed), 6) if failed else 1.0,
        **failures,
    }


def percentiles_ms(latencies_us: Mapping[int, int], percentiles: Iterable[float]) -> list[float]:
    """Return the latency at each of the `percentiles`, which must be in ascending order."""
    found = []
    ordered = iter(sorted(latencies_us.items()))
    total, passed, latency_us = sum(latencies_us.values()), 0, 0
    for percentile in percentiles:
        while passed < math.ceil(total * percentile / 100):
            latency_us, count = next(ordered)
            passed += count
        found.append(latency_us / 1000)
    return found
