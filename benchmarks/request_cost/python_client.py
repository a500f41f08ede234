"""Measure Quorate as a ratio to a bare quorum store (`bare_store.py`), in interleaved rounds.

    python -m benchmarks.request_cost.python_client [--rounds 5] [--seconds 10] [--concurrency 64]

Each round runs `quorate bench` on a new cluster of three nodes, and the bare store with the same load. They take turns
at going first, so both see the same machine in the same minutes. Prints the medians and their ratios. Ratios carry over
to another machine better than absolute figures do.
"""

import argparse
import json
import shlex
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from benchmarks.shared.local_nodes import Load, free_base_port, running_cluster, say

REPORTED_FIELDS = ("ops_per_s", "p50_ms", "p99_ms", "p999_ms")
BARE_STORE = Path(__file__).with_name("bare_store.py")
Phases = list[dict[str, Any]]
Rounds = dict[str, Phases]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", help="a command to run instead of the bare store; prints the same JSON lines")
    parser.add_argument("--rounds", type=int, default=5, help="turns of each store")
    parser.add_argument("--seconds", type=float, default=10, help="duration of puts, and of gets")
    parser.add_argument("--concurrency", type=int, default=64, help="requests in flight")
    parser.add_argument("--value-bytes", type=int, default=1000, help="size of each value")
    parser.add_argument("--keys", type=int, default=20_000, help="number of keys")
    parser.add_argument("--engine", default="rocksdb", help="rocksdb or memory")
    options = parser.parse_args()
    ours: Rounds = {}
    theirs: Rounds = {}
    sides = [("quorate", run_quorate, ours), ("other" if options.against else "bare", run_baseline, theirs)]
    for number in range(1, options.rounds + 1):
        for name, measure, rounds in sides:
            record_round(rounds, measure(options), f"round {number} {name:7}")
        sides.reverse()
    report(ours, theirs)


def run_quorate(options: argparse.Namespace) -> Phases:
    with (
        tempfile.TemporaryDirectory(prefix="quorate-compare-") as folder,
        running_cluster(Path(folder) / "data", 3, options.engine) as nodes,
    ):
        last, earlier = Load(nodes.address(), *load_options(options)).finish()
        return [*earlier, last]


def run_baseline(options: argparse.Namespace) -> Phases:
    if options.against:
        command = shlex.split(options.against)
    else:
        command = [sys.executable, str(BARE_STORE), "--port", str(free_base_port() + 1), *load_options(options)]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True)
    return [json.loads(line) for line in done.stdout.splitlines() if line.startswith("{")]


def load_options(options: argparse.Namespace) -> list[str]:
    """The options that both load generators get."""
    names = ("seconds", "concurrency", "value_bytes", "keys")
    return [f"--{name.replace('_', '-')}={getattr(options, name)}" for name in names]


def record_round(rounds: Rounds, phases: Phases, title: str) -> None:
    for phase in phases:
        rounds.setdefault(phase["phase"], []).append(phase)
        say(f"{title}  {phase['phase']:4} " + "  ".join(f"{field} {phase[field]}" for field in REPORTED_FIELDS))
        if phase.get("errors"):
            say(f"{title}  errors: {phase['errors']}")


def report(ours: Rounds, theirs: Rounds) -> None:
    say(f"\n{'medians':14} {'quorate':>10} {'other':>10}")
    for phase in (phase for phase in ours if phase in theirs):
        for field in REPORTED_FIELDS:
            mine, other = ([result[field] for result in side[phase]] for side in (ours, theirs))
            ratios = [ratio(*pair) for pair in zip(mine, other, strict=True)]
            medians = statistics.median(mine), statistics.median(other)
            say(
                f"{phase:4} {field:9} {medians[0]:>10.2f} {medians[1]:>10.2f}   ratio {ratio(*medians):.2f}"
                f" (single rounds: {min(ratios):.2f} to {max(ratios):.2f})"
            )


def ratio(mine: float, other: float) -> float:
    return mine / other if other else float("inf")


if __name__ == "__main__":
    main()
