"""The operations on one register as their clients saw them, and the verdict on their history.

A history is linearizable if each operation can take effect at one moment between its invocation and its completion, so
that the results match those of a sequential register. An operation precedes another if it completed before the other
was invoked. At equal times they overlap.

An operation's outcome is one of these:
- ok: It took effect between `invoked_us` and `completed_us`.
- failed: It had no effect, so its value must never be seen.
- unknown: It took effect once after `invoked_us`, or never. A `completed_us` sets the latest possible time.

The register starts as None, and only a compare-and-set can write None. A delete is a compare-and-set that expects
`ANYTHING`.
"""

from collections.abc import Hashable, Sequence
from enum import Enum
from typing import Final, Literal

import msgspec

from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN, Outcome

Kind = Literal["read", "write", "cas", "add"]
READ: Final = "read"
WRITE: Final = "write"
CAS: Final = "cas"
ADD: Final = "add"
"""An increment with an unknown result. An increment with a known result is modelled as a compare-and-set."""


class Expected(Enum):
    """The expectations of a compare-and-set that match more than one value."""

    ANYTHING = "anything"
    """Matches every value, including None."""
    SOMETHING = "something"


ANYTHING: Final = Expected.ANYTHING
SOMETHING: Final = Expected.SOMETHING

Value = Hashable
"""Any comparable value. A register starts as None."""

NEVER_US: Final = 1 << 62
"""The completion time of an operation with an unknown outcome and no time bound."""


class Operation(msgspec.Struct, frozen=True):
    """One operation on a register. Times are µs on one clock."""

    kind: Kind
    value: Value
    """The value that was read, written, or to be added."""
    invoked_us: int
    completed_us: int | None = None
    """None only if the operation failed, or has an unknown outcome and may still take effect."""
    outcome: Outcome = OK
    expected: Value = None
    """For a compare-and-set, the value or `Expected` that the register must hold."""
    swapped: bool = True
    """For a completed compare-and-set, true if it found the expected value."""
    name: str = ""
    """Identifies the client in messages."""

    @property
    def ends_us(self) -> int:
        """Return the latest time at which the operation can have taken effect."""
        return NEVER_US if self.completed_us is None else self.completed_us

    def text(self) -> str:
        """Describe the operation in one line."""
        what = f"cas({self.expected!r} → {self.value!r})" if self.kind == CAS else f"{self.kind}({self.value!r})"
        if self.kind == CAS and self.outcome == OK and not self.swapped:
            what += " that found something else"
        ends = "open" if self.completed_us is None else f"{self.completed_us}"
        unsure = "" if self.outcome == OK else f", {self.outcome}"
        return f"{f'{self.name}: ' if self.name else ''}{what} from {self.invoked_us} to {ends} µs{unsure}"


Verdict = Literal["linearizable", "not linearizable", "unknown"]
LINEARIZABLE: Final = "linearizable"
NOT_LINEARIZABLE: Final = "not linearizable"
UNDECIDED: Final = "unknown"
"""The checker reached its bound, or does not support this history. This never counts as a pass."""


class RegisterVerdict(msgspec.Struct, frozen=True):
    """The verdict on one register."""

    verdict: Verdict
    explanation: str = ""
    """Why the history is not linearizable, or why it is undecided."""
    offenders: tuple[Operation, ...] = ()
    """The operations that contradict each other."""
    states: int = 0
    """How many states a search has visited."""


def constraining_operations(operations: Sequence[Operation]) -> list[Operation]:
    """Return the operations that constrain the history: all but failed ones, and reads without a result.

    Raises `ValueError` for an impossible operation: one that completes before it is invoked, an ok one without a
    completion, a write of None, or a compare-and-set with a known result and an unknown outcome.
    """
    kept = []
    for operation in operations:
        if operation.ends_us < operation.invoked_us:
            raise ValueError(f"an operation completes before it is invoked: {operation.text()}")
        if operation.outcome == OK and operation.completed_us is None:
            raise ValueError(
                f"an operation is marked ok but has no completion time: {operation.text()}; mark it as unknown"
            )
        if operation.kind == WRITE and operation.value is None:
            raise ValueError(f"None cannot be written, because it is the initial value: {operation.text()}")
        if operation.outcome == UNKNOWN and not operation.swapped:
            raise ValueError(
                f"a compare-and-set is known to have failed, but is marked unknown: {operation.text()}; mark it as ok"
            )
        if operation.outcome != FAILED and not (operation.kind == READ and operation.outcome == UNKNOWN):
            kept.append(operation)
    return kept
