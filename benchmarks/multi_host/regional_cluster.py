"""A cluster with three hosts and its own clients in each region, and the checks of `regions.py`.

With n=3, each host keeps all records. So all stores must be equal when replication has caught up.
"""

from __future__ import annotations

import json
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from heapq import merge
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from statistics import median
from tempfile import TemporaryFile
from typing import IO, Any

import quorate
from benchmarks.multi_host.hosts import CLIENT_PORT, SECRET, Hosts, wait_until
from benchmarks.shared.local_nodes import QUORATE_COMMAND, say
from quorate.adapters.storage.snapshot import Snapshot
from quorate.base.errors import QuorateError, StorageError
from quorate.base.ports import Space
from quorate.storage.envelope import unpack
from quorate_testing.trials.regional_network import RegionalNetwork

HOSTS_PER_REGION = 3
"""The number of hosts in each region."""
VERIFY_TIMEOUT_S = 120
CLIENT_TIMEOUT_MS = 10_000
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

    def seeds(self, region: str) -> str:
        return ",".join(f"{self.addresses[host]}:{CLIENT_PORT}" for host in self.net.hosts(region))

    @contextmanager
    def client(self, region: str) -> Iterator[quorate.Client]:
        """Yield a client in `region`. Use it only on this thread, inside the `with` block."""
        with (
            self.net.among_clients(region),
            quorate.connect(self.seeds(region), SECRET, timeout_ms=CLIENT_TIMEOUT_MS) as client,
        ):
            yield client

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


class RegionalLoad:
    """Runs one `quorate bench` in each region at the same time. Each uses only the nodes of its own region."""

    def __init__(self, cluster: RegionalCluster, regions: Sequence[str], bucket: str, *options: str) -> None:
        """Start the load generators. Each region uses its own bucket, whose name begins with `bucket`."""
        self._cluster = cluster
        self._bucket = bucket
        self._generators_by_region: dict[str, tuple[subprocess.Popen[bytes], IO[bytes]]] = {}
        for region in regions:
            where = ("--node", cluster.seeds(region), "--bucket", f"{bucket}-{region}")
            output = TemporaryFile()  # noqa: SIM115 (a pipe would be full after some minutes)
            with cluster.net.among_clients(region):
                process = subprocess.Popen([*QUORATE_COMMAND, "bench", "--json", *where, *options], stdout=output)
            self._generators_by_region[region] = process, output

    def wait_written(self, keys: int) -> None:
        """Wait until each load generator has written all its keys once, and starts the measured load."""
        for region in self._generators_by_region:
            with self._cluster.client(region) as client:
                bucket = client.bucket(f"{self._bucket}-{region}")
                wait_until(lambda bucket=bucket: key_exists(bucket, f"user{keys - 1:012}"))

    def finish(self, timeout_s: float) -> dict[str, list[dict[str, Any]]]:
        """Wait until the load generators exit, and return the output lines of each, by region."""
        lines = {}
        try:
            for region, (process, output) in self._generators_by_region.items():
                process.wait(timeout_s)
                output.seek(0)
                lines[region] = [json.loads(line) for line in output]
                if not lines[region]:
                    raise SystemExit(f"the load in {region} ended with {process.returncode}")
        finally:
            self.kill()
        return lines

    def stop(self) -> dict[str, list[dict[str, Any]]]:
        """Stop the load early. With `--check`, all keys are then read once more."""
        for process, _ in self._generators_by_region.values():
            process.send_signal(signal.SIGTERM)
        return self.finish(VERIFY_TIMEOUT_S)

    def kill(self) -> None:
        for process, _ in self._generators_by_region.values():
            process.kill()


def key_exists(bucket: quorate.Bucket, key: str) -> bool:
    try:
        return bool(bucket.get(key))
    except QuorateError:  # The nodes may be busy.
        return False


class Verdicts:
    """Compares results with their targets."""

    def __init__(self) -> None:
        self.missed_targets: list[str] = []

    def check_target(self, what: str, measured: str, aim: str, met: bool) -> None:
        say(f"{'ok  ' if met else 'MISS'} {what}: {measured} (aim: {aim})")
        if not met:
            self.missed_targets.append(what)

    def judge_clients(self, lines: dict[str, list[dict[str, Any]]]) -> None:
        """Check the results of loads with `--check`: no request failed, and no write was missed or lost."""
        for region, printed in lines.items():
            *windows, phase, check = printed
            failed = phase["failed_puts"] + phase["failed_gets"]
            requests = f"{phase['count'] + failed} requests, {failed} failed {phase['errors'] or ''}".strip()
            self.check_target(f"clients in {region}", requests, "0 failed", failed == 0)
            for window in windows:
                if window["errors"]:
                    say(f"  {time.strftime('%H:%M:%S', time.gmtime(window['unix_ms'] / 1000))} {window['errors']}")
            wrong = f"{check['lost']} lost, {check['unread']} not readable"
            self.check_target(f"acknowledged writes in {region}", wrong, "0", check["lost"] + check["unread"] == 0)
