"""Schedules the clients of a simulated cluster: when each takes its next *turn* (one operation), and at which node."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final

from quorate_testing.sim.base.history import History
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import Trace
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.faults.context import WorkloadData
from quorate_testing.sim.transactions.dialogue import Table

CLIENTS_MIN, CLIENTS_MAX = 3, 8
TURNS_PER_S: Final = 16
"""The average number of turns per second of all clients together. Bursts make even a few transactions conflict."""
BURST_INTERVALS_MS: Final = (150.0, 600.0, 1_500.0)
CONTENTION_THINK_TIME_MS: Final = 30.0
CLIENT_TIMEOUT_MS: Final = 2_000
"""After this long, a client continues on another connection, but still records the late reply."""
UNANSWERED_PER_CLIENT_MAX: Final = 4
"""No new turn begins while this many requests per client are unanswered."""


class Bursts(ABC):
    """Schedules the turns of all clients. A subclass defines what a turn does."""

    def __init__(
        self,
        cluster: Cluster,
        streams: Streams,
        trace: Trace,
        clients: int,
        table: Table,
        rng: SeededRng,
        contends: bool = False,
    ) -> None:
        """`clients` is a count, or 0 to let the seed choose. With `contends`, there are no pauses between bursts."""
        self._has_contention = contends
        self._cluster = cluster
        self._trace = trace
        self.table = table
        drawn = CLIENTS_MIN + rng.below(CLIENTS_MAX - CLIENTS_MIN + 1)
        self._clients = [streams.stream("client", number) for number in range(clients or drawn)]
        self._burst_ms = rng.choice(BURST_INTERVALS_MS)
        self._think_time_mean_ms = rng.choice((0.5, 3.0, 15.0))
        self._issuing = self._resting = False
        self.turns_in_flight = 0
        self.on_transaction: Callable[[int], None] = lambda number: None
        """Called with the node to which a client is sending a request on several keys."""

    @abstractmethod
    def names(self) -> list[tuple[bytes, bytes]]:
        """(bucket, key) of all keys so far."""

    @abstractmethod
    def take_turn(self, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        """Begin one client's turn at a node that is ready, and count it in `turns_in_flight`."""

    @abstractmethod
    def touch(self, key: str, rng: SeededRng) -> None:
        """Write a key without changing its value. The write aborts any transaction that has locked it for too long."""

    def workload_data(self) -> WorkloadData:
        return WorkloadData(History(), dict, self.names(), lambda rng: rng.choice(self.names()))

    def start(self) -> None:
        self._issuing = True
        for rng in self._clients:
            self._schedule_turn(rng)

    def stop(self) -> None:
        self._issuing = False

    def pause_requests(self) -> None:
        self._resting = True

    def resume(self) -> None:
        self._resting = False

    def is_quiet(self) -> bool:
        return self._resting and not self.turns_in_flight

    def _schedule_turn(self, rng: SeededRng) -> None:
        """Wait for the next turn of this burst, or for the next burst."""
        turns_per_burst = TURNS_PER_S * self._burst_ms / 1000 / len(self._clients)
        wait_ms = rng.exponential(CONTENTION_THINK_TIME_MS if self._has_contention else self._think_time_mean_ms)
        if not self._has_contention and not rng.chance(1 - 1 / max(1.0, turns_per_burst)):
            bursts = int(rng.random() + 1 / min(1.0, turns_per_burst)) - 1
            wait_ms += self._burst_ms * (1 + bursts) - self._cluster.loop.now_us / 1000 % self._burst_ms
        self._cluster.loop.after_ms(wait_ms, lambda: self._take_turn(rng))

    def _take_turn(self, rng: SeededRng) -> None:
        if not self._issuing:
            return
        number = self.any_node(rng)
        if self._resting or not number or self.turns_in_flight >= UNANSWERED_PER_CLIENT_MAX * len(self._clients):
            self._cluster.loop.after_ms(self._burst_ms, lambda: self._schedule_turn(rng))
            return

        def go_on(_: object = None) -> None:
            if patience.callback is not None:
                patience.cancel()
                self._schedule_turn(rng)

        patience = self._cluster.loop.after_ms(CLIENT_TIMEOUT_MS, lambda: self._schedule_turn(rng))
        self.take_turn(number, rng, go_on)

    def any_node(self, rng: SeededRng) -> int:
        """Return a random node that is ready, or 0 if there is none."""
        return rng.choice([number for number, machine in self._cluster.machines.items() if machine.ready] or [0])

    def _trace_client(self, client: int, kind: int, line: str) -> None:
        self._trace.event(self._cluster.loop.now_us, -client, kind, line.encode(), lambda: line)
