"""The dots and contexts that a node issues agree with exact causal histories.

The test uses the real record stores of three nodes, with one key for each example and no messages. It copies records
between stores, loses them, and rolls a store back to an older state after an unclean stop. The reference model
(`causal_graph`) knows each event's whole past.
"""

from dataclasses import dataclass, field
from functools import cache
from itertools import count
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from quorate.base.keyspace import key_hash, storage_key
from quorate.dynamo.store.records import RecordStore
from quorate.dynamo.versions.actor import member_of
from quorate.dynamo.versions.record import EMPTY_CONTEXT, Context, Dot, Record, decode_record
from quorate.dynamo.versions.version_vectors import covers
from quorate.replica.new_versions import NodeVersions
from quorate.values.requests import PutRequest
from quorate.values.versions.contexts import context_of
from quorate_testing.sim.observers.record_invariants import check
from tests.property.causal_graph import EMPTY_HISTORY, CausalGraph, Event, History
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.project.sampling import examples

STORE_COUNT = 3

# (action, store, source store or index of an earlier read)
Step = tuple[str, int, int]
STEP_KINDS = ("put", "plain", "beside", "go on", "go on", "send", "send", "read", "forget", "unclean stop", "snapshot")
steps = st.lists(
    st.tuples(st.sampled_from(STEP_KINDS), st.integers(0, STORE_COUNT - 1), st.integers(0, STORE_COUNT - 1)),
    min_size=15,
    max_size=60,
)
_key_numbers = count(1)


@cache
def cluster() -> SmallCluster:
    return SmallCluster(size=STORE_COUNT)


@dataclass
class StoreState:
    """One store's state of the key, and its exact history."""

    records: RecordStore
    new_versions: NodeVersions
    known: History = EMPTY_HISTORY
    incarnations: int = 1
    """How often the store has started without its record of the key."""
    earlier: list[tuple[Any, History]] = field(default_factory=list)


class KeyHistory:
    """One key on three stores."""

    def __init__(self) -> None:
        self.key = storage_key(0, b"b", b"k%d" % next(_key_numbers))
        self.stores = [cluster().nodes[number].storage for number in range(1, STORE_COUNT + 1)]
        self.copies = [StoreState(store.records, store.new_versions) for store in self.stores]
        self.graph = CausalGraph()
        self.dots: dict[Dot, Event] = {}
        self.siblings_max = 1
        self.readings: list[tuple[Context, History]] = [(EMPTY_CONTEXT, EMPTY_HISTORY)]
        self.own: list[tuple[Context, History]] = [(EMPTY_CONTEXT, EMPTY_HISTORY)] * STORE_COUNT
        """The context that the last put through each store returned, which a writer can use for its next put."""

    def record(self, copy: StoreState) -> Record | None:
        stored = copy.records.read(self.key)
        return None if stored is None else decode_record(stored[2])

    def put(self, place: int, reading: tuple[Context, History] | None) -> None:
        copy = self.copies[place]
        found = copy.records.previous(self.key)
        seen = copy.known if reading is None else reading[1]
        event = self.graph.add(seen)
        request = PutRequest(b"b", b"k", b"%d" % event, context=None if reading is None else reading[0])
        made = copy.new_versions.coordinate(self.key, found, request, 0, False)
        copy.records.write(self.key, made.body, made.marker, False, _ignore_commit, None, found.digest)
        copy.known |= seen | {event}
        new = next(sibling for sibling in decode_record(made.body).siblings if sibling.value == b"%d" % event)
        assert new.dot not in self.dots, "no dot is issued twice"
        self.dots[new.dot] = event
        unseen = self.graph.standing(copy.known) - seen - {event}
        self.own[place] = made.result.context, copy.known - unseen
        told = {other for dot, other in self.dots.items() if covers(made.result.context.clock, *dot)}
        assert told & copy.known == copy.known - unseen, "it covers what the writer has seen, and no sibling beside it"

    def send(self, source: int, target: int) -> None:
        stored = self.copies[source].records.read(self.key)
        if stored is not None and source != target:
            self.copies[target].records.merge(self.key, stored[2], False, False, _ignore_commit, None)
            self.copies[target].known |= self.copies[source].known

    def forget(self, place: int) -> None:
        """Lose the record, as if the partition had moved away and back, or the record was damaged."""
        copy = self.copies[place]
        stored = copy.records.read(self.key)
        if stored is not None and copy.records.remove(self.key, stored[0], _ignore_commit, None):
            copy.known, copy.incarnations = EMPTY_HISTORY, copy.incarnations + 1

    def set_back(self, place: int, steps_back: int) -> None:
        """Roll the store's disk back to an earlier state."""
        copy = self.copies[place]
        stored, known = copy.earlier[-1 - steps_back % len(copy.earlier)]
        now = copy.records.read(self.key)
        if stored is None:
            self.forget(place)
            return
        copy.records.write(self.key, stored[2], stored[1], False, _ignore_commit, None, 0 if now is None else now[0])
        copy.known, copy.incarnations = known, copy.incarnations + 1

    def stop_uncleanly(self, place: int, steps_back: int) -> None:
        """Simulate a machine failure: roll the store back, and make it distrust all earlier epoch markers."""
        self.set_back(place, steps_back)
        epochs = self.stores[place].epochs
        epochs.floor = epochs._counter.next_epoch

    def restore_unnoticed(self, place: int, peer: int, steps_back: int) -> None:
        """Restore an older disk under a running node. The node notices only when a peer's record has more of its events
        than it remembers. Even that record may lack some events that the node has issued."""
        stored = self.copies[place].earlier[-1 - steps_back % len(self.copies[place].earlier)][0]
        theirs = self.record(self.copies[peer])
        if stored is None or theirs is None or place == peer:
            return
        mine, marker = decode_record(stored[2]).clock, stored[1]
        own = [actor for actor in theirs.clock if member_of(actor) == place + 1 and actor >= marker > 0]
        if any(mine.get(actor, 0) < theirs.clock[actor] for actor in own):
            self.set_back(place, steps_back)
            self.send(peer, place)

    def verify(self, place: int) -> None:
        copy = self.copies[place]
        record = self.record(copy)
        copy.earlier.append((copy.records.read(self.key), copy.known))
        if record is None:
            assert copy.known == EMPTY_HISTORY
            return
        check(record)
        assert {self.dots[sibling.dot] for sibling in record.siblings} == self.graph.standing(copy.known)
        self.siblings_max = max(self.siblings_max, len(record.siblings))
        for number, other in enumerate(self.copies, 1):
            actors = [actor for actor in record.clock if member_of(actor) == number]
            assert len(actors) <= other.incarnations * self.siblings_max, (
                "an actor for each sibling that there was at a time"
            )


def _ignore_commit(argument: object, durable: bool) -> None:
    pass


@examples(50)
@given(steps)
def test_versions_and_contexts_match_an_exact_causal_history(history: list[Step]) -> None:
    story = KeyHistory()
    for place in range(STORE_COUNT):
        story.verify(place)
    for what, place, other in history:
        if what == "send":
            story.send(other, place)
        elif what == "read":
            record = story.record(story.copies[place])
            story.readings.append((context_of(record, key_hash(story.key)), story.copies[place].known))
        elif what == "forget":
            story.forget(place)
        elif what == "unclean stop":
            story.stop_uncleanly(place, 1 + other)
        elif what == "snapshot":
            story.restore_unnoticed(place, other, 1 + len(history) % 4)
        elif what == "go on":
            story.put(place, story.own[other])
        else:
            readings = {"put": story.readings[-1 - other % len(story.readings)], "beside": story.readings[0]}
            story.put(place, readings.get(what))
        story.verify(place)
    cluster().world.run(1)
