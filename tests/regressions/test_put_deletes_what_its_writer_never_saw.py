"""The context of a put covered siblings that its writer had not seen.

Two devices had read the same cart, and each wrote. The next put of one of them, with the context of its own put, then
deleted the other's value silently. The context that a put returns now covers what its writer has seen and its own
value.
"""

from __future__ import annotations

import pytest

from quorate.core.causality.context import decode_context, encode_context
from quorate.core.record import decode_record
from quorate.core.store import GetResult, PutResult
from tests.unit.small_cluster import SmallCluster


@pytest.mark.parametrize("laptop", [1, 2])
def test_a_writer_that_goes_on_from_its_own_put_keeps_what_it_was_not_shown(laptop: int) -> None:
    cluster = SmallCluster()
    seen = cluster.put(1, b"cart", b"empty")
    assert isinstance(seen, PutResult)
    assert isinstance(cluster.put(1, b"cart", b"milk", seen.context), PutResult)
    mine = cluster.put(laptop, b"cart", b"eggs", seen.context)
    assert isinstance(mine, PutResult) and mine.siblings == 2
    assert isinstance(cluster.put(laptop, b"cart", b"eggs, tea", mine.context), PutResult)
    assert cluster.values(3, b"cart", r=3) == [b"eggs, tea", b"milk"]


def test_writers_side_by_side_for_ever_leave_a_record_that_does_not_grow() -> None:
    """Each goes on from its own last put; tokens travel as clients send them."""
    cluster = SmallCluster()
    first = cluster.put(1, b"k", b"begin")
    assert isinstance(first, PutResult)
    contexts = [first.context] * 3
    for turn in range(60):
        for writer in range(3):
            result = cluster.put(1 + turn % 3, b"k", b"%d-%d" % (writer, turn), contexts[writer])
            assert isinstance(result, PutResult) and result.siblings <= 3
            contexts[writer] = decode_context(encode_context(result.context))
    assert cluster.values(2, b"k", r=3) == [b"%d-59" % writer for writer in range(3)]
    record = decode_record(cluster.bodies(b"k")[0] or b"")
    assert len(record.clock) <= 3 * 3, "an actor for each writer and coordinator"
    read = cluster.get(1, b"k")
    assert isinstance(read, GetResult)
    assert isinstance(cluster.put(1, b"k", b"merged", read.context), PutResult)
    assert cluster.values(2, b"k", r=3) == [b"merged"]
