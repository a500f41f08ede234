"""Measure requests and background work on three nodes whose data is ten times their caches, on a slow disk.

    python -m benchmarks.large_data.large_store [--keys 500000] [--read-ms 5] [--other PYTHON] [--only requests,crash,…]

It needs Linux and `cc`. The store is built once, and kept in `--folder`. Each scenario runs on a fresh copy of it, in
turn with this installation and the `--other` one. Every read of a table file is delayed by `--read-ms`.

    requests   64 clients get, and then overwrite, random keys. Then they get at half of the rate that they reached.
    ranges     16 clients list five keys each from random places.
    crash      A node starts after `kill -9`. The scenario lasts until it has its hash trees.
    repair     A node returns without its last 100 writes. The scenario lasts until it has them.
    join       A fourth node joins. The clean-up lasts until the others have removed what they handed over.
    backup, export, idle

With `--rate`, clients get that many random keys a second during the other scenarios. During any load, one more client
gets a hot key. Reads and processor time are sums over the nodes. A read "on the loop" blocks its node's event loop.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from random import Random

import hiredis
import uvloop

import quorate
from benchmarks.large_data.large_cluster import FOUNDERS, LargeCluster, large_cluster, node_address
from benchmarks.large_data.large_tables import BUCKET, copy_directory
from benchmarks.shared.local_nodes import say
from quorate.base.limits import MIB
from quorate.node.queries.listing.listing import encode_cursor

CLIENTS = 64
MISSED_WRITES = 100
SCENARIOS = ("requests", "ranges", "crash", "repair", "backup", "export", "join", "idle")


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

    def __init__(self, side: str, cluster: LargeCluster, options: argparse.Namespace) -> None:
        self._release_label, self._cluster, self._options = side, cluster, options

    def requests(self) -> None:
        keys, seconds, unlimited = self._options.keys, self._options.seconds, float("inf")
        self._warm_up()
        rate = self._measure("gets", _make_deadline_check(seconds), Clients(CLIENTS, keys, unlimited))
        value = Random(1).randbytes(self._options.value_bytes)
        self._measure("overwrites", _make_deadline_check(seconds), Clients(CLIENTS, keys, unlimited, value))
        self._measure("half load", _make_deadline_check(seconds), Clients(CLIENTS, keys, rate / 2))

    def ranges(self) -> None:
        self._warm_up()
        self._measure(
            "ranges",
            _make_deadline_check(self._options.seconds),
            RangeClients(CLIENTS // 4, self._options.keys, float("inf")),
        )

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

    def backup(self) -> None:
        self._warm_up()
        self._measure("backup", self._cluster.command("backup", str(self._cluster.path / "backup")))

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

    def _warm_up(self) -> None:
        """Bring the tables' indexes and filters into the caches, as on nodes that have been running for a while."""
        self._cluster.disk.delay_us = 200
        nodes = tuple(one for one in FOUNDERS if one in self._cluster.nodes)
        uvloop.run(
            self._run_clients_until(
                _make_deadline_check(2), [Clients(CLIENTS, self._options.keys, float("inf"), nodes=nodes)]
            )
        )

    def _measure(self, name: str, is_done: Callable[[], object], cold: Clients | None = None) -> float:
        """Print the time and cost until `is_done()`. Return the request rate of `cold`, the clients on random keys."""
        cluster, options, disk = self._cluster, self._options, self._cluster.disk
        if cold is None and options.rate:
            cold = Clients(CLIENTS, options.keys, options.rate, nodes=(1, 2))  # The third node may be starting.
        loads = {} if cold is None else {"cold keys": cold, "hot key": Clients(2, 1, 100, nodes=(1, 2))}
        disk.delay_us, disk.reads, disk.bytes, disk.loop_reads = int(1000 * options.read_ms), 0, 0, 0
        began, used_s = time.monotonic(), cluster.cpu_s()
        has_ended = uvloop.run(self._run_clients_until(is_done, list(loads.values())))
        seconds, used_s = time.monotonic() - began, cluster.cpu_s() - used_s
        say(
            f"{name:10} {self._release_label:5} {'' if has_ended else 'unfinished after '}{seconds:.1f} s, "
            f"processor {used_s:.1f} s, {disk.reads} reads of {disk.bytes / MIB:.0f} MiB, "
            f"{disk.loop_reads} on the loop ({disk.loop_reads * options.read_ms / 1000:.2f} s), "
            f"memory {cluster.peak_mib()} MiB"
        )
        for label, clients in loads.items():
            say(f"{'':17}{label}: {clients.summary(seconds)}")
        return 0 if cold is None else len(cold.latencies_ms) / seconds

    async def _run_clients_until(self, is_done: Callable[[], object], loads: list[Clients]) -> bool:
        until = asyncio.create_task(asyncio.to_thread(self._cluster.wait, is_done, self._options.limit))
        await asyncio.gather(*[clients.run(until) for clients in loads])
        return await until


def _make_deadline_check(seconds: float) -> Callable[[], bool]:
    ends = time.monotonic() + seconds
    return lambda: time.monotonic() >= ends


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=500_000, help="number of keys")
    parser.add_argument("--value-bytes", type=int, default=500, help="size of each value")
    parser.add_argument("--read-ms", type=float, default=5, help="delay of each read")
    parser.add_argument("--other", metavar="PYTHON", help="the interpreter of another installation")
    parser.add_argument("--only", default=",".join(SCENARIOS), help="scenarios, separated by commas; they may repeat")
    parser.add_argument("--seconds", type=float, default=5, help="duration of each kind of request")
    parser.add_argument("--idle-seconds", type=float, default=600, help="duration of the scenario idle")
    parser.add_argument("--limit", type=float, default=900, help="seconds after which a scenario is cut short")
    parser.add_argument("--rate", type=float, default=0, help="gets a second during background work")
    parser.add_argument(
        "--folder",
        type=Path,
        default=Path(__file__).parents[2] / "build" / "large-store",
        help="where the store is kept",
    )
    options = parser.parse_args()
    if not set(names := options.only.split(",")) <= set(SCENARIOS):
        parser.error(f"the scenarios are {', '.join(SCENARIOS)}")
    sides = {"this": sys.executable} | ({"other": options.other} if options.other else {})
    for name in names:
        for side, python in sides.items():
            with large_cluster(python, options.folder.resolve(), options.keys, options.value_bytes) as cluster:
                getattr(Scenarios(side, cluster, options), name)()


if __name__ == "__main__":
    main()
