"""Changes to a busy collection's pages are logged as patches. Only pages that are not replaced soon are stored."""

import json
import random

import msgspec
import pytest

from quorate.base.limits import PAGES_KEPT_MS
from quorate.base.ports import Space
from quorate.data import paged_reads
from quorate.dynamo.ring.buckets import Conflicts
from quorate.replica.pages.messages import PagesAsk, PagesPush
from quorate.values.collections.members import PagedMembers
from quorate.values.pages.layout import roots_in
from quorate.values.pages.page_log import LOG_KEY_PREFIX, page_ids_in, pages_in
from quorate.values.pages.page_set import ID_BYTES, children_in
from tests.support.clusters.paged_cluster import (
    both_bucket_kinds,
    change_fields,
    client,
    cluster_of,
    cluster_with_busy_hash,
    count_local_fields,
    page_keys_at,
    page_log_keys_at,
)
from tests.support.clusters.small_cluster import SmallCluster

DRAINED_MS = 3 * PAGES_KEPT_MS


def assert_whole(cluster: SmallCluster, node: int) -> None:
    """Every page that the node claims to have can be read, and so can its children and its record's roots."""
    store, key = cluster.nodes[node].storage.pages, cluster.nodes[node].pages(b"b", b"k").key
    stored = [one[-ID_BYTES:] for one in page_keys_at(cluster, node) if not one.startswith(LOG_KEY_PREFIX)]
    claimed = {*stored, *(store.logs.by_key[key].pages if key in store.logs.by_key else ())}
    record = cluster.nodes[node].storage.records.read(key, remember=False)  # `cluster.bodies` would let time pass.
    assert record is None or claimed.issuperset(roots_in(record[2]))
    for page in claimed:
        encoded = store.encoded(key, page)
        assert encoded is not None and claimed.issuperset(children_in(encoded))


@pytest.mark.slow
@both_bucket_kinds
def test_a_change_of_a_busy_sorted_set_sends_and_stores_one_small_page_log_entry(conflicts: Conflicts):
    cluster, rng = cluster_of(conflicts, fanout=32), random.Random(1)
    redis = client(cluster, 1)
    redis.call("ZADD", "b:k", *[word for number in range(3_000) for word in (number, f"m{number}")])
    before = 0
    for step in range(105):
        if step == 5:
            cluster.world.run(50)
            cluster.sent.clear()
            before = len(page_keys_at(cluster, 2))
        assert redis.call("ZADD", "b:k", rng.random() * 3_000, f"m{rng.randrange(3_000)}") == 0
    cluster.world.run(50)
    pushes = [message for _, _, message in cluster.sent if isinstance(message, PagesPush)]
    assert len(pushes) == 200 and sum(len(msgspec.msgpack.encode(push)) for push in pushes) < 200 * 2_500
    assert len(page_keys_at(cluster, 2)) - before == 100
    assert not any(isinstance(message, PagesAsk) for _, _, message in cluster.sent)
    cluster.world.run(DRAINED_MS)
    assert not page_log_keys_at(cluster, 2) and len(page_keys_at(cluster, 2)) - before < 300


def test_a_rarely_written_collection_has_no_page_log():
    cluster, replicas = cluster_with_busy_hash("siblings")
    cluster.world.run(DRAINED_MS)
    for number in range(10):
        change_fields(cluster, replicas[0], range(number, number + 1), "seldom")
        assert not page_log_keys_at(cluster, replicas[0])
        cluster.world.run(PAGES_KEPT_MS / 2)


@pytest.mark.extended
@both_bucket_kinds
def test_logged_changes_survive_a_crash_of_all_nodes(conflicts: Conflicts):
    cluster, replicas = cluster_with_busy_hash(conflicts)
    for wait_ms in (0, DRAINED_MS):
        cluster.world.run(wait_ms)
        assert all(bool(page_log_keys_at(cluster, node)) == (not wait_ms) for node in replicas)
        for node in replicas:
            cluster.kill(node)
        cluster.come_back(*replicas)
        assert [client(cluster, node).call("HVALS", "b:k") for node in replicas] == [
            [b"logged"] * 40 + [b"v"] * 160
        ] * 3
    assert not cluster.counter("records_damaged")


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *[pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 4)]])
def test_page_trees_stay_complete_despite_crashes_and_garbage_collection_between_writes(seed: int, caplog):
    cluster, rng, model = cluster_of("siblings" if seed % 2 else "none", fanout=3), random.Random(seed), {}
    first, *others = cluster.preference_list(b"k")[0]
    for _ in range(40):
        for _ in range(rng.choice([1, 12])):
            count = 70 if not model or rng.random() < 0.05 else 1  # 70 members change too many pages to log.
            scores = {f"{rng.randrange(80):0200}": rng.randrange(3) for _ in range(count)}  # Old pages recur.
            words = [word for member, score in scores.items() for word in (score, member)]
            assert client(cluster, first).call("ZADD", "b:k", *words) == len(scores.keys() - model.keys())
            model |= scores
        victim = rng.choice([first, *others])
        cluster.world.run(rng.choice([10, PAGES_KEPT_MS / 2, PAGES_KEPT_MS]))
        if rng.random() < 0.4:
            interrupt_the_writer(cluster, victim, rng.randrange(6))
        cluster.nodes[victim].storage.commits.flush()
        assert_whole(cluster, victim)
    cluster.world.run(2 * DRAINED_MS)
    for node in cluster.nodes:
        assert_whole(cluster, node)
        assert not page_log_keys_at(cluster, node) and not cluster.nodes[node].storage.pages.logs.size_bytes
        members = [member.decode() for member in client(cluster, node).call("ZRANGE", "b:k", 0, -1)]
        assert members == sorted(model, key=lambda one: (model[one], one))
    assert not cluster.counter("records_damaged") and "missing" not in caplog.text


@pytest.mark.slow
@both_bucket_kinds
def test_stored_pages_are_removed_when_logged_writes_replace_them(conflicts: Conflicts):
    cluster, replicas = cluster_with_busy_hash(conflicts)
    change_fields(cluster, replicas[0], range(200), "a" * 200)
    cluster.world.run(2 * DRAINED_MS)
    needed = [len(page_keys_at(cluster, node)) for node in replicas]
    change_fields(cluster, replicas[0], range(200), "b" * 200)
    cluster.world.run(2 * DRAINED_MS)
    assert [len(page_keys_at(cluster, node)) for node in replicas] == needed
    assert [count_local_fields(cluster, node) for node in replicas] == [200] * 3


def interrupt_the_writer(cluster: SmallCluster, node: int, after_ms: int) -> None:
    """Restart a node soon after it has begun to store logged pages or to remove entries."""
    size = len(cluster.engines[node].data)
    if page_log_keys_at(cluster, node):
        cluster.run_until(lambda: len(cluster.engines[node].data) != size, "the writer works", DRAINED_MS, 1)
    cluster.world.run(after_ms)
    cluster.kill(node)
    cluster.come_back(node)


def test_a_hint_for_a_paged_hash_is_delivered_whole_after_the_page_log_is_drained():
    cluster, (first, _, third) = cluster_with_busy_hash("siblings")
    cluster.kill(third)
    change_fields(cluster, first, range(40, 50), "hinted")
    cluster.world.run(DRAINED_MS)
    assert not page_log_keys_at(cluster, first)
    cluster.come_back(third)
    cluster.run_until(lambda: not any(cluster.hints().values()), "the hint is delivered")
    assert count_local_fields(cluster, third) == 200


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("keeps_reading", [False, True])
def test_a_replaced_page_tree_is_kept_while_a_reader_uses_it(keeps_reading: bool):
    cluster, (first, *_) = cluster_with_busy_hash("siblings")
    node = cluster.nodes[first]
    reader: PagedMembers = paged_reads.members(node, (b"b", b"k"), cluster.get(first, b"k").collection)
    change_fields(cluster, first, range(40), "later")
    for _ in range(6):
        cluster.world.run(PAGES_KEPT_MS / 2)
        assert not keeps_reading or reader.slice(0, 1)[0].value == b"logged"
    assert node.storage.pages.keeps(reader.pages.key, reader.pages.roots[0]) == keeps_reading


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("wait_ms", [0, PAGES_KEPT_MS, 2 * DRAINED_MS])
def test_a_snapshot_includes_the_pages_that_were_logged_when_it_was_taken(wait_ms: int):
    cluster, replicas = cluster_with_busy_hash("none", 4)
    readers = [client(cluster, node) for node in (replicas[0], cluster.preference_list(b"k")[1][0])]
    numbers = []
    for reader in readers:
        assert all(page_log_keys_at(cluster, node) for node in replicas)
        numbers.append(reader.call("KV.SNAPSHOT", "b", "OPEN"))
        cluster.world.run(200)
    change_fields(cluster, replicas[0], range(60), "later")
    cluster.world.run(wait_ms)
    for reader, number in zip(readers, numbers, strict=True):
        rows, cursor = [], b""
        for _ in range(16):  # Each reply covers at least one partition.
            cursor, more = reader.call("KV.SNAPSHOT", "b", "READ", number, cursor.decode())
            rows += more
            if not cursor:
                break
        [(_, [(value, *_)])] = rows
        assert list(json.loads(value).values()) == ["logged"] * 40 + ["v"] * 160


@pytest.mark.extended
def test_a_slow_replica_catches_up_with_log_entries_that_arrived_during_its_fetch():
    cluster, (first, _, slow) = cluster_with_busy_hash("siblings")
    cluster.kill(slow)
    change_fields(cluster, first, range(40, 50), "missed")
    cluster.come_back(slow)
    cluster.delay_ms[slow] = 20
    for number in range(100):
        if number == 70:
            cluster.sent.clear()
        change_fields(cluster, first, range(number, number + 1), "while it fetches")
        cluster.world.run(10)
    cluster.world.run(100)
    assert not any(isinstance(message, PagesAsk) for _, _, message in cluster.sent)
    assert len(set(cluster.bodies(b"k"))) == 1 and count_local_fields(cluster, slow) == 200


@pytest.mark.extended
def test_nodes_with_full_page_logs_store_pages_directly():
    cluster, replicas = cluster_with_busy_hash("siblings")
    for full in reversed(replicas):
        cluster.nodes[full].storage.pages.logs.size_bytes += 1 << 40
        before = page_log_keys_at(cluster, full)
        cluster.sent.clear()
        change_fields(cluster, replicas[0], range(10), f"without the log of {full}")
        cluster.world.run(50)
        assert page_log_keys_at(cluster, full) == before
        assert not any(isinstance(message, PagesAsk) for _, _, message in cluster.sent)
    cluster.world.run(DRAINED_MS)
    for node in replicas:
        assert_whole(cluster, node)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("damage", [b"\xc1", b"?"])
def test_the_pages_of_a_damaged_log_entry_are_restored_from_another_replica(damage: bytes):
    cluster, (first, *_) = cluster_with_busy_hash("siblings")
    cluster.kill(first)
    disk = cluster.engines[first].data
    for key in page_log_keys_at(cluster, first)[-3:]:
        disk[Space.DATA, key] = disk[Space.DATA, key][:-1] + damage + b"?" * (damage == b"\xc1")
    cluster.come_back(first)
    assert client(cluster, first).call("HVALS", "b:k") == [b"logged"] * 40 + [b"v"] * 160
    cluster.world.run(2 * DRAINED_MS)
    assert cluster.counter("records_damaged") and count_local_fields(cluster, first) == 200


@pytest.mark.parametrize("entry", [b"\x00", b"\xff", b"\x01" + bytes(ID_BYTES), b"\x01" + bytes(ID_BYTES) + b"\x90"])
def test_a_malformed_log_entry_yields_no_pages(entry: bytes):
    assert all(len(page) == ID_BYTES for page in page_ids_in(entry))
    assert pages_in(entry, lambda page: b"base") == {}
