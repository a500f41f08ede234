"""One run of the moves workload.

Clients first move tokens under faults, and then without. A read of always-writable keys may miss a write under faults,
or in another region. So those keys are read only in the second part, and only if the cluster has one region.
"""

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from quorate_testing.sim.base.fault_kinds import MEMBERSHIP, SLOW_DISK
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.moves.clients import CONFLICTS_BY_BUCKET, MoveClients
from quorate_testing.sim.transactions.phases import Phases

_FAULTS: Final = (
    *("kill", "restart", "pause", "slow node", SLOW_DISK, MEMBERSHIP),
    *("partition", "one way", "isolate", "bridge", "flap", "reset", "slow link", "loss", "duplication", "reordering"),
)
"""The faults that lose no acknowledged write."""
_CALM_MS: Final = 3_000


class MoveSimulation(Phases[MoveClients]):
    """One run of the moves workload, built from its seed."""

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        options = replace(options, faults=tuple([kind for kind in options.faults if kind in _FAULTS]))
        super().__init__(seed, options, transcript, MoveClients)

    def boot(self) -> None:
        for number in self.cluster.machines:
            self.cluster.start(number)
        self.wait(self._is_cluster_settled, "the cluster did not start")
        for bucket, conflicts in CONFLICTS_BY_BUCKET.items():
            self._operator.set_bucket(bucket, conflicts=conflicts)
            self._await_operator_requests()

    def _schedule(self) -> None:
        """Do nothing, because the operator has no part in this workload."""

    def _heal(self) -> None:
        self._await_replies()
        self._await_operator_requests()
        self.wait(self._is_healed, "the cluster did not settle")

    def _is_healed(self) -> bool:
        nodes = [machine.node for machine in self.cluster.machines.values() if machine.ready]
        has_hints = any(node.storage.hints.backlog_by_replica for node in nodes if node is not None)
        return self._membership_changes.is_settled() and self._is_cluster_settled() and not has_hints

    def _await_replies(self) -> None:
        self.wait(lambda: not self.load.turns_in_flight, "a request was never answered")

    def _run_checks(self) -> None:
        load = self.load
        load.checks_always_writable = len(self._choices.layout.regions) < 2
        load.start()
        self.loop.run_until(self.loop.now_us + 1000 * _CALM_MS)
        load.stop()
        self._await_replies()
        for token in load.tokens:
            if token.uses_consensus or load.checks_always_writable:
                load.check(token, load.any_node(self._rng), self._rng)
                self._await_replies()
        self._check_no_intents_remain()
