"""The workload `spares`: the one-fault check, with faults that last until `auto-replace` acts.

The host then returns, during its replacement or afterwards, and gets requests until it has exited.
"""

from typing import Final

from quorate.metadata.workers import named_hosts
from quorate_testing.sim.cluster.spares import Spares
from quorate_testing.sim.mixed.operator import Operator
from quorate_testing.sim.one_fault.run import OneFaultSimulation

DELAY_S: Final = 3


class SpareSimulation(OneFaultSimulation):
    def _boot(self) -> None:
        super()._boot()
        self._spares = Spares(self.cluster)
        self._spares.start_when_added()

    def _inject(self, kind: str, workers: list[int], length_ms: int) -> None:
        cluster = self.cluster
        operator = Operator(cluster)
        # Setting the delay again lifts the limit on replacements.
        operator.order(lambda node, reply: node.admin.auto_replace.set_delay(DELAY_S, reply))
        self._wait(lambda: not operator.pending, "auto-replace was not turned on")
        if not self._spares.waiting and (len(self._hosts) == 3 or self._rng.chance(0.5)):
            self._spares.add(f"spare{self._faults.total()}", self._rng.choice((1, 2)))
        # A host that was replaced and has an empty disk is a new node.
        super()._inject("kill" if kind == "wipe" else kind, workers, 1000 * DELAY_S + self._rng.below(8_000))
        self._advance_to_change(1_500)
        self._wait(self._is_ready, "the replacement did not finish")
        self._hosts = [[one.number for one in host] for _, host in named_hosts(cluster.ring.members)]

    def _is_ready(self) -> bool:
        members = self.cluster.awaited_members()
        has_former = any(machine.up for number, machine in self.cluster.machines.items() if number not in members)
        return not has_former and super()._is_ready()
