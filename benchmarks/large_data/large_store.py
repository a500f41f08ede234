"""Measure requests and background work on three nodes whose data is much larger than their caches.

    python -m benchmarks.large_data.large_store [--keys 500000] [--read-ms 5] [--other PYTHON] [--only requests,crash,…]
    python -m benchmarks.large_data.large_store --hundred-million [--only …]

It needs Linux and `cc`. The store is built once, and kept in `--folder`. Each scenario runs on a fresh copy of it, in
turn with this installation and the `--other` one. Every read of a table file is delayed by `--read-ms`. The nodes
share their table files, and therefore the operating system's cache of them.

    peak       64 clients get, and then overwrite, random keys.
    requests   The same. Then they get at half of the rate that they reached.
    ranges     16 clients list five keys each from random places.
    sizes      `DBSIZE` and `INFO`.
    start      A node starts after an orderly stop. "tables" is the further time to open its table files.
    crash      A node starts after `kill -9`. Both starts last until it is ready, and has its hash trees.
    repair     A node returns without its last 100 writes. The scenario lasts until it has them.
    refill     A node returns with an empty disk.
    join       A fourth node joins. The clean-up lasts until the others have removed what they handed over.
    conflicts  The bucket changes to `conflicts=none`.
    delete     The bucket is deleted. "space" then lasts until nine tenths of the table files' bytes are gone.
    index      An index is built. It reads every value, although none has the field.
    backup, export, idle

With `--rate`, clients get that many random keys a second during the other scenarios. `refill@500` sets it for one.
During any load, one more client gets a hot key. Reads and processor time are sums over the nodes. A read "on the loop"
blocks its node's event loop. A scenario stops before the disk is full.
"""

import argparse
import asyncio
import re
import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import closing
from itertools import product
from math import inf
from pathlib import Path
from random import Random

import hiredis
import uvloop

import quorate
from benchmarks.large_data.job_watch import JobWatch
from benchmarks.large_data.large_cluster import CACHE_BYTES, FOUNDERS, LargeCluster, large_cluster, node_address
from benchmarks.large_data.large_tables import BUCKET, copy_directory
from benchmarks.shared.local_nodes import say
from quorate.base.errors import QuorateError
from quorate.base.limits import MIB
from quorate.cli.connections.link import Link
from quorate.node.queries.listing.listing import encode_cursor

CLIENTS = 64
MISSED_WRITES = 100
PROGRESS_INTERVAL_S = 60
USUAL_SCENARIOS = "requests,ranges,crash,repair,backup,export,join,idle"
HUNDRED_MILLION = {
    "keys": 100_000_000,
    "value_bytes": 100,
    "cache_mib": 0,
    "read_ms": "0",
    "warm_up_seconds": 5,
    "seconds": 15,
    "limit": 3_600,
    "only": "start,crash,sizes,peak,conflicts,delete,backup,refill@500",
}
"""The defaults that `--hundred-million` selects."""


class Clients:
    """Clients that get random keys, or overwrite them if `value` is given, at most `rate` times a second."""

    def __init__(
        self, count: int, keys: int, rate: float, value: bytes = b"", nodes: tuple[int, ...] = FOUNDERS
    ) -> None:
        self._count, self._keys, self._interval_s, self._value, self._nodes = count, keys, count / rate, value, nodes
        self._random = Random()
        self.latencies_ms: list[float] = []
        self._failed_count = 0

    async def run(self, until: asyncio.Task[bool]) -> None:
        await asyncio.gather(
            *[self._send_requests(self._nodes[one % len(self._nodes)], until) for one in range(self._count)]
        )

    async def _send_requests(self, node: int, until: asyncio.Task[bool]) -> None:
        reader, writer = await asyncio.open_connection(*node_address(node).split(":"))
        due = time.perf_counter() + self._random.random() * self._interval_s
        replies = hiredis.Reader()
        with closing(writer):
            while not until.done():
                await asyncio.sleep(due - time.perf_counter())
                command, began = self._build_command(self._random.randrange(self._keys)), time.perf_counter()
                writer.write(hiredis.pack_command(command))
                while (reply := replies.gets()) is False:
                    replies.feed(await reader.read(MIB) or sys.exit("a node has closed a connection"))
                if reply is None:
                    raise SystemExit(f"the key {command[1]!r} is missing")
                if isinstance(reply, Exception):
                    self._failed_count += 1
                else:
                    self.latencies_ms.append(1000 * (time.perf_counter() - began))
                due = began + self._interval_s

    def _build_command(self, number: int) -> tuple[bytes, ...]:
        key = b"%b:%d" % (BUCKET, number)
        return (b"SET", key, self._value) if self._value else (b"GET", key)

    def summary(self, seconds: float) -> str:
        ordered = sorted(self.latencies_ms) or [float("nan")]
        tails = f"p50 {ordered[len(ordered) // 2]:.1f} ms, p99 {ordered[len(ordered) * 99 // 100]:.1f} ms"
        return f"{len(self.latencies_ms) / seconds:.0f} a second, {tails}, {self._failed_count} failed"


class RangeClients(Clients):
    def _build_command(self, number: int) -> tuple[bytes, ...]:
        cursor = encode_cursor(self._random.randrange(256), b"%d" % number)
        return b"KV.KEYS", BUCKET, b"CURSOR", cursor.encode(), b"LIMIT", b"5"


class Scenarios:
    """The benchmark's scenarios, one in each public method."""

    def __init__(
        self, side: str, cluster: LargeCluster, options: argparse.Namespace, read_ms: float, rate: float
    ) -> None:
        self._release_label = side
        self._cluster = cluster
        self._options = options
        self._read_ms = read_ms
        self._rate = rate

    def peak(self) -> float:
        keys = self._options.keys
        seconds = self._options.seconds
        self._warm_up()
        rate = self._measure("gets", _make_deadline_check(seconds), Clients(CLIENTS, keys, inf))
        value = Random(1).randbytes(self._options.value_bytes)
        self._measure("overwrites", _make_deadline_check(seconds), Clients(CLIENTS, keys, inf, value))
        return rate

    def requests(self) -> None:
        clients = Clients(CLIENTS, self._options.keys, self.peak() / 2)
        self._measure("half load", _make_deadline_check(self._options.seconds), clients)

    def ranges(self) -> None:
        self._warm_up()
        self._measure(
            "ranges",
            _make_deadline_check(self._options.seconds),
            RangeClients(CLIENTS // 4, self._options.keys, inf),
        )

    def sizes(self) -> None:
        with Link(node_address(1)) as link:
            for command in "DBSIZE", "INFO":
                began = time.monotonic()
                reply = link.command(command)
                seconds = time.monotonic() - began
                keys = reply if command == "DBSIZE" else " ".join(re.findall(r"db0:\S+", reply.decode()))
                say(f"{command:10} {self._release_label:5} {seconds:.3f} s: {keys}")

    def start(self) -> None:
        self._cluster.stop(3)
        self._cluster.launch(3)
        self._measure("start", self._cluster.is_ready)
        self._measure("tables", self._cluster.has_opened_tables)

    def crash(self) -> None:
        self._write_missed_keys()
        self._cluster.stop(3, kill=True)
        self._cluster.launch(3)
        self._measure("crash", self._cluster.is_ready)

    def repair(self) -> None:
        cluster = self._cluster
        cluster.stop(3)
        copy_directory(cluster.directories[3], cluster.path / "outdated")
        cluster.start(3)
        self._write_missed_keys()
        cluster.stop(3)
        cluster.directories[3] = cluster.path / "outdated"
        self._warm_up()
        cluster.disk.delay_us = 0
        cluster.launch(3)
        cluster.await_port(3)  # Exclude the disk reads of the start, which the scenario `crash` measures.
        repairs = ("records_received_in_repair", "records_sent_in_repair", "read_repairs")
        self._measure("repair", lambda: sum(map(cluster.sum_counter, repairs)) >= MISSED_WRITES and cluster.is_ready())

    def refill(self) -> None:
        cluster = self._cluster
        self._warm_up_for_rate()
        if self._rate:
            self._measure("before", _make_deadline_check(self._options.seconds))
        cluster.stop(3, kill=True)
        shutil.rmtree(cluster.directories[3])
        cluster.launch(3)
        self._measure("refill", cluster.is_ready)
        sizes = [one.get("live_bytes", one.get("data_bytes", 0)) for one in cluster.member_reports()]
        _say_details([f"the nodes hold {', '.join(map(str, sizes))} bytes"])

    def conflicts(self) -> None:
        self._warm_up_for_rate()
        self._measure("conflicts", self._cluster.command("bucket", "set", BUCKET.decode(), "conflicts=none", "--yes"))

    def delete(self) -> None:
        cluster = self._cluster
        self._rate = 0  # There are no keys to get.
        # A node does not compact for less than 16 MiB of garbage.
        remaining_bytes = cluster.table_bytes() / 10 + len(FOUNDERS) * 16 * MIB
        self._measure("delete", cluster.command("bucket", "delete", BUCKET.decode(), "--yes", "--wait"))
        self._measure("space", lambda: cluster.table_bytes() < remaining_bytes)

    def backup(self) -> None:
        self._warm_up_for_rate()
        self._measure("backup", self._cluster.command("backup", str(self._cluster.path / "backup")))

    def index(self) -> None:
        self._warm_up_for_rate()
        self._measure("index", self._cluster.command("index", "create", BUCKET.decode(), "age"))

    def export(self) -> None:
        self._warm_up()
        self._measure("export", self._cluster.command("export", BUCKET.decode(), str(self._cluster.path / "export")))

    def join(self) -> None:
        cluster = self._cluster
        cluster.launch(4)
        cluster.wait(lambda: cluster.document("KV.MEMBERS")["candidates"], 60)
        self._warm_up()
        has_joined = cluster.command("join", "n4", "--yes")
        self._measure("join", has_joined)
        if has_joined():  # The new node has about three quarters of the keys.
            self._measure("clean-up", lambda: cluster.sum_counter("strays_handed_over") >= 0.74 * self._options.keys)

    def idle(self) -> None:
        self._measure("idle", _make_deadline_check(self._options.idle_seconds))

    def _write_missed_keys(self) -> None:
        with quorate.connect(node_address(1)) as db:
            for number in range(1, MISSED_WRITES + 1):
                db.bucket(BUCKET.decode()).put(str(number), b"new", w=3)

    def _warm_up_for_rate(self) -> None:
        if self._rate:
            self._warm_up()

    def _warm_up(self) -> None:
        """Bring the tables' indexes and filters into the caches, as on nodes that have been running for a while."""
        self._cluster.disk.delay_us = 200
        nodes = tuple(one for one in FOUNDERS if one in self._cluster.nodes)
        uvloop.run(
            self._run_clients_until(
                _make_deadline_check(self._options.warm_up_seconds),
                [Clients(CLIENTS, self._options.keys, inf, nodes=nodes)],
            )
        )

    def _measure(self, name: str, is_done: Callable[[], object], cold: Clients | None = None) -> float:
        """Print the time and cost until `is_done()`. Return the request rate of `cold`, the clients on random keys."""
        cluster = self._cluster
        disk = cluster.disk
        rate = self._rate if cold is None else 0
        if rate:
            cold = Clients(CLIENTS, self._options.keys, rate, nodes=(1, 2))  # The third node may be starting.
        loads = {} if cold is None else {"cold keys": cold, "hot key": Clients(2, 1, 100, nodes=(1, 2))}
        disk.delay_us = int(1000 * self._read_ms)
        disk.reads = disk.bytes = disk.loop_reads = 0
        jobs = JobWatch()
        began = time.monotonic()
        used_s = cluster.cpu_s()
        in_threads = cluster.sum_counter("cold_reads")
        is_job = cold is None or rate > 0
        check = self._following(jobs, is_done) if is_job else is_done
        has_ended = uvloop.run(self._run_clients_until(check, list(loads.values())))
        seconds = time.monotonic() - began
        used_s = cluster.cpu_s() - used_s
        reads = f"{cluster.sum_counter('cold_reads') - in_threads} rows read in threads"
        if self._read_ms:
            reads = (
                f"{disk.reads} reads of {disk.bytes / MIB:.0f} MiB at {self._read_ms:g} ms, "
                f"{disk.loop_reads} on the loop ({disk.loop_reads * self._read_ms / 1000:.2f} s)"
            )
        count = 0 if cold is None else len(cold.latencies_ms)
        each = "" if is_job or not count else f" ({1e6 * used_s / count:.0f} µs each)"
        say(
            f"{name:10} {self._release_label:5} {'' if has_ended else 'unfinished after '}{seconds:.1f} s, "
            f"processor {used_s:.1f} s{each}, {reads}, memory {cluster.peak_mib()} MiB"
        )
        _say_details(f"{label}: {clients.summary(seconds)}" for label, clients in loads.items())
        jobs.add(cluster.member_reports(), began + seconds)
        _say_details([*jobs.verdicts(began + seconds), *jobs.describe_running()])
        return count / seconds

    def _following(self, jobs: JobWatch, is_done: Callable[[], object]) -> Callable[[], object]:
        """Extend `is_done`, so that it also samples the nodes' jobs every second, and prints them every minute."""
        samples = 0
        began = time.monotonic()

        def check() -> object:
            nonlocal samples
            if time.monotonic() >= began + samples:
                samples += 1
                jobs.add(self._cluster.member_reports(), time.monotonic())
                if samples % PROGRESS_INTERVAL_S == 0:
                    _say_details(f"after {time.monotonic() - began:.0f} s, {one}" for one in jobs.describe_running())
            return is_done()

        return check

    async def _run_clients_until(self, is_done: Callable[[], object], loads: list[Clients]) -> bool:
        is_over = threading.Event()
        until = asyncio.create_task(
            asyncio.to_thread(self._cluster.wait, lambda: is_over.is_set() or is_done(), self._options.limit)
        )
        try:
            await asyncio.gather(*[clients.run(until) for clients in loads])
            return await until
        finally:
            is_over.set()


def _say_details(lines: Iterable[str]) -> None:
    for line in lines:
        say(f"{'':17}{line}")


def _make_deadline_check(seconds: float) -> Callable[[], bool]:
    ends = time.monotonic() + seconds
    return lambda: time.monotonic() >= ends


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--hundred-million", action="store_true", help=f"change the defaults to {HUNDRED_MILLION}")
    parser.add_argument("--keys", type=int, default=500_000, help="number of keys")
    parser.add_argument("--value-bytes", type=int, default=500, help="size of each value")
    parser.add_argument("--read-ms", default="5", help="delays of each read, separated by commas; 0: the real disk")
    parser.add_argument("--cache-mib", type=int, default=CACHE_BYTES // MIB, help="each node's caches; 0: its default")
    parser.add_argument("--warm-up-seconds", type=float, default=2, help="duration of the gets before a load")
    parser.add_argument("--other", metavar="PYTHON", help="the interpreter of another installation")
    parser.add_argument("--only", default=USUAL_SCENARIOS, help="scenarios, separated by commas; they may repeat")
    parser.add_argument("--seconds", type=float, default=5, help="duration of each kind of request")
    parser.add_argument("--idle-seconds", type=float, default=600, help="duration of the scenario idle")
    parser.add_argument("--limit", type=float, default=900, help="seconds after which a scenario is cut short")
    parser.add_argument("--transfer-percent", type=int, help="the nodes' setting of that name")
    parser.add_argument("--rate", type=float, default=0, help="gets a second during background work")
    parser.add_argument(
        "--folder",
        type=Path,
        default=Path(__file__).parents[2] / "build" / "large-store",
        help="where the store is kept",
    )
    if parser.parse_args().hundred_million:
        parser.set_defaults(**HUNDRED_MILLION)
    options = parser.parse_args()
    known = [name for name in vars(Scenarios) if not name.startswith("_")]
    if not all(re.fullmatch(rf"({'|'.join(known)})(@\d+)?", one) for one in options.only.split(",")):
        parser.error(f"the scenarios are {', '.join(known)}")
    return options


def main() -> None:
    options = parse_options()
    sides = {"this": sys.executable} | ({"other": options.other} if options.other else {})
    store = (options.folder.resolve(), options.keys, options.value_bytes, options.cache_mib * MIB)
    has_failed = False
    for scenario, read_ms, side in product(options.only.split(","), map(float, options.read_ms.split(",")), sides):
        name, _, rate = scenario.partition("@")
        try:
            with large_cluster(sides[side], *store, delays_reads=read_ms > 0) as cluster:
                if options.transfer_percent:
                    cluster.set_transfer_percent(options.transfer_percent)
                getattr(Scenarios(side, cluster, options, read_ms, float(rate or options.rate)), name)()
        except (SystemExit, QuorateError, OSError) as error:
            say(f"{name:10} {side:5} failed: {error}")
            has_failed = True
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
