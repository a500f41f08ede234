"""Runs each headline benchmark on this checkout and its peers, and turns its results into rows of the tables."""

import asyncio
import itertools
import statistics
import subprocess
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from tests.foreign.installing import install_packages
from tests.foreign.job_queues import bullmq_command

from benchmarks.availability import goodput
from benchmarks.availability.peak.report import describe_shortfall, format_recovery, read_points
from benchmarks.bulk_work import restore_repair_join
from benchmarks.headline.figures import Row
from benchmarks.other_stores import dynamodb, job_queues, latency, stores, throughput
from benchmarks.other_stores.throughput import Contender
from benchmarks.shared.installed_cluster import installed_cluster

OURS = "Quorate"
VALUE_BYTES = 1_000
IN_FLIGHT = 64
WRITES = f"Writes a second, {IN_FLIGHT} at a time"
WORKERS = 3
TABLE_CLIENTS = 32
TABLE_OPERATIONS: Final = ("PutItem", "GetItem", "Query", "UpdateItem with SET", "UpdateItem with ADD")
DYNALITE_VERSION = "4.0.0"
GOODPUT_REQUESTS: Final = {"mget": "`MGET` of 200 keys", "set": "synced `SET`"}
RESTORED_VALUE_BYTES = 100


class Store(NamedTuple):
    """A column of the README's table, and what the store promises."""

    contender: Contender
    acknowledged_by: str
    synced_with: str
    unsynced_with: str


STORES: Final = (
    Store(Contender(OURS, "quorate"), "2 of 3 nodes", "default", "`durability=os`"),
    Store(
        Contender("Quorate, `--conflicts none`", "quorate-consensus"),
        "2 of 3, by consensus",
        "default",
        "`durability=os`",
    ),
    Store(Contender("etcd", "etcd"), "2 of 3, by consensus", "default", "`--unsafe-no-fsync`"),
    Store(Contender("Cassandra", "cassandra"), "2 of 3 nodes", "`commitlog_sync: batch`", "default"),
    Store(Contender("Redis Cluster", "redis"), "the master alone", "`appendfsync always`", "`appendfsync everysec`"),
)


class Effort(NamedTuple):
    """How much to measure."""

    rounds: int
    seconds: float
    keys: int
    tail_rate: int
    """The requests a second at which to measure the tails."""
    tail_seconds: float
    """The length of each store's turn. Short turns miss its flushes and compactions."""
    loads: tuple[float, ...]
    jobs: int
    jobs_at_once: tuple[int, ...]
    """The concurrent jobs of each worker."""
    restored_keys: int
    java_warm_up_s: float
    """The most seconds of puts, and of gets, for which Cassandra warms up."""


FULL: Final = Effort(3, 2, 20_000, 2_000, 180, (2, 4), 100, (1, 17), 1_000_000, 900)
SMOKE: Final = Effort(1, 0.2, 100, 100, 0.2, (2,), 2, (1,), 1_000, 0)


class Run(NamedTuple):
    """What all parts of a run share."""

    has_cassandra: bool
    effort: Effort
    folder: Path
    """Where a part may leave its raw results."""

    @property
    def stores(self) -> list[Store]:
        return [store for store in STORES if self.has_cassandra or store.contender.store != "cassandra"]


def install_peers(run: Run) -> None:
    """Download and build everything first, so that neither a build nor a failed download interrupts the run."""
    stores.install([store.contender.store for store in run.stores])
    bullmq_command()
    _install_dynalite()


def measure_requests(run: Run) -> Iterator[Row]:
    """Measure all stores with synced writes, and then all without syncs."""

    def describe(title: str, field: Callable[[Store], str]) -> Row:
        return Row(title, {store.contender.title: field(store) for store in run.stores}, is_for_readme=True)

    contenders = [store.contender for store in run.stores]
    yield describe("Version", lambda store: stores.installed_version(store.contender.store))
    yield describe("A write is acknowledged by", lambda store: store.acknowledged_by)
    yield describe("**Each write is synced**, with", lambda store: store.synced_with)
    with _running_clusters(run, is_synced=True) as clusters:
        rates = _measure_throughput(run.effort, contenders, clusters)
        yield Row(WRITES, rates["put"], is_for_readme=True)
        yield Row(f"Reads a second, {IN_FLIGHT} at a time", rates["get"], is_for_readme=True)
        for cluster in clusters.values():
            throughput.pin_to_cores(cluster, pinned=False)
        yield from _measure_tails(run.effort, contenders, clusters)
    yield describe("**Writes are not synced**, with", lambda store: store.unsynced_with)
    with _running_clusters(run, is_synced=False) as clusters:
        writers = [each._replace(phases=("put",)) for each in contenders]
        yield Row(WRITES, _measure_throughput(run.effort, writers, clusters)["put"], is_for_readme=True)


@contextmanager
def _running_clusters(run: Run, *, is_synced: bool) -> Iterator[dict[str, stores.Cluster]]:
    with tempfile.TemporaryDirectory(prefix="quorate-headline-") as folder, ExitStack() as stack:
        names = dict.fromkeys(store.contender.store for store in run.stores)
        clusters = {name: throughput.start(name, Path(folder), stack, is_synced=is_synced) for name in names}
        if run.has_cassandra and run.effort.java_warm_up_s:
            _warm_up_cassandra(clusters["cassandra"], run.effort, ("put", "get") if is_synced else ("put",))
        yield clusters


def _warm_up_cassandra(cluster: stores.Cluster, effort: Effort, phases: tuple[str, ...]) -> None:
    cassandra = Contender("Cassandra", "cassandra", phases=phases)
    sizes = {"keys": effort.keys, "value_bytes": VALUE_BYTES}
    throughput.load(cassandra, cluster, "fill", **sizes)
    if not throughput.warm_up(cassandra, cluster, effort.java_warm_up_s, sizes):
        raise SystemExit("Cassandra is still getting faster, so its figures would be too low. Try again.")


def _measure_throughput(
    effort: Effort, contenders: list[Contender], clusters: dict[str, stores.Cluster]
) -> dict[str, dict[str, float]]:
    """Return the median rates by phase and contender."""
    options = Namespace(
        rounds=effort.rounds, seconds=effort.seconds, concurrency=[IN_FLIGHT], keys=effort.keys,
        value_bytes=VALUE_BYTES, java_warm_up=0,
    )  # fmt: skip
    found = throughput.measure(contenders, clusters, options)
    return {
        phase: {title: statistics.median(one["ops_per_s"] for one in turns) for title, turns in results.items()}
        for (phase, _), results in found.items()
    }


def _measure_tails(effort: Effort, contenders: list[Contender], clusters: dict[str, stores.Cluster]) -> Iterator[Row]:
    rate = effort.tail_rate
    options = Namespace(
        rounds=1, seconds=effort.tail_seconds, rates=str(rate), requests=0, keys=effort.keys, value_bytes=VALUE_BYTES
    )
    curves = latency.without_overload(latency.measure(contenders, clusters, options), options.rounds)
    for name, share in latency.PERCENTILES.items():
        times_ms = {
            title: latency.percentile(curve[rate], share) if rate in curve else None for title, curve in curves.items()
        }
        yield Row(f"{name} at {rate:,} requests a second, ms", times_ms, is_for_readme=name == "p99.9")


def measure_goodput(run: Run) -> Iterator[Row]:
    """Run `goodput.py` in a process of its own, because it pins itself to cores and changes its limits."""
    loads, path = run.effort.loads, run.folder / "goodput.json"
    command = [sys.executable, "-m", goodput.__name__, "--stores=quorate,redis,etcd", "--capacity-max=400"]
    command += [f"--workload={','.join(GOODPUT_REQUESTS)}", f"--load={','.join(map(str, loads))}"]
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
    for (workload, request), load in itertools.product(GOODPUT_REQUESTS.items(), loads):
        at_load = {one.store: one for one in points if (one.workload, one.load) == (workload, load)}
        work = f"Goodput of {request} at {load:g} times the capacity"
        if short := [f"{name} got only {one.offered:.1f}" for name, one in at_load.items() if describe_shortfall(one)]:
            work += f" ({', '.join(short)})"
        yield Row(work, {name: point.goodput for name, point in at_load.items()})
        yield Row(
            "Seconds until full service after that", {name: format_recovery(one) for name, one in at_load.items()}
        )


def measure_queues(run: Run) -> Iterator[Row]:
    options = Namespace(jobs=run.effort.jobs, rounds=run.effort.rounds, profile=False)
    redis = f"One Redis {stores.installed_version('redis')}, `appendfsync always`"
    with tempfile.TemporaryDirectory(prefix="quorate-headline-") as folder, ExitStack() as stack:
        cluster = stack.enter_context(installed_cluster(sys.executable, WORKERS, "--as-redis"))
        port = stack.enter_context(job_queues.redis_server(Path(folder), str(stores.REDIS_PROGRAM), "always"))
        servers = {
            OURS: job_queues.Server(cluster.addresses, cluster.pids),
            redis: job_queues.Server([f"127.0.0.1:{port}"] * WORKERS, []),
        }
        for queue in job_queues.QUEUES:
            for at_once in run.effort.jobs_at_once:
                medians = job_queues.measure(queue, at_once, servers, options)
                work = f"{queue}'s jobs a second, {WORKERS * at_once} at a time"
                yield Row(work, {name: medians[name].jobs_per_s for name in servers})


def measure_tables(run: Run) -> Iterator[Row]:
    options = Namespace(rounds=run.effort.rounds, seconds=run.effort.seconds / 2)
    requests = dynamodb.requests_by_operation()
    dynalite = f"dynalite {DYNALITE_VERSION}, one unsynced copy"
    with ExitStack() as stack:
        tables = {
            OURS: dynamodb.start_quorate(sys.executable, stack),
            "Quorate, `durability=os`": dynamodb.start_quorate(sys.executable, stack, "os"),
            dynalite: dynamodb.start_dynalite(_install_dynalite(), stack),
        }
        for store in tables.values():
            asyncio.run(dynamodb.send_all(store.addresses, [dynamodb.create_table_request("plain")]))
            asyncio.run(dynamodb.send_all(store.addresses, requests["PutItem"]))
        for operation in TABLE_OPERATIONS:
            workloads = {name: (store, requests[operation]) for name, store in tables.items()}
            turns = asyncio.run(dynamodb.take_turns(workloads, TABLE_CLIENTS, options))
            rates = {name: statistics.median(turn.rate for turn in turns[name]) for name in tables}
            yield Row(f"{operation}, a second", rates)


def measure_restore(run: Run) -> Iterator[Row]:
    keys = run.effort.restored_keys
    with tempfile.TemporaryDirectory(prefix="quorate-headline-") as folder:
        backup = Path(folder, "backup")
        restore_repair_join.write_backup(sys.executable, backup, keys, RESTORED_VALUE_BYTES)
        with installed_cluster(sys.executable) as cluster:
            began_s = time.monotonic()
            restore_repair_join.restore(cluster, backup)
            rate = keys / (time.monotonic() - began_s)
    yield Row(f"A restore of {keys:,} values of {RESTORED_VALUE_BYTES} bytes, keys a second", {OURS: rate})


PARTS: Final[dict[str, Callable[[Run], Iterator[Row]]]] = {
    "requests": measure_requests,
    "goodput": measure_goodput,
    "queues": measure_queues,
    "tables": measure_tables,
    "restore": measure_restore,
}


def _install_dynalite() -> Path:
    return install_packages(f"dynalite@{DYNALITE_VERSION}", for_node=True) / "node_modules" / "dynalite" / "cli.js"
