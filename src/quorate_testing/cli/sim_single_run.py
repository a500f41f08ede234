"""Prints one simulated run: its verdict, its transcript, or the smallest run that fails in the same way."""

from collections import deque
from collections.abc import Iterable, Iterator

import click
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from quorate.base.errors import CallerError
from quorate.cli.exit_codes import ERROR, OK
from quorate_testing.sim.base.check_names import check_name
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.run import run
from quorate_testing.sim.runner.batch import limit_s, run_task, run_tasks
from quorate_testing.sim.runner.replay import replay_command
from quorate_testing.sim.runner.shrink import Shrinker, ShrinkResult
from quorate_testing.sim.runner.transcript import LEGEND, VIOLATION_MARK, run_with_transcript
from quorate_testing.sim.runner.workers import Workers

VIOLATIONS_SHOWN = 5
LINES_BEFORE_VIOLATION = 200
"""Number of transcript lines to print before the first violation of the smallest run."""
LINES_AFTER_VIOLATION = 20


def print_outcome(outcome: Outcome, options: SimOptions) -> None:
    """Print the verdict of one run. A failure includes its violations and the command that replays it."""
    verdict = click.style("ok", fg="green") if outcome.ok else click.style("FAILED", fg="red", bold=True)
    click.echo(f"seed {outcome.seed}: {verdict}  trace {outcome.trace_hash}  durability {outcome.durability}")
    if outcome.figures:
        click.echo("  " + ", ".join(f"{name} {value:g}" for name, value in outcome.figures.items()))
    for violation in outcome.violations[:VIOLATIONS_SHOWN]:
        click.echo(f"  {check_name(violation.check)}: {violation.message}")
    if not outcome.ok:
        more = len(outcome.violations) - VIOLATIONS_SHOWN
        if more > 0:
            click.echo(f"  … and {more} more")
        click.echo(f"  replay: {replay_command(outcome.seed, options)}")


def print_transcript(seed: int, options: SimOptions, about: str, only: tuple[str, ...]) -> int:
    """Run one seed and print its transcript. Returns the exit code."""
    outcome = run_with_transcript(seed, options, click.echo, about, only)
    print_outcome(outcome, options)
    return OK if outcome.ok else ERROR


def shrink_and_print(
    seed: int, options: SimOptions, jobs: int, runs_max: int, about: str, only: tuple[str, ...]
) -> int:
    """Find the smallest run that fails the same check, and print its end. Returns the exit code."""
    outcome = run(seed, options)
    if outcome.ok:
        click.echo(f"seed {seed} passes; there is nothing to shrink", err=True)
        return OK
    print_outcome(outcome, options)
    shrunk = _shrink_with_progress(outcome, options, jobs, runs_max)
    smallest = shrunk.outcome
    rest = "" if shrunk.complete else "; --shrink-runs was reached, so a higher limit may shrink it further"
    click.echo(f"smallest of {shrunk.runs} runs: {_describe_size(shrunk.options, smallest)}{rest}")
    _print_events_around_failure(seed, shrunk.options, about, only)
    print_outcome(smallest, shrunk.options)
    return ERROR


def _print_events_around_failure(seed: int, options: SimOptions, about: str, only: tuple[str, ...]) -> None:
    """Print the events before the first violation, and a few after it."""
    before: deque[str] = deque(maxlen=LINES_BEFORE_VIOLATION)
    after: list[str] = []
    told = 0

    def keep(line: str) -> None:
        nonlocal told
        if line == LEGEND:
            return
        told += 1
        if not after and VIOLATION_MARK not in line:
            before.append(line)
        elif len(after) < LINES_AFTER_VIOLATION:
            after.append(line)

    try:
        run_with_transcript(seed, options, keep, about, only)
    except CallerError as error:
        click.echo(f"{error}; the full transcript follows", err=True)
        run_with_transcript(seed, options, keep, "", only)
    click.echo(LEGEND)
    click.echo(f"… showing the lines around the first violation, out of {told}:")
    for line in [*before, *after]:
        click.echo(line)


def _shrink_with_progress(outcome: Outcome, options: SimOptions, jobs: int, runs_max: int) -> ShrinkResult:
    seed = outcome.seed
    columns = (TextColumn("making it smaller"), BarColumn(), MofNCompleteColumn(), TextColumn("runs"))
    console = Console(stderr=True)
    with Workers(run_task, jobs, limit_s=limit_s(options)) as workers:

        def evaluate(candidates: Iterable[SimOptions]) -> Iterator[Outcome]:
            return run_tasks(((seed, candidate) for candidate in candidates), workers)

        shrinker = Shrinker(outcome, options, evaluate, runs_max)
        size = TextColumn("{task.fields[size]}")
        shown = Progress(*columns, size, TimeElapsedColumn(), console=console, transient=True)
        shown.disable = not console.is_terminal
        with shown as progress:
            task = progress.add_task("", total=runs_max, size="")
            shrinker.on_run = lambda: progress.update(
                task, completed=shrinker.runs, size=_describe_size(shrinker.options, shrinker.outcome)
            )
            return shrinker.shrink()


def _describe_size(options: SimOptions, outcome: Outcome) -> str:
    faults = "1 fault" if len(outcome.occurred) == 1 else f"{len(outcome.occurred)} faults"
    clients = f"{options.clients} clients" if options.clients else "as many clients as the seed chooses"
    keys = f"{options.keys} + {options.cold_keys} keys"
    return f"{options.seconds:g} s, {faults}, {outcome.nodes} nodes, {clients}, {keys}"
