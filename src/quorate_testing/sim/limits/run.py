"""One run of the limits workload: tides under faults (`load`), and then the choice of victims (`victims`)."""

from collections.abc import Callable
from typing import Any

from quorate.metadata.size_limits import ALL_DATABASES
from quorate_testing.sim.base.fault_kinds import ONE_DOWN
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.limits.load import BUCKETS, LIMIT_BYTES_MIN, LimitLoad, is_oom
from quorate_testing.sim.limits.victims import VictimChecker
from quorate_testing.sim.mixed.redis_port import UNKNOWN
from quorate_testing.sim.transactions.phases import Phases


class LimitSimulation(Phases[LimitLoad]):
    """One run of the limits workload, built from its seed."""

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, options, transcript, LimitLoad)

    def boot(self) -> None:
        self.cluster.upgrades = False
        for number in self.cluster.machines:
            self.cluster.start(number)
        self.wait(self._is_cluster_settled, "the cluster did not start")
        self._operator.raise_level()  # Below the highest level, members cannot compare their victims.
        self._await_operator_requests()
        for bucket, conflicts in zip(self.load.buckets, ("none", "siblings", "lww"), strict=True):
            self._operator.set_bucket(bucket, conflicts=conflicts, **self.cluster.placement_of(bucket))
            self._await_operator_requests()

    def _schedule(self) -> None:
        if ONE_DOWN in self._faults.enabled:
            self._faults.leave_out(ONE_DOWN)
            self.load.on_drain = self._miss_tide

    def _miss_tide(self, duration_ms: float) -> None:
        """Stop a node until the clients have deleted their keys, and the next limit is set."""
        scene = self._faults.scene
        fault = scene.fault_named(f"t{next(self.load.table.numbers)}")
        if fault is not None and not self._faults.skipping and (victim := scene.victim(fault.rng)):
            self.cluster.stop(victim)
            scene.trace_action(fault, ONE_DOWN, f"stopped n{victim} for a tide")
            scene.undo_later(duration_ms + fault_length_ms(fault.rng), lambda: self._faults.processes.start(victim))

    def _heal(self) -> None:
        self.wait(lambda: not self.load.turns_in_flight, "a request was never answered")
        self.wait(
            lambda: self._membership_changes.is_settled() and self._is_cluster_settled(), "the cluster did not settle"
        )

    def _run_checks(self) -> None:
        """Check that limits still act, because a cluster that ignored them would satisfy the judge."""
        for bucket in self.load.buckets:
            self.repeat(f"KV.BUCKET {bucket} max_size=0 when_full=default")
        self.repeat("CONFIG SET maxmemory 0")
        for bucket in self.load.buckets:
            self.repeat(f"SET {bucket}:1 {'x' * LIMIT_BYTES_MIN}")
        self.repeat(f"CONFIG SET maxmemory {LIMIT_BYTES_MIN} maxmemory-policy noeviction")
        self.repeat(f"SET {BUCKETS[0]}:0 probe", is_oom)
        self.repeat("CONFIG SET maxmemory-policy allkeys-lru evict-now yes")
        self.wait(lambda: self.load.judge.size_bytes(ALL_DATABASES) < 1.1 * LIMIT_BYTES_MIN, "the cache did not shrink")
        self.repeat("CONFIG SET maxmemory 0")
        self._check_victims()

    def _check_victims(self) -> None:
        checker = VictimChecker(self.cluster, self.load, self)
        for name, key in self.load.names():
            self.repeat(f"DEL {name.decode()}:{key.decode()}")
        settings = self._rng.choice(({"conflicts": "none", "placement": "together"},) * 3 + ({"conflicts": "lww"},))
        for bucket in checker.buckets:
            self._operator.set_bucket(bucket, **settings)
            self._await_operator_requests()
        hosts = {one.host for one in self.cluster.ring.members}
        checker.run(has_fault="kill" in self.options.faults and len(hosts) >= 3)
        self.repeat("CONFIG SET maxmemory 0")

    def repeat(
        self, line: str, is_wanted: Callable[[object], bool] = lambda reply: not isinstance(reply, Exception)
    ) -> None:
        replies: list[Any] = []
        sent = 0

        def has_succeeded() -> bool:
            nonlocal sent
            if any(reply is not UNKNOWN and is_wanted(reply) for reply in replies):
                return True
            if len(replies) == sent and (number := self.load.any_node(self._rng)):
                sent += 1
                self.load.send(number, [line], replies.extend)
            return False

        self.wait(has_succeeded, f"a healthy cluster never gave the expected reply to {line[:64]}")
