"""Merges the metrics of a host's workers into one scrape, in which each sample has the label `worker`.

It edits the text: parsing and encoding thousands of samples would keep the supervisor from accepting clients.
"""

from collections.abc import Callable, Sequence
from typing import Final, Literal, NamedTuple

from prometheus_client import CONTENT_TYPE_LATEST

CONTENT_TYPE: Final = CONTENT_TYPE_LATEST


class WorkerFacts(NamedTuple):
    name: str
    scrape: str
    """The worker's own metrics in the text format, or empty if it did not answer."""
    exits: int
    is_failing: bool


class WorkerSeries(NamedTuple):
    """A metric that the supervisor reports for each worker."""

    name: str
    kind: Literal["counter", "gauge"]
    help: str
    read: Callable[[WorkerFacts], int]


WORKER_SERIES: Final = (
    WorkerSeries("quorate_worker_up", "gauge", "1 if the worker has answered this scrape.",
                 lambda worker: bool(worker.scrape)),
    WorkerSeries("quorate_worker_failing", "gauge", "1 if the worker keeps exiting, or stays unready after a failure.",
                 lambda worker: worker.is_failing),
    WorkerSeries("quorate_worker_restarts_total", "counter", "Restarts of the worker after it has exited or hung.",
                 lambda worker: worker.exits),
)  # fmt: skip


def merge_scrapes(workers: Sequence[WorkerFacts]) -> str:
    """Return one scrape for all `workers`. The format requires that all samples of a metric follow its one header."""
    samples_by_header: dict[str, list[str]] = {}
    for worker in workers:
        escaped = worker.name.replace("\\", "\\\\").replace('"', '\\"')
        label = f'worker="{escaped}"'
        text = "\n" + _describe_worker(worker) + worker.scrape
        for family in text.rstrip("\n").split("\n# HELP ")[1:]:
            help_line, type_line, *samples = family.split("\n")
            lines = samples_by_header.setdefault(type_line, [f"# HELP {help_line}", type_line])
            lines += [_add_label(sample, label) for sample in samples]
    return "".join("\n".join(lines) + "\n" for lines in samples_by_header.values())


def _describe_worker(worker: WorkerFacts) -> str:
    return "".join(
        f"# HELP {name} {text}\n# TYPE {name} {kind}\n{name} {read(worker):d}\n"
        for name, kind, text, read in WORKER_SERIES
    )


def _add_label(sample: str, label: str) -> str:
    if "{" in sample:
        return sample.replace("{", f"{{{label},", 1)
    return sample.replace(" ", f"{{{label}}} ", 1)
