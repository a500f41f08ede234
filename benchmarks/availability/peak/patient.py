"""Clients that never time out, and work beside the crowd. On Quorate, each application has its own user."""

import itertools
import secrets
import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple

import redis

from benchmarks.availability.peak.servers import Quorate, Servers
from benchmarks.availability.peak.workloads import VALUE

USERS = ("jobs", "import", "shop")
QUEUE = "strict:jobs"
IMPORT_BATCH = 50


class Call(NamedTuple):
    began_s: float
    ended_s: float
    error: str


class PatientClients:
    """A job queue, an import in pipelines, light reads, and the same reads on a new connection each."""

    def __init__(self, servers: Servers, host: int) -> None:
        self._clients = {
            name: servers.connect(host, user if isinstance(servers, Quorate) else None)
            for name, user in zip(("push", "pop", "import", "get", "new"), ("jobs", *USERS, "shop"), strict=True)
        }
        self._job_prefix = secrets.token_hex(4)
        self._job_numbers = itertools.count()
        self._pushed: set[bytes] = set()
        self._popped: Counter[bytes] = Counter()
        self._stopped = threading.Event()
        steps = {
            "LPUSH": (self._push, 0.02),
            "BRPOP": (self._pop, 0.0),
            f"import of {IMPORT_BATCH} SETs": (self._import, 0.2),
            "GET": (lambda: self._clients["get"].get("shop:cart"), 0.02),
            "connect and GET": (self._connect_and_get, 0.2),
        }
        self._calls: dict[str, list[Call]] = {name: [] for name in steps}
        self._clients["get"].set("shop:cart", VALUE)
        for step, _ in steps.values():
            step()  # The first use of a group elects its leader, which must not count as a takeover.
        self._threads = [
            threading.Thread(target=self._repeat, args=(self._calls[name], *step), daemon=True)
            for name, step in steps.items()
        ]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> list[str]:
        """Stop the clients, empty the queue, and return the guarantees that it has broken."""
        self._stopped.set()
        for thread in self._threads:
            thread.join()
        while jobs := self._clients["pop"].rpop(QUEUE, 1_000):
            self._popped.update(jobs)
        for client in self._clients.values():
            client.close()
        lost = len(self._pushed - self._popped.keys())
        repeated = sum(count > 1 for count in self._popped.values())
        failed_pops = sum(bool(call.error) for call in self._calls["BRPOP"])  # Each of them may have taken a job.
        return [f"{lost} jobs were lost, and {repeated} repeated"] if lost > failed_pops or repeated else []

    def report(self, began_s: float, ended_s: float) -> dict[str, dict[str, Any]]:
        """Return each client's rate within this time, and its longest wait and errors of the whole run."""
        return {
            name: {
                "per_s": sum(began_s < one.ended_s <= ended_s and not one.error for one in calls) / (ended_s - began_s),
                "worst_ms": 1_000 * max((one.ended_s - one.began_s for one in calls), default=0),
                "errors": dict(Counter(one.error for one in calls if one.error)),
            }
            for name, calls in self._calls.items()
        }

    def _repeat(self, calls: list[Call], step: Callable[[], object], pause_s: float) -> None:
        while not self._stopped.wait(pause_s):
            began_s, error = time.monotonic(), ""
            try:
                step()
            except redis.RedisError as failure:
                error = str(failure).rpartition("caused error: ")[2][:60]
            calls.append(Call(began_s, time.monotonic(), error))
            if error:
                self._stopped.wait(0.05)

    def _push(self) -> None:
        job = f"{self._job_prefix}-{next(self._job_numbers)}".encode()
        self._clients["push"].lpush(QUEUE, job)
        self._pushed.add(job)

    def _pop(self) -> None:
        if found := self._clients["pop"].brpop([QUEUE], 1):
            self._popped[found[1]] += 1

    def _import(self) -> None:
        pipeline = self._clients["import"].pipeline(transaction=False)
        for _ in range(IMPORT_BATCH):
            pipeline.set(f"import:{secrets.token_hex(2)}", VALUE)
        pipeline.execute()

    def _connect_and_get(self) -> None:
        self._clients["new"].connection_pool.disconnect()
        self._clients["new"].get("shop:cart")
