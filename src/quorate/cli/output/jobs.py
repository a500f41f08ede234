"""Shows the progress of long jobs (`base.jobs`): as a table, or in the command that waits for them."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from typing import Final

import click

from quorate.base.jobs import Job, JobReport, Unit
from quorate.base.plain_text import printable_line
from quorate.cli.output.tables import duration_text, progress_bar, show_table, size_text
from quorate.interface.reports.documents import NodeJob

LINE_INTERVAL_S: Final = 9.0
"""The time between two lines of progress without a terminal. With the delay of polling, it stays under ten seconds."""
JOBS_SHOWN_MAX: Final = 20


def print_jobs(jobs: list[NodeJob]) -> None:
    """Print a table of the jobs that will take longest, or nothing if there are no jobs."""
    longest = sorted(jobs, key=_seconds_left, reverse=True)[:JOBS_SHOWN_MAX]
    rows = [(f"{job.name} {job.subject}".strip(), job.node, *_figures(job)) for job in longest]
    if rows:
        show_table(("job", "node", "done", "rate", "time left"), sorted(rows))
    if len(jobs) > len(rows):
        click.echo(f"and {len(jobs) - len(rows)} shorter jobs; --json has all")


def slowest_progress(jobs: list[NodeJob]) -> tuple[float, str]:
    """The finished fraction and a description of the job that will end last. Nodes work in parallel."""
    job = max(jobs, key=_seconds_left)
    return _progress(job.node, job)


def _seconds_left(job: JobReport) -> float:
    return inf if job.seconds_left is None else job.seconds_left


def _progress(label: str, job: JobReport) -> tuple[float, str]:
    done, rate, left = _figures(job)
    left = "time left unknown" if job.seconds_left is None else f"{left} left"
    return job.done / job.total if job.total else 0.0, f"{label}: {done}, {rate}, {left}"


def _figures(job: JobReport) -> tuple[str, str, str]:
    """The amount done, the rate and the time left, as text."""
    amounts = [round(one, 2) for one in (job.done, job.total) if one is not None]
    left = "unknown" if job.seconds_left is None else duration_text(job.seconds_left)
    rate = job.rate_per_s
    if job.unit == "bytes":
        return " of ".join(size_text(int(one)) for one in amounts), f"{size_text(int(rate))}/s", left
    done = " of ".join(f"{one:,}" for one in amounts)
    return f"{done} {job.unit}", f"{rate:,.0f}/s" if rate >= 10 else f"{rate:.2g}/s", left


@contextmanager
def job_bar() -> Iterator[Callable[[float, str], None]]:
    """Yield `show(fraction, text)`, which draws a bar on stderr. A file or pipe gets an occasional line instead, unless
    the command prints JSON."""
    context = click.get_current_context(silent=True)
    prints_lines = not sys.stderr.isatty() and not (context and context.params.get("as_json"))
    printed_s = time.monotonic()

    def print_line(fraction: float, text: str) -> None:
        nonlocal printed_s
        if time.monotonic() - printed_s >= LINE_INTERVAL_S:
            printed_s = time.monotonic()
            click.echo(printable_line(text), err=True)

    with progress_bar(1.0, width=20) as draw_bar:
        yield print_line if prints_lines else draw_bar


@contextmanager
def local_job(name: str, unit: Unit) -> Iterator[Callable[[float, float | None], None]]:
    """Yield `show(done, total)` for a job that this command measures itself."""
    job = Job(name, unit)
    with job_bar() as show_bar:

        def show(done: float, total: float | None) -> None:
            now_ms = 1000 * time.monotonic()
            job.update(done, total, now_ms)
            show_bar(*_progress(name, job.report(now_ms)))

        yield show
