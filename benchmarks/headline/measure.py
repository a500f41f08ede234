"""Measure the headline figures in one run, each beside peers that sync as often. It needs Linux and root.

    python -m benchmarks.headline.measure [--no-cassandra] [--only requests,queues] [--smoke]

    requests  throughput with 64 requests in flight, and three minutes' tails, beside etcd, Cassandra and Redis Cluster.
              All stores sync each write. Then all start again without syncs, for the throughput of writes
    goodput   MGETs and SETs from clients that time out, beside one Redis and etcd. Only this part needs root
    queues    Celery, RQ and BullMQ with `--as-redis`, beside one Redis that syncs each write
    tables    DynamoDB's API with 32 connections, synced and unsynced, beside dynalite, which does not sync
    restore   a backup of a million keys into three new nodes

The methods are those of `throughput.py`, `latency.py`, `goodput.py`, `job_queues.py`, `dynamodb.py` and
`restore_repair_join.py`. The first run also installs the peers. That needs Go 1.27, micromamba and npm, and for
Cassandra Maven. Cassandra is measured once its rates have stopped rising, which takes 6 to 30 minutes for each of its
two starts.

It refuses to run uncompiled. It checks that the cores are quiet before and after each part, but cannot notice other
work during one. Use an optimised Python, such as conda-forge's.

The results go to build/headline after each part. A run of all parts also writes them into README.md and
docs/internals/performance.md.
"""

import argparse
import json
import os
import signal
import sys
import textwrap
from pathlib import Path

from benchmarks.headline import conditions
from benchmarks.headline.conditions import Conditions
from benchmarks.headline.figures import Row, format_tables, replace_figures
from benchmarks.headline.parts import FULL, PARTS, SMOKE, Run, install_peers
from benchmarks.shared.local_nodes import say
from quorate._compiled import COMPILED

PERFORMANCE_PAGE = Path("docs", "internals", "performance.md")
SMOKE_WARNING = "**A smoke test, without checks. These numbers are not measurements: do not publish them.**"


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--no-cassandra", action="store_true", help="leave out Cassandra, which warms up slowly")
    parser.add_argument("--only", default=",".join(PARTS), help="the parts to run, separated by commas")
    parser.add_argument("--smoke", action="store_true", help="only test that the parts run, briefly and without checks")
    parser.add_argument("--install", action="store_true", help="only install the peers")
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
    if not (options.smoke or options.install):
        if not COMPILED:
            raise SystemExit("Quorate runs uncompiled. Run `make compile`, and unset QUORATE_PURE.")
        conditions.wait_for_quiet_cores()  # Fail before the minutes of installing.
        if not conditions.is_python_optimised():
            say("This Python was built without optimisations, which slows Quorate down. The results will say so.")
    folder = conditions.ROOT / "build" / ("headline-smoke" if options.smoke else "headline")
    run = Run(not options.no_cassandra, SMOKE if options.smoke else FULL, folder)
    install_peers(run)
    if not options.install:
        measure_parts(run, options.only, conditions.record_conditions())


def measure_parts(run: Run, names: list[str], recorded: Conditions) -> None:
    """Measure and save one part after the other. A part after which the cores are busy is not saved."""
    is_smoke = run.effort == SMOKE
    run.folder.mkdir(parents=True, exist_ok=True)
    rows: list[Row] = []
    if not is_smoke:
        conditions.wait_for_quiet_cores()
    for name in names:
        say(f"\n== {name}")
        rows += PARTS[name](run)
        if not is_smoke:
            conditions.wait_for_quiet_cores()
        save_results(run.folder, rows, recorded, is_smoke)
    if not is_smoke and set(names) == set(PARTS):
        publish_results(conditions.ROOT, rows, recorded)
    say(f"\n{(run.folder / 'tables.md').read_text()}\nThe results are in {run.folder}.")


def format_for_pages(rows: list[Row]) -> tuple[str, str]:
    """Return the README's table, and the tables of the page on performance."""
    return (
        format_tables([row for row in rows if row.is_for_readme]),
        format_tables([row for row in rows if not row.is_for_readme]),
    )


def publish_results(root: Path, rows: list[Row], recorded: Conditions) -> None:
    readme, others = format_for_pages(rows)
    replace_figures(root / "README.md", readme)
    replace_figures(root / PERFORMANCE_PAGE, f"{textwrap.fill(recorded.describe(), 120)}\n\n{others}")


def save_results(folder: Path, rows: list[Row], recorded: Conditions, is_smoke: bool) -> None:
    readme, others = format_for_pages(rows)
    opening = SMOKE_WARNING if is_smoke else recorded.describe()
    (folder / "tables.md").write_text("\n\n".join(filter(None, [opening, readme, others])) + "\n")
    document = {"is_smoke": is_smoke, **recorded._asdict(), "rows": [row._asdict() for row in rows]}
    (folder / "figures.json").write_text(json.dumps(document, indent=1))


if __name__ == "__main__":
    main()
