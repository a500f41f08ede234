"""Checks that a key is evicted, or a write refused, only if the true size has reached a limit.

The true size comes from the records on all disks, and not from any counter. A key counts until a majority of its
replicas lack its value. Nodes act on a recent poll, so each check adds up all keys that have counted since then.
"""

from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from quorate.base.errors import DamagedRecord
from quorate.base.keyspace import bucket_name, bucket_of_storage_key
from quorate.base.ports import Space
from quorate.dynamo.versions.record import Record
from quorate.metadata.redis_settings import NO_EVICTION
from quorate.metadata.size_limits import ALL_DATABASES, SizeLimit, size_limits
from quorate.node.node import Node
from quorate.replica.sizes.meter import NEVER, Meter
from quorate.storage.envelope import unpack
from quorate.values.expiry.key_epochs import has_live_value
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.transactions.dialogue import Table

CHECK_NAME: Final = "limits"
SAMPLE_INTERVAL_MS: Final = 100
POLL_AGE_US_MAX: Final = 4_000_000
SAFE_SHARE: Final = 0.97
_FOREVER_MS: Final = 1 << 62


class _Copy(NamedTuple):
    size_bytes: int
    counts_until_ms: int


@lru_cache(maxsize=4_096)
def _measure(key: bytes, stored: bytes) -> _Copy:
    meter = Meter()
    try:
        meter.read_decoded(key, unpack(key, stored)[2])
    except DamagedRecord:
        return _Copy(len(key) + len(stored), _FOREVER_MS)
    return _Copy(meter.size_bytes, _FOREVER_MS if meter.expiry_ms == NEVER else meter.slot_ms())


def mark_of(limit: SizeLimit) -> float:
    """The size above which the manual says that keys are evicted."""
    return limit.size_bytes * (1 if limit.name == ALL_DATABASES else 0.9)


def _covers(name: bytes, key: bytes) -> bool:
    return name in (ALL_DATABASES, bucket_name(bucket_of_storage_key(key)))


class Judge:
    """Samples the true sizes, and reports violations to `table`."""

    def __init__(self, cluster: Cluster, table: Table) -> None:
        self._cluster = cluster
        self._table = table
        self._samples: list[tuple[int, dict[bytes, int]]] = []
        """Each sample's time in µs, and the size of each key that counted."""
        self._unset_us: dict[SizeLimit, int] = {}
        """For each limit, the time of the last sample before it was first set."""

    def sample_regularly(self) -> None:
        self._sample()
        self._cluster.loop.after_ms(SAMPLE_INTERVAL_MS, self.sample_regularly)

    def _sample(self) -> None:
        cluster = self._cluster
        for limit in size_limits(cluster.rings.newest.metadata):
            self._unset_us.setdefault(limit, self._samples[-1][0] if self._samples else 0)
        now_ms = min(machine.clock.wall_ms() for machine in cluster.machines.values())
        holders: dict[bytes, dict[int, int]] = {}
        for number, machine in cluster.machines.items():
            for key, stored in machine.disk.values[Space.DATA].items():
                if (copy := _measure(key, stored)).counts_until_ms > now_ms:
                    holders.setdefault(key, {})[number] = copy.size_bytes
        sizes = {}
        for key, by_member in holders.items():
            replicas = cluster.rings.write_replicas(key)
            if 2 * sum(one in by_member for one in replicas) >= len(replicas):
                sizes[key] = max(by_member.values())
        self._samples.append((cluster.loop.now_us, sizes))

    def size_bytes(self, name: bytes) -> int:
        return sum(size for key, size in self._samples[-1][1].items() if _covers(name, key))

    def _recent_bytes(self, limit: SizeLimit, asked_us: int) -> int:
        since_us = max(asked_us - POLL_AGE_US_MAX, self._unset_us.get(limit, 0))
        largest: dict[bytes, int] = {}
        for time_us, sizes in reversed(self._samples):
            for key, size in sizes.items():
                largest[key] = max(size, largest.get(key, 0))
            if time_us <= since_us:
                break
        return sum(size for key, size in largest.items() if _covers(limit.name, key))

    def on_delete(self, node: Node, key: bytes, record: Record) -> None:
        """Judge a delete that a node begins on its own initiative."""
        if has_live_value(record, node.ports.clock.wall_ms()):
            self._table.count("evictions judged")
            is_permanent = has_live_value(record, _FOREVER_MS)
            marks = {
                one: mark_of(one)
                for one in size_limits(node.view.metadata)
                if one.policy != NO_EVICTION
                and _covers(one.name, key)
                and not (is_permanent and one.evicts_only_expiring)
            }
            self._require_reached(marks, self._cluster.loop.now_us, f"n{node.ports.number} evicted {key!r}")

    def on_refusal(self, limits: Iterable[SizeLimit], bucket: bytes, sent_us: int) -> None:
        """Judge an `OOM` from a node that has had these `limits` since the write was sent."""
        self._table.count("refusals judged")
        marks = {one: float(one.size_bytes) for one in limits if one.name in (ALL_DATABASES, bucket)}
        self._require_reached(marks, sent_us, f"a write to {bucket!r} was refused")

    def _require_reached(self, marks: dict[SizeLimit, float], asked_us: int, action: str) -> None:
        self._sample()
        sizes = {limit: self._recent_bytes(limit, asked_us) for limit in marks}
        if all(sizes[limit] < SAFE_SHARE * mark for limit, mark in marks.items()):
            self._table.report_violation(CHECK_NAME, f"{action}, but the true sizes were at most {sizes}")
