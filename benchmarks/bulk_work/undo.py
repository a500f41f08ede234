"""Measure how long flushed keys take to return, and what the property `undo` costs a test suite.

    python -m benchmarks.bulk_work.undo [--keys 1000000] [--nodes 3] [--tests 200]

For each kind of bucket, it fills a database, flushes it, and times `quorate bucket rollback` until a sample of the keys
has been read. Another team works in its own database meanwhile. A second round kills all nodes before the rollback.
The time includes the start of the command line, which dominates on busy cores.
"""

import argparse
import subprocess
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import boto3
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from benchmarks.shared.local_nodes import QUORATE_COMMAND, Nodes, check_target, running_cluster, say

KINDS = ("conflicts=siblings", "conflicts=lww", "conflicts=none", "conflicts=none placement=together")
OTHER_TEAM_DATABASE = 15
VALUE = b"v" * 100
BATCH_KEYS = 200
TARGET_S = 5


def connect(nodes: Nodes, database: int) -> Any:
    return redis.Redis.from_url(f"redis://{nodes.address()}/{database}", socket_timeout=60, retry=Retry(NoBackoff(), 0))


def bucket_command(nodes: Nodes, *words: str) -> None:
    command = [*QUORATE_COMMAND, "bucket", *words, "--yes", "--node", nodes.address()]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def fill(client: Any, count: int) -> None:
    for first in range(0, count, BATCH_KEYS):
        pipeline = client.pipeline(transaction=False)
        for number in range(first, min(count, first + BATCH_KEYS)):
            pipeline.set(number, VALUE)
        pipeline.execute()


@contextmanager
def other_team(nodes: Nodes, outcomes: Counter[str]) -> Iterator[None]:
    client = connect(nodes, OTHER_TEAM_DATABASE)
    has_ended = threading.Event()

    def work() -> None:
        while not has_ended.wait(0.005):
            try:
                client.incr("visits")
                client.get("visits")
                outcomes["ok"] += 1
            except redis.RedisError as error:
                outcomes[str(error)] += 1

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()


def time_rollback(nodes: Nodes, database: int, count: int, restarts: bool, outcomes: Counter[str]) -> float:
    sample = list(range(0, count, max(1, count // BATCH_KEYS)))
    client = connect(nodes, database)
    with other_team(nodes, outcomes):
        client.flushdb()
        assert not any(client.mget(sample)), "the flush has left keys"
    if restarts:
        nodes.kill_all()
        nodes.start()
        client = connect(nodes, database)
    with other_team(nodes, outcomes):
        began_s = time.monotonic()
        bucket_command(nodes, "rollback", f"redis-db-{database}")
        assert set(client.mget(sample)) == {VALUE}, "keys are missing"
        elapsed_s = time.monotonic() - began_s
    assert client.dbsize() == count, "keys are missing"
    return elapsed_s


def suite_tests(nodes: Nodes) -> dict[str, Callable[[], None]]:
    keys = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
    tables = boto3.client("dynamodb", "us-east-1", endpoint_url=f"http://{nodes.members[0].http_address}", **keys)

    def flushing(database: int) -> Callable[[], None]:
        client = connect(nodes, database)

        def test() -> None:
            fill(client, 10)
            client.flushdb()

        return test

    def with_table() -> None:
        name = f"test-{time.monotonic_ns()}"
        tables.create_table(
            TableName=name,
            BillingMode="PAY_PER_REQUEST",
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        )
        tables.put_item(TableName=name, Item={"id": {"S": "a"}})
        tables.delete_table(TableName=name)

    flushes = {f"ten keys and FLUSHDB, {kind}": flushing(database) for database, kind in enumerate(KINDS, 1)}
    return flushes | {"a new table": with_table}


def measure(nodes: Nodes, options: argparse.Namespace) -> None:
    for database, kind in (*enumerate(KINDS, 1), (OTHER_TEAM_DATABASE, "conflicts=none")):
        bucket_command(nodes, "set", f"redis-db-{database}", *kind.split())
    for title, test in suite_tests(nodes).items():
        for undo in ("undo=0", "undo=1h"):
            bucket_command(nodes, "set", "--defaults", undo)
            began_s = time.monotonic()
            for _ in range(options.tests):
                test()
            say(f"{title}, {undo}: {1000 * (time.monotonic() - began_s) / options.tests:.1f} ms a test")
        bucket_command(nodes, "prune", "--all")
    outcomes: Counter[str] = Counter()
    for database, kind in enumerate(KINDS, 1):
        fill(connect(nodes, database), options.keys)
        for restarts in (False, True):
            elapsed_s = time_rollback(nodes, database, options.keys, restarts, outcomes)
            what = f"{options.keys:,} keys, {kind}{', after a restart' if restarts else ''}"
            check_target(what, f"{elapsed_s:.2f} s", f"at most {TARGET_S} s", elapsed_s <= TARGET_S)
    check_target("the other team's requests", dict(outcomes), "no error", set(outcomes) == {"ok"})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000, help="keys in each kind of bucket")
    parser.add_argument("--nodes", type=int, default=3, help="number of nodes")
    parser.add_argument("--tests", type=int, default=200, help="tests in each suite")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, running_cluster(Path(folder) / "cluster", options.nodes) as nodes:
        measure(nodes, options)


if __name__ == "__main__":
    main()
