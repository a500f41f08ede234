"""Changes of a bucket: an operator who sets n, r, w, conflicts and placement while everything else goes wrong.

He asks any node, and does not wait for the answer. What he chooses lets reads meet writes (R+W>N), so that no read may
miss what was acknowledged before, with whatever n, r and w. If there is a bucket without
conflicts, he changes its n as well. Some of his orders are refused because a plan is under way.
"""

from __future__ import annotations

from typing import Final

from quorate.base.failure import Failure
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.interface.store import Admin
from quorate_testing.sim.base.buckets import BUCKET_CHANGING, BUCKET_REGISTERS
from quorate_testing.sim.base.fault_kinds import PROPERTIES
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.faults.schedule import Faults

N_MAX: Final = 4
REGISTERS_SHARE: Final = 0.4
"""Of the orders, where there is a bucket without conflicts: they change its n."""


class Tuning:
    """The operator. `counts` tells what became of his orders."""

    def __init__(self, cluster: Cluster, faults: Faults, streams: Streams, registers: bool) -> None:
        """`registers`: there are clients of a bucket without conflicts."""
        self._registers = registers
        self._cluster = cluster
        self._faults = faults
        self._rng = rng = streams.stream("tuning")
        self._mean_interval_ms = rng.uniform(500.0, 6_000.0)
        self._named = 0
        self._running = False
        self.counts: dict[str, int] = {}

    def start(self) -> None:
        if PROPERTIES in self._faults.enabled:
            self._running = True
            self._schedule()

    def stop(self) -> None:
        """No new orders. A plan that is under way goes on."""
        self._running = False

    def _schedule(self) -> None:
        self._cluster.loop.after_ms(self._rng.exponential(self._mean_interval_ms), self._act)

    def _act(self) -> None:
        if not self._running:
            return
        self._schedule()
        self._named += 1
        fault = self._faults.scene.occurrence(f"b{self._named}")
        machines = self._cluster.machines
        ready = [number for number, machine in machines.items() if machine.ready and not machine.gone]
        if fault is None or self._faults.skipping or not ready:
            return
        number = fault.rng.choice(ready)
        node = machines[number].node
        assert node is not None, "a machine that is ready runs one"
        bucket = BUCKET_REGISTERS if self._registers and fault.rng.chance(REGISTERS_SHARE) else BUCKET_CHANGING
        changes = self._changes(fault.rng) if bucket == BUCKET_CHANGING else self._other_n(fault.rng)
        if self._cluster.pins and fault.rng.chance(0.5):
            changes["placement"] = fault.rng.choice(("together", "spread", "default"))
            if fault.rng.chance(0.3):
                bucket, changes = DEFAULTS, {"placement": changes["placement"]}
        told = " ".join(f"{name}={value}" for name, value in changes.items())
        what = "conflicts" if "conflicts" in changes else "quorum"

        def replied(reply: Admin | Failure) -> None:
            outcome = "decided" if isinstance(reply, Admin) else f"not done, {reply.kind}"
            name = f"bucket: {what} {outcome}"
            self.counts[name] = self.counts.get(name, 0) + 1

        self._faults.scene.note(fault, PROPERTIES, f"{bucket.decode()} {told} at n{number}")
        node.set_bucket(bucket, changes, replied)

    def _other_n(self, rng: SeededRng) -> dict[str, str]:
        """With fewer than three replicas none may forget anything, so that is rare."""
        return {"n": str(min(rng.choice((1, 2, 3, 3, 3, 4, 5)), len(self._cluster.ring.members)))}

    def _changes(self, rng: SeededRng) -> dict[str, str]:
        """What to set: another quorum that overlaps, or the other way with conflicts."""
        metadata = self._cluster.rings.newest.metadata
        if rng.chance(0.4):
            one_kept = metadata.buckets.properties(BUCKET_CHANGING).conflicts == "lww"
            return {"conflicts": "siblings" if one_kept else "lww"}
        n = 1 + rng.below(min(N_MAX, len(metadata.ring.members)))
        r = 1 + rng.below(n)
        w = n - r + 1 + rng.below(r)
        return {"n": str(n), "r": str(r), "w": str(w)}
