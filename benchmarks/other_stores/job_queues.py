"""Measure the throughput of Celery, RQ and BullMQ, and a blocked worker's wake-up time, on Quorate and on Redis.

    python -m benchmarks.other_stores.job_queues [--nodes 3] [--rounds 3] [--jobs 200] [--wakes 500] [--profile]
        [QUEUE ...]

A cluster (rocksdb, --as-redis), and a Redis that syncs its log once a second. On Quorate, each of three workers uses
another node, and the worker that is timed uses another node than its producer. The servers take turns, so that a change
in the machine's speed affects both alike. Prints the medians. In each round, RQ runs `--jobs` jobs, and the others five
times as many. BullMQ needs `npm`. `--profile` adds a round that shows where the nodes' processor time goes. It needs
`perf`.
"""

from __future__ import annotations

import argparse
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

from redis import Connection
from tests.foreign.job_queues import PROGRAMS, JobQueue, bullmq_command

from benchmarks.shared.local_nodes import cpu_s, free_base_port, running, say
from benchmarks.shared.node_profile import profile

QUEUES = {"Celery": ("celery_jobs.py", 5), "RQ": ("rq_jobs.py", 1), "BullMQ": ("bullmq_jobs.mjs", 5)}
"""Each program, and the factor for its number of jobs."""
BLOCKS_S = 0.01
"""Time for a pop to begin waiting."""
SETTLES_S = 1.2
"""Time for the nodes to remove the marks of the last transactions."""


@contextmanager
def redis_server(folder: Path) -> Iterator[int]:
    """Run Redis, and yield its port. redis-check-rdb is the server under another name."""
    program = shutil.which("redis-server") or shutil.which("redis-check-rdb")
    if program is None:
        raise SystemExit("redis-server is not installed")
    port = free_base_port(1) + 1
    options = ["--bind", "127.0.0.1", "--port", str(port), "--save", "", "--appendonly", "yes", "--dir", str(folder)]
    with subprocess.Popen(["redis-server", *options], executable=program, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            if not any(b"eady to accept connections" in line for line in process.stdout):
                raise SystemExit("Redis did not start")
            yield port
        finally:
            process.kill()


def wake_times_ms(ports: list[int], count: int) -> list[float]:
    """From the start of a push until the blocked worker has the element, for all pairs of nodes in turn."""
    workers, producers = [[Connection(host="127.0.0.1", port=port) for port in ports] for _ in range(2)]
    times_ms = []
    for turn in range(count):
        worker, producer = workers[turn % 3], producers[(turn + 1 + turn // 3 % 2) % 3]
        worker.send_command("BLPOP", "wakes", 10)
        producer.connect()
        time.sleep(BLOCKS_S)
        began_s = time.perf_counter()
        producer.send_command("RPUSH", "wakes", "job")
        assert worker.read_response() is not None
        times_ms.append(1000 * (time.perf_counter() - began_s))
        producer.read_response()
    for connection in (*workers, *producers):
        connection.disconnect()
    return times_ms


@contextmanager
def workers(program: str, ports: list[int]) -> Iterator[JobQueue]:
    command = [sys.executable, str(PROGRAMS / program)] if program.endswith(".py") else bullmq_command()
    with tempfile.TemporaryDirectory() as folder, closing(JobQueue(command, ports, Path(folder))) as queue:
        queue.warm_up(len(set(ports)))
        yield queue
        if queue.errors():
            raise SystemExit(queue.logs())


def run_jobs(queue: JobQueue, jobs: int, pids: list[int]) -> tuple[float, float]:
    """Jobs a second, from the first that is added until the last has run, and the processor ms of `pids` for each."""
    began_s, used_s = time.perf_counter(), sum(map(cpu_s, pids))
    queue.add(jobs)
    queue.wait_for_jobs()
    rate = jobs / (time.perf_counter() - began_s)
    time.sleep(SETTLES_S)
    return rate, 1000 * (sum(map(cpu_s, pids)) - used_s) / jobs


def count_jobs(queue: JobQueue, jobs: int) -> int:
    run_jobs(queue, jobs, [])
    return jobs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("queues", nargs="*", default=list(QUEUES), metavar="QUEUE", help=", ".join(QUEUES))
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--jobs", type=int, default=200)
    parser.add_argument("--wakes", type=int, default=500)
    parser.add_argument("--profile", action="store_true")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as folder,
        running(Path(folder) / "cluster", options.nodes, as_redis=True) as nodes,
        redis_server(Path(folder)) as redis_port,
    ):
        numbers = range(1, options.nodes + 1)
        quorate = [int(nodes.address(number).rpartition(":")[2]) for number in (1, 2, 3)]
        pids = [nodes.pid(number) for number in numbers]
        servers = {"Quorate": quorate, "Redis": [redis_port] * 3}
        for name, ports in servers.items():
            cuts = statistics.quantiles(wake_times_ms(ports, options.wakes), n=100)
            say(f"{name}: a blocked worker has its job after {cuts[49]:.2f} ms (p99: {cuts[98]:.2f} ms)")
        for title in options.queues:
            program, factor = QUEUES[title]
            jobs = factor * options.jobs
            # With one port, the warm-up shows only one worker. The others start while those for Quorate do.
            with workers(program, servers["Redis"]) as on_redis, workers(program, quorate) as on_quorate:
                rounds = [
                    (*run_jobs(on_quorate, jobs, pids), run_jobs(on_redis, jobs, [])[0]) for _ in range(options.rounds)
                ]
                if options.profile:
                    addresses = [nodes.address(number) for number in numbers]
                    profile(f"{title}, one job", addresses, pids, partial(count_jobs, on_quorate, jobs))
            ours, job_ms, theirs = map(statistics.median, zip(*rounds, strict=True))
            say(f"{title}: {ours:.0f} jobs/s on Quorate, {theirs:.0f} on Redis ({ours / theirs:.2f})")
            say(f"{title}: the nodes use {job_ms:.1f} ms of processor time for each job")


if __name__ == "__main__":
    main()
