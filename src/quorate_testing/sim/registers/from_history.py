"""Measures how often the keys of a simulated run behaved like linearizable registers.

This is a measurement, not a check. Always-writable keys are not linearizable, for two reasons. A strict read may see an
unacknowledged write on one replica, and the next read may miss it on two others (SOSP 2007, §4.5, has no write-back
phase, unlike ABD registers). And last-write-wins orders puts by their coordinators' clocks, so a slow clock can lose an
acknowledged put to an earlier one. A code change that lowers the figure should be investigated.

A key counts as a register if its bucket is strict and last-write-wins, and the key was never collected. Its operations
are:

- *Writes*: each put or delete writes its own unique number, and completes at its first acknowledgement. Without an
  acknowledgement by a majority, it may take effect at any time, or never.
- *Reads* with a majority R. A read returns the latest event that its clock covers, which distinguishes tombstones,
  expired values and keys that were never written.

A retried write may have several dots, but counts as one write. If its second dot restores it after another write, the
history is not linearizable.

The zone algorithm takes O(n log n), so no history is truncated.
"""

from collections.abc import Collection
from typing import Final

import msgspec

from quorate.dynamo.versions.record import Dot
from quorate_testing.sim.base.history import OK, UNKNOWN, History, ReadEntry, WriteEntry, covers
from quorate_testing.sim.observers.observer import Observer
from quorate_testing.sim.observers.tombstones import CollectedTombstones
from quorate_testing.sim.registers.history import (
    LINEARIZABLE,
    NOT_LINEARIZABLE,
    READ,
    UNDECIDED,
    WRITE,
    Operation,
    RegisterVerdict,
    Value,
)
from quorate_testing.sim.registers.zones import check_zones

UNKNOWN_EVENT_VALUE: Final = "an event that no disk has shown"


class RegisterCounts(msgspec.Struct):
    """The number of keys with each verdict. `first_bad` describes the first key that was not linearizable."""

    linearizable: int = 0
    not_linearizable: int = 0
    unknown: int = 0
    operations: int = 0
    first_bad: RegisterVerdict | None = None

    def add(self, operations: list[Operation], judgement: RegisterVerdict) -> None:
        self.operations += len(operations)
        if judgement.verdict == LINEARIZABLE:
            self.linearizable += 1
        elif judgement.verdict == NOT_LINEARIZABLE:
            self.not_linearizable += 1
            self.first_bad = self.first_bad or judgement
        else:
            self.unknown += 1

    @property
    def counts(self) -> dict[str, int]:
        """Return the number of keys for each verdict."""
        return {
            LINEARIZABLE: self.linearizable,
            NOT_LINEARIZABLE: self.not_linearizable,
            UNDECIDED: self.unknown,
        }


def measure_registers(
    history: History,
    keys: Collection[bytes],
    observer: Observer,
    quorum: int,
    tombstones: CollectedTombstones | None = None,
) -> RegisterCounts:
    """Count how many of `keys` were linearizable. Keys without both a write and a read are not counted."""
    found = RegisterCounts()
    for operations in registers_of(history, keys, observer, quorum, tombstones).values():
        kinds = {operation.kind for operation in operations}
        if {READ, WRITE} <= kinds:
            found.add(operations, _check_linearizable(operations))
    return found


def registers_of(
    history: History,
    keys: Collection[bytes],
    observer: Observer,
    quorum: int,
    tombstones: CollectedTombstones | None = None,
) -> dict[bytes, list[Operation]]:
    """Return the register operations of each of `keys` that was never collected.

    `keys` are storage keys in strict last-write-wins buckets. `quorum` is a majority of their replicas, and the
    smallest r and w that count.
    """
    wanted = {key: True for key in keys if tombstones is None or key not in tombstones.clocks}
    writes: dict[bytes, list[WriteEntry]] = {key: [] for key in wanted}
    reads: dict[bytes, list[ReadEntry]] = {key: [] for key in wanted}
    for write in history.writes:
        if write.storage_key in wanted:
            writes[write.storage_key].append(write)
    for read in history.reads:
        if read.storage_key in wanted and read.strict and read.r >= quorum:
            reads[read.storage_key].append(read)
    return {key: _register_operations(key, writes[key], reads[key], observer, quorum) for key in wanted}


def _register_operations(
    key: bytes, writes: list[WriteEntry], reads: list[ReadEntry], observer: Observer, quorum: int
) -> list[Operation]:
    operations = [_to_write_operation(write, quorum) for write in writes if write.outcome in {OK, UNKNOWN}]
    number_of = {dot: write.number for write in writes for dot in observer.dots_of(write)}
    dots = observer.dots.get(key, {})
    latest_first = sorted(dots, key=lambda dot: (dots[dot].time, *dot), reverse=True)
    for read in reads:
        seen = _event_seen(read, latest_first)
        value: Value = None if seen is None else number_of.get(seen, UNKNOWN_EVENT_VALUE)
        operations.append(Operation(READ, value, read.invoked_us, read.completed_us, name=f"session {read.session}"))
    return operations


def _to_write_operation(write: WriteEntry, quorum: int) -> Operation:
    completed_us = min((ack.completed_us for ack in write.acks), default=None)
    sure = write.w >= quorum and write.strict and completed_us is not None
    return Operation(
        WRITE,
        write.number,
        write.invoked_us,
        completed_us if sure else None,
        OK if sure else UNKNOWN,
        name=f"session {write.session}",
    )


def _event_seen(read: ReadEntry, latest_first: list[Dot]) -> Dot | None:
    """Return the event that the read saw: its sibling, or else the latest event that its clock covers, or None."""
    if read.siblings:
        return read.siblings[0].dot
    return next((dot for dot in latest_first if covers(read.clock, dot)), None)


def _check_linearizable(operations: list[Operation]) -> RegisterVerdict:
    if any(operation.value == UNKNOWN_EVENT_VALUE for operation in operations):
        return RegisterVerdict(UNDECIDED, "a read returned a write that was never stored on any disk")
    return check_zones(operations)
