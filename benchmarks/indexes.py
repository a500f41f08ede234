"""What indexes and change feeds cost, on three nodes (rocksdb).

    python benchmarks/indexes.py [--keys 100000] [--queries 300]

Prints the nodes' processor time for a put, for a query of ten keys in a bucket and in one ten times as large, and how
long a change takes to reach a reader that follows the feed.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from local_nodes import Nodes, cpu_s, running, say
from redis import Redis

import quorate

HITS = 10
PIPELINE = 100
CHANGES = 100


def processor_us(nodes: Nodes, work: Callable[[], object], count: int) -> float:
    """Of all nodes together, for each of the `count` operations in `work`."""
    pids = [nodes.pid(member.number) for member in nodes.members]
    before_s = sum(map(cpu_s, pids))
    work()
    return 1e6 * (sum(map(cpu_s, pids)) - before_s) / count


def fill(redis: Redis, bucket: str, keys: int) -> None:
    for first in range(0, keys, PIPELINE):
        pipeline = redis.pipeline(transaction=False)
        for number in range(first, min(keys, first + PIPELINE)):
            pipeline.set(f"{bucket}:{number}", f'{{"group": {number // HITS}}}')
        pipeline.execute()


def query(client: quorate.Client, bucket: str, groups: int, count: int) -> None:
    index = client.bucket(bucket).index("group")
    for turn in range(count):
        assert len(list(index.query(turn * 7919 % groups))) == HITS


def delays_ms(client: quorate.Client) -> list[float]:
    """Each put follows the previous change immediately, so it waits for most of the reader's pause."""
    bucket = client.bucket("followed")
    bucket.feed()
    changes, found = iter(bucket.changes(follow=True)), []
    for turn in range(CHANGES):
        began_s = time.perf_counter()
        bucket.put(str(turn), turn)
        next(change for change in changes if change.key == str(turn))
        found.append(1000 * (time.perf_counter() - began_s))
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--queries", type=int, default=300)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="quorate-indexes-") as folder, running(Path(folder), 3) as nodes:
        address = nodes.members[0].client_address
        with quorate.connect(address, timeout_ms=30_000) as client, Redis.from_url(f"redis://{address}") as redis:
            sizes = {"small": options.keys // 10, "indexed": options.keys}
            for bucket in sizes:
                client.bucket(bucket).index("group").create(type="number")
            client.bucket("with-feed").feed()
            fill(redis, "small", sizes["small"])
            for bucket in ("plain", "indexed", "with-feed"):
                cost_us = processor_us(nodes, partial(fill, redis, bucket, options.keys), options.keys)
                say(f"put, {bucket}: {cost_us:.0f} µs")
            for bucket, keys in sizes.items():
                work = partial(query, client, bucket, keys // HITS, options.queries)
                say(f"query of {HITS} among {keys} keys: {processor_us(nodes, work, options.queries):.0f} µs")
            delays = delays_ms(client)
            say(f"from a put to its change: median {statistics.median(delays):.0f} ms, at most {max(delays):.0f} ms")


if __name__ == "__main__":
    main()
