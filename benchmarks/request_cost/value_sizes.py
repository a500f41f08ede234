"""Measure what a small change and a read cost, against the size of the value.

    python -m benchmarks.request_cost.value_sizes [--types hash,bitmap] [--conflicts none] [--shapes 100x200] [--keys 1]

A shape is a number of members, and the bytes of each. One client sends one command at a time to three nodes, and uses
`--keys` keys in turn. A key that is written only a few times stores whole pages, and a busy one stores patches.
The figures are the processor time of all nodes, and the bytes that they write to files and sockets. Linux only.
"""

import argparse
import os
import tempfile
import time
from collections.abc import Callable
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple

import redis

import quorate
from benchmarks.shared.local_nodes import Nodes, running_cluster, say

SETTLE_S = 0.25
"""Followers store a write within this time."""


class Commands(NamedTuple):
    """The commands of one type, without their key. `{}` stands for a serial number."""

    add: Callable[[int, bytes], tuple[Any, ...]]
    changes: tuple[str, ...]
    """These take turns, so that the size stays."""
    read_one: str
    read_all: str
    needs_consensus: bool = False


TYPES = {
    "hash": Commands(lambda at, data: ("HSET", f"f{at}", data), ("HSET a {}",), "HGET a", "HGETALL"),
    "set": Commands(lambda _, data: ("SADD", data), ("SADD a", "SREM a"), "SISMEMBER a", "SMEMBERS"),
    "zset": Commands(lambda at, data: ("ZADD", at, data), ("ZADD {} a",), "ZSCORE a", "ZRANGE 0 -1"),
    "list": Commands(lambda _, data: ("RPUSH", data), ("RPUSH {}", "RPOP"), "LINDEX 0", "LRANGE 0 -1", True),
    "stream": Commands(
        lambda at, data: ("XADD", f"0-{at + 1}", "f", data), ("XADD {}-1 f v", "XDEL {}-1"), "XLEN", "XRANGE - +", True
    ),
    "bitmap": Commands(lambda _, data: ("APPEND", data), ("SETBIT 7 0", "SETBIT 7 1"), "GETBIT 7", "GET", True),
}


def usage(nodes: Nodes) -> tuple[float, float]:
    """The processor time in ms, and the kB written, of all nodes so far."""
    folders = [Path(f"/proc/{nodes.pid(member.number)}") for member in nodes.members]
    time_ns = sum(int(file.read_text().split()[0]) for one in folders for file in one.glob("task/*/schedstat"))
    return time_ns / 1e6, sum(int((one / "io").read_text().split()[3]) for one in folders) / 1e3


def cost(nodes: Nodes, client: Any, keys: list[str], lines: tuple[str, ...], count: int) -> tuple[float, float]:
    before = usage(nodes)
    for step in range(count):
        serial, turn = divmod(step // len(keys), len(lines))
        name, *words = lines[turn].format(serial + 1).split()
        client.execute_command(name, keys[step % len(keys)], *words)
    time.sleep(SETTLE_S)
    after = usage(nodes)
    return (after[0] - before[0]) / count, (after[1] - before[1]) / count


def measure(nodes: Nodes, client: Any, keys: list[str], commands: Commands, shape: str, count: int) -> list[str]:
    members, size_bytes = map(int, shape.split("x"))
    with client.pipeline(transaction=False) as pipeline:
        for key, at in product(keys, range(members)):
            name, *words = commands.add(at, os.urandom(size_bytes))
            pipeline.execute_command(name, key, *words)
        pipeline.execute()
    time.sleep(SETTLE_S)
    figures = [*cost(nodes, client, keys, commands.changes, count)]
    figures += [cost(nodes, client, keys, (line,), count)[0] for line in (commands.read_one, commands.read_all)]
    return [f"{figure:.2f}" for figure in figures]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--types", default=",".join(TYPES))
    parser.add_argument("--conflicts", default="none,siblings,lww")
    parser.add_argument("--shapes", default="5x200,20x200,100x200,500x200")
    parser.add_argument("--keys", type=int, default=1)
    parser.add_argument("--commands", type=int, default=60)
    options = parser.parse_args()
    say("| conflicts | type | shape | change, ms | change, kB | read one, ms | read all, ms |\n" + "|---" * 7 + "|")
    with tempfile.TemporaryDirectory() as folder, running_cluster(Path(folder) / "data", 3) as nodes:
        client = redis.Redis.from_url(f"redis://{nodes.address()}", protocol=2, socket_timeout=60)
        for conflicts in options.conflicts.split(","):
            with quorate.connect(nodes.address()) as store:
                store.bucket(conflicts).configure(conflicts=conflicts)
            for name, shape in product(options.types.split(","), options.shapes.split(",")):
                if conflicts == "none" or not TYPES[name].needs_consensus:
                    keys = [f"{conflicts}:{name}-{shape}-{number}" for number in range(options.keys)]
                    figures = measure(nodes, client, keys, TYPES[name], shape, options.commands)
                    say("| " + " | ".join([conflicts, name, shape, *figures]) + " |")


if __name__ == "__main__":
    main()
