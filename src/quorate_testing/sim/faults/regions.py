"""Injects region faults: the link between regions fails in one or both directions, or a region loses power."""

from typing import Final

from quorate_testing.sim.base.fault_kinds import REGION_CUT, REGION_DOWN
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.faults.context import FaultContext, FaultInstance, Injector
from quorate_testing.sim.faults.processes import ProcessFaults

LONG_CUT_MS: Final = (10_000.0, 40_000.0)
"""Half of the cuts last this long, which is beyond the timeouts of hints and repair."""


class RegionFaults:
    """Injects region faults. Each injector returns a description of its fault, or "" if only one region is left."""

    def __init__(self, scene: FaultContext, processes: ProcessFaults) -> None:
        self._fault_context = scene
        self._processes = processes

    def injectors(self) -> dict[str, Injector]:
        return {REGION_CUT: self._cut_off_region, REGION_DOWN: self._take_region_down}

    def _choose_region(self, fault: FaultInstance) -> tuple[str, list[int], list[int]]:
        """Return a random region, its members, and all other members."""
        cluster = self._fault_context.cluster
        region_of = {number: cluster.machines[number].own.region for number in cluster.present_machines()}
        region = fault.rng.choice(list(dict.fromkeys(region_of.values())))
        inside = [number for number, found in region_of.items() if found == region]
        return region, inside, [number for number in region_of if number not in inside]

    def _cut_off_region(self, fault: FaultInstance) -> str:
        """Cut a region off from all others, in one direction or in both."""
        rng = fault.rng
        region, inside, others = self._choose_region(fault)
        ways = rng.choice(("in and out", "in and out", "in", "out"))
        for_ms = rng.uniform(*LONG_CUT_MS) if rng.chance(0.5) else fault_length_ms(rng)
        if not others:
            return ""
        pairs = [(a, b) for a in inside for b in others if ways != "in"]
        pairs += [(b, a) for a in inside for b in others if ways != "out"]
        self._fault_context.block(pairs, for_ms)
        return f"{region}, {ways}, for {for_ms:.0f} ms"

    def _take_region_down(self, fault: FaultInstance) -> str:
        """Kill all members of a region at the same moment, or cut their power."""
        region, inside, others = self._choose_region(fault)
        how = fault.rng.choice(("power", "kill"))
        victims = [number for number in inside if self._fault_context.cluster.machines[number].up]
        if not others or not victims:
            return ""
        for victim in victims:
            self._processes.inject_at(victim, how, fault)
        return f"{region}, by {how}"
