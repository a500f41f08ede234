"""The fault `dead host`: turns on `auto-replace` with a short delay, and takes hosts away during the other faults.

A host dies only if every acknowledged write survives without it. It returns during its replacement, afterwards, or
never. Other faults can also outlast the delay. The hosts that are replaced for those always return, because they may
have the last copy of a write.
"""

from functools import partial
from typing import Final

from quorate.dynamo.ring.transition import StagedRing, Transition
from quorate.metadata.workers import named_hosts
from quorate_testing.sim.base.fault_kinds import DEAD_HOST
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.cluster.spares import Spares
from quorate_testing.sim.faults.context import FaultInstance
from quorate_testing.sim.faults.membership import MembershipChanges
from quorate_testing.sim.faults.replacement_check import SAMPLE_MS, ReplacementCheck
from quorate_testing.sim.faults.schedule import Faults

CALM_WAIT_MS: Final = 10_000
"""A dead host returns if its replacement has not begun this long after the other faults have ended."""


class DeadHosts:
    def __init__(self, cluster: Cluster, faults: Faults, changes: MembershipChanges) -> None:
        self._cluster = cluster
        self._faults = faults
        self._changes = changes
        self._rng = cluster.streams.stream(DEAD_HOST)
        self._delay_s = self._rng.choice((1, 2, 4))
        self._check = ReplacementCheck(cluster, self._delay_s)
        self._spares = Spares(cluster)
        self._dead: list[int] = []
        """The workers of the dead host, while they are members."""
        self._fault_count = 0
        self._hidden_until_us = 0
        self.has_operator = self._rng.chance(0.3)
        """True if an operator changes the members too. Those plans leave little time for automatic ones."""
        cluster.rings.on_newest.insert(0, self._on_plan_begun)
        cluster.rings.on_newest.append(self._follow_removals)

    def turn_on(self) -> None:
        node = self._cluster.machines[1].node
        assert node is not None
        node.admin.auto_replace.set_delay(self._delay_s, lambda reply: None)
        if self._cluster.streams.stream(DEAD_HOST, "w").chance(0.07):
            node.admin.set_bucket(b"unused", {"w": "1"}, lambda reply: None)  # No host may be replaced in this run.
        self._sample()

    def start(self) -> None:
        self._faults.scene.undo_later(self._rng.uniform(0.0, 1_500.0), self._inject)

    def is_waiting(self) -> bool:
        """True while a host is dead, and no plan removes it."""
        return bool(self._dead) and self._dead[0] not in self._cluster.ring.stopped

    def revive_unless_replaced(self) -> None:
        if self.is_waiting():
            self._revive(self._dead)

    def _sample(self) -> None:
        self._check.sample()
        self._cluster.loop.after_ms(SAMPLE_MS, self._sample)

    def _inject(self) -> None:
        self.start()
        self._fault_count += 1
        cluster = self._cluster
        fault = self._faults.scene.fault_named(f"x{self._fault_count}")
        if fault is None or self._faults.skipping:
            return
        rng = fault.rng
        if len(self._spares.waiting) < 3 and rng.chance(0.4):
            like = cluster.machines[self._dead[0]].own if self._dead else rng.choice(cluster.ring.members)
            self._spares.add(f"spare{self._fault_count}", rng.choice((1, 1, 2)), like.zone, like.region)
        if cluster.ring.transition or cluster.copies.leaving or cluster.loop.now_us < self._hidden_until_us:
            return
        _, workers = rng.choice(named_hosts(cluster.ring.members))
        (self._hide if rng.chance(0.2) else self._kill)(fault, [one.number for one in workers])

    def _hide(self, fault: FaultInstance, workers: list[int]) -> None:
        """Drop a host's packets to all members but one."""
        others = [number for number in self._cluster.awaited_members() if number not in workers][:-1]
        length_ms = 1000 * self._delay_s + 4_000
        self._hidden_until_us = self._cluster.loop.now_us + 1000 * length_ms
        self._faults.scene.block([(one, other) for one in workers for other in others], length_ms)
        self._faults.scene.trace_action(fault, "hidden host", f"{workers} from {others}")

    def _kill(self, fault: FaultInstance, workers: list[int]) -> None:
        cluster = self._cluster
        scene = self._faults.scene
        can_all_vote = all(map(cluster.has_ring_votes, cluster.awaited_members()))
        if not (
            can_all_vote and all(cluster.machines[one].serves for one in workers) and scene.can_lose_disks(workers)
        ):
            scene.record_withheld(fault, DEAD_HOST, f"the other nodes lack data or votes without {workers}")
            return
        self._dead = workers
        for number in workers:
            cluster.copies.leaving[number] = True
            cluster.machines[number].is_removed = True
            cluster.machines[number].ring_votes_lost = True
            cluster.kill(number)
        scene.trace_action(fault, DEAD_HOST, f"{workers}")

    def _revive(self, workers: list[int]) -> None:
        if self._faults.skipping:
            return
        self._faults.scene.trace_action(None, "dead host returns", f"{workers}")
        if workers == self._dead:
            self._dead = []
        for number in workers:
            machine = self._cluster.machines[number]
            machine.is_removed = number in self._cluster.copies.removed_members
            machine.left_with_data = machine.is_removed
            self._faults.processes.start(number)

    def _on_plan_begun(self, before: Transition | None, ring: StagedRing) -> None:
        plan = ring.transition
        if plan is None or not plan.automatic or (before is not None and before.plan == plan.plan):
            return
        self._changes.log.record_force(plan.plan, self._cluster.loop.now_us)
        self._changes.violations += self._check.judge(plan)
        self._cluster.copies.leaving.update(dict.fromkeys(plan.stopped, True))
        if self._dead and self._rng.chance(0.6):
            self._faults.scene.undo_later(self._rng.exponential(3_000.0), partial(self._revive, self._dead))

    def _follow_removals(self, before: Transition | None, ring: StagedRing) -> None:
        cluster = self._cluster
        if before is not None and before.automatic and ring.transition is None:
            is_done = before.stopped[0] in cluster.copies.removed_members
            name = "hosts replaced automatically" if is_done else "automatic plans aborted"
            self._changes.counts[name] = self._changes.counts.get(name, 0) + 1
            for number in before.stopped if is_done else ():
                cluster.machines[number].left_with_data = number not in self._dead
        self._dead = [number for number in self._dead if number not in cluster.copies.removed_members]
        cluster.copies.leaving.update(dict.fromkeys(self._dead, True))
