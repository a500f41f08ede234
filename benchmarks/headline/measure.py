"""Measure the headline figures in one run, each beside its peers and the last release. It needs Linux and root.

    python -m benchmarks.headline.measure [--cassandra] [--baseline OLD/bin/python] [--only requests,queues] [--smoke]

    requests  throughput with 64 requests in flight, and tails at fixed rates, beside Redis Cluster and etcd
    goodput   MGETs from clients that time out, beside one Redis and etcd. Only this part needs root
    queues    Celery, RQ and BullMQ with `--as-redis`, beside one Redis
    tables    DynamoDB's API with 32 connections, beside dynalite

The methods are those of `throughput.py`, `latency.py`, `goodput.py`, `job_queues.py` and `dynamodb.py`. The first run
also installs the peers, and compiles the last release. That needs Go 1.26, micromamba and npm, and for Cassandra Java
17 and Maven. `--cassandra` adds it to the requests, once its rates have stopped rising. That can take half an hour.

It refuses to run unless both releases are compiled, and use the same Python. It checks that the cores are quiet before
and after each part, but cannot notice other work during one. Use an optimised Python, such as Debian's: in a fresh
clone, run `make headline PYTHON=/usr/bin/python3`.

The results go to build/headline after each part. In tables.md, the first table has all figures, and the second is for
the README: the main figures, and those with the worst ratios.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
from pathlib import Path

from tests.releases.installed import PREVIOUS

from benchmarks.headline import conditions
from benchmarks.headline.conditions import Conditions
from benchmarks.headline.figures import Figure, choose_for_readme, format_table
from benchmarks.headline.parts import FULL, METHODS, PARTS, SMOKE, Run, install_peers
from benchmarks.request_cost.instructions import compiled_release
from benchmarks.shared.local_nodes import say

SMOKE_WARNING = "**A smoke test, without checks. These numbers are not measurements: do not publish them.**"
RATIOS_NOTE = "The ratio in brackets is above 1 where Quorate does better."


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cassandra", action="store_true", help="also measure Cassandra, fully warmed up")
    parser.add_argument("--baseline", metavar="PYTHON", help="use this installation of the last release")
    parser.add_argument("--only", default=",".join(PARTS), help="the parts to run, separated by commas")
    parser.add_argument("--smoke", action="store_true", help="only test that the parts run, briefly and without checks")
    parser.add_argument("--install", action="store_true", help="only install the peers and the last release")
    options = parser.parse_args()
    options.only = list(dict.fromkeys(options.only.split(",")))
    if unknown := [name for name in options.only if name not in PARTS]:
        parser.error(f"unknown part: {', '.join(unknown)}. Choose from {', '.join(PARTS)}")
    if "goodput" in options.only and os.geteuid() and not options.install:
        parser.error("goodput needs root, to limit the servers' cores. Run this as root, or leave it out with --only")
    return options


def main() -> None:
    options = parse_options()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))  # This stops the servers too.
    is_checked = not (options.smoke or options.install)
    ours = conditions.inspect_installation(sys.executable)
    if is_checked:
        refuse(conditions.find_objections(ours, ours)[:1])  # Fail before the minutes of installing.
        conditions.wait_for_quiet_cores()
    baseline_python = options.baseline or str(compiled_release(PREVIOUS.commit) / ".venv" / "bin" / "python")
    baseline = conditions.inspect_installation(baseline_python)
    if is_checked:
        refuse(conditions.find_objections(ours, baseline))
        if not conditions.is_python_optimised():
            say("This Python was built without optimisations, which slows Quorate down. The results will say so.")
    folder = conditions.ROOT / "build" / ("headline-smoke" if options.smoke else "headline")
    run = Run(baseline_python, options.cassandra, SMOKE if options.smoke else FULL, folder)
    install_peers(run)
    if not options.install:
        measure_parts(run, options.only, conditions.record_conditions(ours, baseline))


def refuse(objections: list[str]) -> None:
    if objections:
        raise SystemExit("\n".join(objections))


def measure_parts(run: Run, names: list[str], recorded: Conditions) -> None:
    """Measure and save one part after the other. A part after which the cores are busy is not saved."""
    is_smoke = run.effort == SMOKE
    run.folder.mkdir(parents=True, exist_ok=True)
    figures: list[Figure] = []
    if not is_smoke:
        conditions.wait_for_quiet_cores()
    for name in names:
        say(f"\n== {name}")
        figures += PARTS[name](run)
        if not is_smoke:
            conditions.wait_for_quiet_cores()
        save_results(run.folder, figures, recorded, is_smoke)
    say(f"\n{(run.folder / 'tables.md').read_text()}\nThe results are in {run.folder}.")


def save_results(folder: Path, figures: list[Figure], recorded: Conditions, is_smoke: bool) -> None:
    tables = [format_table(chosen, recorded.baseline_version) for chosen in (figures, choose_for_readme(figures))]
    opening = SMOKE_WARNING if is_smoke else recorded.describe()
    (folder / "tables.md").write_text("\n\n".join([f"{opening} {RATIOS_NOTE}", *tables, METHODS]) + "\n")
    document = {"is_smoke": is_smoke, **recorded._asdict(), "figures": [figure._asdict() for figure in figures]}
    (folder / "figures.json").write_text(json.dumps(document, indent=1))


if __name__ == "__main__":
    main()
