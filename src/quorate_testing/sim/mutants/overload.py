"""Planted bugs in the order in which an overloaded node serves its clients."""

from typing import Final

from quorate.base.admission.fair_queue import FairQueue
from quorate.base.admission.seats import Seat, ShareKind
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

_PEAK: Final = SimOptions(workload="peak", faults=())
_WHY: Final = "only the peak workload overloads the nodes, and it judges their service only without faults"
_WHY_UNSEEN: Final = "the limits of connections keep the simulated queues too short to show it; a scenario covers it"


@mutant("During a peak, the oldest request goes first, and its client leaves.", ("goodput",), _PEAK, _WHY, _WHY_UNSEEN)
def the_oldest_goes_first_at_a_peak(patches: Patches) -> None:
    patches.replace(FairQueue, "_belongs_to_crowd", lambda self, seat, waited_ms: False)
    patches.replace(FairQueue, "join", _join_outside_the_crowd)


def _join_outside_the_crowd(self: FairQueue, seat: Seat, user: str) -> None:
    if seat not in self._seats or seat.share.user != user:
        self._move(seat, user, ShareKind.ORDINARY)


@mutant(
    "During a peak, a client that never gives up is passed over like the others.",
    ("patient",),
    _PEAK,
    _WHY,
    _WHY_UNSEEN,
)
def the_patient_never_leave_the_crowd(patches: Patches) -> None:
    def belongs_to_crowd(self: FairQueue, seat: Seat, waited_ms: float) -> bool:
        return bool(genuine(self, seat, min(waited_ms, self.departures.patience_ms)))

    genuine = patches.replace(FairQueue, "_belongs_to_crowd", belongs_to_crowd)
