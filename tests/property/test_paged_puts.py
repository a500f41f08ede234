"""Puts of whole values have the same effect on paged and on unpaged collections."""

from collections.abc import Callable
from functools import cache
from itertools import count
from operator import attrgetter
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.errors import CallerError
from quorate.base.keyspace import key_hash, storage_key
from quorate.base.steps import finished
from quorate.dynamo.store.new_versions import PreparedPut
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Context, Record, decode_record, encode_record
from quorate.dynamo.versions.version_vectors import covers, descends
from quorate.dynamo.write_flags import FLAG_KEEPS_ELEMENTS, FLAG_REPLACES_ALL
from quorate.net.messages import NO_PREVIOUS
from quorate.node.available.plain.paged_puts import PagedPuts
from quorate.replica.new_versions import FirstRound
from quorate.values.collections.conflicts import PagedConflict, conflict_if_paged, report_conflict_in_steps
from quorate.values.collections.partial_records import RecordWrite
from quorate.values.crdt.missed_writes import apply_requests
from quorate.values.crdt.sums import observed_resets_in
from quorate.values.elements.changes import Change
from quorate.values.elements.merge import unseen_elements
from quorate.values.pages import layout
from quorate.values.pages.selections import LongSelection
from quorate.values.plain.results import get_result
from quorate.values.plain.second_round import conflict_report
from quorate.values.requests import PutRequest
from quorate.values.versions.write_rules import WriteRules
from tests.property.paged_records import FANOUT, replicas, writes
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.project.sampling import examples

pytestmark = [pytest.mark.sources, pytest.mark.usefixtures("inline_reset_markers")]
histories = st.lists(st.tuples(replicas, writes), min_size=3, max_size=8)
_key_numbers = count()


@cache
def cluster() -> SmallCluster:
    return SmallCluster(size=3)


class Key:
    """Paged versions of one key. The first writer is the node that coordinates the puts."""

    def __init__(self, history: list[tuple[int, tuple[Change, ...]]], last_write_wins: bool) -> None:
        self.storage, self.last_write_wins = cluster().nodes[1].storage, last_write_wins
        self.key = storage_key(0, b"b", b"k%d" % next(_key_numbers))
        self.actors = [self.storage.epochs.mint(), make_actor(2, 1), make_actor(3, 1)]
        self.versions = [Record({}, [])]
        for writer, changes in history:
            self.versions.append(self.written(self.versions[-1], writer, changes))

    def written(self, record: Record, writer: int, changes: tuple[Change, ...]) -> Record:
        pages, time = self.storage.pages.of(self.key), self.storage.new_versions.time_after(0)
        write = RecordWrite(
            pages, record, changes, (self.actors[writer], time, time >> LOGICAL_BITS), WriteRules(), FANOUT
        )
        apply_requests(write.elements, [changes])
        result = write.result()
        self.storage.pages.commit(pages, result)
        return result

    def plain(self, record: Record) -> Record:
        return layout.unpaged(self.storage.pages.of(self.key), record)

    def context(self, version: int) -> Context:
        return get_result(self.versions[version % len(self.versions)], key_hash(self.key), 0).context

    def put(self, record: Record, request: PutRequest, first: tuple[Record, Context] | None = None) -> Any:
        """Return the result of the put, or its refusal."""
        found = PreviousRecord(record, self.actors[0], NO_PREVIOUS)
        sent = first and FirstRound(encode_record(first[0]), first[1], None)
        while True:
            try:
                return PagedPuts(self.storage).coordinate(self.key, found, request, 0, self.last_write_wins, sent)
            except LongSelection as wanted:
                assert cluster().call(self._selecting(wanted)) == [None]
            except CallerError as error:
                return str(error)

    def _selecting(self, wanted: LongSelection) -> Callable[[Callable[[Any], None]], None]:
        return lambda reply: self.storage.pages.source().select(wanted, lambda failure: reply([failure]))

    def assert_alike(self, made: PreparedPut | str, model: PreparedPut | str, before: Record) -> None:
        """Assert equality, except for the actor and the time of the new event."""
        if isinstance(made, str) or isinstance(model, str):
            assert made == model
            return
        record, expected = decode_record(made.body), decode_record(model.body)
        assert self._comparable_parts(self.plain(record), before) == self._comparable_parts(expected, before)
        if layout.is_paged(record):  # The order by score and the summaries must also match these members.
            pages = self.storage.pages.of(self.key)
            assert layout.split(pages, record.elements, 0)[1] == layout.split(pages, expected.elements, FANOUT)[1]
        fields = attrgetter("result.siblings", "marker", "previous_digest", "replaces_all")
        assert fields(made) == fields(model)
        context, exact = made.result.context.clock, model.result.context.clock
        assert descends(exact, {actor: counter for actor, counter in context.items() if actor in before.clock})
        assert unseen_elements(expected.elements, context) == unseen_elements(expected.elements, exact)
        assert [covers(context, *one.dot) for one in record.siblings] == [
            covers(exact, *one.dot) for one in expected.siblings
        ]

    def _comparable_parts(self, record: Record, before: Record) -> tuple[object, ...]:
        clock = [record.clock[actor] for actor in before.clock]
        siblings = [(one.value, one.kind, one.operation) for one in record.siblings]
        return (
            clock,
            len(record.clock),
            siblings,
            unseen_elements(record.elements, {}),
            set(observed_resets_in(record.elements)),
        )


@examples(20)
@given(histories, st.none() | st.integers(0, 8), st.booleans(), writes)
def test_a_retried_put_has_the_same_result_with_and_without_pages(
    history: list, version: int | None, last_write_wins: bool, later: tuple
):
    key = Key(history, last_write_wins)
    context = None if version is None else key.context(version)
    request = PutRequest(b"b", b"k", context=context, delete=True, operation=7)
    record = key.versions[-1]
    made = key.put(record, request)
    key.assert_alike(made, key.put(key.plain(record), request), record)
    if not isinstance(made, str):
        other = key.written(record, 1, later)
        record = key.storage.page_merges.synced(key.key, decode_record(made.body), other)
        key.assert_alike(key.put(record, request), key.put(key.plain(record), request), record)


@examples(20)
@given(histories, st.integers(0, 8), st.integers(0, 8), st.sampled_from(["alone", "changed", "replaced"]), writes)
def test_a_put_that_needs_a_second_round_has_the_same_result_with_and_without_pages(
    history: list, missed: int, arrived: int, meanwhile: str, later: tuple
):
    key = Key([(1 + writer % 2, changes) for writer, changes in history], False)
    store, request = key.storage.pages, PutRequest(b"b", b"k", b"value")
    sent = decode_record(key.put(key.versions[missed % (len(key.versions) - 1)], request).body)
    merged = key.storage.page_merges.synced(key.key, key.versions[-1], sent)
    rival = Record(
        merged.clock, [*sent.siblings, *decode_record(key.put(sent, request).body).siblings], merged.elements
    )
    for flags, held in ((FLAG_REPLACES_ALL | FLAG_KEEPS_ELEMENTS, rival), (FLAG_REPLACES_ALL, merged)):
        found, model = [
            conflict_report(flags, sent, one, b"", False, Record({}, [])) for one in (held, key.plain(held))
        ]
        if found is None:
            assert model is None
            return
        answer = conflict_if_paged(key.key, held, flags, found)
        others = (
            finished(report_conflict_in_steps(store.of(key.key), answer))
            if isinstance(answer, PagedConflict)
            else answer
        )[0]
        assert (others, b"") == model
    here = sent
    if meanwhile == "replaced":
        here = decode_record(key.put(sent, PutRequest(b"b", b"k", delete=True)).body)
        others = Context(others.clock, key.storage.new_versions.time_after(0), marks=others.marks)
    here = key.storage.page_merges.synced(key.key, here, key.versions[arrived % len(key.versions)])
    if meanwhile == "changed":
        here = key.storage.page_merges.synced(key.key, here, key.written(key.versions[-1], 1, later))
    made = key.put(here, request, (sent, others))
    key.assert_alike(made, key.put(key.plain(here), request, (sent, others)), here)
