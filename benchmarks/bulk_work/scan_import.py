"""Measure the processor time and memory of importing the output of `aws dynamodb scan` into one node.

python -m benchmarks.bulk_work.scan_import [--items 100000 1000000] [--node-python PATH]

The memory is an upper bound: Linux counts this program's own size towards the peak of the command that it starts.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path

import boto3

from benchmarks.shared.installed_cluster import InstalledCluster, installed_cluster
from benchmarks.shared.local_nodes import QUORATE_COMMAND, cpu_s, say

ITEM = {"id": {"S": "order-#"}, "total": {"N": "#.5"}, "note": {"S": "Leave parcel # at the door"}}


def write_scan(path: Path, count: int) -> None:
    template = textwrap.indent(json.dumps(ITEM, indent=4), " " * 8)
    with path.open("w") as file:
        file.write('{\n    "Items": [')
        for number in range(count):
            file.write((",\n" if number else "\n") + template.replace("#", str(number)))
        file.write(f'\n    ],\n    "Count": {count},\n    "ScannedCount": {count}\n}}\n')


def measure(cluster: InstalledCluster, path: Path, count: int) -> None:
    http_port = int(cluster.addresses[0].rpartition(":")[2]) + 100
    keys = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
    boto3.client("dynamodb", "us-east-1", endpoint_url=f"http://127.0.0.1:{http_port}", **keys).create_table(
        TableName="orders",
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
    )
    write_scan(path, count)
    before_s = sum(map(cpu_s, cluster.pids))
    command = [*QUORATE_COMMAND, "import", "dynamodb.orders", str(path), "--node", cluster.addresses[0]]
    with subprocess.Popen(command) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise SystemExit("the import failed")
    say(
        f"{count:,} items in {path.stat().st_size / 1e6:.0f} MB: the command took "
        f"{usage.ru_utime + usage.ru_stime:.1f} s and at most {usage.ru_maxrss * 1024 / 1e6:.0f} MB, and the node "
        f"{sum(map(cpu_s, cluster.pids)) - before_s:.1f} s"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--items", type=int, nargs="+", default=[100_000, 1_000_000], help="items of each run")
    parser.add_argument("--node-python", default=sys.executable, help="Python of the installation that runs the node")
    options = parser.parse_args()
    for count in options.items:
        with tempfile.TemporaryDirectory() as folder, installed_cluster(options.node_python, 1) as cluster:
            measure(cluster, Path(folder, "scan.json"), count)


if __name__ == "__main__":
    main()
