"""Planted bugs in moves between keys."""

from quorate.data import moves
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.moves.clients import ONE_PLACE
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant


@mutant(
    "RENAME and SMOVE write always-writable keys one after the other.",
    (ONE_PLACE,),
    SimOptions(workload="moves", seconds=1, nodes=4, regions=1, faults=()),
    "only this workload reads several always-writable keys beside moves",
)
def a_move_needs_no_transaction(patches: Patches) -> None:
    patches.replace(moves, "require_no_conflicts", lambda store, keys, feature: None)
