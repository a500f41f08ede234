"""Commands on many members of a collection: they give the usual results, and work in short turns of the event loop."""

import gc

import hiredis
import msgspec
import pytest

from quorate._process import collect_young_objects
from quorate.base.admission.limit import PEER, Limit
from quorate.base.limits import PAGES_KEPT_MS
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import Conflicts
from quorate.dynamo.versions.record import decode_record
from quorate.node.available.plain.replacing import begin_second_round
from quorate.replica.consensus.messages import Accept
from quorate.replica.new_versions import FirstRound
from quorate.replica.pages.messages import PagesOffer
from quorate.values.consensus.records import decode_consensus_record
from quorate.values.crdt.sums import observed_resets_in
from quorate.values.elements.changes import ASSIGN, Change, adopts_tree
from quorate.values.elements.elements import HASH
from quorate.values.request_parts import changes_of
from quorate.values.requests import ChangeElements, PutRequest
from quorate.values.write_encoding import decode_write
from tests.support.clusters.paged_cluster import (
    both_bucket_kinds,
    client,
    cluster_of,
    count_local_fields,
    field_arguments,
)
from tests.support.scenarios.long_commands import PageCounter, put_at_coordinator, while_running


def as_dict(flat: list[bytes]) -> dict[bytes, bytes]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


@pytest.mark.slow
@pytest.mark.sources
@both_bucket_kinds
def test_no_single_loop_turn_processes_most_of_a_large_collection(
    conflicts: Conflicts, pages_per_turn: PageCounter, monkeypatch
):
    monkeypatch.setattr("quorate.values.collections.members._CHUNK_MEMBERS_MAX", 64)
    cluster, names = cluster_of(conflicts, fanout=4), [f"m{number:04}" for number in range(1_200)]
    monkeypatch.setattr("quorate.data.workspaces.workspace.PAGE_FANOUT", 4)
    redis, counts = client(cluster, 1), pages_per_turn(cluster)
    encoded = [name.encode() for name in names]
    assert (
        redis.call("ZADD", "b:z", *[word for at, name in enumerate(names) for word in (at * 7 % 1_200, name)]) == 1_200
    )
    assert redis.call("RENAME" if conflicts == "none" else "COPY", "b:z", "b:y") in (b"OK", 1)
    assert redis.call("ZRANGE", "b:y", 0, -1) == sorted(encoded, key=lambda name: int(name[1:]) * 7 % 1_200)
    assert None not in redis.call("ZMSCORE", "b:y", *names)
    assert len(set(redis.call("ZRANDMEMBER", "b:y", 1_000))) == 1_000
    assert redis.call("ZINTERCARD", 2, "b:y", "b:y") == 1_200
    assert redis.call("ZREMRANGEBYSCORE", "b:y", 0, 299) == 300
    assert len(redis.call("ZPOPMAX", "b:y", 300)) == 600
    assert redis.call("ZCOUNT", "b:y", 300, 899) == redis.call("ZCARD", "b:y") == 600
    assert max(counts) < 200  # Each of the two trees has 400 pages.


@pytest.mark.slow
@both_bucket_kinds
def test_writes_of_many_members_give_the_same_replies_with_and_without_paging(conflicts: Conflicts):
    many = [f"m{number * 37 % 400}" for number in range(500)]
    commands = [
        ["SADD", "b:s", *many],
        ["EXPIRE", "b:s", 1_000],
        ["HSET", "b:s", *many, *many],
        ["SREM", "b:s", *many[100:], "absent"],
        ["SADD", "b:s", *many[:300]],
        ["ZADD", "b:z", *[word for pair in enumerate(many) for word in pair]],
        ["ZADD", "b:z", "GT", "CH", *[word for pair in enumerate(reversed(many)) for word in pair]],
        ["ZRANGE", "b:z", 0, -1, "WITHSCORES"],
        ["ZUNIONSTORE", "b:u", 2, "b:z", "b:s", "WEIGHTS", 2, 3],
        ["ZDIFF", 2, "b:u", "b:s", "WITHSCORES"],
        ["TTL", "b:s"],
    ]
    if conflicts == "none":
        commands += [["RPUSH", "b:l", *many, *many], ["LINSERT", "b:l", "AFTER", many[300], "new"]]
        commands += [["EXPIRE", "b:l", 1_000], ["LTRIM", "b:l", 10, 400], ["RPOP", "b:l", 5_000], ["EXISTS", "b:l"]]
    replies = []
    for fanout in (0, 8):
        redis = client(cluster_of(conflicts, fanout=fanout), 2)
        replies.append([repr(redis.call(*words)) for words in commands])
    assert replies[0] == replies[1]


@pytest.mark.extended
def test_a_large_rename_shows_the_old_value_or_the_new_one_and_loses_no_write():
    cluster = cluster_of("none", 5)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"t", {"conflicts": "none"}, reply))
    cluster.until_steady()
    redis, other = client(cluster, cluster.preference_list(b"k")[1][0]), client(cluster, 2)
    redis.call("HSET", "b:k", *field_arguments(range(40)))
    redis.call("EXPIRE", "b:k", 1_000)
    redis.call("HSET", "t:k", *field_arguments(range(100, 110)))
    increments = 0
    for _ in while_running(cluster, redis, "RENAME", "b:k", "t:k"):
        if increments < 12:
            assert isinstance(other.call("HINCRBY", "b:k", f"n{increments % 5}", 1), int)
            increments += 1
        assert len({name[:4] for name in other.call("HKEYS", "t:k") if name.startswith(b"f")}) == 1
    assert redis.reply() == b"OK"
    moved, left = [as_dict(other.call("HGETALL", key)) for key in ("t:k", "b:k")]
    assert [name for name in [*moved, *left] if name.startswith(b"f")] == [b"f%05d" % number for number in range(40)]
    assert sum(int(value) for name, value in [*moved.items(), *left.items()] if name.startswith(b"n")) == increments
    assert 0 < other.call("TTL", "t:k") <= 1_000


@pytest.mark.extended
@both_bucket_kinds
def test_repeated_copy_commands_keep_the_version_vector_short_and_replicas_converge(conflicts: Conflicts):
    cluster = cluster_of(conflicts, anti_entropy=True)
    redis = client(cluster, 1)
    redis.call("HSET", "b:new", *field_arguments(range(20)))
    sizes = []
    for number in range(4):
        if number == 2:
            cluster.kill(3)
        redis.call("HDEL", "b:new", f"f{number:05}")
        assert redis.call("COPY", "b:new", "b:k", "REPLACE") == 1
        sizes.append(len(decode_record(cluster.bodies(b"k")[0]).clock))
    assert sizes[0] == sizes[1] and sizes[2] == sizes[3]
    assert redis.call("COPY", "b:new", "b:k") == 0
    cluster.come_back(3)
    cluster.run_until(lambda: len(set(cluster.bodies(b"k"))) == 1, "the replicas agree")
    cluster.world.run(3 * PAGES_KEPT_MS)
    assert [count_local_fields(cluster, node) for node in cluster.nodes] == [16] * 3


def test_a_copy_command_does_not_replace_a_target_that_was_created_meanwhile():
    cluster = cluster_of("siblings")
    redis, other = client(cluster, 1), client(cluster, 2)
    redis.call("SADD", "b:s", *range(30))
    for _ in while_running(cluster, redis, "COPY", "b:s", "b:k"):
        if any(isinstance(message, PagesOffer) for _, _, message in cluster.sent):
            assert other.call("SADD", "b:k", "mine") == 1
            break
    assert (redis.reply(), other.call("SMEMBERS", "b:k")) == (0, [b"mine"])


def test_a_transaction_can_rename_large_collections_and_keep_using_them():
    cluster = cluster_of("none", 5)
    redis = client(cluster, 1)
    for key in ("b:a", "b:c", "b:e"):
        redis.call("RPUSH", key, *range(20))
    words = [["MULTI"], ["LPOP", "b:a"], ["RENAME", "b:a", "b:z"], ["EXPIRE", "b:z", 100], ["RENAME", "b:c", "b:d"]]
    words += [["RENAME", "b:e", "b:f"], ["RPUSH", "b:f", 20], ["EXEC"]]
    assert [redis.call(*command) for command in words][-1] == [b"0", b"OK", 1, b"OK", b"OK", 21]
    found = [list(map(int, redis.call("LRANGE", key, 0, -1))) for key in ("b:a", "b:z", "b:d", "b:f")]
    assert found == [[], list(range(1, 20)), list(range(20)), list(range(21))]
    assert 0 < redis.call("TTL", "b:z") <= 100
    entries = [entry for _, _, one in cluster.sent if isinstance(one, Accept) for entry in one.entries]
    records = [decode_consensus_record(body) for entry in entries for body in entry.records.values()]
    intents = [one.pending.intent.write for one in records if one.pending and one.pending.intent]
    assert intents and not any(adopts_tree(changes_of(decode_write(write))) for write in intents if write)


def test_a_large_list_is_not_renamed_into_an_always_writable_bucket():
    cluster = cluster_of("none")
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"t", {"conflicts": "siblings"}, reply))
    cluster.until_steady()
    redis = client(cluster, 1)
    redis.call("RPUSH", "b:k", *range(20))
    assert isinstance(redis.call("RENAME", "b:k", "t:k"), hiredis.ReplyError)
    assert redis.call("LLEN", "b:k") == 20


@pytest.mark.extended
@pytest.mark.sources
def test_very_different_replicas_of_a_collection_are_merged_in_steps_while_both_change(pages_per_turn: PageCounter):
    cluster = cluster_of("siblings", fanout=4, anti_entropy=True)
    clients = [client(cluster, node) for node in (1, 3)]
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"w": "1", "r": "1"}, reply))
    cluster.until_steady()
    clients[0].call("HSET", "b:k", *field_arguments(range(10)))
    cluster.world.run(50)
    for node in (1, 2):
        cluster.cut(node, 3)
    for side, redis in enumerate(clients):
        assert redis.call("HSET", "b:k", *field_arguments(range(10 + side, 1_010, 2))) == 500
    assert clients[1].call("HDEL", "b:k", "f00000") == 1
    counts = pages_per_turn(cluster)
    cluster.heal()
    for number in range(6):
        assert clients[number % 2].call("HSET", "b:k", f"later{number}", 1) == 1
    cluster.run_until(lambda: len(set(cluster.bodies(b"k"))) == 1, "the replicas agree")
    assert max(counts) < 150  # The tree has more than 300 pages.
    assert count_local_fields(cluster, 3) == 1_015


@pytest.mark.sources
def test_a_script_past_its_time_slice_reads_a_large_set_a_few_pages_per_loop_turn(
    pages_per_turn: PageCounter, monkeypatch: pytest.MonkeyPatch
):
    cluster = cluster_of("none", fanout=4)
    redis = client(cluster, 1)
    redis.call("SADD", "b:s", *range(600))
    monkeypatch.setattr("quorate.values.collections.members._CHUNK_MEMBERS_MAX", 16)
    monkeypatch.setattr("quorate.api.resp.scripting.sandbox.LuaSandbox.is_late", lambda self: True)
    counts = pages_per_turn(cluster)
    assert len(redis.call("EVAL", "return redis.call('smembers', KEYS[1])", 1, "b:s")) == 600
    cluster.world.run(50)
    assert 0 < max(counts) < 50


@pytest.mark.slow
@pytest.mark.sources
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_a_delete_with_an_old_context_reads_few_pages_per_loop_turn(conflicts: Conflicts, pages_per_turn: PageCounter):
    cluster = cluster_of(conflicts, fanout=4)
    redis = client(cluster, 1)
    redis.call("HSET", "b:k", *field_arguments(range(0, 2_400, 2)))
    context = cluster.get(1, b"k").context
    redis.call("HSET", "b:k", *field_arguments(range(1, 2_400, 2)))
    counts = pages_per_turn(cluster)
    for _ in range(2):
        done = put_at_coordinator(cluster, 2, PutRequest(b"b", b"k", context=context, delete=True, operation=7))
        assert isinstance(done, PutResult)
    assert isinstance(cluster.delete(3, b"k", done.context), PutResult)
    cluster.run_until(lambda: len(set(cluster.bodies(b"k"))) == 1, "the replicas agree")
    assert max(counts) < 200  # The members that stay have 400 pages.
    assert redis.call("HKEYS", "b:k") == [name.encode() for name in field_arguments(range(1, 2_400, 2))[::2]]


def test_the_context_returned_by_a_retried_delete_does_not_cover_members_added_since():
    cluster = cluster_of("siblings")
    put = put_at_coordinator(cluster, 1, PutRequest(b"b", b"k", b"value"))
    assert isinstance(put, PutResult)
    delete = PutRequest(b"b", b"k", delete=True, context=put.context, operation=7)
    assert isinstance(put_at_coordinator(cluster, 1, delete), PutResult)
    for node in (1, 2, 3):
        changes = tuple([Change(ASSIGN, HASH + b"%d-%d" % (node, number), b"v") for number in range(20)])
        assert isinstance(put_at_coordinator(cluster, node, ChangeElements(b"b", b"k", changes)), PutResult)
        cluster.world.run(50)
    done = put_at_coordinator(cluster, 1, msgspec.structs.replace(delete, repeated=True))
    assert isinstance(done, PutResult) and isinstance(cluster.delete(1, b"k", done.context), PutResult)
    assert client(cluster, 1).call("HLEN", "b:k") == 60


@pytest.mark.extended
@pytest.mark.sources
def test_a_put_over_a_missed_hash_reads_few_pages_per_loop_turn(
    pages_per_turn: PageCounter,
):
    cluster = cluster_of("siblings", fanout=4)
    cluster.kill(3)
    redis = client(cluster, 1)
    redis.call("HSET", "b:k", *field_arguments(range(1_200)))
    assert redis.call("HINCRBY", "b:k", "last", 5) == 5
    counts = pages_per_turn(cluster)
    cluster.come_back(3)
    assert cluster.bodies(b"k").count(None) == 1
    assert isinstance(put_at_coordinator(cluster, 3, PutRequest(b"b", b"k", b"value", operation=7)), PutResult)
    cluster.run_until(lambda: len(set(cluster.bodies(b"k"))) == 1, "the replicas agree")
    assert cluster.counter("puts_in_two_rounds") and max(counts) < 150  # The tree has 400 pages.
    marks = observed_resets_in(decode_record(cluster.bodies(b"k")[0]).elements)
    assert [(mark.name, mark.amount) for mark in marks] == [(HASH + b"last", 5)]
    assert redis.call("GET", "b:k") == b"value"


@pytest.mark.extended
@pytest.mark.sources
def test_the_second_replication_round_of_a_delete_reads_a_large_hash_a_few_pages_per_loop_turn(
    pages_per_turn: PageCounter,
):
    cluster = cluster_of("siblings", fanout=4)
    redis, coordinator = client(cluster, 1), cluster.nodes[1].router
    assert isinstance(put_at_coordinator(cluster, 1, PutRequest(b"b", b"k", delete=True, operation=7)), PutResult)
    cluster.world.run(50)
    key, sent = cluster.nodes[1].pages(b"b", b"k").key, cluster.bodies(b"k")[0]
    redis.call("HSET", "b:k", *field_arguments(range(1_200)))
    told = cluster.get(1, b"k").context
    redis.call("HSET", "b:k", "later", "v")
    cluster.world.run(50)
    counts = pages_per_turn(cluster)
    limit = Limit(coordinator.ports.clock, PEER, 2_000)
    done = cluster.call(
        lambda reply: begin_second_round(coordinator, key, FirstRound(sent, told, None), 2, limit, False, reply)
    )
    assert isinstance(done, PutResult) and max(counts) < 150  # The tree has 400 pages.
    assert redis.call("HKEYS", "b:k") == [b"later"]


def test_rows_in_a_busy_page_cache_do_not_stay_tracked_by_the_garbage_collector():
    store, threshold = cluster_of("siblings").nodes[1].storage.pages, gc.get_threshold()
    store.cache.on_rows_cached.append(collect_young_objects)
    gc.set_threshold(1 << 30)
    try:
        pages = [[(b"%d" % page, b"", row, 0, 0) for row in range(32)] for page in range(2_000)]
        for number, rows in enumerate(pages):
            store.cache.remember(b"%d" % number, b"page", rows)
        assert not gc.is_tracked(pages[0][0])
    finally:
        gc.set_threshold(*threshold)
