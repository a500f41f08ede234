"""Measure how many expired items a second DynamoDB's TTL deletes.

    python -m benchmarks.bulk_work.table_expiry [--items 50000] [--nodes 3] [--stream]

All items have expired when the TTL is enabled, so the time includes building its index. No other clients run.
"""

import argparse
import json
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import boto3

from benchmarks.shared.local_nodes import QUORATE_COMMAND, Nodes, cpu_s, running_cluster, say

WAIT_S_MAX = 3_600
TABLE = "offers"


def wait_until(holds: Callable[[], bool], pause_s: float) -> None:
    for _ in range(int(WAIT_S_MAX / pause_s)):
        if holds():
            return
        time.sleep(pause_s)
    raise SystemExit("the work did not end within an hour")


def expired_by_node(nodes: Nodes) -> list[int]:
    reports = [member["report"] or {} for member in nodes.status()["members"]]
    return [report.get("counters", {}).get("dynamodb_expired_items", 0) for report in reports]


def measure(nodes: Nodes, folder: Path, options: argparse.Namespace) -> None:
    keys = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
    client = boto3.client("dynamodb", "us-east-1", endpoint_url=f"http://{nodes.members[0].http_address}", **keys)
    stream = {"StreamSpecification": {"StreamEnabled": True, "StreamViewType": "OLD_IMAGE"}}
    client.create_table(
        TableName=TABLE,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
    )
    path = folder / "items.jsonl"
    with path.open("w") as file:
        for number in range(options.items):
            print(json.dumps({"id": f"offer-{number}", "until": int(time.time()) - 60}), file=file)
    words = ["import", f"dynamodb.{TABLE}", str(path), "--node", nodes.address()]
    subprocess.run([*QUORATE_COMMAND, *words], check=True, capture_output=True)
    if options.stream:
        client.update_table(TableName=TABLE, **stream)
    pids = [nodes.pid(number + 1) for number in range(options.nodes)]
    before_s = sum(map(cpu_s, pids))
    began_s = time.monotonic()
    client.update_time_to_live(TableName=TABLE, TimeToLiveSpecification={"Enabled": True, "AttributeName": "until"})
    # The counters miss a delete whose outcome was unknown, so a scan decides when all are done.
    wait_until(lambda: sum(expired_by_node(nodes)) >= 0.9 * options.items, 0.5)
    pages = client.get_paginator("scan")
    wait_until(lambda: not any(page["Count"] for page in pages.paginate(TableName=TABLE, Limit=1)), 0.2)
    say(f"{options.items / (time.monotonic() - began_s):,.0f} items a second; by node: {expired_by_node(nodes)}")
    say(f"{1e6 * (sum(map(cpu_s, pids)) - before_s) / options.items:.0f} µs of processor time an item")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--items", type=int, default=50_000, help="number of items")
    parser.add_argument("--nodes", type=int, default=3, help="number of nodes")
    parser.add_argument("--stream", action="store_true", help="give the table a stream")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, running_cluster(Path(folder) / "cluster", options.nodes) as nodes:
        measure(nodes, Path(folder), options)


if __name__ == "__main__":
    main()
