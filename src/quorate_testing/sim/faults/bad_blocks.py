"""Makes a block of neighbouring keys unreadable, as can happen in RocksDB.

Reads and scans that reach the block fail. A few writes later, a compaction reaches it, and then all writes fail. The
process notices either failure, and restarts on a store without the block (`server.directory.healing`).
"""

from quorate.base.ports import Space
from quorate_testing.sim.base.fault_kinds import BAD_BLOCK
from quorate_testing.sim.cluster.cluster import Machine
from quorate_testing.sim.faults.context import FaultContext, FaultInstance, Injector
from quorate_testing.sim.machine.disk import BadBlock

CHECK_INTERVAL_MS = 1_000.0
BLOCK_KEYS = (1, 4, 16, 1_000)
"""Possible numbers of keys in a bad block. The largest represents a whole table."""


class BadBlocks:
    """Injects bad blocks. Each injector returns a description of its fault, or "" if it did nothing."""

    def __init__(self, scene: FaultContext) -> None:
        self._fault_context = scene

    def injectors(self) -> dict[str, Injector]:
        return {BAD_BLOCK: self._inject_bad_block}

    def heal(self, number: int) -> None:
        """If this machine has a bad block, stop its process and rebuild its store."""
        cluster = self._fault_context.cluster
        machine = cluster.machines[number]
        if machine.disk.bad_block is not None:
            if machine.up:
                cluster.stop(number)
            self._fault_context.history.losses_us.append(cluster.loop.now_us)
            rebuilt = machine.disk.take_snapshot()
            rebuilt.clean = False  # The hash trees that were saved during the stop do not match the rebuilt store.
            cluster.set_back(number, rebuilt, restarted=False)
            cluster.copies.leaving.pop(number, None)

    def _inject_bad_block(self, fault: FaultInstance) -> str:
        rng, scene, cluster = fault.rng, self._fault_context, self._fault_context.cluster
        space = rng.choice((Space.DATA, Space.DATA, Space.DATA, Space.HINTS, Space.META))
        place, size, writes = rng.random(), rng.choice(BLOCK_KEYS), rng.below(200)
        machine = cluster.machines.get(scene.victim(rng))
        if machine is None or machine.disk.is_failing or not machine.disk.keys[space]:
            return ""
        if machine.number in cluster.copies.leaving or not scene.can_lose_disk(machine.number):
            return ""
        stored = machine.disk.keys[space]
        keys = stored[int(place * len(stored)) :][:size]
        scene.history.losses_us.append(cluster.loop.now_us)
        scene.history.wipes_us.append(cluster.loop.now_us)
        cluster.copies.leaving[machine.number] = True  # Other faults must not rely on this member's copies.
        machine.disk.break_block(BadBlock(space, keys, writes))
        scene.undo_later(CHECK_INTERVAL_MS, lambda: self._rebuild_once_detected(machine, fault))
        return f"n{machine.number}, {len(keys)} keys of {space.name}"

    def _rebuild_once_detected(self, machine: Machine, fault: FaultInstance) -> None:
        block = machine.disk.bad_block
        if block is None or machine.is_removed:
            return
        if machine.up and not block.found_by:
            self._fault_context.undo_later(CHECK_INTERVAL_MS, lambda: self._rebuild_once_detected(machine, fault))
            return
        self.heal(machine.number)
        self._fault_context.trace_action(
            fault, "store rebuilt", f"n{machine.number}, after {block.found_by or 'a restart'}"
        )
        if not machine.held:
            self._fault_context.cluster.start(machine.number)
