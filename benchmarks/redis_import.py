"""Copy and compare a Redis with keys of all types, and report the importer's time and peak memory.

    python benchmarks/redis_import.py [--keys 1000000] [--nodes 3]

Of 100 keys, 80 are strings and the rest are small collections; one in 1,000 is a HyperLogLog, and one a stream. A hash
has a tenth as many fields as there are keys. Every third key has a lifetime. Needs `redis-server`.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from local_nodes import QUORATE, cpu_s, running, say
from redis import Redis


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--nodes", type=int, default=3)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="quorate-redis-") as folder,
        redis_server(folder) as port,
        running(Path(folder, "nodes"), options.nodes) as nodes,
    ):
        fill(Redis("127.0.0.1", port, protocol=2), options.keys)
        node = ["--node", nodes.address(), "--json"]
        subprocess.run([*QUORATE, "bucket", "set", "jobs", "conflicts=none", *node], check=True, capture_output=True)
        command = [*QUORATE, "import", f"redis://127.0.0.1:{port}", *node]
        with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=folder) as importer:
            assert importer.stdout is not None
            result = json.load(importer.stdout)
            usage = os.wait4(importer.pid, 0)[2]
        if sys.platform == "linux":
            say(f"nodes: {[round(cpu_s(nodes.pid(one.number)), 1) for one in nodes.members]} s of processor time")
    peak_mib = usage.ru_maxrss / (1024**2 if sys.platform == "darwin" else 1024)
    say(f"{result}\nimporter: {usage.ru_utime + usage.ru_stime:.1f} s of processor time, at most {peak_mib:.0f} MiB")
    if result["rejected"] or result["compared"] < options.keys:
        sys.exit("the copy differs from Redis")


@contextmanager
def redis_server(folder: str) -> Iterator[int]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    program = shutil.which("redis-server") or shutil.which("redis-check-rdb")  # One program with two names.
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, executable=program, stdout=subprocess.PIPE, cwd=folder) as process:
        try:
            if not any(b"eady to accept connections" in line for line in process.stdout or ()):
                sys.exit("Redis did not start")
            yield port
        finally:
            process.kill()


def fill(redis: Redis, keys: int) -> None:
    pipeline = redis.pipeline(transaction=False)
    for number in range(keys):
        command = command_of(number)
        pipeline.execute_command(*command)
        if number % 3 == 0:
            pipeline.expire(command[1], 86_400)
        if number % 10 == 0:
            pipeline.hset("shop:large", str(number), number)
        if number % 5_000 == 0:
            pipeline.execute()
    pipeline.execute()


def command_of(number: int) -> list[str]:
    words = [str(number + step) for step in range(10)]
    if number % 1_000 == 0:
        return ["PFADD", f"shop:{number}", *words]
    if number % 1_000 == 1:
        return ["XADD", f"jobs:{number}", "*", *words]
    if number % 100 < 80:
        return ["SET", f"shop:{number}", str(number).ljust(100, "x")]
    verb = ("HSET", "SADD", "ZADD", "RPUSH")[number % 4]
    return [verb, f"{'jobs' if verb == 'RPUSH' else 'shop'}:{number}", *words]


if __name__ == "__main__":
    main()
