"""A simulated operator who changes a bucket's n, r, w, conflicts and placement during other faults.

The operator sends each change to a random node, and does not wait for the reply. Every setting has R+W>N, so no read
may miss an acknowledged write. The n of the `conflicts=none` bucket changes too. Some changes are refused because a
plan is in progress.
"""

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
"""Share of changes that set the n of the `conflicts=none` bucket, if there is one."""


class BucketChanges:
    """Changes bucket settings at random times. `counts` has the outcomes."""

    def __init__(self, cluster: Cluster, faults: Faults, streams: Streams, has_consensus_bucket: bool) -> None:
        """`has_consensus_bucket` is true if clients use the `conflicts=none` bucket."""
        self._has_consensus_bucket = has_consensus_bucket
        self._cluster = cluster
        self._faults = faults
        self._rng = rng = streams.stream("tuning")
        self._mean_interval_ms = rng.uniform(500.0, 6_000.0)
        self._change_count = 0
        self._running = False
        self.counts: dict[str, int] = {}
        self.moved: set[bytes] = set()
        """The buckets whose placement it has tried to change. May include `DEFAULTS`."""

    def start(self) -> None:
        if PROPERTIES in self._faults.enabled:
            self._running = True
            self._schedule_next_change()

    def stop(self) -> None:
        """Make no more changes. A plan in progress continues."""
        self._running = False

    def _schedule_next_change(self) -> None:
        self._cluster.loop.after_ms(self._rng.exponential(self._mean_interval_ms), self._run_random_action)

    def _run_random_action(self) -> None:
        if not self._running:
            return
        self._schedule_next_change()
        self._change_count += 1
        fault = self._faults.scene.fault_named(f"b{self._change_count}")
        machines = self._cluster.machines
        ready = [number for number, machine in machines.items() if machine.ready and not machine.is_removed]
        if fault is None or self._faults.skipping or not ready:
            return
        number = fault.rng.choice(ready)
        node = machines[number].node
        assert node is not None, "a machine that is ready runs one"
        bucket = (
            BUCKET_REGISTERS if self._has_consensus_bucket and fault.rng.chance(REGISTERS_SHARE) else BUCKET_CHANGING
        )
        changes = self._choose_changes(fault.rng) if bucket == BUCKET_CHANGING else self._choose_n(fault.rng)
        if self._cluster.pins and fault.rng.chance(0.5):
            changes["placement"] = fault.rng.choice(("together", "spread", "default"))
            if fault.rng.chance(0.3):
                bucket, changes = DEFAULTS, {"placement": changes["placement"]}
            self.moved.add(bucket)
        told = " ".join(f"{name}={value}" for name, value in changes.items())
        what = "conflicts" if "conflicts" in changes else "quorum"

        def replied(reply: Admin | Failure) -> None:
            outcome = "decided" if isinstance(reply, Admin) else f"not done, {reply.kind}"
            name = f"bucket: {what} {outcome}"
            self.counts[name] = self.counts.get(name, 0) + 1

        self._faults.scene.trace_action(fault, PROPERTIES, f"{bucket.decode()} {told} at n{number}")
        node.admin.set_bucket(bucket, changes, replied)

    def _choose_n(self, rng: SeededRng) -> dict[str, str]:
        """Choose a new n, rarely below three: with fewer replicas, no fault may destroy data, so the run tests less."""
        return {"n": str(min(rng.choice((1, 2, 3, 3, 3, 4, 5)), len(self._cluster.ring.members)))}

    def _choose_changes(self, rng: SeededRng) -> dict[str, str]:
        """Choose the next change: other overlapping quorums, or another `conflicts` setting."""
        metadata = self._cluster.rings.newest.metadata
        if rng.chance(0.4):
            one_kept = metadata.buckets.properties(BUCKET_CHANGING).conflicts == "lww"
            return {"conflicts": "siblings" if one_kept else "lww", "drop_siblings": "true"}
        n = 1 + rng.below(min(N_MAX, len(metadata.ring.members)))
        r = 1 + rng.below(n)
        w = n - r + 1 + rng.below(r)
        return {"n": str(n), "r": str(r), "w": str(w)}
