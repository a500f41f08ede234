"""Measure how long a restore, the repair of an emptied node, and a join take.

    python -m benchmarks.bulk_work.restore_repair_join [--sizes 1000000x100,100000x10000] [--rate 0] [--other PYTHON]

For each size, a new cluster of three nodes goes through three steps:

    restore   `quorate restore` loads a backup.
    repair    One node loses its data directory, and starts again. The step lasts until the node has all keys.
    join      `quorate join` adds a fourth node, which receives three quarters of the keys.

The first run writes the backups, which needs `cc`, and keeps them in `--folder`.

Processor time is that of the nodes and of the command. With `--rate`, clients put and get other keys during each step,
and the processor time includes their requests.
"""

import argparse
import json
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from benchmarks.large_data.large_cluster import large_cluster
from benchmarks.large_data.large_tables import BUCKET
from benchmarks.shared.installed_cluster import InstalledCluster, installed_cluster
from benchmarks.shared.local_nodes import cpu_s, say, say_table
from quorate.base.errors import QuorateError
from quorate.cli.connections.link import Link

PREPARATION_S = 2
"""The seconds that the load generator needs to start, write its keys and warm up before it measures."""
WAIT_S_MAX = 3_600


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sizes", default="1000000x100,100000x10000", help="KEYSxBYTES of each store")
    parser.add_argument("--rate", type=int, default=0, help="requests a second from clients")
    parser.add_argument("--other", metavar="PYTHON", help="also measure the release that this interpreter has")
    parser.add_argument("--folder", type=Path, default=Path(__file__).parents[2] / "build" / "backups")
    options = parser.parse_args()
    releases = {"": sys.executable} | ({", other release": options.other} if options.other else {})
    rows = []
    for size in options.sizes.split(","):
        keys, value_bytes = map(int, size.split("x"))
        # An older release cannot read a newer one's backups.
        backup = options.folder.resolve() / (size + "-other" * bool(options.other))
        if not backup.exists():
            write_backup(options.other or sys.executable, backup, keys, value_bytes)
        for label, python in releases.items():
            with installed_cluster(python) as cluster:
                rows.append([f"{keys:,} of {value_bytes:,} bytes{label}", *measure(cluster, backup, options.rate)])
    say_table(["values", "restore", "repair", "join"], rows)


def write_backup(python: str, backup: Path, keys: int, value_bytes: int) -> None:
    """Back up a store of random values, which do not compress."""
    backup.parent.mkdir(parents=True, exist_ok=True)
    with (
        tempfile.TemporaryDirectory(dir=backup.parent) as folder,
        large_cluster(python, Path(folder), keys, value_bytes) as cluster,
    ):
        if not cluster.wait(cluster.command("backup", f"{folder}/backup"), WAIT_S_MAX):
            raise SystemExit("the backup did not end within an hour")
        Path(folder, "backup").rename(backup)


def measure(cluster: InstalledCluster, backup: Path, rate: int) -> Iterator[str]:
    """Run the three steps, and yield the time of each."""

    def timed(name: str, step: Callable[[], None]) -> str:
        with background_load(cluster, rate) as report:
            began_s, before_s = time.monotonic(), total_cpu_s(cluster)
            step()
            seconds, cpu = time.monotonic() - began_s, total_cpu_s(cluster) - before_s
        latency = f"; clients: p99 {report['p99_ms']:.1f} ms, {sum(report['errors'].values())} failed" if rate else ""
        say(f"{name}: {seconds:.1f} s, processor time {cpu:.1f} s{latency}")
        return f"{seconds:.0f} s"

    yield timed("restore", lambda: restore(cluster, backup))
    cluster.destroy_node("n3")
    yield timed("repair", lambda: refill_third_node(cluster))
    candidate = cluster.start_candidate()
    yield timed("join", lambda: cluster.command("join", candidate, "--yes"))


def restore(cluster: InstalledCluster, backup: Path) -> None:
    cluster.command("restore", str(backup), "--bucket", BUCKET.decode())


def refill_third_node(cluster: InstalledCluster) -> None:
    cluster.start_node("n3")
    ends_s = time.monotonic() + WAIT_S_MAX
    while time.monotonic() < ends_s:
        with suppress(QuorateError, KeyError), Link(cluster.addresses[0]) as link:
            report = link.document("KV.STATUS")["members"][2]["report"]
            if report["partitions_being_filled"] == 0:
                return
        time.sleep(0.25)
    raise SystemExit("n3 did not get its data within an hour")


def total_cpu_s(cluster: InstalledCluster) -> float:
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return commands.ru_utime + commands.ru_stime + sum(map(cpu_s, cluster.pids))


@contextmanager
def background_load(cluster: InstalledCluster, rate: int) -> Iterator[dict[str, Any]]:
    """Run `quorate bench` during the block. The yielded dictionary gets its results afterwards."""
    report: dict[str, Any] = {}
    if not rate:
        yield report
        return
    options = ["--workload", "mixed", "--rate", str(rate), "--seconds", "3600", "--warm-up", "1", "--json"]
    options += ["--keys", "2000", "--value-bytes", "100", "--bucket", "other", "--node", cluster.addresses[0]]
    with subprocess.Popen([*cluster.program, "bench", *options], stdout=subprocess.PIPE) as load:
        try:
            time.sleep(PREPARATION_S)
            yield report
        finally:
            load.terminate()
        lines = load.communicate()[0].splitlines()
    if not lines:
        raise SystemExit("the load generator had not begun to measure; use more keys")
    report.update(json.loads(lines[-1]))


if __name__ == "__main__":
    main()
