"""Injects faults that roll a store back to an older state.

- *Set back*: a node's disk is copied, and restored later. If the machine stayed up, the node detects the restore. After
  a reboot, the other members must detect it. If the membership also changes, that takes longer than a run lasts (see
  `node.admin.forks`), so in such runs the machine does not reboot.
- *All set back*: snapshots of all nodes are taken one by one, and restored together.
- *Detached volume*: the directory of a running process disappears. Its later writes are lost when the volume returns,
  unless the directory was only moved.

A restore loses the writes since the snapshot, so other disks must have them. If all nodes are set back, their snapshots
together must have them, and the ring must be unchanged. A snapshot from before skipped days is not restored here,
because tombstones were collected since.
"""

from quorate.base.errors import StorageError
from quorate.base.ports import Space
from quorate.dynamo.versions.record import VersionVector
from quorate.dynamo.versions.version_vectors import descends, join
from quorate_testing.sim.base.fault_kinds import ALL_SET_BACK, DETACHED, MEMBERSHIP, SET_BACK
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.faults.context import FaultContext, FaultInstance, Injector
from quorate_testing.sim.machine.disk import DIRECTORY_MISSING, DiskSnapshot
from quorate_testing.sim.observers.observer import known_clock


class OlderDisks:
    """Rolls disks back. Each injector returns a description of its fault, or "" if it did nothing."""

    def __init__(self, scene: FaultContext) -> None:
        self._fault_context = scene

    def injectors(self) -> dict[str, Injector]:
        return {
            SET_BACK: self._roll_back_one_disk,
            ALL_SET_BACK: self._roll_back_all_disks,
            DETACHED: self._detach_volume,
        }

    def heal(self, number: int) -> None:
        """Reattach this machine's volume, and end the process that lost it."""
        machine = self._fault_context.cluster.machines[number]
        if machine.disk.detached and machine.up and not machine.is_removed:
            self._fault_context.cluster.kill(number)
        machine.disk.detached = False

    def _start_node(self, number: int) -> None:
        machine = self._fault_context.cluster.machines[number]
        if not machine.up and not machine.held and not machine.is_removed:
            self._fault_context.cluster.start(number)

    def _roll_back_one_disk(self, fault: FaultInstance) -> str:
        rng, cluster = fault.rng, self._fault_context.cluster
        after_ms, away_ms = rng.uniform(50.0, 8_000.0), fault_length_ms(rng)
        stopped, restarted = rng.chance(0.5), rng.chance(0.5) and MEMBERSHIP not in self._fault_context.enabled
        number = self._fault_context.victim(rng)
        if not number:
            return ""
        if stopped:
            cluster.stop(number)
        picture, days_ms = cluster.machines[number].disk.take_snapshot(), cluster.days_ms
        if stopped:
            self._start_node(number)

        def restore() -> None:
            machine = cluster.machines[number]
            if (
                machine.is_removed
                or machine.disk.is_failing
                or days_ms != cluster.days_ms
                or not self._fault_context.can_lose_disk(number)
            ):
                self._fault_context.record_withheld(
                    fault, SET_BACK, f"n{number} has acknowledged data that is nowhere else"
                )
                return
            # If a member is away, the node may not detect the restore, so the operator must declare it. Simulate that
            # by restoring without a reboot, which the node does detect.
            is_declared = bool(self._fault_context.register_names) and not cluster.whole()
            self._restore_snapshot(number, picture, restarted and not is_declared)
            self._fault_context.trace_action(fault, "restored", f"n{number}, to what it was {after_ms:.0f} ms ago")
            self._fault_context.undo_later(away_ms, lambda: self._start_node(number))

        self._fault_context.undo_later(after_ms, restore)
        return f"a {'copy' if stopped else 'snapshot'} of n{number}"

    def _restore_snapshot(self, number: int, picture: DiskSnapshot, restarted: bool = False) -> None:
        self._fault_context.history.losses_us.append(self._fault_context.cluster.loop.now_us)
        self._fault_context.cluster.set_back(number, picture, restarted)

    def _roll_back_all_disks(self, fault: FaultInstance) -> str:
        rng, cluster = fault.rng, self._fault_context.cluster
        step_ms, away_ms = rng.uniform(5.0, 300.0), rng.uniform(20.0, 2_000.0)
        if not cluster.whole():
            return ""
        numbers = rng.sample(cluster.awaited_members(), len(cluster.awaited_members()))
        days_ms, version = cluster.days_ms, cluster.ring.version
        pictures: dict[int, DiskSnapshot] = {}

        def take() -> None:
            number = numbers[len(pictures)]
            pictures[number] = cluster.machines[number].disk.take_snapshot()
            if len(pictures) < len(numbers):
                self._fault_context.undo_later(step_ms, take)
                return
            ring = cluster.ring
            as_before = (days_ms, version, None) == (cluster.days_ms, ring.version, ring.transition)
            if not as_before or not cluster.whole() or not self._snapshots_hold_all_writes(pictures):
                self._fault_context.record_withheld(
                    fault, ALL_SET_BACK, "the snapshots do not hold all that is acknowledged"
                )
                return
            for restored, picture in pictures.items():
                self._restore_snapshot(restored, picture)
                self._fault_context.undo_later(away_ms * rng.random(), lambda n=restored: self._start_node(n))  # type: ignore[misc]
            self._fault_context.trace_action(fault, "restored", f"all, to snapshots taken {step_ms:.0f} ms apart")

        take()
        return f"snapshots of {numbers}"

    def _snapshots_hold_all_writes(self, pictures: dict[int, DiskSnapshot]) -> bool:
        """True if every acknowledged event is in a replica's record in one of the snapshots."""
        if self._fault_context.register_names:
            return False  # Replica groups cannot detect a rollback unless a majority has the newer state.
        for key, acked in self._fault_context.promised().items():
            known: VersionVector = {}
            for picture in pictures.values():
                known = join(known, known_clock(key, picture.values[Space.DATA].get(key)))
            if not descends(known, acked):
                return False
        return True

    def _detach_volume(self, fault: FaultInstance) -> str:
        rng, cluster = fault.rng, self._fault_context.cluster
        lasts_ms, away_ms, moved = fault_length_ms(rng), rng.uniform(20.0, 2_000.0), rng.chance(0.5)
        number = self._fault_context.victim(rng)
        machine = cluster.machines.get(number)
        if (
            machine is None
            or machine.disk.is_failing
            or machine.disk.detached
            or not self._fault_context.can_lose_disk(number)
        ):
            return ""
        picture, days_ms, incarnation = machine.disk.take_snapshot(), cluster.days_ms, machine.incarnations
        machine.disk.detached = True
        leaving = number in cluster.copies.leaving
        cluster.copies.leaving[number] = True  # Other faults must not rely on this member's copies.
        cluster.on_disk_failed(machine, StorageError(DIRECTORY_MISSING))

        def attach() -> None:
            lost = not moved and days_ms == cluster.days_ms and machine.incarnations == incarnation
            machine.disk.detached = False
            if not leaving:
                cluster.copies.leaving.pop(number, None)
            if machine.is_removed:
                return
            if lost and self._fault_context.can_lose_disk(number):
                self._restore_snapshot(number, picture)
            elif machine.up:
                cluster.kill(number)
            self._fault_context.trace_action(fault, "attached", f"n{number}")
            self._fault_context.undo_later(away_ms, lambda: self._start_node(number))

        self._fault_context.undo_later(lasts_ms, attach)
        return f"n{number}"
