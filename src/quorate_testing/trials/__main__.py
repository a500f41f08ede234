"""The command line of the trials.

    python -m quorate_testing.trials kill --cycles 200 --json kill.json
    python -m quorate_testing.trials all --cycles 10

Exit code 1 means that a check failed; the trial's folder is then kept, and its path is printed. A trial that this
machine or user cannot run is reported as skipped, with the reason, and does not count as a failure.
"""

import argparse
import asyncio
import json
import secrets
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from quorate_testing.sim.base.check_names import check_name
from quorate_testing.sim.one_fault.clients import SHAPES
from quorate_testing.trials.run import CYCLES_DEFAULT, CYCLES_MAX, TRIALS, OnProgress, Options, Report, run_trial
from quorate_testing.trials.workload import CLIENTS_DEFAULT

ALL_TRIALS = "all"
CLIENTS_MAX = 200
VIOLATIONS_SHOWN = 10


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the trials named on the command line. Returns the exit code."""
    options = _parse_arguments(arguments)
    seed = secrets.randbelow(1 << 32) if options.seed is None else options.seed
    out = Console(highlight=False, soft_wrap=True)
    reports = []
    for trial in TRIALS if options.trial == ALL_TRIALS else [options.trial]:
        with _progress_bar(trial, options.cycles) as say:
            wanted = Options(
                trial,
                seed,
                options.cycles,
                options.clients,
                shape=tuple(options.workers),
                as_redis=options.as_redis,
                minutes=options.minutes,
            )
            report = asyncio.run(run_trial(wanted, say))
        _show_report(out, report)
        reports.append(report)
    if options.json is not None:
        documents = [report_as_json(report) for report in reports]
        options.json.parent.mkdir(parents=True, exist_ok=True)
        options.json.write_text(json.dumps(documents if options.trial == ALL_TRIALS else documents[0], indent=1) + "\n")
    return 0 if all(report.ok for report in reports) else 1


def report_as_json(report: Report) -> dict[str, object]:
    """Return a report as JSON data, without details of this machine."""
    document: dict[str, object] = msgspec.to_builtins(report)
    del document["folder"]
    return document


def _parse_arguments(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m quorate_testing.trials",
        description="Break a cluster of real processes under load, and check the replies to its clients.",
        epilog="example: python -m quorate_testing.trials kill --cycles 200 --json kill.json",
    )
    parser.add_argument("trial", choices=[*TRIALS, ALL_TRIALS])
    parser.add_argument("--seed", type=int, help="repeats the choices of an earlier trial")
    parser.add_argument(
        "--cycles", type=int, default=CYCLES_DEFAULT, help=f"faults, one after the other [{CYCLES_DEFAULT}]"
    )
    parser.add_argument("--clients", type=int, default=CLIENTS_DEFAULT, help=f"[{CLIENTS_DEFAULT}]")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the report to this file")
    group = parser.add_argument_group("one-fault, each-host, dead-hosts and sick-host")
    group.add_argument("--workers", type=int, nargs="+", default=SHAPES[0], help="the workers of each host [2 2 2]")
    group.add_argument("--as-redis", action="store_true", help="start the hosts with --as-redis")
    group.add_argument("--minutes", type=float, default=0.0, help="inject faults for this long, instead of --cycles")
    options = parser.parse_args(arguments)
    if len(options.workers) < 3 or min(options.workers) < 1:
        parser.error("--workers needs three hosts or more, each with a worker")
    for name, maximum in (("cycles", CYCLES_MAX), ("clients", CLIENTS_MAX)):
        if not 1 <= getattr(options, name) <= maximum:
            parser.error(f"--{name} must be from 1 to {maximum}")
    return options


@contextmanager
def _progress_bar(trial: str, cycles: int) -> Iterator[OnProgress]:
    """Show a progress bar if the output is a terminal."""
    console = Console(stderr=True)
    columns = (
        TextColumn(trial),
        BarColumn(),
        MofNCompleteColumn(),
        TextColumn("{task.description}"),
        TimeElapsedColumn(),
    )
    with Progress(*columns, console=console, transient=True, disable=not console.is_terminal) as progress:
        task = progress.add_task("", total=cycles)
        yield lambda what, done: progress.update(task, description=what, completed=done)


def _show_report(out: Console, report: Report) -> None:
    verdict = "FAILED" if not report.ok else "ok" if report.cycles else "skipped"
    out.print(
        f"{report.trial}: {verdict}  seed {report.seed}, {report.cycles} cycles, {report.seconds} s", markup=False
    )
    counted = {
        "operations": report.operations,
        "faults": report.faults,
        "keys without conflicts": report.registers,
    }
    for name, counts in counted.items():
        if counts:
            out.print(f"  {name}: " + ", ".join(f"{times} {what}" for what, times in counts.items()), markup=False)
    if report.changes:
        text = (
            f"{report.changes} batches on disks; {report.unfinished} in flight at a kill, {report.dropped} not stored"
        )
        out.print(f"  {text}", markup=False)
    for sickness, text in report.latencies.items():
        out.print(f"  {sickness}: {text}", markup=False)
    for reason in report.skipped:
        out.print(f"  skipped: {reason}", markup=False)
    for violation in report.violations[:VIOLATIONS_SHOWN]:
        out.print(f"  {check_name(violation.check)}: {violation.message}", markup=False)
    if len(report.violations) > VIOLATIONS_SHOWN:
        out.print(f"  … and {len(report.violations) - VIOLATIONS_SHOWN} more", markup=False)
    if report.folder:
        out.print(f"  everything is kept in {report.folder}", markup=False)


if __name__ == "__main__":
    sys.exit(main())
