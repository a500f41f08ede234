"""A write with a context removed an acknowledged value that its writer had never seen.

Two puts without a context raced. One replaced the first round of the other, which then continued as a new event. A
context from between the rounds covered the replaced event, and therefore the new one too.
"""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from quorate.core import seen
from quorate.core.causality.context import decode_context, encode_context
from quorate.core.causality.dotted_version_vectors import client_context, without_unseen_rounds
from quorate.core.cells import COUNTER
from quorate.core.keyspace import storage_key
from quorate.core.limits import CONTEXT_ENTRIES_MAX, ENDED_MAX
from quorate.core.messages import Contested, Write
from quorate.core.ranges import COUNT_MAX
from quorate.core.record import Context, Record, Sibling
from quorate.core.record_types import Mark
from quorate.core.store import GetResult, KeysRequest, PutRequest, PutResult, written_context
from quorate.node.serving.get_operation import result_of
from tests.regressions.held_messages import HoldingCluster


def _race(source: str) -> tuple[HoldingCluster, Context]:
    """Also returns the context of a client that has seen only `fast`. Since then, `slow` has replaced that."""
    cluster = HoldingCluster(3)
    cluster.put(1, b"k", b"before", w=3)
    answers: list[Any] = []
    cluster.holds = lambda sender, target, message: isinstance(message, (Write, Contested))
    for node, value in ((2, b"slow"), (1, b"fast")):
        cluster.nodes[node].put(PutRequest(b"b", b"k", value), answers.append)
        cluster.world.run(2)
    cluster.held = [envelope for envelope in cluster.held if envelope[1] != 3]
    cluster.holds = lambda sender, target, message: False
    cluster.release()
    cluster.holds = lambda sender, target, message: target == 2 and isinstance(message, (Write, Contested))
    cluster.world.run(10)
    (fast,) = answers
    read = cluster.get(3, b"k")
    assert isinstance(read, GetResult) and [sibling.value for sibling in read.siblings] == [b"fast"]
    page = cluster.call(lambda reply: cluster.nodes[1].keys(KeysRequest(b"b", values=True), reply))
    context = {"put": fast.context, "get": read.context, "range": page.results[0].context}[source]
    cluster.holds = lambda sender, target, message: False
    cluster.release(lambda envelope: isinstance(envelope[2], Contested))
    cluster.world.run(10)
    cluster.release()
    cluster.world.run(100)
    assert isinstance(answers[1], PutResult) and cluster.values(3, b"k", r=3) == [b"slow"]
    return cluster, decode_context(encode_context(context))


@pytest.mark.parametrize("source", ["get", "put", "range"])
@pytest.mark.parametrize("node", [1, 2])
def test_a_write_leaves_a_value_that_was_replaced_when_its_writer_read(source: str, node: int) -> None:
    cluster, context = _race(source)
    assert isinstance(cluster.delete(node, b"k", context), PutResult)
    assert cluster.values(3, b"k", r=3) == [b"slow"]
    for value in (b"new", b"newer"):
        written = cluster.put(node, b"k", value, context)
        assert isinstance(written, PutResult)
        assert cluster.values(3, b"k", r=3) == [value, b"slow"]
        context = written.context


def test_the_context_of_a_retry_leaves_it_too() -> None:
    cluster, context = _race("get")
    cluster.put(1, b"k", b"new", context, operation=7)
    again = cluster.put(1, b"k", b"new", context, operation=7, repeated=True)
    assert isinstance(again, PutResult)
    cluster.delete(1, b"k", again.context)
    assert cluster.values(3, b"k", r=3) == [b"slow"]


def test_the_move_of_a_counter_removes_second_rounds_only_of_the_strings_that_it_has_read() -> None:
    read = client_context(Record({1: 1, 2: 1, 3: 1}, [Sibling(1, 1, 10, b"5")]), 0)
    versions = seen.decode(seen.of_string(replace(read, marks=(Mark(COUNTER, 3, 1, 1, 11, 1, False),)), []))
    assert [seen.includes(versions, Sibling(actor, 2, 20, b"5")) for actor in (1, 2)] == [True, False]


def test_the_largest_context_with_siblings_fits_into_a_token() -> None:
    clock = {COUNT_MAX - number: COUNT_MAX for number in range(CONTEXT_ENTRIES_MAX)}
    ended = tuple(COUNT_MAX - number for number in range(ENDED_MAX))
    context = Context(clock, COUNT_MAX, COUNT_MAX, ended, shown=tuple(clock)[1:])
    assert decode_context(encode_context(context)) == replace(context, shown=())


def test_the_tokens_of_a_register_stay_as_clients_have_them() -> None:
    record = Record({1: 1, 2: 1}, [Sibling(1, 1, 10, b"5")])
    assert result_of(record, storage_key(0, b"b", b"k"), 0, True).context.shown is None


def test_the_context_of_a_write_of_cells_names_only_the_siblings_that_it_has_seen() -> None:
    record = Record({1: 1, 2: 1}, [Sibling(1, 1, 10, b"5")])
    second_round = Record({1: 1, 2: 2}, [Sibling(2, 2, 20, b"slow")])
    assert without_unseen_rounds(second_round, written_context(record, 0)).clock == {1: 1}
