"""Back up a cluster under load, delete its data directories, and restore it into a new cluster.

    python -m benchmarks.bulk_work.backup [--keys 1000000] [--nodes 3] [--new-nodes 3] [--rate 1000] [--seconds 60]

All keys are written once, with values of 50 bytes. Then the cluster is backed up while clients read and write other
keys at a constant rate; their latency is shown for each second of the backup, and for the seconds before. In the end,
the new cluster is backed up as well, and each record in one backup is compared with the one in the other.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import tempfile
import time
from itertools import zip_longest
from pathlib import Path
from typing import Any

from benchmarks.shared.local_nodes import QUORATE, Load, Nodes, running, say
from quorate.server.backups.parts import chosen_backup
from quorate.server.backups.reader import BackupReader

PREPARATION_S = 4
"""The load generator writes its keys and warms up before it measures."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--new-nodes", type=int, default=3)
    parser.add_argument("--rate", type=int, default=1_000, help="operations a second during the backup")
    parser.add_argument("--seconds", type=float, default=60, help="of load; the backup begins after a third")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="quorate-backup-") as name:
        folder = Path(name)
        with running(folder / "old", options.nodes) as nodes:
            began = time.monotonic()
            keys = ["--keys", str(options.keys), "--value-bytes", "50"]
            Load(nodes.address(), "--workload", "get", "--seconds", "1", "--processes", "2", *keys).finish()
            say(f"wrote {options.keys} keys in {time.monotonic() - began:.0f} s")
            back_up_under_load(nodes, folder / "backups", options.rate, options.seconds)
        shutil.rmtree(folder / "old")
        with running(folder / "new", options.new_nodes) as nodes:
            restored = command(nodes, "restore", folder / "backups")
            say(f"restored {restored['keys']} keys in {restored['seconds']} s ({load_text()})")
            command(nodes, "backup", folder / "again")
        compare(folder / "backups", folder / "again")


def back_up_under_load(nodes: Nodes, folder: Path, rate: int, seconds: float) -> None:
    load = Load(
        nodes.address(),
        *("--workload", "mixed", "--rate", str(rate), "--seconds", str(seconds), "--windows", "1"),
        *("--keys", "10000", "--value-bytes", "50", "--bucket", "other"),
    )
    time.sleep(PREPARATION_S + seconds / 3)
    began = time.time()
    found = command(nodes, "backup", folder)
    ended = time.time()
    say(f"backed up {found['size_bytes'] / 2**20:.0f} MiB in {found['seconds']} s ({load_text()})")
    report, windows = load.finish()
    before = [window["p99_ms"] for window in windows if window["unix_ms"] / 1000 < began - 1]
    during = [window["p99_ms"] for window in windows if began - 1 <= window["unix_ms"] / 1000 <= ended]
    for what, figures in (("before", before), ("during", during)):
        say(f"p99 of each second {what}: {', '.join(f'{p99:.0f}' for p99 in figures)} ms")
    say(f"failed operations: {1 - report['success']:.2%}")


def command(nodes: Nodes, name: str, folder: Path) -> dict[str, Any]:
    done = subprocess.run(
        [*QUORATE, name, str(folder), "--node", nodes.address(), "--json"], stdout=subprocess.PIPE, check=True
    )
    document: dict[str, Any] = json.loads(done.stdout)
    return document


def compare(one: Path, other: Path) -> None:
    readers = [BackupReader(chosen_backup(folder, None)) for folder in (one, other)]
    differing = count = 0
    for left, right in zip_longest(*(reader.records() for reader in readers)):
        count += 1
        differing += left != right
    say(f"compared {count} records: {differing} differ")


def load_text() -> str:
    return f"load average {os.getloadavg()[0]:.0f} on {os.cpu_count()} cores"


if __name__ == "__main__":
    main()
