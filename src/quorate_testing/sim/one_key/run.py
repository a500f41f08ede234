"""One run of the one-key workload."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.one_key.clients import BUCKET, OneKeyClients
from quorate_testing.sim.transactions.phases import Phases

SETTLE_MS: Final = 10_000
"""Time for lost writes to other regions to become hints."""


class OneKeySimulation(Phases[OneKeyClients]):
    """One run of the one-key workload, built from its seed."""

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, options, transcript, OneKeyClients)

    def boot(self) -> None:
        self.cluster.upgrades = False
        for number in self.cluster.machines:
            self.cluster.start(number)
        self.wait(self._is_cluster_settled, "the cluster did not start")
        self._operator.raise_level()
        self._await_operator_requests()
        conflicts = self._rng.choice(("siblings", "lww"))
        self._operator.set_bucket(BUCKET, conflicts=conflicts, durability="fsync", **self.cluster.placement_of(BUCKET))
        self._await_operator_requests()

    def _schedule(self) -> None:
        """The operator does nothing during the faults."""

    def _heal(self) -> None:
        self.wait(lambda: not self.load.turns_in_flight, "a request was never answered")
        self.wait(
            lambda: self._membership_changes.is_settled() and self._is_cluster_settled(), "the cluster did not settle"
        )
        self.loop.run_until(self.loop.now_us + 1000 * SETTLE_MS)
        self.wait(self._has_delivered_all, "hints were not delivered, or a store is still bootstrapping")

    def _has_delivered_all(self) -> bool:
        return not self.cluster.copies.hint_counts() and not self.cluster.bootstrap()

    def _run_checks(self) -> None:
        def has_read_all() -> bool:
            self.load.read_remains(self._rng)
            return not self.load.unread

        self.load.begin_audit()
        self.wait(has_read_all, "a healthy cluster did not serve a read")
        self.load.judge()
