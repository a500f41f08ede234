"""Checks a register with unique writes for linearizability in O(n log n) (Gibbons and Korach, SIAM J. Comput. 1997).

If no value is written twice, a read tells which write it has seen, so the operations fall into *clusters*: a write and
all reads of its value. In a linear order each cluster is one unbroken run, the write first. Only one property of a
cluster matters, its *zone*, between the earliest completion and the latest invocation among its operations:

- The zone is *forward* if some operation has completed (at f) before another was invoked (at s): f < s. The register
  surely holds the value from f to s, so no operation of another cluster can take effect in between.
- Otherwise it is *backward*: all operations overlap in s ≤ t ≤ f, and the whole cluster can happen at one moment, which
  can be chosen anywhere from s to f.

        forward  w(1) ├───┤                                backward  w(2) ├─────────┤
                             r(1) ├────┤                                     r(2) ├──────┤
                          f══════s                                                s═══f

So a history is linearizable if and only if
1. every value that was read had been written, by a write that was invoked before the read completed;
2. no two forward zones overlap;
3. no backward zone lies within a forward one.
Proof that this suffices: order the forward zones by time, and give each backward cluster a moment of its zone that lies
in no forward zone. Such a moment exists, because of conditions 2 and 3. All
comparisons are strict, since operations that meet in one moment may happen in either order there.

The initial value None is a cluster whose write completed before all other operations.

A write with an unknown outcome has taken effect if its value was read. Its end is open, so its reads alone define its
zone. If it was never read, it is left out, because no other operation depends on it. (A compare-and-set could, but this
algorithm does not support those.)

Rejected: the search (`search.py`) for all histories. It is exponential, and a hot key of a run has thousands of
operations. The tests use the search as a reference.
"""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise

import msgspec

from quorate_testing.sim.base.history import UNKNOWN
from quorate_testing.sim.registers.history import (
    CAS,
    LINEARIZABLE,
    NOT_LINEARIZABLE,
    READ,
    UNDECIDED,
    WRITE,
    Operation,
    RegisterVerdict,
    Value,
    constraining_operations,
)

LONG_AGO_US = -(1 << 62)
INITIAL_WRITE = Operation(WRITE, "nothing yet", LONG_AGO_US, LONG_AGO_US, name="the beginning")


class Zone(msgspec.Struct, frozen=True):
    """One cluster's zone, with the two operations that bound it."""

    value: Value
    earliest: Operation
    """The operation that completed first."""
    latest: Operation
    """The operation that was invoked last."""

    @property
    def completed_us(self) -> int:
        """The earliest completion (f in the module's docstring)."""
        return self.earliest.ends_us

    @property
    def invoked_us(self) -> int:
        """The latest invocation (s in the module's docstring)."""
        return self.latest.invoked_us

    @property
    def is_forward(self) -> bool:
        return self.completed_us < self.invoked_us

    def text(self) -> str:
        """Explain in one line why the register must have held this value."""
        if self.earliest is self.latest:
            return f"{self.value!r} is in {self.earliest.text()}"
        return f"{self.value!r} is in [{self.earliest.text()}] and in [{self.latest.text()}]"


def check_zones(operations: Sequence[Operation]) -> RegisterVerdict:
    """Check reads and unique writes for linearizability. The verdict is undecided if a value was written twice, or
    if there is a compare-and-set. Raises `ValueError` as `constraining_operations` does.
    """
    said = constraining_operations(operations)
    writes: dict[Value, Operation] = {None: INITIAL_WRITE}
    reads: dict[Value, list[Operation]] = {}
    for operation in said:
        if operation.kind == CAS:
            return RegisterVerdict(
                UNDECIDED, f"the zone algorithm cannot check a compare-and-set: {operation.text()}", (operation,)
            )
        if operation.kind == READ:
            reads.setdefault(operation.value, []).append(operation)
        elif operation.value in writes:
            twice = (writes[operation.value], operation)
            return RegisterVerdict(
                UNDECIDED,
                f"the zone algorithm cannot check a value that is written twice: {_describe_operations(twice)}",
                twice,
            )
        else:
            writes[operation.value] = operation
    for value, found in reads.items():
        write = writes.get(value)
        first = min(found, key=lambda read: read.ends_us)
        if write is None:
            return _violation_verdict(f"a read returned a value that was never written: {first.text()}", first)
        if first.ends_us < write.invoked_us:
            return _violation_verdict(
                f"a read returned a value before it was written: {_describe_operations((first, write))}", first, write
            )
    return _check_linearizable(
        [
            _make_zone(value, write, reads.get(value, []))
            for value, write in writes.items()
            if _took_effect(write, reads)
        ]
    )


def _took_effect(write: Operation, reads: dict[Value, list[Operation]]) -> bool:
    """True if `write` certainly took effect."""
    return write.outcome != UNKNOWN or write.value in reads


def _make_zone(value: Value, write: Operation, reads: list[Operation]) -> Zone:
    cluster = [write, *reads]
    return Zone(
        value,
        min(cluster, key=lambda operation: operation.ends_us),
        max(cluster, key=lambda operation: operation.invoked_us),
    )


def _check_linearizable(zones: list[Zone]) -> RegisterVerdict:
    """Check that no two forward zones overlap, and that no backward zone lies within a forward one."""
    forward = sorted((zone for zone in zones if zone.is_forward), key=lambda zone: (zone.completed_us, zone.invoked_us))
    for before, after in pairwise(forward):
        # If no neighbours overlap, each zone ends before the next begins, so no others overlap either.
        if after.completed_us < before.invoked_us:
            return _conflict_verdict(before, after, "must be there at one time")
    begins = [zone.completed_us for zone in forward]
    for zone in zones:
        if zone.is_forward:
            continue
        index = bisect_left(begins, zone.invoked_us) - 1
        if index >= 0 and zone.completed_us < forward[index].invoked_us:
            return _conflict_verdict(zone, forward[index], "must come and go while the other is there")
    return RegisterVerdict(LINEARIZABLE)


def _conflict_verdict(one: Zone, other: Zone, text: str) -> RegisterVerdict:
    offenders = dict.fromkeys((one.earliest, one.latest, other.earliest, other.latest))
    return _violation_verdict(f"{one.value!r} {text}: {one.text()}; {other.text()}", *offenders)


def _violation_verdict(explanation: str, *offenders: Operation) -> RegisterVerdict:
    return RegisterVerdict(NOT_LINEARIZABLE, explanation, offenders)


def _describe_operations(operations: Sequence[Operation]) -> str:
    return "; ".join(operation.text() for operation in operations)
