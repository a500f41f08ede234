"""The edits between two encoded records turn the first into the second, whatever changed."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from quorate.base.errors import PeerError
from quorate.dynamo.versions.record import encode_record
from quorate.dynamo.versions.record_types import Record
from quorate.storage.element_types import Element
from quorate.values.crdt.edits import apply_edits, edits_between
from quorate.values.crdt.messages import EDITS_MAX
from quorate.values.elements.elements import SET
from tests.support.project.sampling import examples

ACTOR = 1 << 48


def collection(members: int, without: int = -1) -> bytes:
    elements = [Element(SET + b"member%07d" % one, ACTOR, 1 + one, 5 << 16) for one in range(members) if one != without]
    return encode_record(Record({ACTOR: 1 + members}, [], tuple(elements)))


@examples(30)
@given(
    st.lists(st.integers(0, 999), max_size=30),
    st.lists(st.tuples(st.integers(0, 999), st.binary(max_size=3)), max_size=30),
)
@example([], [])
@example([999], [(999, b"")])
def test_computed_edits_turn_the_first_record_into_the_second(
    removed: list[int], replaced: list[tuple[int, bytes]]
) -> None:
    rows = [b"row %04d with some text that is not alike %d;" % (row, row * row) for row in range(1_000)]
    before = b"".join(rows)
    for row, text in replaced:
        rows[row] = text * 9
    after = b"".join(row for number, row in enumerate(rows) if number not in removed)
    edits = edits_between(before, after)
    assert edits or before == after, "a few changes of many rows are worth sending alone"
    assert apply_edits(before, edits) == after


@examples(30)
@given(st.binary(max_size=400), st.binary(max_size=400))
def test_edits_computed_between_arbitrary_records_reproduce_the_target_record(before: bytes, after: bytes) -> None:
    edits = edits_between(before, after)
    assert not edits or apply_edits(before, edits) == after


@pytest.mark.parametrize("without", [0, 1, 7_000, 9_999])
def test_the_edits_for_one_added_or_removed_member_of_a_large_set_are_small(without: int) -> None:
    whole, less = collection(10_000), collection(10_000, without)
    for before, after in ((whole, less), (less, whole)):
        edits = edits_between(before, after)
        assert apply_edits(before, edits) == after
        assert sum(len(replacement) for _, _, replacement in edits) < 200


def test_the_number_of_edits_never_exceeds_the_limit_of_one_message() -> None:
    rows = [b"row %05d is %d long;" % (row, row * row * row) for row in range(9_000)]
    before = b"".join(rows)
    after = b"".join(row.upper() if number % 30 == 0 else row for number, row in enumerate(rows))
    edits = edits_between(before, after)
    assert len(edits) in (0, EDITS_MAX)
    assert not edits or apply_edits(before, edits) == after


@pytest.mark.parametrize("edits", [((3, 2, b""),), ((0, 9, b""),), ((2, 3, b""), (1, 4, b""))])
def test_edits_that_are_out_of_order_are_refused(edits: tuple[tuple[int, int, bytes], ...]) -> None:
    with pytest.raises(PeerError, match="out of order"):
        apply_edits(b"before", edits)
