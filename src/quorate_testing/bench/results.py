"""The file of `quorate bench --output`, and the comparison of two such files.

It is JSON, with the options, the machine, the figures and the histograms of a run. It names no host and no user, so it
is safe to share. The structs here declare only the fields that this package reads; others are ignored.
"""

import os
import platform
import time
from collections import Counter
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path
from typing import Any, Final

import msgspec

from quorate._platform import memory_bytes, processor_name, usable_cores
from quorate.base.errors import CallerError
from quorate_testing.bench import histograms
from quorate_testing.bench.recorded import PhaseRecorder

FORMAT_VERSION: Final = 1
FILE_BYTES_MAX: Final = 512 * 1024 * 1024
COMPARED_STATISTICS: Final = ("ops_per_s", "p50_ms", "p99_ms", "p999_ms", "success")


class Statistics(msgspec.Struct):
    """Throughput and latency of one kind of operation, or of all kinds."""

    ops_per_s: int
    p50_ms: float
    p99_ms: float
    p999_ms: float
    errors: dict[str, int]
    count: int = 0
    success: float | None = None

    def __post_init__(self) -> None:
        if self.success is None:  # The first release stored `success` only for a whole phase.
            failed = sum(self.errors.values())
            self.success = round(self.count / (self.count + failed), 6) if failed > 0 and self.count >= 0 else 1.0


class PhaseReport(Statistics, kw_only=True):
    """The statistics of one phase, in total and for each kind of operation."""

    phase: str
    operations: dict[str, Statistics]


class TimeWindow(msgspec.Struct):
    """The throughput in one time window of a phase."""

    at_s: float
    ops_per_s: int


class Histogram(msgspec.Struct):
    """A latency histogram, encoded as text."""

    histogram: str


class Measurements(msgspec.Struct):
    """The raw measurements of a phase: its duration, and a latency histogram for each kind of operation."""

    seconds: float
    window_s: float
    kinds: dict[str, Histogram]


class Phase(msgspec.Struct):
    """The results of one phase of a run."""

    report: PhaseReport
    windows: list[TimeWindow]
    recorded: Measurements

    def latencies_us(self) -> Counter[int]:
        """Return the latencies of all operations in the phase. Raises `ValueError` if a histogram is damaged."""
        return sum((histograms.decode(kind.histogram) for kind in self.recorded.kinds.values()), Counter())


class Results(msgspec.Struct):
    """The contents of a result file."""

    quorate: str
    host: dict[str, Any]
    options: dict[str, Any]
    bucket: dict[str, Any]
    phases: list[Phase]

    def conditions(self) -> dict[str, Any]:
        """Return the conditions that must match for two runs to be comparable."""
        machine = {name: self.host.get(name) for name in ("cpu", "cpus")}
        return {"version": self.quorate, **machine, **self.options, **self.bucket}

    def reports(self) -> dict[str, PhaseReport]:
        """Return the reports by phase name. A second phase "a" is called "a (2)"."""
        found, seen = {}, Counter[str]()
        for phase in self.phases:
            name = phase.report.phase
            seen[name] += 1
            found[name if seen[name] == 1 else f"{name} ({seen[name]})"] = phase.report
        return found


class _FormatHeader(msgspec.Struct):
    format: int


class ResultsFile:
    """Collects the results of a run, and writes them."""

    def __init__(self, path: Path, options: dict[str, Any], bucket: dict[str, Any]) -> None:
        self._path = path
        self._header_fields = {
            "format": FORMAT_VERSION,
            "quorate": version("quorate"),
            "began_unix_ms": int(time.time() * 1000),
            "host": _describe_this_machine(),
            "options": options,
            "bucket": bucket,
        }
        self.phases: list[PhaseRecorder] = []
        self.not_applicable: list[dict[str, Any]] = []

    def write(self) -> None:
        """Write the file, unless there are no results. Raises `CallerError`."""
        if not self.phases and not self.not_applicable:
            return
        phases = [
            {"report": one.report(), "windows": one.windows(), "recorded": one.histograms()} for one in self.phases
        ]
        document = {**self._header_fields, "phases": phases, "not_applicable": self.not_applicable}
        try:
            self._path.write_bytes(msgspec.json.format(msgspec.json.encode(document), indent=1) + b"\n")
        except OSError as error:
            raise CallerError(f"cannot write {self._path}: {error.strerror}; name another file with --output") from None


def read_results(path: Path) -> Results:
    """Read a file of `quorate bench --output`. Raises `CallerError` if it is invalid or in another format."""
    try:
        if path.stat().st_size > FILE_BYTES_MAX:
            raise ValueError(f"it is larger than {FILE_BYTES_MAX} bytes")
        data = path.read_bytes()
        if (found := msgspec.json.decode(data, type=_FormatHeader).format) != FORMAT_VERSION:
            raise CallerError(
                f"{path} has format {found}, and this version reads format {FORMAT_VERSION}. Upgrade quorate"
            )
        results = msgspec.json.decode(data, type=Results)
        for phase in results.phases:
            phase.latencies_us()
    except CallerError:
        raise
    except OSError as error:
        raise CallerError(f"cannot read {path}: {error.strerror}") from None
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise CallerError(f"{path} was not written by quorate bench --output: {error}") from None
    return results


def differences(first: Results, second: Results) -> dict[str, Any]:
    """The conditions in which two runs differ, and the phases that only one of them has."""
    ours, theirs = first.conditions(), second.conditions()
    pairs = {name: (ours.get(name), theirs.get(name)) for name in ours | theirs}
    return {
        "different": {name: pair for name, pair in pairs.items() if pair[0] != pair[1]},
        "only_first": [name for name in first.reports() if name not in second.reports()],
        "only_second": [name for name in second.reports() if name not in first.reports()],
    }


def ratios(first: Results, second: Results) -> Iterator[dict[str, Any]]:
    """Yield a row that compares the two runs for each phase that both have.

    A phase with several kinds of operation also gets a row for each kind.
    """
    others = second.reports()
    for phase, ours in first.reports().items():
        if (theirs := others.get(phase)) is None:
            continue
        yield _comparison_row(phase, "all", ours, theirs)
        for kind, figures in ours.operations.items():
            if len(ours.operations) > 1 and kind in theirs.operations:
                yield _comparison_row(phase, kind, figures, theirs.operations[kind])


def _comparison_row(phase: str, operation: str, first: Statistics, second: Statistics) -> dict[str, Any]:
    row: dict[str, Any] = {"phase": phase, "operation": operation}
    for name in COMPARED_STATISTICS:
        ours, theirs = getattr(first, name), getattr(second, name)
        row[name] = {"first": ours, "second": theirs, "ratio": round(theirs / ours, 4) if ours else None}
    return row


def _describe_this_machine() -> dict[str, Any]:
    return {
        "cpus": usable_cores(),
        "cpu": processor_name(),
        "memory_bytes": memory_bytes(),
        "system": f"{platform.system()} {platform.release()}",
        "python": platform.python_version(),
        "load_average": round(os.getloadavg()[0], 2),
    }
