"""A write with a context replaces only what its writer has seen, and records stay small."""

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.keyspace import storage_key
from quorate.base.limits import CONTEXT_ENTRIES_MAX, CONTEXT_TOKEN_BYTES_MAX, ENDED_MAX, SIBLINGS_MAX
from quorate.base.ranges import COUNT_MAX
from quorate.dynamo.quorum.messages import Conflict, ForwardReply, Write
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.transition import Stage
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.record import EMPTY_CONTEXT, VALUE, Context, Record, Sibling, decode_record, encode_record
from quorate.dynamo.versions.version_vectors import COUNTERS_PER_PUT, end_of_block
from quorate.interface.calls.reports import LocateKey
from quorate.interface.membership import Join, Leave, MembershipChange, Replace
from quorate.interface.store import Admin, KeysRequest
from quorate.node.common.requests.get import result_of
from quorate.storage.element_types import ObservedReset
from quorate.values.crdt import seen
from quorate.values.elements.elements import COUNTER
from quorate.values.flat_writes import ForwardPut
from quorate.values.plain.results import written_context
from quorate.values.requests import PutRequest
from quorate.values.versions.algebra import sync, update
from quorate.values.versions.context_tokens import decode_context, encode_context
from quorate.values.versions.contexts import client_context, context_of, without_unseen_rounds
from quorate.values.write_encoding import flatten
from tests.property.pure_replicas import PureReplicas
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster, messages_of
from tests.support.scenarios.links import strict_cluster
from tests.support.scenarios.steps import configure_bucket
from tests.support.scenarios.traffic import SlowNetwork

# --- The context of a put covers its own value and what its writer had seen.


@pytest.mark.every_case
@pytest.mark.parametrize("laptop", [1, 2])
def test_a_writer_that_reuses_the_context_of_its_put_keeps_values_that_it_has_not_seen(laptop: int) -> None:
    cluster = SmallCluster()
    seen = cluster.put(1, b"cart", b"empty")
    assert isinstance(seen, PutResult)
    assert isinstance(cluster.put(1, b"cart", b"milk", seen.context), PutResult)
    mine = cluster.put(laptop, b"cart", b"eggs", seen.context)
    assert isinstance(mine, PutResult) and mine.siblings == 2
    assert isinstance(cluster.put(laptop, b"cart", b"eggs, tea", mine.context), PutResult)
    assert cluster.values(3, b"cart", r=3) == [b"eggs, tea", b"milk"]


def test_endless_concurrent_writers_do_not_grow_the_record() -> None:
    """Each writer passes the context of its own last put, as a token like those of clients."""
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


# --- A context does not cover the second round of a put whose value its reader has not seen.


def _race_fast_and_slow_put(source: str) -> tuple[MembershipCluster, Context]:
    """Race the puts `fast` and `slow`. Returns the cluster, and the context of a client that saw `fast` before `slow`
    replaced it."""
    cluster = strict_cluster(3)
    cluster.put(1, b"k", b"before", w=3)
    answers: list[Any] = []
    cluster.holds = lambda sender, target, message: isinstance(message, (Write, Conflict))
    for node, value in ((2, b"slow"), (1, b"fast")):
        cluster.nodes[node].put(PutRequest(b"b", b"k", value), answers.append)
        cluster.world.run(2)
    cluster.held_back = [envelope for envelope in cluster.held_back if envelope[1] != 3]
    cluster.release_held()
    cluster.holds = lambda sender, target, message: target == 2 and isinstance(message, (Write, Conflict))
    cluster.world.run(10)
    (fast,) = answers
    read = cluster.get(3, b"k")
    assert isinstance(read, GetResult) and [sibling.value for sibling in read.siblings] == [b"fast"]
    page = cluster.call(lambda reply: cluster.nodes[1].keys(KeysRequest(b"b", values=True), reply))
    context = {"put": fast.context, "get": read.context, "range": page.results[0].context}[source]
    cluster.release_held(messages_of(Conflict))
    cluster.world.run(10)
    cluster.release_held()
    cluster.world.run(100)
    assert isinstance(answers[1], PutResult) and cluster.values(3, b"k", r=3) == [b"slow"]
    return cluster, decode_context(encode_context(context))


@pytest.mark.every_case
@pytest.mark.parametrize("source", ["get", "put", "range"])
@pytest.mark.parametrize("node", [1, 2])
def test_a_write_with_an_old_context_keeps_a_value_that_it_has_not_seen(source: str, node: int) -> None:
    cluster, context = _race_fast_and_slow_put(source)
    assert isinstance(cluster.delete(node, b"k", context), PutResult)
    assert cluster.values(3, b"k", r=3) == [b"slow"]
    for value in (b"new", b"newer"):
        written = cluster.put(node, b"k", value, context)
        assert isinstance(written, PutResult)
        assert cluster.values(3, b"k", r=3) == [value, b"slow"]
        context = written.context


def test_the_context_of_a_retried_put_does_not_cover_an_unseen_value() -> None:
    cluster, context = _race_fast_and_slow_put("get")
    cluster.put(1, b"k", b"new", context, operation=7)
    again = cluster.put(1, b"k", b"new", context, operation=7, repeated=True)
    assert isinstance(again, PutResult)
    cluster.delete(1, b"k", again.context)
    assert cluster.values(3, b"k", r=3) == [b"slow"]


def test_moving_a_counter_keeps_an_unseen_string() -> None:
    read = client_context(Record({1: 1, 2: 1, 3: 1}, [Sibling(1, 1, 10, b"5")]), 0)
    versions = seen.decode(seen.of_string(replace(read, marks=(ObservedReset(COUNTER, 3, 1, 1, 11, 1, False),)), []))
    assert [seen.includes(versions, Sibling(actor, 2, 20, b"5")) for actor in (1, 2)] == [True, False]


def test_the_largest_context_that_lists_siblings_fits_into_a_context_token() -> None:
    clock = {COUNT_MAX - number: COUNT_MAX for number in range(CONTEXT_ENTRIES_MAX)}
    ended = tuple(COUNT_MAX - number for number in range(ENDED_MAX))
    context = Context(clock, COUNT_MAX, COUNT_MAX, ended, shown=tuple(clock)[1:])
    assert decode_context(encode_context(context)) == replace(context, shown=())


def test_the_context_of_a_conflicts_none_key_has_no_list_of_siblings() -> None:
    record = Record({1: 1, 2: 1}, [Sibling(1, 1, 10, b"5")])
    assert result_of(record, storage_key(0, b"b", b"k"), 0, True).context.shown is None


def test_the_context_of_a_collection_write_excludes_unseen_second_rounds() -> None:
    record = Record({1: 1, 2: 1}, [Sibling(1, 1, 10, b"5")])
    second_round = Record({1: 1, 2: 2}, [Sibling(2, 2, 20, b"slow")])
    assert without_unseen_rounds(second_round, written_context(record, 0)).clock == {1: 1}


# --- A context works only for its own key.


def contexts_of(cluster: SmallCluster, bucket: bytes, key: bytes) -> list[Context]:
    """Return the contexts of a put, a get and a delete of the key, after a round trip through tokens."""
    put = cluster.put(1, key, b"v", bucket=bucket)
    got = cluster.get(2, key, bucket=bucket)
    assert isinstance(put, PutResult) and isinstance(got, GetResult)
    deleted = cluster.put(3, key, context=got.context, bucket=bucket, delete=True)
    assert isinstance(deleted, PutResult)
    return [decode_context(encode_context(found.context)) for found in (put, got, deleted)]


@pytest.mark.parametrize(("bucket", "key"), [(b"b", b"other"), (b"another", b"k")])
def test_every_node_refuses_a_put_or_delete_with_the_context_of_another_key_or_bucket(
    bucket: bytes, key: bytes
) -> None:
    cluster = SmallCluster(size=5)
    cluster.put(1, b"k", b"mine")
    for coordinator in cluster.nodes:
        for context in contexts_of(cluster, bucket, key):
            for delete in (False, True):
                refused = cluster.put(coordinator, b"k", b"" if delete else b"x", context, delete=delete)
                assert isinstance(refused, Failure) and refused.kind == "caller"
                assert "belongs to another key" in refused.message
    assert cluster.values(1, b"k", r=3) == [b"mine"]


def test_a_put_accepts_a_context_for_its_own_key_or_for_no_key() -> None:
    cluster = SmallCluster()
    for context in contexts_of(cluster, b"b", b"k"):
        for same in (context, msgspec.structs.replace(context, key_hash=0), EMPTY_CONTEXT):
            assert isinstance(cluster.put(1, b"k", b"v", same), PutResult)


# --- A forwarded put is coordinated once, so a single writer makes no siblings. Compare riak_kv#1046.


def _outsider_and_replicas(cluster: SmallCluster, key: bytes) -> tuple[int, list[int]]:
    where = cluster.call(lambda reply: cluster.nodes[1].admin.call(LocateKey(key, b"b"), reply))
    assert isinstance(where, Admin)
    replicas = [int(name[1:]) for name in where.document["preference_list"]]
    outsider = next(number for number in cluster.nodes if number not in replicas)
    return outsider, replicas


def test_a_single_writer_creates_no_siblings_when_its_puts_are_forwarded() -> None:
    cluster = SmallCluster(size=5)
    outsider, _ = _outsider_and_replicas(cluster, b"k")
    context = None
    for index in range(20):
        result = cluster.put(outsider, b"k", b"%d" % index, context)
        assert isinstance(result, PutResult)
        assert result.siblings == 1
        context = result.context
    read = cluster.get(outsider, b"k")
    assert isinstance(read, GetResult)
    assert [sibling.value for sibling in read.siblings] == [b"19"]
    assert sum(map(end_of_block, read.context.clock.values())) == 20 * COUNTERS_PER_PUT, "twenty puts are twenty events"


def test_a_write_forwarded_to_a_non_replica_is_refused_and_not_forwarded_again() -> None:
    cluster = SmallCluster(size=5)
    outsider, replicas = _outsider_and_replicas(cluster, b"k")
    cluster.sent.clear()
    cluster.nodes[outsider].on_message(replicas[0], ForwardPut(9, 1_000, 1, flatten(PutRequest(b"b", b"k", b"v"))), 0.0)
    cluster.world.run(50)
    answers = [message for _, _, message in cluster.sent if isinstance(message, ForwardReply)]
    assert len(answers) == 1
    assert isinstance(answers[0].result, Failure)
    assert answers[0].result.kind == "unavailable"
    assert not [message for _, _, message in cluster.sent if isinstance(message, ForwardPut | Write)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [Join("n6"), Replace("n2", by="n6"), Leave("n3")],
)
def test_a_single_writer_creates_no_siblings_during_a_membership_change(change: MembershipChange) -> None:
    """Each key is written through all nodes in turn, from before the plan until after it. Nodes learn of the plan at
    different times."""
    clusters = [_write_during_change(change, seed) for seed in (1, 2, 3)]
    for kind in ("requests_begun_again", "requests_parked"):
        assert sum(cluster.counter(kind) for cluster in clusters) > 0


def _write_during_change(change: MembershipChange, seed: int) -> SlowNetwork:
    cluster = SlowNetwork(5, seed)
    cluster.reports_plan_progress = False
    cluster.wait_to_join(6)
    contexts: dict[bytes, Context | None] = dict.fromkeys(KEYS)
    stages: dict[Stage | None, int] = {}
    puts = 0

    def write_all() -> None:
        nonlocal puts
        answers: dict[bytes, PutResult | Failure] = {}
        running = [number for number in cluster.running() if cluster.introduced(number)]
        stages[cluster.stage(1)] = stages.get(cluster.stage(1), 0) + 1
        for index, key in enumerate(KEYS):
            request = PutRequest(b"b", key, b"%d" % puts, context=contexts[key], timeout_ms=10_000)
            node = cluster.nodes[running[(puts + index) % len(running)]]
            node.put(request, lambda answer, key=key: answers.update({key: answer}))
        cluster.run_until(lambda: len(answers) == len(KEYS), "all are answered")
        for key, result in answers.items():
            assert isinstance(result, PutResult), (key, result)
            assert result.siblings == 1
            contexts[key] = result.context
        puts += 1

    write_all()
    cluster.begin(1, change)
    while not cluster.steady():
        write_all()
    write_all()
    assert min(stages.get(stage, 0) for stage in (Stage.READ_OLD, Stage.READ_NEW, None)) >= 1
    assert cluster.counter("forwards") > 50
    extra_events = 0
    for key in KEYS:
        read = cluster.get(1, key, 3)
        assert isinstance(read, GetResult)
        assert [sibling.value for sibling in read.siblings] == [b"%d" % (puts - 1)]
        events = sum(map(end_of_block, read.context.clock.values())) // COUNTERS_PER_PUT
        assert events >= puts
        extra_events += events - puts
    # A put is one event. If its target seems silent, the repeat is another, and so may be that one's second round.
    assert extra_events <= 2 * cluster.counter("forwards_repeated")
    return cluster


# --- Clients can add only a bounded number of siblings. Merges have no bound. Compare riak_kv#746, #1648.


@pytest.mark.extended
def test_forty_writers_that_use_contexts_leave_at_most_forty_siblings() -> None:
    cluster = SmallCluster()
    contexts = [EMPTY_CONTEXT] * 40
    for round_number in range(5):
        for writer in range(40):
            result = cluster.put(1 + writer % 3, b"k", b"%d/%d" % (writer, round_number), contexts[writer])
            assert isinstance(result, PutResult), result
        read = cluster.get(1, b"k", r=3)
        assert isinstance(read, GetResult)
        assert len(read.siblings) <= 40
        contexts = [read.context] * 40


def test_writers_with_empty_contexts_hit_the_sibling_limit_with_a_helpful_error() -> None:
    cluster = SmallCluster()
    results = [cluster.put(1, b"k", b"%d" % index, EMPTY_CONTEXT) for index in range(SIBLINGS_MAX + 1)]
    assert all(isinstance(result, PutResult) for result in results[:-1])
    last = results[-1]
    assert isinstance(last, Failure)
    assert last.kind == "caller"
    assert "put with the context" in last.message
    read = cluster.get(1, b"k")
    assert isinstance(read, GetResult)
    assert isinstance(cluster.put(1, b"k", b"all of them", read.context), PutResult)
    assert cluster.values(2, b"k") == [b"all of them"]


@pytest.mark.extended
def test_repair_merges_records_even_above_the_sibling_limit() -> None:
    cluster = SmallCluster()
    configure_bucket(cluster, w="1", r="1")
    cluster.world.run(20)
    for one, other in ((1, 2), (1, 3), (2, 3)):
        cluster.cut(one, other)
    for number in cluster.nodes:
        for index in range(SIBLINGS_MAX // 2 + 1):
            assert isinstance(cluster.put(number, b"k", b"%d/%d" % (number, index), EMPTY_CONTEXT), PutResult)
    cluster.heal(introduced=True)
    assert len(cluster.values(1, b"k", r=3)) == 3 * (SIBLINGS_MAX // 2 + 1)
    cluster.world.run(20)
    assert len(set(cluster.bodies(b"k"))) == 1


# --- Clocks are never pruned. Only tokens are bounded, and they err towards keeping a value. Compare riak_core#613.


def written_by(actors: int) -> Record:
    """Return one value that this many actors have each overwritten once."""
    record = None
    for number in range(actors):
        actor = make_actor(number % 1000 + 1, 1_000_000 + number)
        record = update(record, context_of(record), actor, number + 1, b"%d" % number, "", VALUE, 0, 0)
    assert record is not None
    return record


def test_writes_from_two_hundred_node_incarnations_converge_to_one_value() -> None:
    replicas = PureReplicas(3)
    for incarnation in range(200):
        store = replicas.stores[incarnation % 3]
        replicas.send(replicas.stores[(incarnation + 1) % 3], store)
        store.floor_epoch = store.epochs.next_epoch
        last = replicas.put(store, replicas.read(*replicas.stores))
    replicas.exchange_all()
    for store in replicas.stores:
        assert replicas.standing(store) == {last}
        assert store.disk.record is not None
        assert len(store.disk.record.clock) == 200
    before = [store.disk.record for store in replicas.stores]
    replicas.exchange_all()
    assert [store.disk.record for store in replicas.stores] == before


def test_a_context_of_two_hundred_actors_fits_in_its_token() -> None:
    context = context_of(written_by(200))
    assert decode_context(encode_context(context)) == context


def test_a_context_token_is_bounded_in_size_whatever_the_version_vector() -> None:
    record = written_by(5_000)
    token = encode_context(context_of(record))
    assert len(token) <= CONTEXT_TOKEN_BYTES_MAX
    context = decode_context(token)
    assert len(context.clock) == CONTEXT_ENTRIES_MAX
    assert context.clock.items() <= context_of(record).clock.items()
    newest = [make_actor(number % 1000 + 1, 1_000_000 + number) for number in range(5_000)][-CONTEXT_ENTRIES_MAX:]
    assert sorted(context.clock) == sorted(newest)


def test_a_value_that_a_truncated_context_omits_is_kept_as_a_sibling() -> None:
    oldest = update(None, EMPTY_CONTEXT, make_actor(7, 1), 1, b"oldest", "", VALUE, 0, 0)
    record = sync(written_by(1_000), oldest)
    context = decode_context(encode_context(context_of(record)))
    after = update(record, context, make_actor(7, 9), context.time + 1, b"new", "", VALUE, 0, 0)
    assert [sibling.value for sibling in after.siblings] == [b"oldest", b"new"]
    assert sync(record, after) is after
    assert encode_record(sync(after, record)) == encode_record(after)
    assert len(Context(after.clock).clock) == 1_002
