"""Faults of whole regions: the long line breaks, in one direction or in both, or a data centre loses its power."""

from __future__ import annotations

from typing import Final

from quorate_testing.sim.base.fault_kinds import REGION_CUT, REGION_DOWN
from quorate_testing.sim.faults.context import Injector, Occurrence, Scene
from quorate_testing.sim.faults.processes import ProcessFaults

CUT_MS: Final = (500.0, 40_000.0)
"""Mostly longer than hints and exchanges wait, at times until all faults end."""


class RegionFaults:
    """Each injector returns what it did, or "" if there is only one region left."""

    def __init__(self, scene: Scene, processes: ProcessFaults) -> None:
        self._scene = scene
        self._processes = processes

    def injectors(self) -> dict[str, Injector]:
        return {REGION_CUT: self._cut, REGION_DOWN: self._down}

    def _choose(self, fault: Occurrence) -> tuple[str, list[int], list[int]]:
        """(a region, its members, all others)"""
        cluster = self._scene.cluster
        region_of = {number: cluster.machines[number].own.region for number in cluster.present()}
        region = fault.rng.choice(list(dict.fromkeys(region_of.values())))
        inside = [number for number, found in region_of.items() if found == region]
        return region, inside, [number for number in region_of if number not in inside]

    def _cut(self, fault: Occurrence) -> str:
        """The region is out of reach of all others, or hears them and is not heard, or the other way round."""
        rng = fault.rng
        region, inside, others = self._choose(fault)
        ways, for_ms = rng.choice(("in and out", "in and out", "in", "out")), rng.uniform(*CUT_MS)
        if not others:
            return ""
        pairs = [(a, b) for a in inside for b in others if ways != "in"]
        pairs += [(b, a) for a in inside for b in others if ways != "out"]
        self._scene.block(pairs, for_ms)
        return f"{region}, {ways}, for {for_ms:.0f} ms"

    def _down(self, fault: Occurrence) -> str:
        """All members of the region lose their power, or are killed, at one moment."""
        region, inside, others = self._choose(fault)
        how = fault.rng.choice(("power", "kill"))
        victims = [number for number in inside if self._scene.cluster.machines[number].up]
        if not others or not victims:
            return ""
        for victim in victims:
            self._processes.hit(victim, how, fault)
        return f"{region}, by {how}"
