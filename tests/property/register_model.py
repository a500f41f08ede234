"""A brute-force linearizability checker, and an atomic register that generates valid histories."""

import random
from collections.abc import Sequence
from itertools import combinations, permutations

from quorate_testing.sim.base.history import OK, UNKNOWN
from quorate_testing.sim.registers.history import CAS, READ, WRITE, Kind, Operation, Value, constraining_operations


def is_linearizable_by_definition(operations: Sequence[Operation]) -> bool:
    """Check the definition: there is an order of all successful operations and some unknown ones that respects real
    time, and in which every answer is that of a register."""
    said = constraining_operations(operations)
    must = [operation for operation in said if operation.outcome == OK]
    may = [operation for operation in said if operation.outcome == UNKNOWN]
    chosen = (must + list(some) for count in range(len(may) + 1) for some in combinations(may, count))
    return any(_is_legal_order(order) for some in chosen for order in permutations(some))


def _is_legal_order(order: Sequence[Operation]) -> bool:
    value: Value = None
    for index, operation in enumerate(order):
        if any(later.ends_us < operation.invoked_us for later in order[index + 1 :]):
            return False
        if operation.kind == READ and operation.value != value:
            return False
        if operation.kind == CAS and (operation.expected == value) != operation.swapped:
            return operation.outcome == UNKNOWN and _is_legal_order([*order[:index], *order[index + 1 :]])
        if operation.kind == WRITE or (operation.kind == CAS and operation.swapped):
            value = operation.value
    return True


def atomic_history(
    rng: random.Random, length: int, *, kinds: Sequence[Kind] = (READ, WRITE), spread_us: int = 20, values: int = 0
) -> list[Operation]:
    """Generate the history that clients of an atomic register see. Each operation takes effect at a distinct moment
    between its invocation and its completion. Some outcomes stay unknown, whether or not they took effect.

    `values` is the number of different values to write. With 0, each write has its own value.
    """
    value: Value = None
    operations = []
    for number in range(1, length + 1):
        moment_us = 10 * number
        kind = rng.choice(kinds)
        invoked_us = moment_us - rng.randint(0, spread_us)
        completed_us: int | None = moment_us + rng.randint(0, spread_us)
        written = rng.randint(1, values) if values else number
        expected = value if rng.random() < 0.7 else rng.randint(1, max(1, values, number - 1))
        unknown = kind != READ and rng.random() < 0.2
        if unknown and rng.random() < 0.7:
            completed_us = None
        happens = not unknown or rng.random() < 0.5
        swapped = expected == value
        if kind == READ:
            operations.append(Operation(READ, value, invoked_us, completed_us))
            continue
        operations.append(
            Operation(
                kind,
                written,
                invoked_us,
                completed_us,
                UNKNOWN if unknown else OK,
                expected if kind == CAS else None,
                swapped=kind == WRITE or swapped or unknown,
            )
        )
        if happens and (kind == WRITE or swapped):
            value = written
    rng.shuffle(operations)
    return operations
