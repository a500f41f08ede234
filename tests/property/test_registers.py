"""The linearizability checkers agree with the definition on small histories, and with each other on long ones."""

import random

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from quorate_testing.sim.base.history import OK, UNKNOWN, Outcome
from quorate_testing.sim.registers.history import (
    CAS,
    LINEARIZABLE,
    NOT_LINEARIZABLE,
    READ,
    UNDECIDED,
    WRITE,
    Kind,
    Operation,
    RegisterVerdict,
    Value,
)
from quorate_testing.sim.registers.search import search
from quorate_testing.sim.registers.zones import check_zones
from tests.property.register_model import atomic_history, is_linearizable_by_definition
from tests.support.project.sampling import examples

DISTINCT_TIMES = 8
"""Few distinct times, so that many operations overlap."""


@st.composite
def operations(draw: st.DrawFn, kinds: tuple[Kind, ...], value: int) -> Operation:
    """An arbitrary operation on the values None and 1 to 3. A write stores `value`, unless that is 0."""
    kind = draw(st.sampled_from(kinds))
    invoked_us = draw(st.integers(0, DISTINCT_TIMES))
    length_us = draw(st.integers(0, DISTINCT_TIMES // 2))
    outcome: Outcome = OK if kind == READ else draw(st.sampled_from((OK, OK, OK, UNKNOWN)))
    ends: int | None = invoked_us + length_us
    if outcome == UNKNOWN and draw(st.booleans()):
        ends = None
    any_value = st.sampled_from((None, 1, 2, 3))
    if kind == READ:
        return Operation(READ, draw(any_value), invoked_us, ends)
    written: Value = value or draw(st.sampled_from((1, 2, 3)))
    if kind == WRITE:
        return Operation(WRITE, written, invoked_us, ends, outcome)
    if not value:
        written = draw(any_value)
    swapped = outcome == UNKNOWN or draw(st.sampled_from((True, True, False)))
    return Operation(CAS, written, invoked_us, ends, outcome, draw(any_value), swapped)


@st.composite
def register_histories(draw: st.DrawFn) -> list[Operation]:
    """Draw a history of reads and writes in which each write has a unique value."""
    writes = [draw(operations((WRITE,), value)) for value in range(1, draw(st.integers(1, 3)) + 1)]
    reads = draw(st.lists(operations((READ,), 0), max_size=4))
    return writes + reads


histories = st.lists(operations((READ, WRITE, CAS, CAS), 0), max_size=6)


def verdict(linearizable: bool) -> str:
    return LINEARIZABLE if linearizable else NOT_LINEARIZABLE


def has_explanation(judgement: RegisterVerdict) -> bool:
    """Return False if the verdict is "not linearizable" but lacks an explanation or the offending operations."""
    return judgement.verdict != NOT_LINEARIZABLE or bool(judgement.explanation and judgement.offenders)


@examples(100)
@given(register_histories())
def test_both_linearizability_checkers_agree_with_the_definition_for_unique_values(history: list[Operation]) -> None:
    expected = verdict(is_linearizable_by_definition(history))
    for judgement in (check_zones(history), search(history)):
        assert judgement.verdict == expected
        assert has_explanation(judgement)


@examples(100)
@given(histories)
def test_the_linearizability_search_agrees_with_the_definition(history: list[Operation]) -> None:
    judgement = search(history)
    assert judgement.verdict == verdict(is_linearizable_by_definition(history))
    assert has_explanation(judgement)


@examples(100)
@given(st.integers(0, 1 << 32), st.integers(3, 6), st.sampled_from((5, 15, 30)), st.booleans())
def test_the_search_agrees_with_the_definition_on_nearly_linearizable_histories(
    seed: int, length: int, spread_us: int, wrong: bool
) -> None:
    """Random operations are rarely linearizable, so these histories were valid before one operation was changed."""
    rng = random.Random(seed)
    history = atomic_history(rng, length, kinds=(READ, WRITE, WRITE, CAS), spread_us=spread_us, values=2)
    if wrong:
        index = rng.randrange(length)
        history[index] = msgspec.structs.replace(history[index], value=rng.randint(1, 2))
    assert search(history).verdict == verdict(is_linearizable_by_definition(history))


@examples(50)
@given(register_histories())
def test_the_zone_checkers_evidence_is_enough_to_show_the_violation(
    history: list[Operation],
) -> None:
    """The explanation must be sufficient without the rest of the history."""
    judgement = check_zones(history)
    if judgement.verdict == NOT_LINEARIZABLE:
        shown = [operation for operation in judgement.offenders if operation in history]
        named = {operation.value for operation in shown}
        writes = [one for one in history if one.kind == WRITE and one.value in named]
        assert not is_linearizable_by_definition(list(dict.fromkeys([*shown, *writes])))


@examples(30)
@given(st.integers(0, 1 << 32), st.integers(1, 60), st.integers(0, 60))
def test_histories_of_an_atomic_register_are_linearizable(seed: int, length: int, spread_us: int) -> None:
    history = atomic_history(random.Random(seed), length, spread_us=spread_us)
    assert check_zones(history).verdict == LINEARIZABLE
    history = atomic_history(random.Random(seed), length, spread_us=spread_us, kinds=(READ, WRITE, CAS), values=4)
    assert search(history).verdict in {LINEARIZABLE, UNDECIDED}


@examples(30)
@given(st.integers(0, 1 << 32), st.integers(0, 40))
def test_both_linearizability_checkers_agree_on_long_histories_with_one_wrong_answer(seed: int, spread_us: int) -> None:
    rng = random.Random(seed)
    history = atomic_history(rng, 30, spread_us=spread_us)
    reads = [index for index, operation in enumerate(history) if operation.kind == READ]
    if reads:
        wrong = rng.choice(reads)
        old = history[wrong]
        history[wrong] = Operation(READ, rng.choice([None, *range(1, 31)]), old.invoked_us, old.completed_us)
    found = search(history).verdict
    assert found in {check_zones(history).verdict, UNDECIDED}
