"""One run of the several-keys workload.

Clients first race under faults, and after the healing each group must show one write. Then they race without faults,
and every read must show one. A fault may let a read see a part of a write, because its node can fail halfway.
After each of the two phases, the keys of a pipeline must show its last writes.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base.limits import CLOCK_CHECK_INTERVAL_MS
from quorate_testing.sim.base.fault_kinds import MEMBERSHIP, SLOW_DISK
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mixed.operator import Stuck
from quorate_testing.sim.several_keys.clients import (
    CONFLICTS_BY_BUCKET,
    PIPELINE_BUCKETS,
    WINNER,
    Group,
    SeveralKeysClients,
    State,
)
from quorate_testing.sim.transactions.phases import Phases

_FAULTS: Final = (
    *("kill", "restart", "pause", "slow node", "clock jump", SLOW_DISK, MEMBERSHIP),
    *("partition", "one way", "isolate", "bridge", "flap", "reset", "slow link", "loss", "duplication", "reordering"),
)
"""The faults that lose no acknowledged write."""
_CALM_MS: Final = 3_000


class SeveralKeysSimulation(Phases[SeveralKeysClients]):
    """One run of the several-keys workload, built from its seed."""

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        options = replace(options, faults=tuple([kind for kind in options.faults if kind in _FAULTS]))
        super().__init__(seed, options, transcript, SeveralKeysClients)

    def boot(self) -> None:
        self.cluster.upgrades = False
        # As on a server, nodes use the median time. Keys with a timestamp from a wrong clock are written one by one.
        self.cluster.options = replace(self.cluster.options, clock_check_interval_ms=CLOCK_CHECK_INTERVAL_MS)
        for number in self.cluster.machines:
            self.cluster.start(number)
        self.wait(self._is_cluster_settled, "the cluster did not start")
        self._operator.raise_level()
        self._await_operator_requests()
        for bucket, conflicts in CONFLICTS_BY_BUCKET.items():
            self._operator.set_bucket(bucket, conflicts=conflicts)
            self._await_operator_requests()
        for bucket, properties in PIPELINE_BUCKETS.items():
            self._operator.set_bucket(bucket, **properties)
            self._await_operator_requests()

    def _schedule(self) -> None:
        """Do nothing, because the operator has no part in this workload."""

    def _heal(self) -> None:
        self.wait(lambda: not self.load.turns_in_flight, "a request was never answered")
        self.wait(
            lambda: self._membership_changes.is_settled() and self._is_cluster_settled(), "the cluster did not settle"
        )
        self.wait(self._are_hints_delivered, "hints were not delivered")

    def _are_hints_delivered(self) -> bool:
        nodes = [machine.node for machine in self.cluster.machines.values() if machine.ready]
        return not any(node.storage.hints.backlog_by_replica for node in nodes if node is not None)

    def _run_checks(self) -> None:
        self._check_winners(self.load.groups)
        self._check_pipelines()
        if len(self._choices.layout.regions) < 2:  # Other regions receive a write key by key.
            first = len(self.load.groups)
            self._race_without_faults()
            self._check_winners(self.load.groups[first:])
            self._check_pipelines()

    def _race_without_faults(self) -> None:
        self.load.checks_reads = True
        self.load.begin_group(self._rng)
        self.load.start()
        self.loop.run_until(self.loop.now_us + 1000 * _CALM_MS)
        self.load.stop()
        self._heal()

    def _check_pipelines(self) -> None:
        unchecked = [pipeline for pipeline in self.load.pipelines if not pipeline.has_failed]
        self.load.pipelines = []

        def are_all_checked() -> bool:
            for pipeline in () if self.load.turns_in_flight else unchecked:
                pipeline.check_end(partial(unchecked.remove, pipeline))
            return not unchecked

        self.wait(are_all_checked, "the keys of a pipeline could not be read")

    def _check_winners(self, groups: list[Group]) -> None:
        for group in groups:
            if group.write_count > 1 and not group.is_in_doubt and not self._has_wrong_winner():
                self.load.table.count("winners checked")
                self._await_winner(group)

    def _has_wrong_winner(self) -> bool:
        return any(violation.check == WINNER for violation in self.load.table.violations)

    def _await_winner(self, group: Group) -> None:
        """Wait until the group shows one write. Repair may still have to deliver a part of it."""
        states: list[State | None] = [None]

        def shows_one_write() -> bool:
            if not self.load.turns_in_flight:
                self.load.read(group, self.load.any_node(self._rng), self._rng, lambda state, _: states.append(state))
            return states[-1] in group.times_by_state

        try:
            self.wait(shows_one_write, "")
        except Stuck:
            problem = f"{group.keys} end as {states[-1]}; the writes: {group.times_by_state}"
            self.load.table.report_violation(WINNER, problem)
