"""Planted bugs in overwrites and reads of several always-writable keys."""

from __future__ import annotations

from typing import Final

from quorate.data import fan_out
from quorate.data.transactions import multi_puts
from quorate.node.available.plain import paged_puts
from quorate.values.versions import attempts
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.several_keys.clients import WHOLE, WINNER

RACES: Final = SimOptions(workload="several-keys", seconds=4, nodes=4, regions=1, faults=("partition",))
WHY_THESE_OPTIONS: Final = "only this workload overwrites several always-writable keys together"


@mutant("A put of an MSET replaces the value of a later MSET.", (WINNER,), RACES, WHY_THESE_OPTIONS)
def an_mset_yields_to_no_other(patches: Patches) -> None:
    patches.replace(paged_puts, "yielding_outcome", lambda key, found, shared_time, first: None)


@mutant("A value of an MSET survives a later DEL that has missed it.", (WINNER,), RACES, WHY_THESE_OPTIONS)
def a_del_of_several_keys_hides_no_mset(patches: Patches) -> None:
    patches.replace(attempts, "_with_later_deletes", lambda shown: shown)


@mutant("MGET does not wait for an MSET whose first value it has found.", (WHOLE,), RACES, WHY_THESE_OPTIONS)
def an_mget_waits_for_no_mset(patches: Patches) -> None:
    patches.replace(multi_puts, "read_whole", fan_out.get_each)
