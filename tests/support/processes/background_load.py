"""Clients that keep working while a test injects faults: they write new keys, read them back, and note every failure.

They run in a thread with their own event loop, so a test's body only has to inject the faults. Their replies are
recorded, and the test checks them at the end.
"""

import asyncio
import threading
from collections.abc import Callable, Sequence
from types import TracebackType

import quorate
import quorate.aio
from quorate.base.errors import QuorateError
from quorate.cli.connections.link import Link
from tests.support.processes.cluster import EVENT_TIMEOUT_S, PATIENT_TIMEOUT_MS, Cluster
from tests.support.processes.settled import (
    differing_keys,
    eventually,
    wait_until_all_connected,
    wait_until_hints_are_delivered,
)

PATIENCE_S = 60.0
CONCURRENT_CLIENTS = 6
COMPARED_KEYS_SAMPLE = 200
"""Roughly how many keys are compared across all their replicas."""


class BackgroundClients:
    """A context manager: the clients start on entry, and finish their current requests on exit."""

    def __init__(self, addresses: Sequence[str], bucket: str = "orders", timeout_ms: int = PATIENT_TIMEOUT_MS) -> None:
        self._addresses = addresses
        self._bucket = bucket
        self._timeout_ms = timeout_ms
        self._lock = threading.Condition()
        self._stopping = False
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run_all_clients()), daemon=True)
        self.written: dict[str, int] = {}
        """Acknowledged writes: key → value."""
        self.failures: list[str] = []

    def __enter__(self) -> BackgroundClients:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stopping = True
        self._thread.join(PATIENCE_S)
        assert not self._thread.is_alive(), "a user never got an answer"

    def wait_for(self, writes: int) -> None:
        """Wait for this many more acknowledged writes. Fails if a write is not acknowledged."""
        enough = self.served(writes)
        assert not self.failures, self.failures
        assert enough, f"{writes} writes did not come about"

    def served(self, writes: int) -> bool:
        """Wait for this many more acknowledged writes. Returns False if a request fails, or if the wait times out."""
        with self._lock:
            target = len(self.written) + writes
            self._lock.wait_for(lambda: len(self.written) >= target or bool(self.failures), PATIENCE_S)
            return len(self.written) >= target and not self.failures

    async def _run_all_clients(self) -> None:
        async with await quorate.aio.connect(list(self._addresses), timeout_ms=self._timeout_ms) as db:
            bucket = db.bucket(self._bucket)
            await asyncio.gather(*(self._run_client(bucket, user) for user in range(CONCURRENT_CLIENTS)))

    async def _run_client(self, bucket: quorate.aio.Bucket, user: int) -> None:
        number = 0
        while not self._stopping:
            number += 1
            key = f"order-{user}-{number}"
            try:
                await bucket.put(key, number)
                found = await bucket.get(key)
                values = [sibling.value for sibling in found.siblings]
                if values != [number]:
                    self._record_failure(f"{key} was written and reads as {found.siblings}")
            except QuorateError as error:
                self._record_failure(f"{key}: {type(error).__name__}: {error}")
            else:
                with self._lock:
                    self.written[key] = number
                    self._lock.notify_all()
            await asyncio.sleep(0.005)  # Think time: this load is not a benchmark.

    def _record_failure(self, what: str) -> None:
        with self._lock:
            self.failures.append(what)
            self._lock.notify_all()


class RepeatedCalls:
    """Calls each function in a loop on its own thread, and passes it an increasing number."""

    def __init__(self, *works: Callable[[int], object]) -> None:
        self.failures: list[BaseException] = []
        self._call_counts = [0] * len(works)
        self._stopping = threading.Event()
        self._threads = [threading.Thread(target=self._repeat, args=pair) for pair in enumerate(works)]

    def __enter__(self) -> RepeatedCalls:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join(EVENT_TIMEOUT_S)

    def go_on(self) -> None:
        """Wait until each function has run ten more times, or one has failed."""
        before = list(self._call_counts)
        eventually(
            "all go on",
            lambda: (
                bool(self.failures) or all(now > then + 10 for now, then in zip(self._call_counts, before, strict=True))
            ),
        )

    def _repeat(self, index: int, work: Callable[[int], object]) -> None:
        while not self._stopping.is_set():
            try:
                work(self._call_counts[index])
                self._call_counts[index] += 1
            except Exception as error:
                self.failures.append(error)
                return


def run_during_fault(cluster: Cluster, bucket: str, trouble: Callable[[BackgroundClients], None]) -> None:
    """Run the clients before, during and after `trouble`, which undoes its own fault. Then check their replies."""
    with BackgroundClients(cluster.addresses, bucket) as users:
        users.wait_for(100)
        trouble(users)
        users.wait_for(100)
    assert not users.failures, users.failures
    with Link(cluster.address(1)) as link:
        wait_until_all_connected(link, names=[member.name for member in cluster.members])
        wait_until_hints_are_delivered(link)
        keys = list(users.written)
        step = max(1, len(keys) // COMPARED_KEYS_SAMPLE)
        sample = [f"{bucket}:{key}" for key in keys[::step]]
        # A killed coordinator may have reached only two of three replicas. Anti-entropy repairs the third.
        eventually("all replicas hold the same", lambda: differing_keys(link, sample) == [])
    with quorate.connect(cluster.address(2), timeout_ms=PATIENT_TIMEOUT_MS) as db:
        orders = db.bucket(bucket)
        lost = {key: value for key, value in users.written.items() if orders.get(key).value != value}
    assert lost == {}
    assert "this is a bug" not in cluster.logs()
