"""One run of the one-key workload."""

from collections.abc import Callable
from typing import Final

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.one_key.clients import BUCKET, OneKeyClients
from quorate_testing.sim.one_key.sides import SHARED_TAG, replicas_of
from quorate_testing.sim.transactions.phases import Phases

SETTLE_MS: Final = 10_000
"""Time for lost writes to other regions to become hints."""
LONG_PARTITION_MS: Final = 4_000
"""Few random partitions last until fallbacks count."""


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
        self.wait(self._has_created_keys, "a healthy cluster did not serve a write")
        self.loop.run_until(self.loop.now_us + 1_000_000)  # The writes reach their other replicas.

    def _has_created_keys(self) -> bool:
        self.load.create_probed_keys(self._rng)
        return not self.load.uncreated

    def _schedule(self) -> None:
        if "partition" not in self.options.faults:
            return
        if self._rng.chance(0.7):  # Further partitions often leave no side that can write.
            self._faults.leave_out("partition")
        latest_ms = max(0.0, 1_000 * self.options.seconds - LONG_PARTITION_MS)
        self._faults.scene.undo_later(latest_ms * self._rng.random(), self._begin_long_partition)

    def _begin_long_partition(self) -> None:
        """Cut off half of the nodes, and prefer those that are no replicas of the probes' shared tag."""
        scene = self._faults.scene
        fault = scene.fault_named("s1")
        if fault is None or self._faults.skipping or not (ready := self.load.any_node(fault.rng)):
            return
        node = self.cluster.machines[ready].node
        assert node is not None, "the node is ready"
        replicas = replicas_of(node, f"{BUCKET}:{SHARED_TAG}")
        numbers = self.cluster.present_machines()
        candidates = sorted(fault.rng.sample(numbers, len(numbers)), key=lambda number: number in replicas)
        side = sorted(candidates[: len(numbers) // 2])
        other = [number for number in numbers if number not in side]
        scene.block([pair for a in side for b in other for pair in ((a, b), (b, a))], LONG_PARTITION_MS)
        scene.trace_action(fault, "partition", f"{side} | {other}")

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
