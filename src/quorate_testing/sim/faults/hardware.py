"""Injects hardware faults: clock jumps, slow and hung disks, and bit flips.

Bits flip only where a node must recover. Records are restored from other replicas, hints count as lost, and saved hash
trees are rebuilt. Bits never flip in the epoch counter or the ledger of rings. Damage there makes a node refuse to
start, so its operator would replace the disk, and the wipe fault covers that case.
"""

from quorate.base.ports import Space
from quorate.dynamo.store.hint import split_hint_key
from quorate.dynamo.store.journal import PREFIX as TREES
from quorate_testing.sim.base.fault_kinds import BIT_FLIP, HUNG_DISK, SLOW_DISK
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.faults.context import FaultContext, FaultInstance, Injector

CLOCK_JUMPS_MS = (50, 2_000, 30_000, 600_000, 3_600_000, 13 * 3_600_000)
SLOW_SYNCS_MS = (20.0, 200.0, 2_000.0)


class HardwareFaults:
    """Injects hardware faults. Each injector returns a description of its fault, or "" if it did nothing."""

    def __init__(self, scene: FaultContext) -> None:
        self._fault_context = scene
        self._jumped_ms: dict[int, int] = {}
        """The offset of each member's wall clock, from jumps that have not been undone."""

    def injectors(self) -> dict[str, Injector]:
        return {
            "clock jump": self._inject_clock_jump,
            SLOW_DISK: self._slow_down_disks,
            HUNG_DISK: self._hang_disk,
            BIT_FLIP: self._inject_bit_flip,
        }

    def heal(self, number: int) -> None:
        """Restore this machine's disk speed and clocks."""
        self._fault_context.cluster.machines[number].disk.recover()
        self._move_wall_clock(number, -self._jumped_ms.get(number, 0))

    def _inject_clock_jump(self, fault: FaultInstance) -> str:
        rng = fault.rng
        number = rng.choice(self._fault_context.cluster.present_machines())
        by_ms = rng.choice(CLOCK_JUMPS_MS) * (1 if rng.chance(0.5) else -1)
        self._move_wall_clock(number, by_ms)
        self._fault_context.undo_later(fault_length_ms(rng), lambda: self._move_wall_clock(number, -by_ms))
        return f"n{number} by {by_ms} ms"

    def _move_wall_clock(self, number: int, by_ms: int) -> None:
        self._jumped_ms[number] = self._jumped_ms.get(number, 0) + by_ms
        self._fault_context.cluster.jump(number, by_ms)

    def _slow_down_disks(self, fault: FaultInstance) -> str:
        """Slow down one disk, or all of them, as on shared storage."""
        rng = fault.rng
        numbers = self._fault_context.cluster.present_machines()
        slow = numbers if rng.chance(0.4) else [rng.choice(numbers)]
        mean_ms = rng.choice(SLOW_SYNCS_MS)
        disks = [self._fault_context.cluster.machines[number].disk for number in slow]
        for disk in disks:
            disk.sync_mean_ms = mean_ms

        def recover() -> None:
            for disk in disks:
                disk.recover()

        self._fault_context.undo_later(fault_length_ms(rng), recover)
        return f"{slow}, a sync takes {mean_ms} ms"

    def _hang_disk(self, fault: FaultInstance) -> str:
        number = self._fault_context.victim(fault.rng)
        length_ms = fault_length_ms(fault.rng)
        machine = self._fault_context.cluster.machines.get(number)
        if machine is None:
            return ""
        machine.disk.hang()
        self._fault_context.undo_later(length_ms, machine.disk.recover)
        return f"n{number} for {length_ms} ms"

    def _inject_bit_flip(self, fault: FaultInstance) -> str:
        """Damage a record, a hint or a saved hash tree."""
        rng, cluster = fault.rng, self._fault_context.cluster
        who, share, place, bit = rng.random(), rng.random(), rng.random(), rng.below(1 << 20)
        numbers = cluster.present_machines()
        saved = [number for number in numbers if self._saved_trees(number)] if share < 0.15 else []
        if saved:
            number = saved[int(who * len(saved))]
            trees = self._saved_trees(number)
            key = trees[int(place * len(trees))]
            cluster.machines[number].disk.flip_bit(key, bit, Space.META)
            return f"n{number} {key!r}"
        number = numbers[int(who * len(numbers))]
        disk = cluster.machines[number].disk
        space = Space.HINTS if disk.keys[Space.HINTS] and share > 0.7 else Space.DATA
        if not disk.keys[space]:
            return ""
        key = disk.keys[space][int(place * len(disk.keys[space]))]
        stored_key = key if space == Space.DATA else split_hint_key(key)[1]
        if not self._may_damage(number, stored_key):
            return ""
        self._fault_context.history.key_losses_us.setdefault(stored_key, []).append(cluster.loop.now_us)
        cluster.damage(number, key, bit, space)
        return f"n{number} {'the hint ' if space == Space.HINTS else ''}{key!r}"

    def _saved_trees(self, number: int) -> list[bytes]:
        """Return the keys under which this node has stored the checkpoints and journal of its hash trees."""
        return [
            key for key in self._fault_context.cluster.machines[number].disk.keys[Space.META] if key.startswith(TREES)
        ]

    def _may_damage(self, number: int, stored_key: bytes) -> bool:
        """True if a fault may corrupt this member's record: the key has other replicas, and no write would be lost."""
        if all(len(side) == 1 for side in self._fault_context.cluster.rings.newest.placement(stored_key).sides):
            return False
        only_synced_data_counts = self._fault_context.only_synced_data_counts
        return self._fault_context.can_lose(
            number, wiped=True, others_may_lose_unsynced=only_synced_data_counts, only_key=stored_key
        )
