"""Compare the cost of commands on large and small collections, and their effect on other keys.

    python -m benchmarks.request_cost.collection_sizes [--members 1000000] [--jobs 500000] [--seconds 1] [--profile]

Three nodes (rocksdb), one command at a time, each on a random member. Small and large collections take turns. It prints
the median latency and the nodes' processor time for each command, then the p99 of GET on other keys while the large
collections change, then a push and a pop of a 1 KB job in an empty queue and in a long one, and the time from a push at
one node until a worker that is blocked at another has the job. `--profile` shows where the processor time of the queues
goes, and needs `perf`.

It checks the claim of docs/internals/pages.md that a command costs only what it touches.
"""

from __future__ import annotations

import argparse
import random
import statistics
import tempfile
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from time import perf_counter, sleep

from redis import Redis, ResponseError

from benchmarks.shared.local_nodes import Nodes, cpu_s, running_cluster, say
from benchmarks.shared.node_profile import profile

SMALL_MEMBERS = 100
MEMBERS_PER_WRITE = 1_000
ROUNDS = 3
IDLE_S = 6
"""An idle period that is longer than a node's delay before it removes replaced pages."""
SETTLING_S_MAX = 90
BUCKETS = ("siblings", "none")
VALUE = "value"
JOB_PAYLOAD = bytes(1_000)
Step = Callable[[Redis, str, str], object]
COMMANDS: dict[str, tuple[str, Step]] = {
    "HSET": ("hash", lambda redis, key, member: redis.hset(key, member, str(random.random()))),
    "HGET": ("hash", lambda redis, key, member: redis.hget(key, member)),
    "ZADD": ("zset", lambda redis, key, member: redis.zadd(key, {member: random.random()})),
    "ZRANK": ("zset", lambda redis, key, member: redis.zrank(key, member)),
}


def connect(address: str) -> Redis:
    return Redis.from_url(f"redis://{address}")


def member_name(number: int) -> str:
    return f"member-{number:07}"


def fill(size: int, count: Callable[[], object], add: Callable[[range], object]) -> None:
    """Fill a collection to `size` members. The size is read before each write, because a write may time out."""
    failures = 0
    while True:
        try:
            begin = count()
            assert isinstance(begin, int)
            if begin >= size:
                return
            add(range(begin, min(size, begin + MEMBERS_PER_WRITE)))
        except ResponseError:
            failures += 1
            if failures > 100:
                raise


def fill_all(address: str, members: int) -> None:
    """Fill all collections concurrently, which is faster because they have different coordinators."""

    def fill_one(key: str, size: int) -> None:
        with connect(address) as redis:
            if "hash" in key:
                fill(
                    size,
                    partial(redis.hlen, key),
                    lambda new: redis.hset(key, mapping={member_name(n): VALUE for n in new}),
                )
            else:
                fill(
                    size,
                    partial(redis.zcard, key),
                    lambda new: redis.zadd(key, {member_name(n): n / size for n in new}),
                )

    sizes = {
        f"{bucket}:{kind}{size}": size
        for size in (SMALL_MEMBERS, members)
        for kind in ("zset", "hash")
        for bucket in BUCKETS
    }
    with ThreadPoolExecutor(len(sizes)) as pool:
        list(pool.map(fill_one, sizes, sizes.values()))


def nodes_cpu_s(nodes: Nodes) -> float:
    return sum(cpu_s(nodes.pid(number)) for number in (1, 2, 3))


def settle(nodes: Nodes) -> None:
    """Wait until the nodes have removed the pages that a fill has replaced, and have compacted their files."""
    began_s = busy_s = perf_counter()
    while perf_counter() < min(busy_s + IDLE_S, began_s + SETTLING_S_MAX):
        before_s = nodes_cpu_s(nodes)
        sleep(1)
        if nodes_cpu_s(nodes) - before_s > 0.2:
            busy_s = perf_counter()
    say(f"the nodes were busy for another {busy_s - began_s:.0f} s")


def time_repeatedly_ms(step: Callable[[], object], seconds: float) -> list[float]:
    found, ends_s = [], perf_counter() + seconds
    while (began_s := perf_counter()) < ends_s:
        step()
        found.append(1000 * (perf_counter() - began_s))
    return found


def compare(nodes: Nodes, name: str, steps: list[Callable[[], object]], seconds: float) -> None:
    """Print a command's latency and processor time. `steps` run it on the small and on the large collection."""
    times: list[list[float]] = [[], []]
    spent_s = [0.0, 0.0]
    for _ in range(ROUNDS):
        for side, step in enumerate(steps):
            before_s = nodes_cpu_s(nodes)
            times[side] += time_repeatedly_ms(step, seconds / ROUNDS)
            spent_s[side] += nodes_cpu_s(nodes) - before_s
    latency = [statistics.median(side) for side in times]
    processor = [1000 * used / len(side) for used, side in zip(spent_s, times, strict=True)]
    shown = [f"{small:5.2f} -> {large:5.2f} ms ({large / small:.1f}x)" for small, large in (latency, processor)]
    say(f"{name:<22} latency {shown[0]}   processor {shown[1]}")


def run_on_random_member(redis: Redis, step: Step, key: str, size: int) -> None:
    step(redis, f"{key}{size}", member_name(random.randrange(size)))


def keep_changing_collections(address: str, size: int, seconds: float) -> None:
    redis = connect(address)

    def change() -> None:
        kind, step = COMMANDS[random.choice(("HSET", "ZADD"))]
        run_on_random_member(redis, step, f"{random.choice(BUCKETS)}:{kind}", size)

    time_repeatedly_ms(change, seconds)


def measure_other_keys(nodes: Nodes, redis: Redis, size: int, seconds: float) -> None:
    with ProcessPoolExecutor(1) as pool:
        for busy_size in (SMALL_MEMBERS, size):
            busy = pool.submit(keep_changing_collections, nodes.address(), busy_size, seconds)
            times = sorted(time_repeatedly_ms(lambda: redis.get(f"other:{random.randrange(1_000)}"), seconds))
            busy.result()
            say(f"GET of other keys beside changes at {busy_size:,}: p99 {times[len(times) * 99 // 100]:.1f} ms")


def measure_queue(nodes: Nodes, redis: Redis, jobs: int, seconds: float, profiles: bool) -> None:
    fill(jobs, partial(redis.llen, "none:long"), lambda new: redis.lpush("none:long", *[JOB_PAYLOAD] * len(new)))
    settle(nodes)

    def turn(key: str) -> None:
        redis.lpush(key, JOB_PAYLOAD)
        redis.rpop(key)

    compare(nodes, f"queue, 0 -> {jobs:,}", [partial(turn, "none:empty"), partial(turn, "none:long")], seconds)
    addresses, pids = [nodes.address(number) for number in (1, 2, 3)], [nodes.pid(number) for number in (1, 2, 3)]
    for name in ("empty", "long") if profiles else ():
        step = partial(turn, f"none:{name}")
        profile(
            f"push and pop, {name} queue", addresses, pids, lambda step=step: len(time_repeatedly_ms(step, seconds))
        )
    for number in (1, 2, 3):
        status = Path(f"/proc/{nodes.pid(number)}/status")
        peak = (
            [line.split()[1] for line in status.read_text().splitlines() if "VmHWM" in line] if status.exists() else []
        )
        say(f"node {number}: at most {int(peak[0]) // 1024} MiB of memory" if peak else "")


def measure_worker_wake_up(nodes: Nodes, redis: Redis, seconds: float) -> None:
    def work(worker: Redis) -> float:
        assert worker.blpop(["none:woken"], 10) is not None
        return perf_counter()

    times, ends_s = [], perf_counter() + seconds
    with ThreadPoolExecutor(1) as pool, connect(nodes.address(2)) as second, connect(nodes.address(3)) as third:
        while perf_counter() < ends_s:
            woken = pool.submit(work, random.choice((second, third)))
            sleep(0.02)  # Give the worker time to find the queue empty and block.
            pushed_s = perf_counter()
            redis.lpush("none:woken", JOB_PAYLOAD)
            times.append(1000 * (woken.result() - pushed_s))
    say(f"a blocked worker has its job after {statistics.median(times):.2f} ms (median of {len(times)})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--members", type=int, default=1_000_000, help="members of each large collection")
    parser.add_argument("--jobs", type=int, default=500_000, help="jobs in the long queue")
    parser.add_argument("--seconds", type=float, default=1.0, help="duration for each command and size")
    parser.add_argument("--profile", action="store_true", help="show where the processor time goes; needs perf")
    options = parser.parse_args()
    sizes = (SMALL_MEMBERS, options.members)
    with (
        tempfile.TemporaryDirectory(prefix="quorate-collections-") as folder,
        running_cluster(Path(folder) / "data", 3, "rocksdb") as nodes,
        connect(nodes.address()) as redis,
    ):
        say(f"{SMALL_MEMBERS} -> {options.members:,} members")
        for conflicts in BUCKETS:
            redis.execute_command("KV.BUCKET", conflicts, f"conflicts={conflicts}")
        began_s = perf_counter()
        fill_all(nodes.address(), options.members)
        say(f"filled in {perf_counter() - began_s:.0f} s")
        settle(nodes)
        for conflicts in BUCKETS:
            for name, (kind, step) in COMMANDS.items():
                steps = [partial(run_on_random_member, redis, step, f"{conflicts}:{kind}", size) for size in sizes]
                compare(nodes, f"{name}, {conflicts}", list(steps), options.seconds)
        measure_other_keys(nodes, redis, options.members, 5 * options.seconds)
        measure_worker_wake_up(nodes, redis, 3 * options.seconds)
        measure_queue(nodes, redis, options.jobs, options.seconds, options.profile)


if __name__ == "__main__":
    main()
