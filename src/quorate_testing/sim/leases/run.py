"""One run of the leases workload.

Random faults hardly ever test a lease: a read must reach the old leader just after a new one has written. So, beside
those faults, the run repeats this *episode*:

1. Clients read at the leader every few milliseconds, which gives it a lease.
2. The leader is cut off, and may be paused or suspended too. Its peers notice immediately, and it does not.
3. A client writes at another node, while the readers stay with the old leader.

In the last episode, the operator first removes the old leader from the cluster. Clocks drift as far as leases allow.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.base.failure import Failure
from quorate.interface.membership import Leave
from quorate.interface.reports.documents import PlanDocument
from quorate.interface.store import Admin
from quorate_testing.sim.base.fault_kinds import FAILOVER
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.faults.context import FaultInstance
from quorate_testing.sim.leases.clients import LeaseClients
from quorate_testing.sim.transactions.phases import Phases

CLOCK_RATES: Final = (0.955, 1.0, 1.045)
EPISODE_INTERVAL_MS: Final = (700.0, 1_500.0)
WARM_UP_MS: Final = (20.0, 130.0)
CUT_MS: Final = 300.0
PAUSE_MS: Final = (20.0, 250.0)
READ_INTERVAL_MS: Final = 8.0
WRITE_INTERVAL_MS: Final = 25.0
CUT_OFF, PAUSED, SUSPENDED = "cut off", "paused", "suspended"

Request = Callable[[int, SeededRng, Callable[[object], None]], None]


class LeaseSimulation(Phases[LeaseClients]):
    """One run of the leases workload, built from its seed."""

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, options, transcript, LeaseClients, as_redis_share=0.4)
        self._episode_count = 0

    def boot(self) -> None:
        self.cluster.upgrades = False
        for number, machine in self.cluster.machines.items():
            machine.clock.rate = self._rng.choice(CLOCK_RATES)
            self.cluster.start(number)
        self.wait(self._is_cluster_settled, "the cluster did not start")
        self._operator.raise_level()
        self._await_operator_requests()
        bucket = self.load.bucket
        self._operator.set_bucket(bucket, conflicts="none", read_lease="true", **self.cluster.placement_of(bucket))
        self._await_operator_requests()

    def _schedule(self) -> None:
        self._faults.scene.undo_later(self._rng.uniform(*EPISODE_INTERVAL_MS), self._begin_episode)

    def _leader_and_followers(self) -> tuple[int, list[int]]:
        """Return the running leader of the keys with the highest term, or 0, and the other voters."""
        voters = tuple(sorted(self.cluster.replicas(self.cluster.locate(*self.names()[0]))))
        nodes = [machine.node for machine in self.cluster.machines.values() if machine.ready and machine.node]
        groups = [node.consensus.groups.groups.get(voters) for node in nodes]
        terms = [group.leader.term for group in groups if group is not None and group.leader is not None]
        leader = max(terms).proposer if terms else 0
        return leader, [voter for voter in voters if voter != leader]

    def _begin_episode(self) -> None:
        self._schedule()
        self._episode_count += 1
        fault = self._faults.scene.fault_named(f"e{self._episode_count}")
        leader, followers = self._leader_and_followers()
        if fault is None or self._faults.skipping or not leader or not followers:
            return
        warm_up_ms = fault.rng.uniform(*WARM_UP_MS)
        self._repeat(self.load.read, leader, fault.rng, READ_INTERVAL_MS, warm_up_ms + CUT_MS)
        self._faults.scene.undo_later(warm_up_ms, partial(self._strike, fault, leader, followers))

    def _strike(self, fault: FaultInstance, leader: int, followers: list[int]) -> None:
        rng = fault.rng
        machine = self.cluster.machines[leader]
        if not machine.up or machine.process is None or self._faults.skipping:
            return
        how = rng.choice((CUT_OFF, CUT_OFF, PAUSED, SUSPENDED))
        self._faults.scene.trace_action(fault, FAILOVER, f"n{leader} is {how} beside its readers")
        self._cut_off(leader, how)
        if how != CUT_OFF:
            pause_ms = int(rng.uniform(*PAUSE_MS))
            machine.process.pause(self.loop.now_us + 1000 * pause_ms)
            if how == SUSPENDED:
                machine.clock.suspend(pause_ms)
            # This read arrives just as the process resumes. The earlier ones overlap the new leader's writes.
            self.loop.after_ms(pause_ms, partial(self._repeat, self.load.read, leader, rng, READ_INTERVAL_MS, 1.0))
        self._repeat(self.load.write, rng.choice(followers), rng, WRITE_INTERVAL_MS, CUT_MS / 2)

    def _cut_off(self, leader: int, how: str) -> None:
        node = self.cluster.machines[leader].node
        groups = [] if node is None else node.consensus.groups.groups.values()
        if any(group.leader is not None and group.leader.has_lease() for group in groups):
            self.load.table.count(f"leaseholders {how}")
        for other in self.cluster.machines:
            if other != leader:
                self._faults.scene.block([(leader, other), (other, leader)], CUT_MS)
                self.cluster.network.reset(other, leader)

    def _repeat(self, request: Request, number: int, rng: SeededRng, interval_ms: float, for_ms: float) -> None:
        """Send one request after another to a node, for `for_ms`."""
        ends_us = self.loop.now_us + 1000 * for_ms

        def send() -> None:
            machine = self.cluster.machines.get(number)
            if self.loop.now_us < ends_us and machine is not None and machine.ready and not self._faults.skipping:
                request(number, rng, schedule)

        def schedule(_: object) -> None:
            self.loop.after_ms(rng.uniform(0.5, 1.5) * interval_ms, send)

        send()

    def _advance(self, for_ms: float) -> None:
        self.loop.run_until(self.loop.now_us + int(1000 * for_ms))

    def _heal(self) -> None:
        self._advance(WARM_UP_MS[1] + CUT_MS)
        self.wait(lambda: not self.load.turns_in_flight, "a request was never answered")
        self.wait(
            lambda: self._membership_changes.is_settled() and self._is_cluster_settled(), "the cluster did not settle"
        )

    def _run_checks(self) -> None:
        self._await_leased_read()
        self._remove_leader()
        self.load.judge()

    def _await_leased_read(self) -> None:
        """Check that leases still act, because a cluster that ignored them would be linearizable too."""
        before = self.cluster.counters().get("leased_reads", 0)

        def has_read() -> bool:
            leader, followers = self._leader_and_followers()
            self._repeat(self.load.write, leader or self._rng.choice(followers), self._rng, WRITE_INTERVAL_MS, 1.0)
            self._repeat(self.load.read, leader, self._rng, READ_INTERVAL_MS, WARM_UP_MS[0])
            self._advance(WARM_UP_MS[0])
            return self.cluster.counters().get("leased_reads", 0) > before

        self.wait(has_read, "a healthy cluster served no read under a lease")

    def _remove_leader(self) -> None:
        """Cut off the leader, remove it as lost, and write under the new ring. Too small a cluster refuses that."""
        leader, followers = self._leader_and_followers()
        node = self.cluster.machines[followers[0]].node if leader and followers else None
        if node is None:
            return
        machine = self.cluster.machines[leader]
        change = Leave(machine.own.name, stopped=True)
        version = node.view.version

        def commit(plan: PlanDocument | Failure) -> None:
            if isinstance(plan, Admin):
                node.admin.plans.commit(change, plan.id, lambda reply: None)

        self._advance(CUT_MS)  # Let the tail drain. Otherwise the plan's survey would first elect a leader.
        self._repeat(self.load.read, leader, self._rng, READ_INTERVAL_MS, CUT_MS)
        self._advance(WARM_UP_MS[0])
        self._faults.scene.trace_action(None, FAILOVER, f"n{leader} is cut off beside its readers, and declared lost")
        self._cut_off(leader, "declared lost")
        self._advance(1.0)
        node.admin.plans.plan(change, commit)
        for _ in range(int(CUT_MS)):
            if node.view.version == version:
                self._advance(1.0)
        self._repeat(self.load.write, followers[0], self._rng, READ_INTERVAL_MS, CUT_MS / 2)
        self._advance(CUT_MS)
        self._faults.stop()
        self._heal()
