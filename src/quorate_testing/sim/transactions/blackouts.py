"""Cuts the power of a majority of the nodes, or of all, while transactions are in progress.

Each disk loses a different share of its unsynced writes. With `durability=os`, those include acknowledged writes of
single keys, and normally whole transactions within one replica group. Only this workload can check that; the
others use `faults/hosts.py`.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

from quorate.base.keyspace import split_name
from quorate_testing.sim.base.fault_kinds import BLACKOUT
from quorate_testing.sim.faults.context import FaultInstance
from quorate_testing.sim.faults.schedule import Faults
from quorate_testing.sim.transactions.dialogue import Table
from quorate_testing.sim.transactions.intents import members_with_needed_commit_records

PAUSE_MS: Final = 400.0
"""The mean time from a recovery to the next blackout."""
DELAYS_MS: Final = (2.0, 10.0, 50.0, 500.0)
"""Possible mean times from the arrival of a transaction to the blackout."""
SPREADS_MS: Final = (0.0, 0.0, 5.0)
"""Possible maximum spreads between the moments at which the machines lose power."""
UNSYNCED_LOSS_CHOICES: Final = ("all", "all", "some", "none")
"""Each disk chooses from these how many of its unsynced writes it loses."""
POLL_INTERVAL_MS: Final = 0.2
POLLS_MAX: Final = 100
ABSENCES_MS: Final = (20.0, 500.0)
LONG_ABSENCE_MS: Final = 22_000.0
"""After some blackouts, one machine stays off for this long, and the others go on without it."""


class Blackouts:
    """Injects one blackout after another, each while a transaction is in progress."""

    def __init__(self, faults: Faults, table: Table) -> None:
        self._faults = faults
        self._fault_context = faults.scene
        self._cluster = faults.scene.cluster
        self._table = table
        table.commits_unsynced = self._commits_unsynced
        self._blackout_count = 0
        self._next_blackout: FaultInstance | None = None
        """The next blackout. None until the cluster has recovered from the last one."""
        self._next_blackout_us = 0
        self._is_awaiting_commit = False

    def _commits_unsynced(self, keys: Sequence[str]) -> bool:
        """True if a ring that is in use gives all these keys the same replicas."""
        cluster = self._cluster
        stored = [cluster.locate(*split_name(key.encode())) for key in keys]
        versions = cluster.rings.versions_in_use()
        rings = [ring for ring in cluster.rings.recent() if ring.metadata.ring.version in versions]
        groups = [{frozenset(ring.placement(key).read_replicas) for key in stored} for ring in rings]
        return 1 in map(len, groups)

    def on_transaction(self) -> None:
        """Called just before a request on several keys reaches a node."""
        loop, fault = self._cluster.loop, self._next_blackout
        if self._is_awaiting_commit or loop.now_us < self._next_blackout_us or not self._can_cut_power():
            return
        if fault is None:
            self._blackout_count += 1
            self._next_blackout = fault = self._fault_context.fault_named(f"b{self._blackout_count}")
            self._next_blackout_us = loop.now_us + int(1000 * (fault.rng.exponential(PAUSE_MS) if fault else PAUSE_MS))
            return
        self._is_awaiting_commit = True
        if fault.rng.chance(0.25):
            loop.after_ms(fault.rng.exponential(fault.rng.choice(DELAYS_MS)), partial(self._inject_blackout, fault))
        else:
            self._await_commit(fault, POLLS_MAX)

    def _await_commit(self, fault: FaultInstance, looks: int) -> None:
        """Wait for a commit, because random times rarely fall between a commit and the resolution of its intents."""
        if members_with_needed_commit_records(self._cluster):
            self._cluster.loop.after_ms(
                fault.rng.choice((0.0, 2.0)) * fault.rng.random(), partial(self._inject_blackout, fault)
            )
        elif looks:
            self._cluster.loop.after_ms(POLL_INTERVAL_MS, partial(self._await_commit, fault, looks - 1))
        else:
            self._is_awaiting_commit = False

    def _can_cut_power(self) -> bool:
        """True if a blackout may happen now. It may not while a node is recovering from a lost disk, because the
        cluster would then need an operator.
        """
        if not self._fault_context.running or self._faults.skipping or self._cluster.bootstrap():
            return False
        return all(self._cluster.has_ring_votes(number) for number in self._cluster.present_machines())

    def _inject_blackout(self, fault: FaultInstance) -> None:
        self._is_awaiting_commit, self._next_blackout = False, None
        if not self._can_cut_power():
            return
        rng, present = fault.rng, self._cluster.present_machines()
        # The worst case: commit records survive, and all other disks lose their unsynced writes.
        if (marked := members_with_needed_commit_records(self._cluster)) and rng.chance(0.6):
            spread_ms, losses = 0.0, {number: "none" if number in marked else "all" for number in present}
        else:
            victims = rng.sample(present, rng.choice((len(present), len(present) // 2 + 1)))
            spread_ms, losses = (
                rng.choice(SPREADS_MS),
                {number: rng.choice(UNSYNCED_LOSS_CHOICES) for number in victims},
            )
        self._fault_context.trace_action(fault, BLACKOUT, f"of {sorted(losses)}")
        absent = rng.choice(sorted(losses)) if rng.chance(0.3) else 0
        for number, loss in losses.items():
            self._fault_context.undo_later(
                spread_ms * rng.random(), partial(self._cut_power, number, loss, number == absent, fault)
            )

    def _cut_power(self, number: int, loss: str, stays_off: bool, fault: FaultInstance) -> None:
        scene, cluster = self._fault_context, self._cluster
        if not cluster.machines[number].up:
            return
        if loss == "none":
            cluster.machines[number].disk.write_back()
        if not scene.survives_power_loss:
            self._table.blackout_us = cluster.loop.now_us
        scene.trace_action(fault, "power lost", f"n{number}, {cluster.lose_power(number, loss == 'all')} batches")
        scene.undo_later(
            LONG_ABSENCE_MS if stays_off else fault.rng.uniform(*ABSENCES_MS),
            lambda: self._faults.processes.start(number),
        )
