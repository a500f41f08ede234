"""Measure how many seeds the checks need to find each planted bug, from several first seeds.

    python -m quorate_testing.sim.mutants --ranges 3 --jobs 2 --json build/mutants.json

About an hour for all of them on two cores. Exit code 1: one was not caught.
"""

import argparse
import os
import sys
from collections.abc import Sequence
from pathlib import Path

import msgspec
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from quorate._compiled import run_upon_sources
from quorate_testing.sim.base.check_names import check_name
from quorate_testing.sim.mutants.registry import ALIASES, Mutant, mutants
from quorate_testing.sim.runner.mutant_report import MutantReport, MutantResult, found
from quorate_testing.sim.runner.mutant_search import SEEDS_MAX, search_ranges


def main(arguments: Sequence[str] | None = None) -> int:
    """Search for the mutants named on the command line. Returns the exit code."""
    run_upon_sources()  # A planted bug replaces functions, which is impossible in compiled modules.
    options = _parse_arguments(arguments)
    wanted = [one for one in mutants().values() if not options.names or one.name in options.names]
    results = []
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True) as progress:
        task = progress.add_task("searching", total=len(wanted))
        for one in wanted:
            progress.update(task, description=one.name)
            results.append(_search_for(one, options))
            sys.stdout.write(f"{one.name}: {_describe_result(results[-1])}\n")
            progress.advance(task)
    if options.json is not None:
        facts = msgspec.json.encode(MutantReport(options.ranges, options.seeds, results))
        options.json.write_bytes(msgspec.json.format(facts, indent=1) + b"\n")
    return 0 if all(one.unseen_because or one.median is not None for one in results) else 1


def _search_for(one: Mutant, options: argparse.Namespace) -> MutantResult:
    if one.unseen_because:
        return found(one, [])
    return found(one, search_ranges(one, options.ranges, options.seeds, options.jobs))


def _describe_result(one: MutantResult) -> str:
    if one.unseen_because:
        return f"not searched for, because {one.unseen_because}"
    caught = ", ".join("not caught" if seeds is None else str(seeds) for seeds in one.caught_in)
    return f"{caught} ({', '.join(map(check_name, one.seen_by)) or 'nothing'})"


def _parse_arguments(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m quorate_testing.sim.mutants",
        description="Count the seeds that the simulator needs to find each planted bug.",
        epilog="example: python -m quorate_testing.sim.mutants sync-drops-a-sibling --ranges 1",
    )
    parser.add_argument(
        "names", nargs="*", metavar="NAME", help="all, if none is named (quorate sim --mutants lists them)"
    )
    parser.add_argument("--ranges", type=int, default=3, help="number of searches, each with different seeds [3]")
    parser.add_argument("--seeds", type=int, default=SEEDS_MAX, help=f"maximum seeds in one search [{SEEDS_MAX}]")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="processes [one per core]")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the results to this file")
    options = parser.parse_args(arguments)
    options.names = [ALIASES.get(name, name) for name in options.names]
    unknown = [name for name in options.names if name not in mutants()]
    if unknown:
        parser.error(f"unknown mutant '{unknown[0]}'; there are: {', '.join(mutants())}")
    if min(options.ranges, options.seeds, options.jobs) < 1:
        parser.error("--ranges, --seeds and --jobs must be 1 or more")
    return options


if __name__ == "__main__":
    raise SystemExit(main())
