"""Runs many seeds, and prints progress, each failure and a summary.

An interrupt ends the batch, and prints the summary of the finished runs.
"""

import importlib.metadata
import json
import math
import time
from collections.abc import Iterator, Mapping
from contextlib import closing
from pathlib import Path

import click
import msgspec
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn, TimeRemainingColumn

from quorate.cli.exit_codes import ERROR, INTERRUPTED, OK
from quorate.cli.output.tables import show_table
from quorate_testing.cli.sim_single_run import VIOLATIONS_SHOWN, print_outcome
from quorate_testing.sim.base.check_names import check_name
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.mixed.features import FEATURES, feature_pair_name
from quorate_testing.sim.runner.batch import Difference, run_batch, run_twice
from quorate_testing.sim.runner.coverage import EXPECTED_STATES, LONG_BATCH_RUNS
from quorate_testing.sim.runner.summary import Count, Summary, versions

SEEDS_SHOWN = 10
"""The summary lists at most this many idle seeds, whose runs did too little to prove anything."""

CheckedRuns = Iterator[tuple[Outcome, Difference | None]]


def simulate(
    first: int, runs: int, options: SimOptions, jobs: int, *, twice: bool, as_json: bool, report: Path | None
) -> int:
    """Run `runs` seeds, starting at `first`, and print the results. Returns the exit code."""
    started_s = time.monotonic()
    seeds = range(first, first + runs)
    own = versions(importlib.metadata.version("quorate"))
    summary = Summary(first_seed=first, seeds=runs, options=options, versions=own, twice=twice)
    if runs > 1:
        click.echo(f"seeds {first} to {first + runs - 1}, {options.seconds:g} virtual seconds each", err=True)
    judged = run_twice(seeds, options, jobs) if twice else _run_each_seed_once(seeds, options, min(jobs, runs))
    try:
        with closing(judged):  # type: ignore[type-var]
            _print_outcomes(judged, summary, as_json)
    except KeyboardInterrupt:
        summary.interrupted = True
    summary.elapsed_s = round(time.monotonic() - started_s, 3)
    if report is not None:
        report.parent.mkdir(parents=True, exist_ok=True)
        report.write_bytes(msgspec.json.format(msgspec.json.encode(summary), indent=1) + b"\n")
    if as_json:
        click.echo(json.dumps(_summary_line(summary)))
    else:
        _show_summary(summary)
    return INTERRUPTED if summary.interrupted else OK if summary.ok else ERROR


def _run_each_seed_once(seeds: range, options: SimOptions, jobs: int) -> CheckedRuns:
    with closing(run_batch(seeds, options, jobs)) as outcomes:  # type: ignore[type-var]
        for outcome in outcomes:
            yield outcome, None


def _print_outcomes(judged: CheckedRuns, summary: Summary, as_json: bool) -> None:
    """Print each outcome as it arrives."""
    columns = (TextColumn("simulating"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn(), TimeRemainingColumn())
    console = Console(stderr=True)
    hidden = summary.seeds == 1 or not console.is_terminal
    failures = TextColumn("{task.fields[failures]}")
    with Progress(*columns, failures, console=console, transient=True, disable=hidden) as progress:
        task = progress.add_task("", total=summary.seeds, failures="")
        for outcome, difference in judged:
            summary.add(outcome, difference)
            if as_json:
                line = {**msgspec.to_builtins(outcome), "ok": outcome.ok and difference is None}
                if summary.twice:
                    line["difference"] = msgspec.to_builtins(difference)
                click.echo(json.dumps(line))
            elif summary.seeds == 1 or not outcome.ok or outcome.figures:
                print_outcome(outcome, summary.options)
            if difference is not None and not as_json:
                _show_difference(difference)
            failed = summary.runs - summary.passed
            progress.update(task, advance=1, failures=f"[red]{failed} failed[/]" if failed else "")


def _show_difference(difference: Difference) -> None:
    verdict = click.style("DIFFERENT", fg="red", bold=True)
    click.echo(f"seed {difference.seed}: {verdict}  traces {difference.first_hash} and {difference.second_hash}")
    click.echo(f"  {difference.where}")


def _summary_line(summary: Summary) -> dict[str, object]:
    """Return the last line of the `--json` output, which has the batch's totals and the seeds that failed."""
    return {
        "first_seed": summary.first_seed,
        "runs": summary.runs,
        "elapsed_s": summary.elapsed_s,
        "cluster_hours": round(summary.cluster_hours, 3),
        "operations": _totals_by_name(summary.operations),
        "faults": _totals_by_name(summary.faults),
        "reached": _totals_by_name(summary.reached),
        "states": _totals_by_name(summary.states),
        "failed": [failed.seed for failed in summary.failed],
        "different": [difference.seed for difference in summary.different],
        "idle": [idle.seed for idle in summary.idle],
        "unreached": summary.unreached,
    }


def _totals_by_name(counts: Mapping[str, Count]) -> dict[str, int]:
    return {name: counts[name].times for name in sorted(counts)}


def _show_summary(summary: Summary) -> None:
    if summary.runs > 1:
        rows: list[tuple[str, ...]] = []
        for name, counts in (("operation", summary.operations), ("fault", summary.faults), ("state", summary.states)):
            order = [state for state in EXPECTED_STATES if state in counts] if name == "state" else sorted(counts)
            for what in order:
                rows.append((f"{name}: {what}", f"{counts[what].times:,}", f"{counts[what].runs:,}"))
            rows.append(())
        for state in summary.unreached:
            rows.append((f"state: {state}", "0", "0"))
        show_table(("what happened", "times", "runs"), rows)
        faults = f"{summary.faults_injected:,} faults, {summary.operations_total:,} operations"
        click.echo(f"{summary.cluster_hours:.2f} cluster-hours, {faults}, {summary.events:,} events")
    else:
        for name, counts in (
            ("operations", summary.operations),
            ("faults", summary.faults),
            ("states", summary.states),
        ):
            told = ", ".join(f"{times} {what}" for what, times in _totals_by_name(counts).items())
            click.echo(f"{name}: {told or 'none'}")
    if summary.pairs:
        _show_pairs(summary)
    _show_warnings(summary)
    _show_verdict(summary)


def _show_pairs(summary: Summary) -> None:
    """Print a triangular table that shows how often each pair of features was tested together."""
    counts = {name: count.times for name, count in summary.pairs.items()}
    judged = ", ".join(f"{count.times:,} {what}" for what, count in sorted(summary.reached.items()))
    click.echo(judged)
    if summary.runs == 1:
        return
    click.echo("keys on which two features met (· none, 1 at least one, 2 at least ten, 3 at least a hundred, …):")
    for row, feature in enumerate(FEATURES):
        times = [counts.get(feature_pair_name(feature, other), 0) for other in FEATURES[:row]]
        click.echo(" ".join([*(str(len(str(count))) if count else "·" for count in times), feature]))
    click.echo(f"{len(counts)} of {math.comb(len(FEATURES), 2)} pairs met")


def _show_warnings(summary: Summary) -> None:
    """Warn about idle runs and unreached states, which make a passing batch weaker evidence."""
    for idle in summary.idle[:SEEDS_SHOWN]:
        click.secho(f"seed {idle.seed} proves nothing: {idle.reason}", fg="yellow")
    if summary.idle_runs > SEEDS_SHOWN:
        click.secho(
            f"… and {summary.idle_runs - SEEDS_SHOWN} more runs that did too little to prove anything", fg="yellow"
        )
    if summary.unreached:
        what = "; ".join(summary.unreached)
        click.secho(f"not reached in {summary.runs} runs ({LONG_BATCH_RUNS} are usually enough): {what}", fg="red")


def _show_verdict(summary: Summary) -> None:
    if summary.violations:
        counted = ", ".join(f"{check_name(check)} {times}" for check, times in sorted(summary.violations.items()))
        click.echo(f"violations by check: {counted}")
        for failed in summary.failed[:VIOLATIONS_SHOWN] if summary.runs > 1 else ():
            click.echo(f"  to shrink it: {failed.replay.replace(' --trace', ' --shrink')}")
    if summary.twice:
        click.echo(f"each seed ran twice: {summary.different_runs or 'no'} seeds with a difference")
    failures = summary.runs - summary.passed
    verdict = f"{failures} of {summary.runs} runs failed" if failures else f"all {summary.runs} runs passed"
    last = summary.first_seed + summary.seeds - 1
    wanted = f", interrupted after {summary.runs} of {summary.seeds}" if summary.interrupted else ""
    click.echo(f"{verdict} (seeds {summary.first_seed} to {last}{wanted}, {summary.elapsed_s:.1f} s)")
