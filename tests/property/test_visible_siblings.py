"""Readers always see at least one sibling, and miss only those that were retried or replaced."""

from hypothesis import given
from hypothesis import strategies as st

from quorate.dynamo.versions.record import TOMBSTONE, VALUE, Record, Sibling
from quorate.values.versions.algebra import live_siblings
from quorate.values.versions.attempts import representatives
from tests.support.project.sampling import examples

operations = st.integers(0, 5)
events = st.tuples(operations, st.sets(st.integers(1, 5), max_size=3), st.integers(1, 9), st.booleans())


def siblings_of(drawn: list[tuple[int, set[int], int, bool]]) -> list[Sibling]:
    return [
        Sibling(place + 1, 1, time, b"", "", TOMBSTONE if delete else VALUE, 0, operation, tuple(sorted(ended)))
        for place, (operation, ended, time, delete) in enumerate(drawn)
    ]


@examples(30)
@given(st.lists(events, min_size=1, max_size=6))
def test_at_least_one_sibling_is_always_visible(drawn: list[tuple[int, set[int], int, bool]]) -> None:
    siblings = siblings_of(drawn)
    found = representatives(siblings)
    own = [one for one, other in zip(siblings, found, strict=True) if one is other]
    assert own and all(any(other is one for one in own) for other in found)


@examples(30)
@given(st.lists(events, min_size=1, max_size=6))
def test_a_sibling_is_hidden_only_if_it_was_replaced_or_another_attempt_of_its_write_exists(
    drawn: list[tuple[int, set[int], int, bool]],
) -> None:
    siblings = siblings_of(drawn)
    shown = live_siblings(Record({}, siblings), 0)
    for sibling in siblings:
        if sibling.kind == TOMBSTONE or sibling in shown:
            continue
        twins = [one for one in siblings if one is not sibling and one.operation == sibling.operation != 0]
        enders = [one for one in siblings if sibling.operation in one.ended and one.operation != sibling.operation]
        assert twins or enders, "a value is left out only for another attempt at it, or for what has replaced it"
