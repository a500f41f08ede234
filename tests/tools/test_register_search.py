"""The linearizability search judges known histories with compare-and-set correctly, and respects its bound."""

import pytest

from quorate_testing.sim.base.history import FAILED, UNKNOWN
from quorate_testing.sim.registers.history import (
    ADD,
    ANYTHING,
    CAS,
    LINEARIZABLE,
    NOT_LINEARIZABLE,
    SOMETHING,
    UNDECIDED,
    Operation,
)
from quorate_testing.sim.registers.search import search
from tests.tools.register_histories import LINEARIZABLE_HISTORIES, NONLINEARIZABLE_HISTORIES, read, unknown_write, write


def cas(expected: object, value: object, start: int, end: int) -> Operation:
    return Operation(CAS, value, start, end, expected=expected)


def failed_cas(expected: object, value: object, start: int, end: int) -> Operation:
    """A compare-and-set that found another value."""
    return Operation(CAS, value, start, end, expected=expected, swapped=False)


def unknown_cas(expected: object, value: object, start: int, end: int | None = None) -> Operation:
    return Operation(CAS, value, start, end, UNKNOWN, expected)


def unanswered_increment(amount: int, start: int) -> Operation:
    """An increment that got no answer."""
    return Operation(ADD, amount, start, None, UNKNOWN)


LINEARIZABLE_CAS = {
    "a delete of what is there, and one of nothing": [
        cas(ANYTHING, None, 0, 1),
        write(1, 2, 3),
        cas(ANYTHING, None, 4, 5),
        read(None, 6, 7),
    ],
    "a delete that comes late": [write(1, 0, 1), cas(ANYTHING, None, 2, 20), read(1, 3, 4), read(None, 21, 22)],
    "a delete of nothing, which deletes later": [
        cas(ANYTHING, None, 0, 20),
        write(1, 2, 3),
        read(None, 4, 5),
    ],
    "a write of what only has to exist": [write(1, 0, 1), cas(SOMETHING, 2, 2, 3), read(2, 4, 5)],
    "an unknown write that made it exist": [unknown_write(1, 0), cas(SOMETHING, 2, 2, 3)],
    "two unknown increments of which only the sum is seen": [
        unanswered_increment(2, 0),
        unanswered_increment(3, 0),
        read(5, 9, 10),
    ],
    "an unknown increment that never appears": [
        write(1, 0, 1),
        unanswered_increment(2, 2),
        read(1, 9, 10),
        cas(1, 5, 11, 12),
    ],
    "an unknown increment of an unknown write": [unknown_write(7, 0), unanswered_increment(2, 0), read(9, 9, 10)],
    "a chain": [cas(None, 1, 0, 1), cas(1, 2, 2, 3), cas(2, None, 4, 5), read(None, 6, 7)],
    "a chain that only one order of what overlaps explains": [cas(2, 3, 0, 9), cas(1, 2, 0, 9), cas(None, 1, 0, 9)],
    "one of two wins": [write(1, 0, 1), cas(1, 2, 2, 9), failed_cas(1, 3, 2, 9), read(2, 10, 11)],
    "there and back, and there again": [cas(None, 1, 0, 1), cas(1, None, 2, 3), cas(None, 1, 4, 5)],
    "one that changes nothing": [write(1, 0, 1), cas(1, 1, 2, 3), cas(1, 1, 2, 3), read(1, 4, 5)],
    "an unknown one that appears late": [write(1, 0, 1), unknown_cas(1, 2, 2), read(1, 5, 6), read(2, 90, 91)],
    "an unknown one that never appears": [write(1, 0, 1), unknown_cas(1, 2, 2), cas(1, 3, 90, 91)],
    "an unknown one that only a miss has noticed": [write(1, 0, 1), unknown_write(2, 2), failed_cas(1, 3, 90, 91)],
    "an unknown one that found something else": [write(1, 0, 1), unknown_cas(7, 2, 2), read(1, 5, 6)],
    "an unknown one before what follows its end": [unknown_cas(None, 1, 0, 5), read(1, 9, 10), cas(1, 2, 11, 12)],
    "a write of what is there, which matters later": [
        cas(None, 1, 0, 1),
        unknown_write(3, 2),
        write(1, 2, 20),
        read(3, 4, 5),
        read(1, 21, 22),
    ],
    "what failed never happened": [write(1, 0, 1), Operation(CAS, 2, 2, 3, FAILED, 1), cas(1, 3, 4, 5)],
}

NONLINEARIZABLE_CAS = {
    "a delete that did nothing": [write(1, 0, 1), cas(ANYTHING, None, 2, 3), read(1, 4, 5)],
    "a write of what did not exist": [cas(SOMETHING, 2, 0, 1)],
    "an increment that was counted twice": [write(1, 0, 1), unanswered_increment(2, 2), read(5, 9, 10)],
    "an increment that comes and goes": [write(1, 0, 1), unanswered_increment(2, 2), read(3, 4, 5), read(1, 9, 10)],
    "two from one value": [write(1, 0, 1), cas(1, 2, 2, 9), cas(1, 3, 2, 9)],
    "a lost update": [write(1, 0, 1), cas(1, 2, 2, 3), read(1, 4, 5)],
    "a miss that had no reason": [write(1, 0, 1), failed_cas(1, 2, 2, 3)],
    "a swap of what was gone": [write(1, 0, 1), write(2, 2, 3), cas(1, 3, 4, 5)],
    "a chain in the wrong order": [cas(1, 2, 0, 1), cas(None, 1, 2, 3)],
    "one that failed and is seen": [write(1, 0, 1), Operation(CAS, 2, 2, 3, FAILED, 1), read(2, 4, 5)],
    "an unknown one that appears twice": [
        unknown_cas(None, 1, 0),
        cas(1, 2, 2, 3),
        cas(2, None, 4, 5),
        cas(1, 3, 6, 7),
    ],
    "an unknown one after its end": [
        unknown_cas(None, 1, 0, 5),
        cas(None, 2, 6, 7),
        cas(2, None, 8, 9),
        read(1, 10, 11),
    ],
}


@pytest.mark.parametrize(
    "history",
    [*LINEARIZABLE_HISTORIES.values(), *LINEARIZABLE_CAS.values()],
    ids=[*LINEARIZABLE_HISTORIES, *LINEARIZABLE_CAS],
)
def test_the_search_accepts_a_linearizable_history(history: list[Operation]) -> None:
    assert search(history).verdict == LINEARIZABLE
    assert search(history[::-1]).verdict == LINEARIZABLE


@pytest.mark.parametrize(
    "history",
    [*NONLINEARIZABLE_HISTORIES.values(), *NONLINEARIZABLE_CAS.values()],
    ids=[*NONLINEARIZABLE_HISTORIES, *NONLINEARIZABLE_CAS],
)
def test_the_search_rejects_a_non_linearizable_history_and_shows_where_it_fails(history: list[Operation]) -> None:
    judgement = search(history)
    assert judgement.verdict == NOT_LINEARIZABLE
    assert judgement.offenders
    assert judgement.offenders[0].text() in judgement.explanation
    assert search(history[::-1]).verdict == NOT_LINEARIZABLE


def test_a_failed_search_explains_which_value_the_register_held() -> None:
    judgement = search([write(1, 0, 1), cas(1, 2, 2, 3), read(1, 4, 5)])
    assert "after 2 of 3 operations the register holds 2" in judgement.explanation
    assert judgement.offenders == (read(1, 4, 5),)


def worst_case_history(writers: int) -> list[Operation]:
    """Return overlapping writes and a read of a value that none of them wrote last, which forces a full search."""
    together = [write(number, 0, 1_000) for number in range(1, writers + 1)]
    return [*together, read(1, 2_000, 2_001), read(2, 2_002, 2_003)]


def test_a_search_that_reaches_its_bound_is_undecided() -> None:
    judgement = search(worst_case_history(12), states_max=500)
    assert judgement.verdict == UNDECIDED
    assert judgement.states == 500
    assert "500 states" in judgement.explanation


def test_memoization_visits_each_set_of_operations_once() -> None:
    """Eight overlapping writes have 40,320 orders, but only 8 · 2⁷ pairs of a finished set and its last write."""
    judgement = search(worst_case_history(8))
    assert judgement.verdict == NOT_LINEARIZABLE
    assert 128 < judgement.states <= 8 * 2**7 + 1


def test_reads_add_no_search_states() -> None:
    history = [write(1, 0, 1), *(read(1, 2, 100) for _ in range(200)), write(2, 101, 102)]
    judgement = search(history)
    assert judgement.verdict == LINEARIZABLE
    assert judgement.states <= 3


def test_the_search_handles_a_long_chain_without_recursion() -> None:
    history = [cas(number or None, number + 1, 10 * number, 10 * number + 12) for number in range(3_000)]
    assert search(history).verdict == LINEARIZABLE


def test_unobserved_writes_of_unknown_outcome_add_no_states() -> None:
    history = [unknown_write(number, 0) for number in range(100, 200)]
    history += [write(number, 10 * number, 10 * number + 1) for number in range(1, 50)]
    history += [read(number, 10 * number + 2, 10 * number + 3) for number in range(1, 50)]
    judgement = search(history)
    assert judgement.verdict == LINEARIZABLE
    assert judgement.states < 100
