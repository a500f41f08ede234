"""Compare the processor time of a full backup, and of its verification, with and without encryption.

    python -m benchmarks.bulk_work.encrypted_backup [--megabytes 1000] [--rounds 3] [--s3 s3://BUCKET/PREFIX]

One node stores random values of 10,000 bytes. The times are medians, for the node, its children and the command.
The backups go to a temporary folder. With --s3, they go to a new prefix, and stay there.
"""

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

from benchmarks.shared.installed_cluster import InstalledCluster, installed_cluster
from benchmarks.shared.local_nodes import say_table
from quorate.cli.connections.link import Link

VALUE_BYTES = 10_000
VALUES_PER_MEGABYTE = 1_000_000 // VALUE_BYTES


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=1_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--s3", metavar="URL")
    options = parser.parse_args()
    times: dict[tuple[str, bool], list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as folder, installed_cluster(sys.executable, 1) as cluster:
        store_values(cluster, options.megabytes)
        measure(cluster, "new-key", f"{folder}/key")
        for is_encrypted in [False, True] * options.rounds:
            arguments = [
                f"{options.s3 or folder}/backups/{is_encrypted}",
                *([f"--key-file={folder}/key"] if is_encrypted else []),
            ]
            times["backup", is_encrypted].append(measure(cluster, *arguments, "--full", "--node", cluster.addresses[0]))
            times["verify", is_encrypted].append(measure(cluster, "verify", *arguments))
            shutil.rmtree(f"{folder}/backups", ignore_errors=True)
    rows = []
    for step in ("backup", "verify"):
        plain, encrypted = (statistics.median(times[step, one]) for one in (False, True))
        rows.append([step, f"{plain:.2f} s", f"{encrypted:.2f} s", f"{encrypted / plain:.2f}"])
    say_table(["processor time", "unencrypted", "encrypted", "ratio"], rows)


def store_values(cluster: InstalledCluster, megabytes: int) -> None:
    with Link(cluster.addresses[0]) as link:
        for megabyte in range(megabytes):
            names = [f"values:{megabyte}-{number}" for number in range(VALUES_PER_MEGABYTE)]
            link.command("MSET", *[word for name in names for word in (name, os.urandom(VALUE_BYTES))])
    cluster.command("compact")  # Otherwise compactions would run during the measurements.


def measure(cluster: InstalledCluster, *arguments: str) -> float:
    """Run `quorate backup`, and return the processor time that it causes."""
    pids = [os.getpid(), *cluster.pids]
    before_s = sum(map(cpu_with_children_s, pids))
    subprocess.run([*cluster.program, "backup", *arguments], capture_output=True, check=True)
    return sum(map(cpu_with_children_s, pids)) - before_s


def cpu_with_children_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


if __name__ == "__main__":
    main()
