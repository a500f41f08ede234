"""Checks which keys a policy evicts, across databases and nodes.

Some databases get *stale* keys, which nobody reads and which expire first. Others get *busy* keys, which are older, but
are read all the time and expire last. The limit then drops in two steps, and evicting stale keys always suffices. So
every busy key must stay, even if a host fails before the second step.
"""

from collections.abc import Callable
from typing import Final, Protocol

from quorate.base.databases import BUCKETS
from quorate.base.keyspace import split_storage_key
from quorate.dynamo.versions.record import Record
from quorate.metadata.size_limits import ALL_DATABASES
from quorate.node.node import Node
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.limits.load import LimitLoad
from quorate_testing.sim.transactions.dialogue import YEAR_S

VICTIMS_CHECK_NAME: Final = "victims"
STALE_KEYS: Final = 30
BUSY_KEYS: Final = 9
IDLE_MS: Final = 4_000
READ_INTERVAL_MS: Final = 500
_BUSY_PREFIX: Final = "busy"


class Driver(Protocol):
    def repeat(self, line: str) -> None: ...

    def wait(self, condition: Callable[[], bool], problem: str) -> None: ...


class VictimChecker:
    """Runs once, in an empty and healthy cluster."""

    def __init__(self, cluster: Cluster, load: LimitLoad, driver: Driver) -> None:
        self._cluster = cluster
        self._load = load
        self._driver = driver
        self._rng = cluster.streams.stream("victims")
        self.buckets = [one.decode() for one in self._rng.sample([b"default", *BUCKETS.values()], 3)]
        self._busy_keys = [f"{self._rng.choice(self.buckets)}:{_BUSY_PREFIX}{at}" for at in range(BUSY_KEYS)]

    def run(self, has_fault: bool) -> None:
        rng = self._rng
        loop = self._cluster.loop
        policy = rng.choice(("allkeys-lru", "volatile-lru", "volatile-ttl"))
        self._driver.repeat(f"CONFIG SET maxmemory 50mb maxmemory-policy {policy}")
        for key in self._busy_keys:
            self._write(key, 2 * YEAR_S)
        caches = self.buckets[: rng.choice((1, 1, 2))]
        stale_bytes = sum(self._write(f"{rng.choice(caches)}:stale{at}", YEAR_S) for at in range(STALE_KEYS))
        self._cluster.on_own_delete = self._judge_delete
        self._read_busy_keys()
        loop.run_until(loop.now_us + 1000 * IDLE_MS)
        size_bytes = self._load.judge.size_bytes(ALL_DATABASES) - stale_bytes // 4
        self._driver.repeat(f"CONFIG SET maxmemory {size_bytes} evict-now yes")
        self._await_size(size_bytes)
        if has_fault:
            self._kill_host()
        size_bytes -= stale_bytes // 4
        self._driver.repeat(f"CONFIG SET maxmemory {size_bytes} evict-now yes")
        self._await_size(size_bytes)
        self._driver.wait(self._cluster.whole, "a host did not return")
        self._busy_keys = []

    def _write(self, key: str, ttl_s: int) -> int:
        size_bytes = int(100 * 20 ** self._rng.random())
        self._driver.repeat(f"SET {key} {'x' * size_bytes} EX {ttl_s}")
        return size_bytes

    def _read_busy_keys(self) -> None:
        if self._busy_keys:
            self._cluster.loop.after_ms(READ_INTERVAL_MS, self._read_busy_keys)
        for key in self._busy_keys:
            if number := self._load.any_node(self._rng):
                self._load.send(number, [f"GET {key}"], lambda replies: None)

    def _await_size(self, size_bytes: int) -> None:
        self._driver.wait(lambda: self._load.judge.size_bytes(ALL_DATABASES) < 1.03 * size_bytes, "eviction stopped")

    def _kill_host(self) -> None:
        cluster = self._cluster
        host = self._rng.choice(cluster.ring.members).host
        workers = [one.number for one in cluster.ring.members if one.host == host]

        def restart() -> None:
            for number in workers:
                cluster.start(number)

        for number in workers:
            cluster.kill(number)
        cluster.loop.after_ms(fault_length_ms(self._rng), restart)

    def _judge_delete(self, node: Node, key: bytes, record: Record) -> None:
        self._load.judge.on_delete(node, key, record)
        self._load.table.count("victims judged")
        if _BUSY_PREFIX.encode() in split_storage_key(key)[2]:
            problem = f"n{node.ports.number} evicted {key!r}, although stale keys were left"
            self._load.table.report_violation(VICTIMS_CHECK_NAME, problem)
