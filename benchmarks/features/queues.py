"""Time the queues of both Python clients beside the same commands through redis-py.

    python -m benchmarks.features.queues [--sizes 10 100000] [--calls 500] [--durability os] [--seed 1]

Both sides use their default options, encode and decode the same job with msgspec, and send one request at a time
straight to the leader. They take turns on the same keys, in random order. The list keeps its length, and the stream
grows by two entries in each round. The table compares the medians of the elapsed times. `durability=os` is the stricter
test, because a sync adds the same time to both sides.
"""

import argparse
import asyncio
import random
import statistics
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from inspect import iscoroutine
from itertools import batched, repeat
from pathlib import Path
from time import perf_counter
from typing import Any, NamedTuple

import msgspec
import redis
import redis.asyncio

import quorate
import quorate.aio
from benchmarks.shared.local_nodes import check_target, running_cluster, say, say_table
from quorate._compiled import BUILD
from quorate.metadata.redis_settings import SENTINEL_NAME

RATIO_MAX = 1.2
BUCKET = "jobs"
WAIT_S = 1
WARM_UP_CALLS = 20
FILL_BATCH = 500
FILL_SCRIPT = """
for _, job in ipairs(ARGV) do
    redis.call('RPUSH', KEYS[1], job)
    redis.call('XADD', KEYS[2], '*', 'value', job)
end
"""


@dataclass
class Job:
    order_id: str
    user: str


JOB = Job("12345", "ann")


class Side(NamedTuple):
    """One client's form of a call."""

    send: Callable[[], Any]
    decode: Callable[[Any], object] = bool


class Row(NamedTuple):
    client: str
    call: str
    size: int
    our_ms: float
    their_ms: float

    @property
    def ratio(self) -> float:
        return self.our_ms / self.their_ms

    def cells(self) -> list[str]:
        figures = [f"{self.our_ms:.3f}", f"{self.their_ms:.3f}", f"{self.ratio:.2f}"]
        return [self.client, self.call, f"{self.size:,}", *figures]


def list_name(size: int) -> str:
    return f"{BUCKET}:list{size}"


def stream_name(size: int) -> str:
    return f"{BUCKET}:stream{size}"


def fill(leader: redis.Redis, size: int) -> None:
    for jobs in batched(repeat(msgspec.json.encode(JOB), size), FILL_BATCH, strict=False):
        leader.eval(FILL_SCRIPT, 2, list_name(size), stream_name(size), *jobs)
    leader.xgroup_create(stream_name(size), "workers", "$")


def steps_of(db: Any, other: Any, size: int) -> list[tuple[str, Side, Side]]:
    """Return the calls of one round, through our client `db` and through redis-py's `other`."""
    bucket, key, stream_key = db.bucket(BUCKET, type=Job), list_name(size), stream_name(size)
    queue, stream = bucket.list(f"list{size}"), bucket.stream(f"stream{size}")
    group = stream.group("workers")
    encode, decode = msgspec.json.Encoder().encode, msgspec.json.Decoder(Job).decode
    push = ("push", Side(lambda: queue.push(JOB)), Side(lambda: other.rpush(key, encode(JOB))))
    return [
        push,
        ("pop", Side(queue.pop, lambda item: item.value), Side(lambda: other.lpop(key), decode)),
        push,
        (
            "pop with a timeout",
            Side(lambda: queue.pop(WAIT_S), lambda item: item.value),
            Side(lambda: other.blpop([key], WAIT_S), lambda reply: decode(reply[1])),
        ),
        (
            "move with a timeout",
            Side(lambda: queue.move(queue, WAIT_S), lambda item: item.value),
            Side(lambda: other.blmove(key, key, WAIT_S), decode),
        ),
        ("stream add", Side(lambda: stream.add(JOB)), Side(lambda: other.xadd(stream_key, {"value": encode(JOB)}))),
        (
            "group read with a timeout",
            Side(lambda: group.read("ann", timeout=WAIT_S), lambda entries: entries[0].value),
            Side(
                lambda: other.xreadgroup("workers", "ann", {stream_key: ">"}, 1, 1000 * WAIT_S),
                lambda reply: decode(reply[0][1][0][1][b"value"]),
            ),
        ),
    ]


async def time_call(side: Side) -> float:
    began = perf_counter()
    reply = side.send()
    if iscoroutine(reply):
        reply = await reply
    side.decode(reply)
    return 1000 * (perf_counter() - began)


async def compare(client: str, db: Any, other: Any, size: int, options: argparse.Namespace) -> list[Row]:
    steps, order = steps_of(db, other, size), random.Random(options.seed)
    times: dict[str, tuple[list[float], list[float]]] = {name: ([], []) for name, _, _ in steps}
    for _ in range(WARM_UP_CALLS + options.calls):
        for name, *sides in steps:
            for index in order.sample((0, 1), 2):
                times[name][index].append(await time_call(sides[index]))
    return [
        Row(client, name, size, *[statistics.median(side[WARM_UP_CALLS:]) for side in both])
        for name, both in times.items()
    ]


async def measure(address: str, options: argparse.Namespace) -> list[Row]:
    with redis.Redis.from_url(f"redis://{address}") as sentinel:
        host, port = sentinel.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", SENTINEL_NAME)
    url = f"redis://{host.decode()}:{int(port)}"
    rows = []
    with quorate.connect(address) as db, redis.Redis.from_url(url) as other:
        db.bucket(BUCKET).configure(durability=options.durability)
        async with quorate.aio.connect(address) as aio_db, redis.asyncio.Redis.from_url(url) as aio_other:
            for size in options.sizes:
                fill(other, size)
                rows += await compare("synchronous", db, other, size, options)
                rows += await compare("asyncio", aio_db, aio_other, size, options)
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sizes", type=int, nargs="+", default=[10, 100_000], help="items in the list and the stream")
    parser.add_argument("--calls", type=int, default=500, help="timed calls of each kind and client")
    parser.add_argument("--durability", choices=("os", "fsync"), default="os", help="the bucket's durability")
    parser.add_argument("--seed", type=int, default=1, help="chooses which side goes first")
    options = parser.parse_args()
    say(f"build: {BUILD}, redis-py {redis.__version__}")
    with (
        tempfile.TemporaryDirectory(prefix="quorate-queues-") as folder,
        running_cluster(Path(folder, "data"), 3, as_redis=True) as nodes,
    ):
        rows = asyncio.run(measure(nodes.address(), options))
    say_table(["client", "call", "items", "Quorate, ms", "redis-py, ms", "ratio"], [row.cells() for row in rows])
    worst = max(row.ratio for row in rows)
    check_target("the highest ratio", f"{worst:.2f}", f"at most {RATIO_MAX}", worst <= RATIO_MAX)


if __name__ == "__main__":
    main()
