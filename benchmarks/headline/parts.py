"""Runs each headline benchmark on this checkout, the last release and the peers, and turns its results into figures."""

from __future__ import annotations

import asyncio
import statistics
import subprocess
import sys
import tempfile
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

from tests.foreign.installing import install_packages
from tests.foreign.job_queues import bullmq_command

from benchmarks.availability import goodput
from benchmarks.availability.peak.report import describe_shortfall, read_points
from benchmarks.headline.figures import REDIS, Figure
from benchmarks.other_stores import dynamodb, job_queues, latency, stores, throughput
from benchmarks.other_stores.throughput import Contender
from benchmarks.shared.installed_cluster import installed_cluster

OURS, BASELINE = "Quorate", "baseline"
BUCKET_PREFIXES: Final = {"": "bench:", ", `conflicts=none`": "consistent:"}
"""Maps the words that name a kind of bucket in the table to the prefix of its keys."""
VALUE_BYTES = 1_000
IN_FLIGHT = 64
WORKERS = 3
TABLE_CLIENTS = 32
TABLE_OPERATIONS: Final = ("PutItem", "GetItem", "Query", "UpdateItem with SET", "UpdateItem with ADD")
REDIS_PROGRAM: Final = stores.INSTALL_FOLDER / "redis" / "bin" / "redis-server"
METHODS: Final = (
    f"`SET` and `GET` have values of {VALUE_BYTES:,} bytes, and their rates are for {IN_FLIGHT} requests in flight. "
    "Their Redis is a cluster with two copies. Goodput is the rate of replies that arrive in time, as a share of that "
    "at capacity. For goodput and jobs, Redis is a single server. dynalite also keeps only one copy."
)


class Effort(NamedTuple):
    """How much to measure."""

    rounds: int
    seconds: float
    keys: int
    rates: tuple[int, ...]
    """The requests a second at which to measure the tails."""
    tail_rounds: int
    """Tails need more rounds than rates do, because one store's p99.9 varies threefold between its turns."""
    requests: int
    loads: tuple[float, ...]
    jobs: int
    jobs_at_once: tuple[int, ...]
    """The concurrent jobs of each worker."""
    java_warm_up_s: float
    """The most seconds of puts, and of gets, for which Cassandra warms up."""


FULL: Final = Effort(3, 3, 20_000, (1_000, 4_000), 6, 5_000, (0.5, 1, 2, 4, 10), 100, (1, 17), 900)
SMOKE: Final = Effort(1, 0.2, 100, (100,), 1, 20, (2,), 2, (1,), 0)


class Run(NamedTuple):
    """What all parts of a run share."""

    baseline_python: str
    has_cassandra: bool
    effort: Effort
    folder: Path
    """Where a part may leave its raw results."""

    @property
    def peers(self) -> dict[str, str]:
        """Maps the title of each store for `SET` and `GET` to its name in `stores.py`."""
        return {REDIS: "redis", "etcd": "etcd"} | ({"Cassandra": "cassandra"} if self.has_cassandra else {})


def install_peers(run: Run) -> None:
    """Download and build everything first, so that neither a build nor a failed download interrupts the run."""
    stores.install(list(run.peers.values()))
    bullmq_command()
    _install_dynalite()


def measure_requests(run: Run) -> Iterator[Figure]:
    """Measure the throughput and the tails on the same clusters, so that Cassandra warms up only once."""
    contenders = [
        Contender(release + kind, release, "quorate", prefix)
        for kind, prefix in BUCKET_PREFIXES.items()
        for release in (OURS, BASELINE)
    ] + [Contender(title, store) for title, store in run.peers.items()]
    with tempfile.TemporaryDirectory(prefix="quorate-headline-") as folder, ExitStack() as stack:
        clusters = {name: _start_with_buckets(python, stack) for name, python in _pythons(run).items()}
        clusters |= {store: throughput.start(store, Path(folder), stack) for store in run.peers.values()}
        if run.has_cassandra and run.effort.java_warm_up_s:
            _warm_up_cassandra(clusters["cassandra"], run.effort)
        yield from _measure_throughput(run, contenders, clusters)
        for cluster in clusters.values():
            throughput.pin_to_cores(cluster, pinned=False)
        yield from _measure_tails(run, contenders, clusters)


def _warm_up_cassandra(cluster: stores.Cluster, effort: Effort) -> None:
    cassandra, sizes = Contender("Cassandra", "cassandra"), {"keys": effort.keys, "value_bytes": VALUE_BYTES}
    throughput.load(cassandra, cluster, "fill", **sizes)
    if not throughput.warm_up(cassandra, cluster, effort.java_warm_up_s, sizes):
        raise SystemExit("Cassandra is still getting faster, so its figures would be too low. Try again.")


def _measure_throughput(run: Run, contenders: list[Contender], clusters: dict[str, stores.Cluster]) -> Iterator[Figure]:
    effort = run.effort
    options = Namespace(
        rounds=effort.rounds, seconds=effort.seconds, concurrency=[IN_FLIGHT], keys=effort.keys,
        value_bytes=VALUE_BYTES, java_warm_up=0,
    )  # fmt: skip
    found = throughput.measure(contenders, clusters, options)
    for kind in BUCKET_PREFIXES:
        for phase, command in (("put", "SET"), ("get", "GET")):
            results = found[phase, IN_FLIGHT]
            rates = {title: statistics.median(one["ops_per_s"] for one in turns) for title, turns in results.items()}
            peers: dict[str, float | None] = {title: rates[title] for title in run.peers}
            work = f"`{command}`s a second{kind}"
            yield Figure(work, rates[OURS + kind], rates[BASELINE + kind], peers, is_for_readme=True)


def _measure_tails(run: Run, contenders: list[Contender], clusters: dict[str, stores.Cluster]) -> Iterator[Figure]:
    effort = run.effort
    options = Namespace(
        rounds=effort.tail_rounds, seconds=effort.seconds, rates=",".join(map(str, effort.rates)),
        requests=effort.requests, keys=effort.keys, value_bytes=VALUE_BYTES,
    )  # fmt: skip
    curves = latency.without_overload(latency.measure(contenders, clusters, options), effort.tail_rounds)
    for kind in BUCKET_PREFIXES:
        for rate in effort.rates:
            for name in ("p99", "p99.9"):
                share = latency.PERCENTILES[name]
                times_ms = {
                    title: latency.percentile(curve[rate], share) for title, curve in curves.items() if rate in curve
                }
                yield Figure(
                    f"{name} at {rate:,} requests a second{kind}, ms",
                    times_ms.get(OURS + kind),
                    times_ms.get(BASELINE + kind),
                    {title: times_ms.get(title) for title in run.peers},
                    is_latency=True,
                    is_for_readme=(kind, rate, name) == ("", effort.rates[0], "p99"),
                )


def measure_goodput(run: Run) -> Iterator[Figure]:
    """Run `goodput.py` in a process of its own, because it pins itself to cores and changes its limits."""
    loads, path = run.effort.loads, run.folder / "goodput.json"
    command = [sys.executable, "-m", goodput.__name__, "--stores=quorate,redis,etcd", "--capacity-max=400"]
    command += [f"--baseline={run.baseline_python}", f"--load={','.join(map(str, loads))}"]
    command += [f"--seconds={2 * run.effort.seconds}", f"--json={path}"]
    with subprocess.Popen(command) as process:
        try:
            process.wait()
        finally:
            process.terminate()  # On an interruption, `subprocess.run` would kill it before it has stopped its servers.
    if process.returncode not in (0, goodput.EXIT_MISSED_AIM):
        raise SystemExit(
            "The benchmark of goodput has failed, or Quorate has broken a guarantee. See the output above."
        )
    points = read_points(path)
    overloads = [load for load in loads if load > 1]
    for load in overloads:
        ours, baseline, redis, etcd = at_load = [point for point in points if point.load == load]
        work = f"Goodput at {load:g} times the capacity"
        if short := [f"{point.store} got only {point.offered:.1f}" for point in at_load if describe_shortfall(point)]:
            work += f" ({', '.join(short)})"
        peers: dict[str, float | None] = {REDIS: redis.goodput, "etcd": etcd.goodput}
        yield Figure(work, ours.goodput, baseline.goodput, peers, is_for_readme=load == overloads[len(overloads) // 2])


def measure_queues(run: Run) -> Iterator[Figure]:
    options = Namespace(jobs=run.effort.jobs, rounds=run.effort.rounds, profile=False)
    with tempfile.TemporaryDirectory(prefix="quorate-headline-") as folder, ExitStack() as stack:
        servers = {}
        for name, python in _pythons(run).items():
            cluster = stack.enter_context(installed_cluster(python, WORKERS, "--as-redis"))
            servers[name] = job_queues.Server(cluster.addresses, cluster.pids)
        port = stack.enter_context(job_queues.redis_server(Path(folder), str(REDIS_PROGRAM)))
        servers[REDIS] = job_queues.Server([f"127.0.0.1:{port}"] * WORKERS, [])
        for queue in job_queues.QUEUES:
            for at_once in run.effort.jobs_at_once:
                medians = job_queues.measure(queue, at_once, servers, options)
                ours, baseline, redis = (medians[name].jobs_per_s for name in (OURS, BASELINE, REDIS))
                work = f"{queue}'s jobs a second, {WORKERS * at_once} at a time"
                yield Figure(work, ours, baseline, {REDIS: redis}, is_for_readme=at_once == 1)


def measure_tables(run: Run) -> Iterator[Figure]:
    options = Namespace(rounds=run.effort.rounds, seconds=run.effort.seconds / 2)
    requests = dynamodb.requests_by_operation()
    with ExitStack() as stack:
        tables = {name: dynamodb.start_quorate(python, stack) for name, python in _pythons(run).items()}
        tables["dynalite"] = dynamodb.start_dynalite(_install_dynalite(), stack)
        for store in tables.values():
            asyncio.run(dynamodb.send_all(store.addresses, [dynamodb.create_table_request("plain")]))
            asyncio.run(dynamodb.send_all(store.addresses, requests["PutItem"]))
        for operation in TABLE_OPERATIONS:
            workloads = {name: (store, requests[operation]) for name, store in tables.items()}
            turns = asyncio.run(dynamodb.take_turns(workloads, TABLE_CLIENTS, options))
            ours, baseline, dynalite = (statistics.median(turn.rate for turn in turns[name]) for name in tables)
            is_for_readme = operation in ("PutItem", "GetItem")
            yield Figure(f"{operation}, a second", ours, baseline, {"dynalite": dynalite}, is_for_readme=is_for_readme)


PARTS: Final[dict[str, Callable[[Run], Iterator[Figure]]]] = {
    "requests": measure_requests,
    "goodput": measure_goodput,
    "queues": measure_queues,
    "tables": measure_tables,
}


def _pythons(run: Run) -> dict[str, str]:
    return {OURS: sys.executable, BASELINE: run.baseline_python}


def _start_with_buckets(python: str, stack: ExitStack) -> stores.Cluster:
    cluster = stack.enter_context(installed_cluster(python))
    for bucket, setting in stores.BUCKETS.items():
        cluster.command("bucket", "set", bucket, setting)
    return stores.Cluster(cluster.addresses, cluster.pids)


def _install_dynalite() -> Path:
    return install_packages("dynalite@4.0.0", for_node=True) / "node_modules" / "dynalite" / "cli.js"
