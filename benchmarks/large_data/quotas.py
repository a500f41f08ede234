"""Check that a cache stays within its size, and that a full bucket spares its neighbours.

    python -m benchmarks.large_data.quotas [--size-mb 200] [--total-mb 2000] [--mb-per-s 5] [--down-s 60] [PART ...]

- `cache` writes new keys to an evicting bucket at a fixed rate, and kills one node after a third of them.
- `hits` sends the same Zipf reads to Quorate and to Redis's `allkeys-lru`, and writes each key that is missing.
- `victims` keeps a cache, sessions and locks in three databases, on three hosts of two workers and on Redis. For each
  policy, it compares the shares of keys that stay.
- `neighbours` lets one user write without end to a bucket that refuses, while another user runs Celery.
"""

import argparse
import os
import random
import secrets
import subprocess
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import accumulate
from pathlib import Path
from unittest.mock import patch

from redis import Redis
from redis.backoff import NoBackoff
from redis.exceptions import OutOfMemoryError
from redis.retry import Retry

from benchmarks.other_stores.job_queues import Server, redis_server, running_job_queue
from benchmarks.shared.local_nodes import QUORATE_COMMAND, Nodes, check_target, running_cluster, say, say_table
from quorate.base.errors import Unavailable
from quorate.cli.connections.link import Link

MB = 1_000_000
PIPELINE = 16
REPORT_ROWS = 20
ZIPF_EXPONENT = 0.99
KEYS_PER_CACHED_KEY = 10
READS_PER_KEY = 2


def connect(address: str, database: int = 0) -> Redis:
    return Redis.from_url(f"redis://{address}/{database}", protocol=2, socket_timeout=60, retry=Retry(NoBackoff(), 0))


def set_bucket(nodes: Nodes, name: str, options: argparse.Namespace, *properties: str) -> None:
    words = ["bucket", "set", name, f"max_size={options.size_mb}MB", *properties, "--node", nodes.address()]
    subprocess.run([*QUORATE_COMMAND, *words], check=True, capture_output=True)


def _error_kind(error: Exception) -> str:
    return "OOM" if isinstance(error, OutOfMemoryError) else str(error)[:40]


def write(client: Redis, bucket: str, numbers: Iterable[int], value_bytes: int) -> Counter[str]:
    """Store incompressible values, and count the replies by kind."""
    pipeline = client.pipeline(transaction=False)
    for number in numbers:
        pipeline.set(f"{bucket}:{number}", os.urandom(value_bytes))
    return Counter("ok" if one is True else _error_kind(one) for one in pipeline.execute(raise_on_error=False))


def live_mb(nodes: Nodes, bucket: str) -> float:
    with Link(nodes.address()) as link:
        return sum(int(one["bytes"]) for one in link.document("KV.SIZES", "BUCKET", bucket)["buckets"]) / MB


def disk_mb(folder: Path) -> float:
    total = 0
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError):
            total += path.stat().st_size
    return total / MB


def write_at_rate(nodes: Nodes, options: argparse.Namespace) -> Counter[str]:
    clients = [connect(address) for address in nodes.addresses[:-1]]
    replies: Counter[str] = Counter()
    began_s = time.monotonic()
    for turn, first in enumerate(range(0, options.total_mb * MB // options.value_bytes, PIPELINE)):
        time.sleep(max(0, began_s + first * options.value_bytes / (options.mb_per_s * MB) - time.monotonic()))
        replies += write(clients[turn % len(clients)], "cache", range(first, first + PIPELINE), options.value_bytes)
    say(f"wrote {options.total_mb / (time.monotonic() - began_s):.1f} MB a second")
    return replies


def interrupt_last_node(nodes: Nodes, options: argparse.Namespace) -> None:
    time.sleep(options.total_mb / options.mb_per_s / 3)
    nodes.kill(options.nodes)
    time.sleep(options.down_s)
    nodes.restart(options.nodes)


def cache(folder: Path, options: argparse.Namespace) -> None:
    with running_cluster(folder, options.nodes) as nodes, ThreadPoolExecutor() as pool:
        set_bucket(nodes, "cache", options, "when_full=evict", f"conflicts={options.conflicts}")
        names = [member.name for member in nodes.members]
        began_s = time.monotonic()
        writer = pool.submit(write_at_rate, nodes, options)
        outage = pool.submit(interrupt_last_node, nodes, options)
        rows = []
        while not (writer.done() and outage.done()):
            time.sleep(1)
            disks = [disk_mb(folder / name) for name in names]
            with suppress(Unavailable):  # The kill can interrupt a count.
                rows.append([time.monotonic() - began_s, live_mb(nodes, "cache"), *disks])
        outage.result()
    shown = rows[:: max(1, len(rows) // REPORT_ROWS)]
    say_table(["s", "live MB", *[f"disk of {name}" for name in names]], [[f"{x:.0f}" for x in row] for row in shown])
    replies = writer.result()
    in_doubt = sum(count for kind, count in replies.items() if kind.startswith("UNKNOWN"))
    is_met = replies["ok"] + in_doubt == replies.total() and in_doubt <= PIPELINE
    check_target("replies", dict(replies), "all ok, apart from those in flight at the kill", is_met)
    share = max(row[1] for row in rows) / options.size_mb
    check_target("largest live size", f"{share:.0%}", "at most 120%", share <= 1.2)
    split = 2 * len(rows) // 3
    growth = max(max(disk[split:]) / max(disk[:split]) for disk in list(zip(*rows, strict=True))[2:])
    check_target("a disk's peak in the last third, against before", f"{growth:.0%}", "at most 120%", growth <= 1.2)


def hit_rate(client: Redis, reads: list[int], value_bytes: int) -> float:
    """The share of hits in the second half of `reads`. The first half fills the cache."""
    hits: list[bool] = []
    for first in range(0, len(reads), PIPELINE):
        numbers = reads[first : first + PIPELINE]
        pipeline = client.pipeline(transaction=False)
        for number in numbers:
            pipeline.get(f"cache:{number}")
        found = [value is not None for value in pipeline.execute()]
        missing = {number for number, is_hit in zip(numbers, found, strict=True) if not is_hit}
        if failed := set(write(client, "cache", missing, value_bytes)) - {"ok"}:
            raise SystemExit(f"writes have failed: {failed}")
        hits += found
    measured = hits[len(hits) // 2 :]
    return sum(measured) / len(measured)


def hits(folder: Path, options: argparse.Namespace) -> None:
    keys = KEYS_PER_CACHED_KEY * options.size_mb * MB // options.value_bytes
    weights = list(accumulate(rank**-ZIPF_EXPONENT for rank in range(1, keys + 1)))
    reads = random.Random(1).choices(range(keys), cum_weights=weights, k=READS_PER_KEY * keys)
    rows = []
    with running_cluster(folder / "nodes", options.nodes) as nodes, redis_server(folder) as port:
        set_bucket(nodes, "cache", options, "when_full=evict", f"conflicts={options.conflicts}")
        redis = connect(f"127.0.0.1:{port}")
        redis.config_set("appendonly", "no", "maxmemory", options.size_mb * MB, "maxmemory-policy", "allkeys-lru")
        for name, client in (("Quorate", connect(nodes.address())), ("Redis", redis)):
            rows.append([name, f"{hit_rate(client, reads, options.value_bytes):.1%}", str(client.dbsize())])
    say_table([f"Zipf {ZIPF_EXPONENT} over {keys} keys", "hit rate", "keys held"], rows)


def kept_shares(address: str, policy: str) -> list[float]:
    """Replace half of a full cache. A third of the sessions is idle and expires soon, and the locks are renewed."""
    pages, sessions, locks = (connect(address, database) for database in range(3))

    def store(client: Redis, numbers: range, value_bytes: int, ttl_s: int) -> None:
        for first in range(0, len(numbers), PIPELINE):
            pipeline = client.pipeline(transaction=False)
            for number in numbers[first : first + PIPELINE]:
                pipeline.set(str(number), os.urandom(value_bytes), ex=ttl_s)
            pipeline.execute()

    pages.config_set("maxmemory", "1gb", "maxmemory-policy", policy)
    pages.flushall()
    store(sessions, range(300), 200, 600)
    store(sessions, range(300, 900), 200, 7_200)
    store(locks, range(100), 20, 3_600)
    time.sleep(3)
    store(pages, range(3_000), 4_000, 1_800)
    for turn in range(-3, 15):
        sessions.mget(map(str, range(300, 900)))
        for number in range(100):
            locks.expire(str(number), 3_600)
        if turn == 0:  # The two stores count bytes differently.
            pages.config_set("maxmemory", pages.info("memory")["used_memory"], "evict-now", "yes")
        if turn >= 0:
            store(pages, range(3_000 + 100 * turn, 3_100 + 100 * turn), 4_000, 1_800)
        time.sleep(1)
    return [pages.dbsize() / 4_500, sessions.dbsize() / 900, locks.dbsize() / 100]


def victims(folder: Path, options: argparse.Namespace) -> None:
    with (
        running_cluster(folder / "nodes", 3, as_redis=True, workers=2) as nodes,
        redis_server(folder) as port,
        ThreadPoolExecutor() as pool,
    ):
        for policy in ("allkeys-lru", "volatile-lru", "volatile-ttl"):
            ours, theirs = pool.map(kept_shares, (nodes.address(), f"127.0.0.1:{port}"), (policy, policy))
            for name, own, other in zip(("pages", "sessions", "locks"), ours, theirs, strict=True):
                check_target(
                    f"{policy}, {name} kept", f"{own:.1%}", f"Redis's {other:.1%} ± 5", abs(own - other) <= 0.05
                )


def add_user(nodes: Nodes, name: str, password: str, *rights: str) -> None:
    command = [*QUORATE_COMMAND, "user", "set", name, *rights, "--node", nodes.address()]
    subprocess.run(command, check=True, capture_output=True, env={**os.environ, "QUORATE_NEW_PASSWORD": password})


def neighbours(folder: Path, options: argparse.Namespace) -> None:
    password = secrets.token_hex()
    replies: Counter[str] = Counter()
    is_over = threading.Event()

    def run_away(client: Redis) -> None:
        while not is_over.is_set() and replies["ok"] * options.value_bytes < options.total_mb * MB:
            first = replies.total()
            replies.update(write(client, "logs", range(first, first + PIPELINE), options.value_bytes))

    with running_cluster(folder, options.nodes, as_redis=True) as nodes, ThreadPoolExecutor() as pool:
        set_bucket(nodes, "logs", options)
        add_user(nodes, "logger", password, "--write", "logs")
        add_user(nodes, "jobs", password, "--write", "default")
        say(f"dashboard: http://{nodes.members[0].http_address}/ui/")
        with (
            patch.dict(os.environ, JOBS_USER="jobs", JOBS_PASSWORD=password),
            running_job_queue("celery_jobs.py", Server(nodes.addresses, []).ports) as queue,
        ):
            writer = pool.submit(run_away, connect(f"logger:{password}@{nodes.address()}"))
            try:
                while len(replies) < 2 and not writer.done():
                    queue.add(10)
                queue.add(options.jobs)
                queue.wait_for_jobs()
            finally:
                is_over.set()
            writer.result()
            ran = sorted(number for number, _ in queue.runs())
            check_target("jobs run", len(ran), f"each of {len(queue.accepted)} once", ran == queue.accepted)
            check_target("Celery's errors", len(queue.errors()), "0", not queue.errors())
        check_target("the writer's replies", dict(replies), "ok, then OOM", set(replies) == {"ok", "OOM"})
        say(f"its bucket holds {live_mb(nodes, 'logs') / options.size_mb:.0%} of max_size")


PARTS = {"cache": cache, "hits": hits, "victims": victims, "neighbours": neighbours}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART")
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--size-mb", type=int, default=200)
    parser.add_argument("--total-mb", type=int, default=2_000)
    parser.add_argument("--mb-per-s", type=float, default=5)
    parser.add_argument("--down-s", type=float, default=60)
    parser.add_argument("--value-bytes", type=int, default=10_000)
    parser.add_argument("--conflicts", choices=["lww", "siblings", "none"], default="lww")
    parser.add_argument("--jobs", type=int, default=1_000, help="jobs to run once the bucket is full")
    options = parser.parse_args()
    if set(options.parts) - set(PARTS):
        parser.error(f"the parts are {', '.join(PARTS)}")
    for name in options.parts or PARTS:
        with tempfile.TemporaryDirectory() as folder:
            PARTS[name](Path(folder), options)


if __name__ == "__main__":
    main()
