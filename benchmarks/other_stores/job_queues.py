"""Measure the throughput of Celery, RQ and BullMQ, and a blocked worker's wake-up time, on Quorate and on Redis.

    python -m benchmarks.other_stores.job_queues [--nodes 3] [--rounds 3] [--jobs 200] [--wakes 500] [--other PYTHON]
        [--at-once 1,17] [--profile] [QUEUE ...]

It runs a cluster with `--as-redis`, and a Redis that also syncs each write. On Quorate, each of three workers
uses a different node, and the worker that is timed does not use its producer's node. The servers take turns, so that a
change in the machine's speed affects all alike. The table has the medians of the rounds. BullMQ needs `npm`.

Each queue runs with 3 and with 51 concurrent jobs. In the first case the producer adds one job at a time, and in the
second 51. The *leader* is the node that has used the most processor time.
"""

import argparse
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from redis import Connection
from tests.foreign.job_queues import PROGRAMS, JobQueue, bullmq_command

from benchmarks.shared.installed_cluster import installed_cluster
from benchmarks.shared.local_nodes import cpu_s, free_base_port, say, say_table
from benchmarks.shared.node_profile import profile

QUEUES = {"Celery": ("celery_jobs.py", 5), "RQ": ("rq_jobs.py", 1), "BullMQ": ("bullmq_jobs.mjs", 5)}
"""Maps each job queue to the program that runs it, and to the factor by which it multiplies `--jobs`."""
PAUSE_BEFORE_PUSH_S = 0.01
"""How long to wait before a push, so that the worker's BLPOP is already blocked."""
SETTLE_S = 1.2
"""How long to wait after a run, so that the processor time includes the nodes' clean-up of the last transactions."""


class Server(NamedTuple):
    addresses: list[str]
    pids: list[int]
    """The processes whose processor time is measured."""

    @property
    def ports(self) -> list[int]:
        """One port for each of the three workers."""
        return [int(address.rpartition(":")[2]) for address in self.addresses[:3]]


class Round(NamedTuple):
    jobs_per_s: float
    nodes_ms: float
    """The processor time of all nodes for one job."""
    leader_ms: float


@contextmanager
def redis_server(folder: Path, program: str | None = None, appendfsync: str = "everysec") -> Iterator[int]:
    """Run Redis, and yield its port. Falls back to redis-check-rdb, which is the same binary as redis-server."""
    program = program or shutil.which("redis-server") or shutil.which("redis-check-rdb")
    if program is None:
        raise SystemExit("redis-server is not installed")
    port = free_base_port(1) + 1
    options = ["--bind", "127.0.0.1", "--port", str(port), "--save", "", "--appendonly", "yes", "--dir", str(folder)]
    options += ["--appendfsync", appendfsync]
    with subprocess.Popen(["redis-server", *options], executable=program, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            if not any(b"eady to accept connections" in line for line in process.stdout):
                raise SystemExit("Redis did not start")
            yield port
        finally:
            process.kill()


def wake_times_ms(ports: list[int], count: int) -> list[float]:
    """Measure the time from a push until a blocked worker has the element, `count` times, on varying nodes."""
    workers, producers = [[Connection(host="127.0.0.1", port=port) for port in ports] for _ in range(2)]
    times_ms = []
    for turn in range(count):
        worker, producer = workers[turn % 3], producers[(turn + 1 + turn // 3 % 2) % 3]
        worker.send_command("BLPOP", "wakes", 10)
        producer.connect()
        time.sleep(PAUSE_BEFORE_PUSH_S)
        began_s = time.perf_counter()
        producer.send_command("RPUSH", "wakes", "job")
        assert worker.read_response() is not None
        times_ms.append(1000 * (time.perf_counter() - began_s))
        producer.read_response()
    for connection in (*workers, *producers):
        connection.disconnect()
    return times_ms


@contextmanager
def running_job_queue(program: str, ports: list[int], at_once: int = 1) -> Iterator[JobQueue]:
    command = [sys.executable, str(PROGRAMS / program)] if program.endswith(".py") else bullmq_command()
    with tempfile.TemporaryDirectory() as folder, closing(JobQueue(command, ports, Path(folder), at_once)) as queue:
        queue.warm_up(len(set(ports)))
        queue.add(at_once * len(ports))  # Open all connections.
        queue.wait_for_jobs()
        yield queue
        if queue.errors():
            raise SystemExit(queue.logs())


def run_jobs(queue: JobQueue, jobs: int, pids: list[int]) -> Round:
    began_s, before_s = time.perf_counter(), {pid: cpu_s(pid) for pid in pids}
    queue.add(jobs)
    queue.wait_for_jobs()
    rate = jobs / (time.perf_counter() - began_s)
    time.sleep(SETTLE_S if pids else 0)
    used_ms = [1000 * (cpu_s(pid) - before_s[pid]) / jobs for pid in pids]
    return Round(rate, sum(used_ms), max(used_ms, default=0))


def run_and_count_jobs(queue: JobQueue, jobs: int) -> int:
    run_jobs(queue, jobs, [])
    return jobs


def measure(title: str, at_once: int, servers: dict[str, Server], options: argparse.Namespace) -> dict[str, Round]:
    """Measure the job queue `title` on all servers, and return the medians of each server's rounds."""
    program, factor = QUEUES[title]
    jobs = factor * options.jobs
    with ExitStack() as stack:
        # Start Redis's workers first. Their warm-up waits for only one of them, as they share a port, so the other two
        # finish starting while Quorate's workers warm up.
        queues = {
            name: stack.enter_context(running_job_queue(program, servers[name].ports, at_once))
            for name in reversed(servers)
        }
        rounds = [
            {name: run_jobs(queues[name], jobs, server.pids) for name, server in servers.items()}
            for _ in range(options.rounds)
        ]
        if options.profile:
            ours = servers["Quorate"]
            profile(
                f"{title}, one job", ours.addresses, ours.pids, partial(run_and_count_jobs, queues["Quorate"], jobs)
            )
    medians = {}
    for name, server in servers.items():
        own, concurrent = [one[name] for one in rounds], at_once * len(server.ports)
        each = ", ".join(f"{one.jobs_per_s:.0f}" for one in own)
        say(f"{title} with {concurrent} concurrent jobs on {name}: {each} jobs a second")
        medians[name] = Round(*map(statistics.median, zip(*own, strict=True)))
    return medians


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("queues", nargs="*", default=list(QUEUES), metavar="QUEUE", help=", ".join(QUEUES))
    parser.add_argument("--nodes", type=int, default=3, help="size of the cluster, at least 3")
    parser.add_argument("--rounds", type=int, default=3, help="turns of each server")
    parser.add_argument(
        "--jobs", type=int, default=200, help="jobs in a round of RQ; the others run five times as many"
    )
    parser.add_argument("--at-once", default="1,17", help="concurrent jobs of each worker, for each measurement")
    parser.add_argument("--wakes", type=int, default=500, help="how often to time a blocked worker")
    parser.add_argument("--other", metavar="PYTHON", help="also measure the release that this interpreter has")
    parser.add_argument("--profile", action="store_true", help="show where the processor time goes; needs perf")
    options = parser.parse_args()
    releases = {"Quorate": sys.executable} | ({"the other release": options.other} if options.other else {})
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        servers = {}
        for name, python in releases.items():
            cluster = stack.enter_context(installed_cluster(python, options.nodes, "--as-redis"))
            servers[name] = Server(cluster.addresses, cluster.pids)
        port = stack.enter_context(redis_server(Path(folder), appendfsync="always"))
        servers["Redis"] = Server([f"127.0.0.1:{port}"] * 3, [])
        for name, server in servers.items():
            cuts = statistics.quantiles(wake_times_ms(server.ports, options.wakes), n=100)
            say(f"{name}: a blocked worker has its job after {cuts[49]:.2f} ms (p99: {cuts[98]:.2f} ms)")
        rows = []
        for title in options.queues:
            for at_once in options.at_once.split(","):
                for name, (rate, *times_ms) in measure(title, int(at_once), servers, options).items():
                    times = [f"{one:.2f}" if one else "" for one in times_ms]
                    rows.append([title, str(int(at_once) * len(servers[name].ports)), name, f"{rate:,.0f}", *times])
    say_table(["queue", "concurrent jobs", "server", "jobs a second", "all nodes, ms a job", "leader, ms a job"], rows)


if __name__ == "__main__":
    main()
