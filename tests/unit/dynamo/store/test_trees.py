"""The hash trees of a node, in scripted scenarios. `tests/property/test_trees.py` combines them at random."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.base.read_only import Cause
from quorate.dynamo.store import trees as trees_module
from quorate.dynamo.store.merkle import LEAVES_MAX, LEAVES_TOTAL, Forest, leaves_per_partition
from quorate.dynamo.store.trees import Trees
from quorate.dynamo.versions.record import Record, Sibling, encode_record
from quorate.node.node import Node
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.clusters.tree_model import digests_in, mismatched_trees
from tests.support.scenarios.planted_bugs import caught

PARTITIONS = 4
KEYS = [b"\x00\x01\x01b%d" % number for number in range(6)]
"""Keys of partition 1, in order."""


def ignore_result(argument: Any, durable: bool) -> None:
    pass


def encoded_record(value: bytes) -> bytes:
    return encode_record(Record({9: 1}, [Sibling(9, 1, 1 << 16, value)]))


class TreeFixture:
    """One node whose scan reads one record in each step, and caches nothing."""

    def __init__(self) -> None:
        self.cluster = SmallCluster(1, PARTITIONS, NodeOptions(record_cache_bytes=0))
        self.run = self.cluster.world.run

    @property
    def node(self) -> Node:
        return self.cluster.nodes[1]

    @property
    def trees(self) -> Trees:
        return self.node.storage.trees

    def write(self, key: bytes, value: bytes) -> None:
        """Queue a record that replaces any existing one, without a merge."""
        records = self.node.storage.records
        records.write(key, encoded_record(value), 0, False, ignore_result, None, records.previous(key).digest)

    def fill(self) -> None:
        for key in KEYS:
            self.write(key, b"first")
        self.settle()

    def settle(self) -> None:
        """Run until all writes are stored and the scan has finished."""
        self.run(100)
        assert self.trees.report()["ready"] == PARTITIONS

    def rebuild_partly(self, count: int) -> None:
        """Start to rebuild partition 1, and stop after the first `count` records."""
        self.trees.rebuild(1)
        while self.trees._partitions_to_rebuild[1] < KEYS[count - 1]:
            self.cluster.world.step()
        assert self.trees._partitions_to_rebuild[1] == KEYS[count - 1]

    def damage(self, key: bytes) -> Callable[[], None]:
        """Flip a bit on the disk. Returns a function that repairs it."""
        data = self.cluster.engines[1].data
        whole = data[Space.DATA, key]
        data[Space.DATA, key] = whole[:-1] + bytes([whole[-1] ^ 1])
        return lambda: data.__setitem__((Space.DATA, key), whole)

    def read(self, key: bytes) -> bool:
        """Return whether an intact record is stored."""
        try:
            return self.node.storage.records.read(key) is not None
        except DamagedRecord:
            return False

    def restart(self, clean: bool = True) -> None:
        if clean:
            self.node.stop()
        self.cluster.ports[1].alive = False
        self.cluster.boot(1)

    def documents(self) -> list[bytes]:
        data = self.cluster.engines[1].data
        return sorted(key for space, key in data if space == Space.META and key.startswith(b"tree:"))

    def are_trees_exact(self) -> bool:
        """Return whether all trees are ready, and match the intact records on the disk."""
        self.settle()
        return mismatched_trees(self.node, digests_in(self.cluster.engines[1])) == []


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> Iterator[TreeFixture]:
    """A node with records in partition 1, whose tree scan reads one record in each step."""
    monkeypatch.setattr(trees_module, "SCAN_RECORDS_PER_OPERATION", 1)
    monkeypatch.setattr(trees_module, "TOKENS_PER_STEP_MAX", 1)
    made = TreeFixture()
    made.fill()
    yield made


def test_the_number_of_tree_leaves_has_a_lower_and_an_upper_bound() -> None:
    assert [leaves_per_partition(1 << power) for power in (0, 8, 10, 14)] == [LEAVES_MAX, LEAVES_MAX, 256, 16]
    assert all((1 << power) * leaves_per_partition(1 << power) <= LEAVES_TOTAL for power in range(15))


def test_a_forest_keeps_one_hash_tree_per_partition_and_returns_copies_of_them() -> None:
    forest = Forest(3, 16)
    forest.update(b"\x00\x01key", 6)
    before = forest.tree(1)
    forest.update(b"\x00\x01key", 3)
    assert (before.root, forest.roots[1], forest.tree(1).root) == (6, 5, 5)
    assert forest.empty(0) and not forest.empty(1) and forest.empty(2)
    forest.set_leaves(2, forest.leaves(1))
    forest.clear(1)
    assert forest.empty(1) and forest.tree(2).leaves != before.leaves and forest.roots[2] == 5
    forest.update(b"\x00\x00a", 7)
    forest.update(b"\x00\x00b", 7)
    assert forest.roots[0] == 0 and not forest.empty(0), "a root of 0 does not mean that there is nothing"


def test_a_write_updates_the_hash_tree_in_the_same_loop_turn(bench: TreeFixture) -> None:
    before = bench.trees.root(1, 1)
    bench.write(KEYS[0], b"second")
    assert bench.trees.root(1, 1) != before
    assert bench.are_trees_exact()


def test_the_hash_trees_of_a_new_store_are_ready_immediately() -> None:
    bench = TreeFixture()
    assert bench.trees.report() == {"partitions": PARTITIONS, "ready": PARTITIONS, "damaged_records": 0}
    assert bench.trees.schemes() == [1]


# Stops and starts.


@pytest.mark.parametrize("clean", [True, False])
def test_trees_are_ready_immediately_after_a_restart(bench: TreeFixture, clean: bool) -> None:
    for value in (b"second", b"third"):
        bench.write(KEYS[0], value)
        bench.run(1)
        bench.write(KEYS[1], value + b", queued when the node stops")
        bench.restart(clean)
        assert bench.trees.ready(1, 1)
        assert bench.are_trees_exact()


def test_overwriting_a_damaged_record_keeps_the_tree_exact_through_a_crash(bench: TreeFixture) -> None:
    bench.restart()
    bench.damage(KEYS[2])
    bench.write(KEYS[2], b"second")
    bench.node.storage.commits.flush()
    bench.restart(clean=False)
    assert bench.trees.ready(0, 1)
    assert bench.are_trees_exact()


@pytest.mark.parametrize("index", [0, 1])
@pytest.mark.parametrize("spoil", ["missing", "flipped", "cut", "moved"])
def test_a_damaged_saved_hash_tree_is_rebuilt_with_a_single_scan(bench: TreeFixture, index: int, spoil: str) -> None:
    bench.node.stop()
    data, key = bench.cluster.engines[1].data, bench.documents()[index]
    value = data.pop((Space.META, key))
    if spoil == "flipped":
        data[Space.META, key] = value[:-1] + bytes([value[-1] ^ 1])
    elif spoil == "cut":
        data[Space.META, key] = value[:-8]
    elif spoil == "moved":
        data[Space.META, key[:-1] + bytes([key[-1] ^ 2])] = value
    bench.cluster.boot(1)
    assert not bench.trees.ready(1, 1)
    assert bench.are_trees_exact()


@pytest.mark.sources
def test_an_unfinished_hash_tree_is_not_saved(bench: TreeFixture) -> None:
    bench.rebuild_partly(2)
    bench.restart()
    assert not bench.trees.ready(1, 1)
    assert bench.trees.ready(0, 1)
    assert bench.are_trees_exact()


def test_damage_that_was_known_at_shutdown_is_checked_again_after_a_restart(bench: TreeFixture) -> None:
    mend = bench.damage(KEYS[2])
    assert not bench.read(KEYS[2])
    bench.settle()
    bench.node.stop()
    mend()
    bench.cluster.boot(1)
    assert bench.read(KEYS[2])
    bench.write(KEYS[2], b"second")
    assert bench.are_trees_exact()


def test_a_store_that_cannot_remove_its_saved_trees_accepts_no_writes(bench: TreeFixture) -> None:
    bench.node.stop()
    bench.cluster.engines[1].data[Space.META, b"tree:head"] = b"damaged"
    bench.cluster.engines[1].failure = StorageError("Input/output error")
    bench.cluster.boot(1)
    assert "Input/output error" in bench.node.read_only_mode.reason


# Writes during the scan.


@pytest.mark.sources
@pytest.mark.parametrize("written", range(5))
def test_a_write_during_a_tree_scan_is_hashed_into_the_tree_once(bench: TreeFixture, written: int) -> None:
    """The key is behind, at or ahead of the scan, and is written in the same turn or long before the next step."""
    for turns in (0, 1):
        bench.rebuild_partly(3)
        bench.write(KEYS[written], b"second")
        if turns:
            bench.node.storage.commits.flush()
        assert bench.are_trees_exact()


def test_a_scan_step_sees_writes_queued_in_its_own_loop_turn(bench: TreeFixture) -> None:
    for key in (KEYS[0], KEYS[5], b"\x00\x01\x01b00", b"\x00\x01\x01cx"):
        bench.trees.rebuild(1)
        bench.write(key, b"queued, and not flushed when the first step runs")
        assert bench.are_trees_exact()


def test_removing_a_record_updates_the_hash_tree(bench: TreeFixture) -> None:
    records, commits = bench.node.storage.records, bench.node.storage.commits
    digest = records.previous(KEYS[1]).digest
    done: list[tuple[Any, bool]] = []
    assert not records.remove(KEYS[1], digest + 1, ignore_result, None)
    assert records.remove(KEYS[1], digest, lambda argument, durable: done.append((argument, durable)), "removed")
    assert commits.get(KEYS[1]) is None and not bench.read(KEYS[1])
    assert not records.remove(KEYS[1], digest, ignore_result, None), "it is gone already"
    assert done == []
    assert bench.are_trees_exact()
    assert done == [("removed", True)]
    assert (Space.DATA, KEYS[1]) not in bench.cluster.engines[1].data


@pytest.mark.sources
def test_a_removal_during_a_tree_scan_leaves_the_tree_exact(bench: TreeFixture) -> None:
    records = bench.node.storage.records
    for place in (0, 2, 4):
        bench.rebuild_partly(3) if place < 4 else bench.trees.rebuild(1)
        assert records.remove(KEYS[place], records.previous(KEYS[place]).digest, ignore_result, None)
        assert bench.are_trees_exact()
        bench.fill()


def test_a_tree_scan_waits_while_the_disk_is_failing(bench: TreeFixture) -> None:
    bench.trees.rebuild(1)
    bench.node.read_only_mode.enter(Cause.DISK_FAILED, "the disk is full")
    bench.run(5_000)
    assert not bench.trees.ready(0, 1), "no tree is ready on a fenced node"
    assert bench.trees.report()["ready"] == 0
    bench.node.read_only_mode.remove_cause(Cause.DISK_FAILED)
    assert bench.trees.ready(0, 1) and not bench.trees.ready(1, 1)
    bench.run(2_000)
    assert bench.are_trees_exact()


@pytest.mark.sources
def test_each_step_of_a_hash_tree_scan_reads_a_limited_number_of_bytes(
    bench: TreeFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(trees_module, "SCAN_RECORDS_PER_OPERATION", 1_000)
    monkeypatch.setattr(trees_module, "STEP_BYTES_MAX", 60)
    bench.rebuild_partly(2)
    assert bench.are_trees_exact()


# Damage.


@pytest.mark.sources
@pytest.mark.parametrize("walked", [0, 2, 4])
def test_a_damaged_record_counts_as_absent_at_any_stage_of_a_tree_scan(bench: TreeFixture, walked: int) -> None:
    if walked:
        bench.rebuild_partly(walked)
    bench.damage(KEYS[2])
    assert not bench.read(KEYS[2])
    assert not bench.trees.ready(1, 1)
    assert bench.are_trees_exact()
    assert bench.trees.report()["damaged_records"] == 1
    assert not bench.read(KEYS[2])
    assert bench.trees.ready(1, 1), "found once, it is known"


@pytest.mark.parametrize("at_once", [False, True])
def test_a_record_that_repair_writes_over_a_damaged_one_is_included_in_the_tree(
    bench: TreeFixture, at_once: bool
) -> None:
    bench.damage(KEYS[2])
    if not at_once:
        assert not bench.read(KEYS[2])
        bench.settle()
    bench.node.storage.records.merge(KEYS[2], encoded_record(b"from a peer"), False, False, ignore_result, None)
    assert bench.are_trees_exact()
    assert bench.read(KEYS[2])
    assert bench.trees.report()["damaged_records"] == 0
    bench.damage(KEYS[2])
    assert not bench.read(KEYS[2])
    assert not bench.trees.ready(1, 1), "damaged anew"
    assert bench.are_trees_exact()


def test_a_damaged_record_that_becomes_readable_is_included_in_the_tree_again(bench: TreeFixture) -> None:
    mend = bench.damage(KEYS[2])
    assert not bench.read(KEYS[2])
    bench.settle()
    mend()
    assert bench.read(KEYS[2])
    assert bench.are_trees_exact()
    assert bench.trees.report()["damaged_records"] == 0


def test_a_tree_scan_evicts_a_damaged_record_from_the_cache(
    bench: TreeFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    cached = TreeFixture.__new__(TreeFixture)
    cached.cluster = SmallCluster(1, PARTITIONS, NodeOptions(record_cache_bytes=1 << 20))
    cached.run = cached.cluster.world.run
    cached.fill()
    cached.damage(KEYS[2])
    assert cached.read(KEYS[2])
    cached.trees.rebuild(1)
    cached.settle()
    assert not cached.read(KEYS[2])
    cached.write(KEYS[2], b"second")
    assert cached.are_trees_exact()


@pytest.mark.sources
def test_hash_trees_stay_exact_if_more_keys_are_damaged_than_can_be_tracked(
    bench: TreeFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(trees_module, "DAMAGED_KEYS_MAX", 2)
    for key in KEYS[:5]:
        bench.damage(key)
        assert not bench.read(key)
    assert bench.are_trees_exact()
    assert bench.trees.report()["damaged_records"] == 2
    for key in KEYS[:5]:
        bench.write(key, b"from a peer")
    assert bench.are_trees_exact()
    assert bench.trees.report()["damaged_records"] <= 2


# Buckets with another n.


def test_a_bucket_with_a_non_default_n_has_its_own_hash_trees() -> None:
    cluster = SmallCluster(3, PARTITIONS)
    for number in range(20):
        cluster.put(1, b"k%d" % number, b"v")
        cluster.put(1, b"s%d" % number, b"v", bucket=b"special")
    before = {number: node.storage.trees.schemes() for number, node in cluster.nodes.items()}
    cluster.call(lambda reply: cluster.nodes[2].admin.set_bucket(b"special", {"n": "2"}, reply))
    cluster.world.run(200)
    for number, node in cluster.nodes.items():
        assert (before[number], node.storage.trees.schemes()) == ([3], [3, 2])
        assert node.storage.trees.report()["ready"] == PARTITIONS
        assert any(node.storage.trees.root(partition, 2) for partition in range(PARTITIONS))
        assert mismatched_trees(node, digests_in(cluster.engines[number])) == []
    cluster.put(1, b"s1", b"w", bucket=b"special")
    cluster.world.run(10)
    for number, node in cluster.nodes.items():
        assert mismatched_trees(node, digests_in(cluster.engines[number])) == []
    cluster.call(lambda reply: cluster.nodes[2].admin.set_bucket(b"special", {"n": "3"}, reply))
    cluster.world.run(200)
    assert [node.storage.trees.schemes() for node in cluster.nodes.values()] == [[3]] * 3
    for number, node in cluster.nodes.items():
        assert mismatched_trees(node, digests_in(cluster.engines[number])) == []


def test_hash_trees_stay_ready_after_changing_w_or_the_n_of_an_empty_bucket(bench: TreeFixture) -> None:
    cluster = SmallCluster(3, PARTITIONS)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"n": "2", "w": "1"}, reply))
    cluster.world.run(2)
    assert all(
        node.storage.trees.ready(partition, 2) for node in cluster.nodes.values() for partition in range(PARTITIONS)
    )
    cluster.put(1, b"k", b"v")
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"w": "2"}, reply))
    cluster.world.run(2)
    assert all(
        node.storage.trees.ready(partition, 2) for node in cluster.nodes.values() for partition in range(PARTITIONS)
    )


@pytest.mark.sources
def test_the_tests_catch_a_hash_tree_that_misses_a_removal(bench: TreeFixture) -> None:
    with caught("trees-do-not-hear-of-removals"):
        test_removing_a_record_updates_the_hash_tree(bench)
