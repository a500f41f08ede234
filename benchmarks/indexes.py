"""What indexes and change feeds cost, on three nodes (rocksdb).

    python benchmarks/indexes.py [--keys 50000] [--queries 300]

Prints the nodes' processor time for a put into a plain bucket, with and without an index and a feed on another bucket;
for a put with each of them; and for a query of ten keys in a bucket and in one ten times as large. The cases take
turns. Last, it prints how long a change takes to reach a reader that follows the feed.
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
ROUNDS = 5


def processor_us(nodes: Nodes, work: Callable[[], object], count: int) -> float:
    """Of all nodes together, for each of the `count` operations in `work`."""
    pids = [nodes.pid(member.number) for member in nodes.members]
    before_s = sum(map(cpu_s, pids))
    work()
    return 1e6 * (sum(map(cpu_s, pids)) - before_s) / count


def fill(redis: Redis, bucket: str, keys: int, start: int = 0) -> None:
    for first in range(start, keys, PIPELINE):
        pipeline = redis.pipeline(transaction=False)
        for number in range(first, min(keys, first + PIPELINE)):
            pipeline.set(f"{bucket}:{number}", f'{{"group": {number // HITS}}}')
        pipeline.execute()


def query(client: quorate.Client, bucket: str, groups: int, count: int) -> None:
    index = client.bucket(bucket).index("group")
    for turn in range(count):
        assert len(list(index.query(turn * 7919 % groups))) == HITS


def in_turns(nodes: Nodes, cases: dict[str, Callable[[int], Callable[[], object]]], count: int) -> None:
    """Each case prepares a round, and returns its work of `count` operations."""
    costs: dict[str, list[float]] = {name: [] for name in cases}
    for turn in range(ROUNDS):
        for name, prepare in cases.items():
            costs[name].append(processor_us(nodes, prepare(turn), count))
    for name, found in costs.items():
        say(f"{name}: {statistics.median(found):.0f} µs ({min(found):.0f} to {max(found):.0f})")


def compare_puts(nodes: Nodes, client: quorate.Client, redis: Redis, keys: int) -> None:
    count, other = keys // ROUNDS, client.bucket("other")

    def puts(bucket: str, turn: int) -> Callable[[], object]:
        return partial(fill, redis, bucket, count * (turn + 1), count * turn)

    def alone(turn: int) -> Callable[[], object]:
        other.index("group").drop()
        other.feed(False)
        return puts("alone", turn)

    def beside(turn: int) -> Callable[[], object]:
        other.index("group").create(type="number")
        other.feed()
        return puts("plain", turn)

    in_turns(nodes, {"put, no index or feed anywhere": alone, "put, beside an index and a feed": beside}, count)
    client.bucket("indexed").index("group").create(type="number")
    client.bucket("with-feed").feed()
    in_turns(nodes, {f"put, {bucket}": partial(puts, bucket) for bucket in ("indexed", "with-feed")}, count)


def compare_queries(nodes: Nodes, client: quorate.Client, redis: Redis, keys: int, queries: int) -> None:
    client.bucket("small").index("group").create(type="number")
    fill(redis, "small", keys // 10)

    def work(bucket: str, size: int, turn: int) -> Callable[[], object]:
        return partial(query, client, bucket, size // HITS, queries)

    sizes = {"small": keys // 10, "indexed": keys // ROUNDS * ROUNDS}
    cases = {f"query of {HITS} among {size} keys": partial(work, bucket, size) for bucket, size in sizes.items()}
    in_turns(nodes, cases, queries)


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
    parser.add_argument("--keys", type=int, default=50_000)
    parser.add_argument("--queries", type=int, default=300)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="quorate-indexes-") as folder, running(Path(folder), 3) as nodes:
        address = nodes.members[0].client_address
        with quorate.connect(address, timeout_ms=30_000) as client, Redis.from_url(f"redis://{address}") as redis:
            compare_puts(nodes, client, redis, options.keys)
            compare_queries(nodes, client, redis, options.keys, options.queries)
            delays = delays_ms(client)
            say(f"from a put to its change: median {statistics.median(delays):.0f} ms, at most {max(delays):.0f} ms")


if __name__ == "__main__":
    main()
