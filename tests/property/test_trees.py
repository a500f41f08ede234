"""Hash trees agree with a brute-force model: a tree that is ready is exact, after any events in any order."""

from collections.abc import Iterator
from functools import reduce
from itertools import chain, combinations
from operator import xor
from typing import Any
from unittest.mock import patch

import hypothesis.strategies as st
import pytest
from hypothesis import given
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from msgspec.structs import replace

from quorate.base.errors import DamagedRecord
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.ring.buckets import BucketSettings, BucketTable
from quorate.dynamo.ring.transition import Side
from quorate.dynamo.store import trees as trees_module
from quorate.dynamo.store.merkle import Forest, HashTree, child_indexes, leaf_of, level_widths
from quorate.dynamo.versions.record import EMPTY_CONTEXT, Record, Sibling, encode_record
from quorate.metadata.contents import ClusterMetadata, encode_metadata
from quorate.metadata.placement.stages import begin_plan
from quorate.storage.envelope import unpack
from quorate.values.requests import PutRequest
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.clusters.tree_model import mismatched_trees
from tests.support.project.sampling import examples

PARTITIONS = 2
KEYS = [b"\x00\x00\x01b1", b"\x00\x00\x01b2", b"\x00\x00\x01b3", b"\x00\x00\x07special1", b"\x00\x01\x01b1"]
keys = st.sampled_from(KEYS)
replica_counts = st.integers(1, 3)
tables = st.builds(
    BucketTable,
    copies=replica_counts,
    buckets=st.dictionaries(
        st.sampled_from([b"b", b"special"]), st.builds(BucketSettings, n=replica_counts), max_size=2
    ),
)


def subsets(members: list[bytes]) -> Iterator[tuple[bytes, ...]]:
    return chain.from_iterable(combinations(members, size) for size in range(len(members) + 1))


def ignore_commit(argument: Any, durable: bool) -> None:
    pass


class TreesMachine(RuleBasedStateMachine):
    """`digests` has the digest that was last written for each key, even if the disk has damaged the record since."""

    @initialize(cached=st.booleans(), damaged_max=st.sampled_from([1, 100]))
    def begin(self, cached: bool, damaged_max: int) -> None:
        self.patches = [
            # Each scan step covers one record, so that many events can happen between two steps.
            patch.object(trees_module, "SCAN_RECORDS_PER_OPERATION", 1),
            patch.object(trees_module, "TOKENS_PER_STEP_MAX", 1),
            patch.object(trees_module, "DAMAGED_KEYS_MAX", damaged_max),
        ]
        for patched in self.patches:
            patched.start()
        options = NodeOptions(journal_bytes_max=600, record_cache_bytes=1 << 20 if cached else 0)
        self.forgetful = damaged_max == 1
        self.cluster = SmallCluster(1, PARTITIONS, options)
        self.digests: dict[bytes, int] = {}
        self.whole: dict[bytes, bytes] = {}
        self.written = 0
        self.refresh_node_and_engine()
        for key in KEYS:
            self.put(key, True)
        self.cluster.world.run(20)

    def refresh_node_and_engine(self) -> None:
        self.node = self.cluster.nodes[1]
        self.engine = self.cluster.engines[1]

    def teardown(self) -> None:
        if hasattr(self, "cluster"):
            self.cluster.world.run(1_000)
            assert self.node.storage.trees.report()["ready"] == PARTITIONS, "the walk comes to its end"
            self.ready_trees_are_exact()
            for patched in self.patches:
                patched.stop()

    def changed(self, key: bytes) -> None:
        """Update the model with the write that is queued for `key`. That write replaces any damaged copy."""
        for _, stored in self.node.storage.commits.queued_between(key, key + b"\x00"):
            assert stored is not None
            self.digests[key] = unpack(key, stored)[0]
            self.whole.pop(key, None)

    @rule(key=keys, overwrite=st.booleans())
    def put(self, key: bytes, overwrite: bool) -> None:
        self.written += 1
        records = self.node.storage.records
        found = records.previous(key)
        request = PutRequest(b"", b"", b"v%d" % self.written, context=None if overwrite else EMPTY_CONTEXT)
        new = self.node.storage.new_versions.coordinate(key, found, request, 0, False)
        records.write(key, new.body, new.marker, False, ignore_commit, None, found.digest)
        self.changed(key)

    @rule(key=keys, actor=st.integers(1, 3), counter=st.integers(1, 3))
    def merge(self, key: bytes, actor: int, counter: int) -> None:
        body = encode_record(Record({actor: counter}, [Sibling(actor, counter, counter << 16, b"w%d" % counter)]))
        self.node.storage.records.merge(key, body, False, False, ignore_commit, None)
        self.changed(key)
        assert self.node.storage.records.read(key) is not None, "a merge leaves a whole record"

    @rule(key=keys)
    def merge_successor_of_local_record(self, key: bytes) -> None:
        self.written += 1
        records = self.node.storage.records
        found = records.previous(key)
        request = PutRequest(b"", b"", b"u%d" % self.written)
        new = self.node.storage.new_versions.coordinate(key, found, request, 0, False)
        records.merge(key, new.body, False, False, ignore_commit, None, new.previous_digest)
        self.changed(key)

    @rule(key=keys, right=st.booleans())
    def remove(self, key: bytes, right: bool) -> None:
        digest = self.digests.get(key, 5) if right else 7
        if self.node.storage.records.remove(key, digest, ignore_commit, None):
            del self.digests[key]
            self.whole.pop(key, None)
            assert self.node.storage.commits.get(key) is None

    @rule(key=keys)
    def read(self, key: bytes) -> None:
        try:
            stored = self.node.storage.records.read(key)
        except DamagedRecord:
            assert key in self.whole, "it was damaged on purpose"
        else:
            assert (None if stored is None else stored[0]) == self.digests.get(key)

    @rule(key=keys)
    def damage(self, key: bytes) -> None:
        stored = self.engine.data.get((Space.DATA, key))
        queued = self.node.storage.commits.queued_between(key, key + b"\x00")
        if stored is not None and not queued and key not in self.whole:
            self.whole[key] = stored
            self.engine.data[Space.DATA, key] = stored[:-1] + bytes([stored[-1] ^ 1])

    @precondition(lambda self: self.whole and not self.forgetful)
    @rule()
    def restore_damaged_record(self) -> None:
        key, stored = self.whole.popitem()
        if (Space.DATA, key) in self.engine.data:
            self.engine.data[Space.DATA, key] = stored

    @rule()
    def end_of_turn(self) -> None:
        self.cluster.world.run(0)

    @rule(callbacks=st.integers(1, 3))
    def run_callbacks(self, callbacks: int) -> None:
        for _ in range(callbacks):
            self.cluster.world.step()

    @rule(milliseconds=st.integers(1, 20))
    def wait(self, milliseconds: int) -> None:
        self.cluster.world.run(milliseconds)

    @rule(partition=st.integers(0, PARTITIONS - 1))
    def rebuild(self, partition: int) -> None:
        self.node.storage.trees.rebuild(partition)

    @rule(table=tables, former=tables)
    def begin_a_plan(self, table: BucketTable, former: BucketTable) -> None:
        """Start a plan in which each bucket has an old and a new n. It may end with either, or with a third value."""
        ring = self.node.view.ring
        if ring.transition is None:
            self.learn(ClusterMetadata(begin_plan(ring, "plan", Side(ring.members, ring.owners), []), table, former))

    @rule(table=tables)
    def change_n(self, table: BucketTable) -> None:
        ring = self.node.view.ring
        self.learn(ClusterMetadata(replace(ring, version=ring.version + 1, transition=None), table))

    def learn(self, metadata: ClusterMetadata) -> None:
        self.node.rings.learn(encode_metadata(metadata.at_level(self.node.view.metadata.level), 0))

    @rule(clean=st.booleans(), spoil=st.sampled_from(["nothing", "a document", "a bit"]))
    def restart(self, clean: bool, spoil: str) -> None:
        if clean:
            self.node.stop()
        else:
            self.node.storage.commits.flush()
        self.cluster.ports[1].alive = False
        documents = sorted(key for space, key in self.engine.data if space == Space.META and key.startswith(b"tree:"))
        if documents and spoil == "a document":
            del self.engine.data[Space.META, documents[0]]
        elif documents and spoil == "a bit":
            stored = self.engine.data[Space.META, documents[0]]
            self.engine.data[Space.META, documents[0]] = stored[:-1] + bytes([stored[-1] ^ 1])
        self.cluster.boot(1)
        self.refresh_node_and_engine()
        self.cluster.world.run(0)

    @invariant()
    def ready_trees_are_exact(self) -> None:
        if hasattr(self, "cluster"):
            absent = self.node.storage.trees.counts_as_absent
            held = {key: digest for key, digest in self.digests.items() if not absent(key)}
            found = mismatched_trees(self.node, held)
            if found and self.forgetful:
                # The node remembers only one damaged key, so it may have noticed any subset of them. Try each subset.
                for absent_keys in subsets(sorted(self.whole)):
                    found = mismatched_trees(self.node, {key: held[key] for key in held if key not in absent_keys})
                    if not found:
                        break
            assert found == []


TreesMachine.TestCase.settings = examples(25, stateful_step_count=50)
TestTrees = pytest.mark.extended(TreesMachine.TestCase)


@given(
    st.lists(st.tuples(st.integers(0, 3), st.binary(max_size=4), st.integers(0, (1 << 64) - 1)), max_size=30),
    st.sampled_from([16, 32, 256, 1024]),
)
@examples(10)
def test_a_forest_of_hash_trees_equals_the_trees_built_separately(
    writes: list[tuple[int, bytes, int]], leaf_count: int
) -> None:
    forest = Forest(4, leaf_count)
    trees = [HashTree(leaf_count) for _ in range(4)]
    leaves = [[0] * leaf_count for _ in range(4)]
    for partition, rest, delta in writes:
        key = partition.to_bytes(2, "big") + rest
        forest.update(key, delta)
        trees[partition].toggle(key, delta)
        leaves[partition][leaf_of(key, leaf_count)] ^= delta
    for partition, tree in enumerate(trees):
        for found in (tree, forest.tree(partition)):
            assert list(found.leaves) == leaves[partition]
            assert found.root == reduce(xor, leaves[partition])
            above, sums_above = [0], [found.root]
            width = 1
            for width_below in level_widths(leaf_count):
                below = child_indexes(above, width, width_below)
                assert below == list(range(width_below))
                sums = found.sums(width_below, below)
                span = width_below // width
                assert [reduce(xor, sums[node * span : (node + 1) * span]) for node in above] == sums_above
                above, sums_above, width = below, sums, width_below
            assert sums_above == leaves[partition]
