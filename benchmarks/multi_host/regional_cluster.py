"""A cluster with three hosts in each region, and the checks of `narrow_link.py`.

With n=3, each host keeps all records. So all stores must be equal when replication has caught up.
"""

import time
from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from statistics import median

from benchmarks.multi_host.hosts import Hosts, wait_until
from benchmarks.shared.local_nodes import say
from quorate.adapters.storage.snapshot import Snapshot
from quorate.base.errors import StorageError
from quorate.base.ports import Space
from quorate.storage.envelope import unpack
from quorate_testing.trials.regional_network import RegionalNetwork

HOSTS_PER_REGION = 3
"""The number of hosts in each region."""
_END_KEY = b"\xff" * 8


class RegionalCluster(Hosts):
    def __init__(self, net: RegionalNetwork, path: Path) -> None:
        super().__init__(net, path)
        self.net = net
        for region in net.regions:
            for host in net.hosts(region):
                self.options[host] = ("--region", region)

    def found_cluster(self, regions: Sequence[str]) -> None:
        """Start a new cluster, and wait until all nodes are up."""
        hosts = [host for region in regions for host in self.net.hosts(region)]
        self.start(hosts, "--peers", hosts)
        self.wait_up(len(hosts))

    def wait_up(self, count: int) -> None:
        wait_until(lambda: len(self._names_of_up_members()) == count)

    def count_differing_records(self, regions: Sequence[str]) -> int:
        """Count the records that differ between hosts. It reads their stores, even while the nodes run."""
        stores = []
        try:
            for region in regions:
                stores += [self._open_snapshot(host) for host in self.net.hosts(region)]
            return count_differing([_scan_digests(store) for store in stores])
        finally:
            for store in stores:
                store.close()

    def _open_snapshot(self, host: int) -> Snapshot:
        return Snapshot(self.data(host) / "store" / "rocksdb")

    def record_bytes(self, region: str, more_than: int) -> int:
        """Return the median stored size (key, value and clock) of the records larger than `more_than` bytes."""
        store = self._open_snapshot(self.net.hosts(region)[0])
        try:
            sizes = [len(key) + len(stored) for key, stored in store.scan(Space.DATA, b"", _END_KEY)]
            return int(median(size for size in sizes if size > more_than))
        finally:
            store.close()

    def wait_equal(self, regions: Sequence[str], timeout_s: float) -> float:
        """Wait until all stores are equal. Return the seconds that this took, or infinity after `timeout_s`."""
        began = shown = time.monotonic()
        while (waited_s := time.monotonic() - began) < timeout_s:
            try:
                differing = self.count_differing_records(regions)
            except StorageError:  # A file was deleted while it was being read.
                continue
            if not differing:
                return waited_s
            if time.monotonic() - shown > 10:
                shown = time.monotonic()
                say(f"  after {waited_s:.0f} s, {differing} records differ")
            time.sleep(0.5)
        return float("inf")


def _scan_digests(store: Snapshot) -> Iterator[tuple[bytes, int]]:
    return ((key, unpack(key, stored)[0]) for key, stored in store.scan(Space.DATA, b"", _END_KEY))


def count_differing(stores: Sequence[Iterator[tuple[bytes, int]]]) -> int:
    """Count the keys that differ or are missing in some store. Each store yields (key, digest) pairs in key order."""
    differing = 0
    for _, copies in groupby(merge(*stores), key=itemgetter(0)):
        digests = [digest for _, digest in copies]
        differing += len(digests) != len(stores) or len(set(digests)) != 1
    return differing


class Verdicts:
    """Compares results with their targets."""

    def __init__(self) -> None:
        self.missed_targets: list[str] = []

    def check_target(self, what: str, measured: str, aim: str, met: bool) -> None:
        say(f"{'ok  ' if met else 'MISS'} {what}: {measured} (aim: {aim})")
        if not met:
            self.missed_targets.append(what)
