"""Makes disks fail: full, read-only, or with errors on reads, writes or syncs.

A node whose disk fails fences itself until an operator repairs the disk and restarts the process. Each fault ends with
such a restart. After a failed sync, the machine may also reboot and drop the pages that it could not write. That counts
as a power cut, and follows the same rules.

A nearly full disk is different. The node refuses writes before one fails, and accepts them again when there is room. It
needs no restart, unless the disk fills up completely.

No store can be opened on a failing disk, so a process that dies stays down until the fault ends. Read errors affect the
whole disk here. `BIT_FLIP` damages single records.
"""

from quorate.base.errors import StorageError
from quorate_testing.sim.base.fault_kinds import DISK_ERROR, DISK_FULL, READ_ONLY
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.cluster.cluster import Machine
from quorate_testing.sim.faults.context import FaultContext, FaultInstance, Injector
from quorate_testing.sim.machine.disk import Operation

NO_SPACE = "ENOSPC: no space left on device; free some space, then restart the node"
INPUT_OUTPUT_ERROR = "EIO: input/output error; replace the disk, then start the node"
READ_ONLY_FILE_SYSTEM = "EROFS: the file system is read-only; remount it, then restart the node"
WRITE_OPERATIONS: tuple[Operation, ...] = ("write", "sync")
FAILING_OPERATION_SETS: tuple[tuple[Operation, ...], ...] = (
    WRITE_OPERATIONS,
    WRITE_OPERATIONS,
    ("sync",),
    ("sync",),
    ("get",),
    ("get", "write", "sync"),
)
"""The possible sets of operations that fail on a disk with errors."""


class FailingDisks:
    """Injects disk failures. Each injector returns a description of its fault, or "" if it did nothing."""

    def __init__(self, scene: FaultContext) -> None:
        self._fault_context = scene

    def injectors(self) -> dict[str, Injector]:
        return {DISK_FULL: self._fill_disk, DISK_ERROR: self._inject_errors, READ_ONLY: self._make_read_only}

    def heal(self, number: int) -> None:
        """Repair this machine's disk, and end a process that has seen it fail."""
        machine = self._fault_context.cluster.machines[number]
        machine.disk.repair()
        if machine.broken and not machine.is_removed:
            self._fault_context.cluster.kill(number)

    def _choose_victim(self, fault: FaultInstance) -> Machine | None:
        """Return a running machine whose disk is not already failing."""
        number = self._fault_context.victim(fault.rng)
        machine = self._fault_context.cluster.machines.get(number)
        if machine is None or machine.is_removed or machine.disk.is_failing or machine.broken or machine.disk.is_filled:
            return None
        return machine

    def _fill_disk(self, fault: FaultInstance) -> str:
        """Make a disk nearly full, completely full, or first one and then the other."""
        rng = fault.rng
        nearly, quite = rng.choice(((True, False), (False, True), (True, True)))
        free = rng.uniform(0.0, 0.019)
        lasts_ms = fault_length_ms(rng)
        quite_ms = rng.uniform(100.0, 4_000.0)
        stored = rng.chance(0.5)
        machine = self._choose_victim(fault)
        if machine is None:
            return ""

        def fill() -> None:
            if not machine.disk.is_failing:
                machine.disk.fail_with(StorageError(NO_SPACE), WRITE_OPERATIONS, stored)

        if nearly:
            machine.disk.fill(free)
            self._fault_context.cluster.on_disk_filled(machine)
        if quite and nearly:
            self._fault_context.undo_later(quite_ms, fill)
        elif quite:
            machine.disk.fill(0.0)
            fill()
        self._fault_context.undo_later(lasts_ms + quite_ms, lambda: self._repair_and_restart(machine, fault))
        room = [f"{free:.1%}"] * nearly + ["nothing"] * quite
        return f"n{machine.number}, {', then '.join(room)} is free"

    def _inject_errors(self, fault: FaultInstance) -> str:
        return self._fail_operations(fault, INPUT_OUTPUT_ERROR, fault.rng.choice(FAILING_OPERATION_SETS))

    def _make_read_only(self, fault: FaultInstance) -> str:
        return self._fail_operations(fault, READ_ONLY_FILE_SYSTEM, WRITE_OPERATIONS)

    def _fail_operations(self, fault: FaultInstance, why: str, operations: tuple[Operation, ...]) -> str:
        rng = fault.rng
        stored = rng.chance(0.5)
        lasts_ms = fault_length_ms(rng)
        machine = self._choose_victim(fault)
        if machine is None:
            return ""
        machine.disk.fail_with(StorageError(why), operations, stored)
        self._fault_context.undo_later(lasts_ms, lambda: self._repair_and_restart(machine, fault))
        return f"n{machine.number} {', '.join(operations)}: {why}"

    def _repair_and_restart(self, machine: Machine, fault: FaultInstance) -> None:
        """Repair the disk, and restart the node's process if it is down or has seen a failed write or sync."""
        scene, number, rng = self._fault_context, machine.number, fault.rng
        machine.disk.repair()
        how = rng.choice(("stop", "kill", "power"))
        if machine.broken:
            if how == "stop":
                scene.cluster.stop(number)
            elif how == "kill" or not scene.lose_power(number, fault):
                scene.cluster.kill(number)
        scene.trace_action(fault, "disk mended", f"n{number}")
        if not machine.up and not machine.held and not machine.is_removed:
            scene.undo_later(rng.uniform(20.0, 2_000.0), lambda: self._start_if_down(machine))

    def _start_if_down(self, machine: Machine) -> None:
        if not machine.up and not machine.held and not machine.is_removed:
            self._fault_context.cluster.start(machine.number)
