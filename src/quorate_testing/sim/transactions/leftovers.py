"""What unfinished transactions have on the disks of a simulated cluster."""

from __future__ import annotations

from quorate.core.envelope import unpack
from quorate.core.errors import DamagedRecord
from quorate.core.ports import Space
from quorate.core.record_types import Pending
from quorate.core.registers import pending_in
from quorate_testing.sim.cluster import Cluster


def leftovers(cluster: Cluster) -> list[tuple[int, bytes, Pending]]:
    """(member, storage key, its intent and marks)"""
    found = []
    for number in cluster.present():
        for key, stored in cluster.machines[number].disk.values[Space.DATA].items():
            try:
                pending = pending_in(unpack(key, stored)[2])
            except DamagedRecord:
                continue
            if pending is not None:
                found.append((number, key, pending))
    return found


def progress(cluster: Cluster, coordinator: int) -> str:
    """How far the transactions of `coordinator` have come. A mark does not show whose it is."""
    pending = [one for _, _, one in leftovers(cluster)]
    marks = {mark.transaction for one in pending for mark in one.marks}
    intents = {one.intent.transaction for one in pending if one.intent and one.intent.coordinator == coordinator}
    if intents:
        return "after the commit" if intents & marks else "before the commit"
    return "with only marks left" if marks else "with nothing stored"
