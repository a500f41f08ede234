"""The zone algorithm accepts known linearizable histories, and rejects and explains the others."""

import pytest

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
)
from quorate_testing.sim.registers.zones import check_zones
from tests.tools.register_histories import LINEARIZABLE_HISTORIES, NONLINEARIZABLE_HISTORIES, read, write


@pytest.mark.parametrize("history", LINEARIZABLE_HISTORIES.values(), ids=LINEARIZABLE_HISTORIES)
def test_the_zone_checker_accepts_a_linearizable_history(history: list[Operation]) -> None:
    assert check_zones(history) == RegisterVerdict(LINEARIZABLE)
    assert check_zones(history[::-1]) == RegisterVerdict(LINEARIZABLE), "however it is listed"


@pytest.mark.parametrize("history", NONLINEARIZABLE_HISTORIES.values(), ids=NONLINEARIZABLE_HISTORIES)
def test_the_zone_checker_rejects_a_non_linearizable_history_and_names_the_offenders(history: list[Operation]) -> None:
    judgement = check_zones(history)
    assert judgement.verdict == NOT_LINEARIZABLE
    assert all(repr(operation.value) in judgement.explanation for operation in judgement.offenders)
    assert len(judgement.offenders) >= 1
    assert check_zones(history[::-1]).verdict == NOT_LINEARIZABLE


def test_the_zone_checker_explains_a_violation_by_its_two_values_and_their_times() -> None:
    history = [write("old", 0, 1), write("new", 2, 3), read("old", 4, 5)]
    assert check_zones(history).explanation == (
        "'new' must come and go while the other is there: 'new' is in write('new') from 2 to 3 µs;"
        " 'old' is in [write('old') from 0 to 1 µs] and in [read('old') from 4 to 5 µs]"
    )


@pytest.mark.parametrize(
    "odd", [Operation(CAS, 2, 2, 3, expected=1), write(1, 5, 6)], ids=["compare-and-set", "a value written twice"]
)
def test_a_history_that_the_zone_checker_cannot_check_stays_undecided(odd: Operation) -> None:
    judgement = check_zones([write(1, 0, 1), odd])
    assert judgement.verdict == UNDECIDED
    assert odd in judgement.offenders


@pytest.mark.parametrize(
    "odd",
    [
        Operation(WRITE, 1, 5, 4),
        Operation(READ, 1, 5),
        Operation(WRITE, None, 5, 6),
        Operation(CAS, 1, 5, 6, UNKNOWN, swapped=False),
    ],
)
def test_the_zone_checker_refuses_an_impossible_operation(odd: Operation) -> None:
    with pytest.raises(ValueError, match="µs"):
        check_zones([odd])


def test_the_zone_checker_finds_one_stale_read_in_a_long_history() -> None:
    """A single stale read among twenty thousand operations."""
    history = []
    for number in range(10_000):
        history += [write(number, 10 * number, 10 * number + 1), read(number, 10 * number + 2, 10 * number + 3)]
    assert check_zones(history).verdict == LINEARIZABLE
    history.append(read(4_999, 50_005, 50_006))
    judgement = check_zones(history)
    assert judgement.verdict == NOT_LINEARIZABLE
    assert {operation.value for operation in judgement.offenders} == {4_999, 5_000}
