"""Checks a register with compare-and-set for linearizability (Wing and Gong, JPDC 1993; memoization: Lowe, CCPE 2017).

The search is depth-first: it applies an operation that may come next, continues with the rest, and backtracks if
nothing fits. The problem is NP-complete (Gibbons and Korach, 1997), so three rules prune it:

- *Memoization.* A state is the set of finished operations and the register's value. No state is visited twice.
- *Operations without effect come first.* A matching read, or a correctly failed compare-and-set, is applied
  immediately, because no other operation can notice it. (A write of the current value is different: it could change the
  value later.)
- *Unobserved operations are optional.* An operation with an unknown outcome is tried only if some result may depend on
  its value (see `_ObservedValues`).

The number of visited states is bounded. At the bound, the verdict is "unknown", which never counts as a pass.

A violation is explained by the end of the longest valid order: the register's value there, and the operations that did
not fit.

Rejected: recursion, which overflows on long histories, and evicting memo entries, which the bound makes needless.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from quorate_testing.sim.base.history import OK, UNKNOWN
from quorate_testing.sim.registers.history import (
    ADD,
    ANYTHING,
    CAS,
    LINEARIZABLE,
    NEVER_US,
    NOT_LINEARIZABLE,
    READ,
    SOMETHING,
    UNDECIDED,
    WRITE,
    Expected,
    Operation,
    RegisterVerdict,
    Value,
    constraining_operations,
)

STATES_MAX: Final = 100_000
OFFENDERS_SHOWN_MAX: Final = 6
INCREMENTS_MAX: Final = 8
"""With more increments of unknown outcome than this, every value counts as observed."""


def search(operations: Sequence[Operation], states_max: int = STATES_MAX) -> RegisterVerdict:
    """Check reads, writes, compare-and-sets and increments for linearizability, in at most `states_max` states. Raises
    `ValueError` as `history.constraining_operations` does."""
    said = constraining_operations(operations)
    noticed = _ObservedValues(said)
    # Keep all increments: whether one leads to an observed value depends on the value that it starts from.
    kept = [one for one in said if one.outcome != UNKNOWN or one.kind == ADD or noticed.may_be_observed(one.value)]
    return _Search(kept, noticed, states_max).run()


class _ObservedValues:
    """The values that a result may depend on: those that were read or expected, and those that increments of unknown
    outcome can turn into one of them."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        expected = {one.expected: True for one in operations if one.kind == CAS}
        self._all_are_observed = any(one.kind == CAS and one.outcome == OK and not one.swapped for one in operations)
        """True if every value counts as observed, because a failed compare-and-set may depend on any value."""
        self._any_value_is_expected = SOMETHING in expected
        self._values: dict[Value, bool] = {one.value: True for one in operations if one.kind == READ}
        self._values.update(expected)
        added = [one.value for one in operations if one.kind == ADD]
        for amount in added if len(added) <= INCREMENTS_MAX else ():
            assert isinstance(amount, int), "numbers are added"
            for value in list(self._values):
                if isinstance(value, int):
                    self._values[value - amount or None] = True
        self._all_are_observed |= len(added) > INCREMENTS_MAX

    def may_be_observed(self, value: Value) -> bool:
        return self._all_are_observed or value in self._values or (self._any_value_is_expected and value is not None)


class _Search:
    def __init__(self, operations: list[Operation], noticed: _ObservedValues, states_max: int) -> None:
        self._operations = sorted(operations, key=lambda operation: operation.invoked_us)
        self._observed_values = noticed
        self._states_max = states_max
        self._required_mask = sum(1 << index for index, found in enumerate(self._operations) if found.outcome == OK)
        """A bitmask of the operations that succeeded, which every linearization must include."""
        self._visited_states: set[tuple[int, Value]] = set()
        self._longest_order_length = -1
        self._longest_state: tuple[int, Value] = (0, None)
        """The state at the end of the longest valid order so far."""

    def run(self) -> RegisterVerdict:
        done, value = self._apply_reads(0, None)
        paths: list[Iterator[tuple[int, Value]]] = []
        while done & self._required_mask != self._required_mask:
            if (done, value) not in self._visited_states:
                if len(self._visited_states) >= self._states_max:
                    text = f"undecided after {self._states_max} states of {len(self._operations)} operations"
                    return RegisterVerdict(UNDECIDED, text, (), len(self._visited_states))
                self._visited_states.add((done, value))
                self._record_longest(done, value)
                paths.append(self._next_states(done, value))
            step = None
            while paths and (step := next(paths[-1], None)) is None:
                paths.pop()
            if step is None:
                return self._violation_verdict()
            done, value = step
        return RegisterVerdict(LINEARIZABLE, states=len(self._visited_states))

    def _candidates(self, done: int) -> list[int]:
        """Return the operations that may come next, because no remaining operation completed before they were
        invoked."""
        found: list[int] = []
        least_us: int | None = None
        first = (~done & (done + 1)).bit_length() - 1
        for index in range(first, len(self._operations)):
            operation = self._operations[index]
            if least_us is not None and operation.invoked_us > least_us:
                break
            if not done >> index & 1 and not self._is_too_late(operation, done):
                found.append(index)
                # An operation with an unknown outcome may never happen, so nothing waits for it.
                if operation.outcome == OK and (least_us is None or operation.ends_us < least_us):
                    least_us = operation.ends_us
        if least_us is None:
            return found
        return [index for index in found if self._operations[index].invoked_us <= least_us]

    def _is_too_late(self, operation: Operation, done: int) -> bool:
        """True if an operation with an unknown outcome had to take effect before one that is already `done`."""
        if operation.outcome == OK or not done:
            return False
        return operation.ends_us < self._operations[done.bit_length() - 1].invoked_us

    def _apply_reads(self, done: int, value: Value) -> tuple[int, Value]:
        """Return `done` plus all operations that may come next, fit `value`, and do not change it."""
        while True:
            before = done
            candidates = [(index, self._operations[index]) for index in self._candidates(done)]
            # An operation with an unknown outcome and a deadline may have to come first. So leave the reads that began
            # after its deadline to the main search.
            least_us = min((one.ends_us for _, one in candidates if one.outcome == UNKNOWN), default=NEVER_US)
            for index, operation in candidates:
                quiet = operation.kind != WRITE and not isinstance(operation.expected, Expected)
                quiet = quiet and _fits(operation, value) and _value_after(operation, value) == value
                if quiet and operation.outcome == OK and operation.invoked_us <= least_us:
                    done |= 1 << index
            if done == before:
                return done, value

    def _next_states(self, done: int, value: Value) -> Iterator[tuple[int, Value]]:
        """Yield the states that the possible next operations lead to."""
        for index in self._candidates(done):
            operation = self._operations[index]
            if _fits(operation, value):
                after = _value_after(operation, value)
                if operation.outcome == OK or self._observed_values.may_be_observed(after):
                    yield self._apply_reads(done | 1 << index, after)

    def _record_longest(self, done: int, value: Value) -> None:
        length = (done & self._required_mask).bit_count()
        if length > self._longest_order_length:
            self._longest_order_length, self._longest_state = length, (done, value)

    def _violation_verdict(self) -> RegisterVerdict:
        done, value = self._longest_state
        stuck = [self._operations[index] for index in self._candidates(done)]
        stuck = [operation for operation in stuck if operation.outcome == OK] or stuck
        text = (
            f"after {self._longest_order_length} of {self._required_mask.bit_count()} operations the register holds "
            f"{value!r}, and no order"
        )
        text += " goes on from there or from elsewhere; next might come: "
        text += "; ".join(operation.text() for operation in stuck[:OFFENDERS_SHOWN_MAX])
        return RegisterVerdict(NOT_LINEARIZABLE, text, tuple(stuck), len(self._visited_states))


def _fits(operation: Operation, value: Value) -> bool:
    """True if `operation` can have its recorded result while the register holds `value`."""
    if operation.kind == READ:
        return operation.value == value
    if operation.kind == CAS:
        expected = operation.expected
        if isinstance(expected, Expected):
            return (expected is ANYTHING or value is not None) == operation.swapped
        return (expected == value) == operation.swapped
    return True


def _value_after(operation: Operation, value: Value) -> Value:
    """Return the register's value after `operation`, which must fit `value`."""
    if operation.kind == ADD:
        assert isinstance(operation.value, int) and (value is None or isinstance(value, int)), "numbers are added"
        return operation.value + (value or 0) or None
    changes = operation.kind == WRITE or (operation.kind == CAS and operation.swapped)
    return operation.value if changes else value
