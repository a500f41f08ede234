"""A simulated operator who lowers and raises `grace` during the faults of any workload."""

from collections.abc import Callable, Collection
from typing import Final

from quorate.base.failure import Failure
from quorate.dynamo.ring.buckets import DEFAULTS, USE_DEFAULT
from quorate.interface.store import Admin
from quorate.node.node import Node
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import PROPERTIES
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.faults.context import FaultContext

SEEDS_SHARE: Final = 0.5
SHORT_GRACE_S: Final = 300
"""Longer than the errors of simulated clocks, and shorter than the `grace` with which clusters are created."""


class GraceChanges:
    """Changes the `grace` of the defaults and of single buckets, in half of the seeds that may change properties."""

    def __init__(
        self, scene: FaultContext, streams: Streams, kinds: Collection[str], is_paused: Callable[[], bool] = bool
    ) -> None:
        self._scene = scene
        self._cluster = scene.cluster
        self._is_paused = is_paused
        self._rng = streams.stream("grace")
        self._mean_interval_ms = self._rng.uniform(1_000.0, 15_000.0)
        self._change_count = 0
        self._is_enabled = PROPERTIES in kinds and self._rng.chance(SEEDS_SHARE)

    def schedule_next(self) -> None:
        if self._is_enabled:
            self._cluster.loop.after_ms(self._rng.exponential(self._mean_interval_ms), self._change)

    def _change(self) -> None:
        self.schedule_next()
        self._change_count += 1
        fault = self._scene.fault_named(f"g{self._change_count}")
        nodes = [one.node for one in self._cluster.machines.values() if one.ready and one.node and not one.is_removed]
        if fault is None or not nodes or not self._scene.running or self._is_paused():
            return
        node = fault.rng.choice(nodes)
        named = list(node.view.metadata.buckets.buckets)
        bucket = fault.rng.choice(named) if named and fault.rng.chance(0.5) else DEFAULTS
        longest_s = self._cluster.options.grace_ms // 1000
        grace = fault.rng.choice((str(SHORT_GRACE_S), str(SHORT_GRACE_S), str(longest_s), USE_DEFAULT))

        def replied(reply: Admin | Failure) -> None:
            if isinstance(reply, Admin):
                self._check_trust(node)

        self._scene.trace_action(fault, "grace", f"{bucket.decode() or 'defaults'} {grace} at n{node.ports.number}")
        node.admin.set_bucket(bucket, {"grace": grace}, replied)

    def _check_trust(self, node: Node) -> None:
        """Check that `node` relies on no tombstone that has been removed."""
        tombstones = self._cluster.tombstones
        skew_ms = self._cluster.options.clock_skew_max_ms
        for bucket, age_ms in tombstones.youngest_collected_ms().items():
            if (trusted_ms := node.history_bounds(bucket, b"").grace_ms) > age_ms + skew_ms:
                text = f"n{node.ports.number} trusts {trusted_ms} ms of {bucket!r}, but a later tombstone is gone"
                tombstones.violations.append(Violation(Check.TOMBSTONES, text))
