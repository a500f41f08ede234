"""Measure what a history costs for each write, and how fast a restore replays it.

    python -m benchmarks.bulk_work.history cost [--writes 20000] [--rounds 3] [--as-redis]
    python -m benchmarks.bulk_work.history replay [--writes 3600000]
    python -m benchmarks.bulk_work.history diff [--writes 60000] [--keys 1000000]

`cost` alternates between two clusters of three nodes, of which one keeps an encrypted history in a folder. It adds the
processor time of the shippers to that of the nodes. Values are random hexadecimal digits, so they compress to half.

`replay` times `quorate restore --to --dry-run` on a history of three nodes, each with 1,000 writes of 100 bytes in each
second. That includes reading all records once. The segments are generated, because writing them would take an hour.

`diff` changes `--writes` random keys of a bucket, as fast as it can. It times `quorate diff` of that window, and then a
restore of all keys into a new cluster. Both have three nodes.
"""

import argparse
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import msgspec
from redis import Redis
from tests.support.processes.children import children_of

from benchmarks.shared.installed_cluster import InstalledCluster, installed_cluster
from benchmarks.shared.local_nodes import say_table
from quorate.adapters.storage.history.replay import SegmentWriter
from quorate.base.keyspace import storage_key
from quorate.cli.connections.link import Link
from quorate.interface.backups.history import SEGMENT_S
from quorate.interface.backups.loaded_rows import RowEncoder
from quorate.replica.history.net_changes import Step
from quorate.server.backups.history.archive import parse_segment_name, segment_name
from quorate.storage.envelope import digest_of, pack

PIPELINE = 32
KEYS = 1_000_000
WRITES_PER_S = 1_000
FIGURES = ["time", "processor time", "peak memory"]
WORKLOADS = {
    "`SET`, 100 bytes": lambda number: ("SET", f"key{number}", os.urandom(50).hex()),
    "`SET`, 1 KB": lambda number: ("SET", f"key{number}", os.urandom(500).hex()),
    "`HSET`, 100 bytes, large hash": lambda number: ("HSET", "hash", number % 20_000, os.urandom(50).hex()),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=["cost", "replay", "diff"])
    parser.add_argument("--writes", type=int)
    parser.add_argument("--keys", type=int, default=KEYS)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--as-redis", action="store_true")
    options = parser.parse_args()
    flags = ["--as-redis"] if options.as_redis else []
    with tempfile.TemporaryDirectory() as folder, installed_cluster(sys.executable, 3, *flags) as cluster:
        if options.what == "replay":
            measure_replay(cluster, Path(folder), options.writes or 3_600 * WRITES_PER_S)
            return
        with installed_cluster(sys.executable, 3, *flags) as plain:
            if options.what == "diff":
                measure_diff(plain, cluster, Path(folder), options.keys, options.writes or 60 * WRITES_PER_S)
            else:
                measure_cost(plain, cluster, Path(folder), options.writes or 20_000, options.rounds)


def measure_cost(plain: InstalledCluster, cluster: InstalledCluster, folder: Path, writes: int, rounds: int) -> None:
    subprocess.run([*cluster.program, "backup", "new-key", f"{folder}/key"], capture_output=True, check=True)
    cluster.command("backup", f"{folder}/backups", "--history", f"--key-file={folder}/key")
    rows = []
    for name, command in WORKLOADS.items():
        count, before_bytes = writes // 4 if "HSET" in name else writes, archived_bytes(folder)
        times = [[write(one, command, count) for one in (plain, cluster)] for _ in range(rounds)]
        ratios = [sum(kept) / sum(unkept) for unkept, kept in times]
        share = statistics.median(shippers_s / nodes_s for _, (nodes_s, shippers_s) in times)
        size = (archived_bytes(folder) - before_bytes) / count / rounds
        spread = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        rows.append([name, spread, f"{share:.0%}", f"{size:,.0f}"])
    say_table(["write", "processor time with a history", "shippers, beside the nodes", "archived bytes"], rows)


def write(cluster: InstalledCluster, command, count: int) -> tuple[float, float]:
    """Return the processor time of the nodes and of their shippers, until the writes are archived."""
    groups = (cluster.pids, [child for pid in cluster.pids for child in children_of(pid)])
    before_s = [sum(map(cpu_s, pids)) for pids in groups]
    with Redis.from_url(f"redis://{cluster.addresses[0]}") as client, client.pipeline(transaction=False) as pipeline:
        for _ in range(count // PIPELINE):
            for _ in range(PIPELINE):
                pipeline.execute_command(*command(random.randrange(KEYS)))
            pipeline.execute()
    time.sleep(1.1)
    archive_now(cluster)
    nodes_s, shippers_s = (sum(map(cpu_s, pids)) - before for pids, before in zip(groups, before_s, strict=True))
    return nodes_s, shippers_s


def archive_now(cluster: InstalledCluster) -> None:
    second = int(time.time() - 0.1)
    for address in cluster.addresses:
        with Link(address) as link:
            link.document("KV.BACKUP", "SHIP")
    with Link(cluster.addresses[0]) as link:
        while (history := link.document("KV.BACKUP", "WINDOW")["history"]) and history["latest_s"] < second:
            time.sleep(0.1)


def cpu_s(pid: int) -> float:
    return sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13])) / 100


def archived_bytes(folder: Path) -> int:
    return sum(file.stat().st_size for file in folder.glob("backups/history/*/*.segment"))


def measure_replay(cluster: InstalledCluster, folder: Path, writes: int) -> None:
    cluster.command("backup", str(folder), "--history")
    cluster.command("backup", "stop-history")
    generate_segments(folder, writes // WRITES_PER_S)
    output, figures = run_timed(cluster, "restore", str(folder), "--to", "latest", "--dry-run", "--json")
    say_table(["writes", "restored", *FIGURES], [[f"{writes:,}", json.dumps(json.loads(output)["buckets"]), *figures]])


def measure_diff(empty: InstalledCluster, cluster: InstalledCluster, folder: Path, keys: int, writes: int) -> None:
    def product(number: int, price: int) -> str:
        return json.dumps({"id": f"p{number}", "price": price, "stock": 50, "note": os.urandom(25).hex()})

    def next_second() -> str:
        time.sleep(1.3 - time.time() % 1)
        return str(int(time.time()))

    rows, backups = folder / "products.jsonl", str(folder / "backups")
    with rows.open("w") as file:
        file.writelines(f"{product(number, 1 + number)}\n" for number in range(keys))
    cluster.command("bucket", "load", "products", str(rows), "--key", "id", "--yes")
    cluster.command("backup", backups, "--history")
    start = next_second()
    with Redis.from_url(f"redis://{cluster.addresses[0]}") as client, client.pipeline(transaction=False) as pipeline:
        for number in random.sample(range(keys), writes):
            pipeline.set(f"products:p{number}", product(number, 0))
            if len(pipeline) == PIPELINE:
                pipeline.execute()
        pipeline.execute()
    end = next_second()
    archive_now(cluster)
    output, diff = run_timed(cluster, "diff", backups, "--bucket", "products", "--written-between", start, end)
    assert output.count(b"\n") == writes + 1
    restore = run_timed(empty, "restore", backups, "--to", start)[1]
    say_table(["command", *FIGURES], [[f"diff of {writes:,} keys", *diff], [f"restore of {keys:,} keys", *restore]])


def run_timed(cluster: InstalledCluster, *arguments: str) -> tuple[bytes, list[str]]:
    """Run a command, and return its output and its `FIGURES`."""
    began_s = time.monotonic()
    command = [*cluster.program, *arguments, "--node", cluster.addresses[0]]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise SystemExit(f"`quorate {arguments[0]}` failed")
    cpu, seconds = usage.ru_utime + usage.ru_stime, time.monotonic() - began_s
    return output, [f"{seconds:.1f} s", f"{cpu:.1f} s", f"{usage.ru_maxrss // 1024} MiB"]


def generate_segments(folder: Path, seconds: int) -> None:
    """Extend each node's history by the same `seconds`."""
    ends = {node: parse_segment_name(max(node.glob("*.segment")).name) for node in (folder / "history").iterdir()}
    first_s = max(end[1] for end in ends.values())
    for after_s in range(first_s, first_s + seconds, SEGMENT_S):
        writer = SegmentWriter(folder / "new")
        for second in range(after_s + 1, after_s + SEGMENT_S + 1):
            encoder, rows = RowEncoder(1, second - first_s, 0, 1000 * second), {}
            for number in random.sample(range(KEYS), WRITES_PER_S):
                key, body = (
                    storage_key(number % 1_024, b"b", b"key%d" % number),
                    encoder.record(os.urandom(50).hex().encode(), "", 0),
                )
                rows[key] = pack(digest_of(key, body), 0, body)
            writer.add(msgspec.msgpack.encode(Step(second, [], (rows, {}, {}))))
        writer.finish()
        for node, (_, last_s, description) in ends.items():
            name = segment_name(last_s if after_s == first_s else after_s, after_s + SEGMENT_S, description)
            os.link(folder / "new", node / name)
        (folder / "new").unlink()


if __name__ == "__main__":
    main()
