"""Planted bugs that let one wrong or stopped clock change an answer."""

from typing import Final

from quorate.node.common.peers.clocks import Clocks
from quorate.node.common.peers.median_time import Reading
from quorate.node.consistent.groups.leader import Leader
from quorate.node.consistent.groups.rounds import Read
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.one_fault.wrong_clocks import STALE_READ_CHECK, TIME_CHECK

_OPTIONS: Final = SimOptions(workload="clocks", seconds=15, durability="os")
_WHY: Final = "only this workload compares answers with the true time, and stops all clocks of a host"


@mutant("The median counts each worker, so a large host outvotes the others.", (TIME_CHECK,), _OPTIONS, _WHY)
def each_worker_votes_on_the_time(patches: Patches) -> None:
    def host_readings(self: Clocks) -> list[Reading]:
        return list(self._readings.values())

    patches.replace(Clocks, "_host_readings", host_readings)


@mutant("A read shares a round that began before the read arrived.", (STALE_READ_CHECK,), _OPTIONS, _WHY)
def a_read_shares_an_earlier_round(patches: Patches) -> None:
    def hold_read(self: Leader, read: Read) -> bool:
        if not self._read_rounds:
            return bool(genuine(self, read))
        self._node.load.in_flight += 1
        self._read_rounds[-1].reads.append(read)
        return False

    genuine = patches.replace(Leader, "hold_read", hold_read)
