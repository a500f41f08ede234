"""Planted bugs in replication between regions, and in when data may be dropped before all regions have it."""

from collections.abc import Callable
from typing import Any, Final

from quorate.dynamo.handoff import Handoff
from quorate.dynamo.ring.view import Placement
from quorate.metadata import view as node_view
from quorate.node.common.regions import cross_region as replication
from quorate.node.common.regions.cross_region import CrossRegionReplication
from quorate.node.upkeep.tombstones.collector import TombstoneCollector
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import DAYS, REGION_CUT, REGION_DOWN
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.mutants.trees import disable_anti_entropy

_WITH_REGION_CUTS: Final = SimOptions(seconds=20, regions=2, faults=(REGION_CUT, "kill"))
_WITH_SKIPPED_DAYS: Final = SimOptions(seconds=20, clients=3, regions=2, faults=(DAYS,))
_WHY_THESE_OPTIONS: Final = "most seeds have one region"


@mutant(
    "With w=each, a write is acknowledged when it has been sent to the other regions.",
    (Check.WRITE_QUORUM,),
    _WITH_REGION_CUTS,
    _WHY_THESE_OPTIONS,
)
def other_regions_are_not_awaited(patches: Patches) -> None:
    def send(
        self: Any, key: bytes, body: bytes, flags: int, placement: Any, done: Any = None, previous: Any = None
    ) -> None:
        genuine(self, key, body, flags, placement, None, previous)
        for _ in placement.far if done is not None else ():
            done(True)

    genuine = patches.replace(CrossRegionReplication, "send", send)


@mutant(
    "The replica that gets a write of another region does not pass it on.",
    (Check.WRITE_QUORUM,),
    _WITH_REGION_CUTS,
    _WHY_THESE_OPTIONS,
)
def writes_of_other_regions_are_not_passed_on(patches: Patches) -> None:
    def init(self: Any, *arguments: Any) -> None:
        genuine(self, *arguments)
        self._awaited, self._required_acks = [], []

    genuine = patches.replace(replication._RelayedWrite, "__init__", init)


@mutant(
    "Hints for another region expire if it stays away.",
    ("hint", Check.LOST_WRITE),
    _WITH_REGION_CUTS,
    _WHY_THESE_OPTIONS,
)
def hints_for_other_regions_expire(patches: Patches) -> None:
    def hand_over(self: Any, delivery: Any, stored_key: bytes, stored: bytes) -> None:
        if delivery.redirected and self._view.region_of[delivery.replica] != self._view.region:
            self._on_outcome(delivery, stored_key, stored, gone=True)
        else:
            genuine(self, delivery, stored_key, stored)

    genuine = patches.replace(Handoff, "_send_hint", hand_over)


@mutant(
    "A tombstone is removed when the members of one region have confirmed it.",
    (Check.TOMBSTONES, Check.RESURRECTION),
    _WITH_SKIPPED_DAYS,
    _WHY_THESE_OPTIONS,
)
def one_region_confirms_a_collection(patches: Patches) -> None:
    def others(self: Any) -> list[int]:
        view = self._view
        return [number for number in genuine(self) if view.region_of.get(number, view.region) == view.region]

    genuine: Callable[[Any], list[int]] = patches.replace(TombstoneCollector, "_other_members", others)


@mutant(
    "Regions are not compared with each other.",
    (Check.CONVERGENCE, Check.LOST_WRITE),
    SimOptions(seconds=20, regions=2, faults=(REGION_DOWN, "kill", "power", "loss")),
    "a coordinator must die before another region has its writes",
)
def regions_are_not_compared(patches: Patches) -> None:
    def place(*arguments: Any) -> Placement:
        placement: Placement = genuine(*arguments)
        placement.partners = placement.neighbours
        return placement

    genuine = patches.replace(node_view, "member_placement", place)


@mutant(
    "What another region does not acknowledge is forgotten, and nothing is compared.",
    (Check.CONVERGENCE, Check.LOST_WRITE),
    _WITH_REGION_CUTS,
    _WHY_THESE_OPTIONS,
)
def writes_to_other_regions_are_sent_once(patches: Patches) -> None:
    def keep(self: Any, home: int, key: bytes, body: bytes, flags: int) -> None:
        self.ports.count("hints_lost")

    patches.replace(CrossRegionReplication, "keep_hint", keep)
    disable_anti_entropy(patches)
