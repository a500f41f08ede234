"""Repeatedly kills or isolates the leader of a replica group while it has an undecided write.

Faults at random times rarely hit a consensus round, and most last so long that a run has only a few takeovers. These
faults are targeted and brief. They leave the cluster little quiet time, so they occur only if the options name them.
"""

from functools import partial
from typing import Final

from quorate_testing.sim.base.fault_kinds import FAILOVER
from quorate_testing.sim.faults.context import FaultContext, FaultInstance
from quorate_testing.sim.faults.processes import ProcessFaults

FAILOVER_PAUSE_MEAN_MS: Final = 100.0
"""The mean time from the end of one failover to the next."""
POLL_INTERVAL_MS: Final = 0.5
FOLLOWER_LAGS_MS: Final = (0.0, 30.0, 300.0)
"""Possible durations for which one follower receives nothing from the leader before the failover. The longest lets the
leader checkpoint entries that the follower lacks.
"""
UNANSWERED_MS: Final = 30.0
"""For this long before a failover, followers still receive the leader's entries, but their replies are lost."""
LEADER_ABSENCES_MS: Final = (50.0, 200.0, 500.0)
LEADER_KILLED_SHARE: Final = 0.2


class Failovers:
    """Injects one failover after another."""

    def __init__(self, scene: FaultContext, processes: ProcessFaults) -> None:
        self._fault_context = scene
        self._cluster = scene.cluster
        self._processes = processes
        self._failover_count = 0

    def schedule_next(self) -> None:
        self._failover_count += 1
        fault = self._fault_context.fault_named(f"l{self._failover_count}")
        if fault is None:
            self._fault_context.undo_later(FAILOVER_PAUSE_MEAN_MS, self.schedule_next)
        else:
            self._fault_context.undo_later(
                fault.rng.exponential(FAILOVER_PAUSE_MEAN_MS), partial(self._await_undecided_write, fault)
            )

    def _writing_leaders(self) -> list[tuple[int, tuple[int, ...]]]:
        """Return (leader, voters) of each group that has followers and an undecided write."""
        return [
            (number, tail.voters)
            for number, machine in self._cluster.machines.items()
            if machine.node is not None
            for tail in machine.node.storage.tails.busy
            if tail.promised.proposer == number and len(tail.voters) > 1
            if tail.stable < tail.last.step and tail.entries[-1].records
        ]

    def _await_undecided_write(self, fault: FaultInstance) -> None:
        scene, rng, found = self._fault_context, fault.rng, self._writing_leaders()
        if not found:
            scene.undo_later(POLL_INTERVAL_MS, partial(self._await_undecided_write, fault))
            return
        leader, voters = rng.choice(found)
        followers = rng.sample([voter for voter in voters if voter != leader], len(voters) - 1)
        lag_ms, absence_ms = rng.choice(FOLLOWER_LAGS_MS), rng.choice(LEADER_ABSENCES_MS) * rng.uniform(0.5, 1.5)
        scene.trace_action(fault, FAILOVER, f"n{leader} of {voters} in {lag_ms} ms, while n{followers[0]} lags")
        strike_ms = lag_ms + UNANSWERED_MS
        scene.block([(leader, followers[0])], strike_ms + absence_ms)
        scene.undo_later(lag_ms, partial(scene.block, [(one, leader) for one in followers], UNANSWERED_MS + absence_ms))
        scene.undo_later(strike_ms, partial(self._inject_failover, fault, leader, followers, absence_ms))
        scene.undo_later(strike_ms + absence_ms, self.schedule_next)

    def _inject_failover(self, fault: FaultInstance, leader: int, followers: list[int], absence_ms: float) -> None:
        scene, cluster, rng = self._fault_context, self._cluster, fault.rng
        scene.block([(leader, follower) for follower in followers], absence_ms)
        # These followers notice the failure immediately. The leader does not, and keeps sending.
        for follower in rng.sample(followers, 1 + rng.below(len(followers))):
            cluster.network.reset(follower, leader)
        if rng.chance(LEADER_KILLED_SHARE) and cluster.machines[leader].up:
            cluster.kill(leader)
            scene.undo_later(absence_ms, partial(self._processes.start, leader))
