"""A brute-force model of a node's hash trees, computed from the records that its engine holds."""

from collections.abc import Mapping

from quorate.base.errors import DamagedRecord
from quorate.base.ports import Engine, Space
from quorate.dynamo.store.merkle import HashTree
from quorate.node.node import Node
from quorate.storage.envelope import unpack


def digests_in(engine: Engine) -> dict[bytes, int]:
    """Return the digest of every intact record, by storage key."""
    found = {}
    for key, stored in engine.scan(Space.DATA, b"", b"\xff\xff"):
        try:
            found[key] = unpack(key, stored)[0]
        except DamagedRecord:
            continue
    return found


def mismatched_trees(node: Node, digests: Mapping[bytes, int]) -> list[tuple[int, int]]:
    """Return the (partition, n) of each ready tree of `node` that does not match `digests`."""
    shared = node
    trees = shared.storage.trees
    expected = {
        (partition, n): HashTree(trees.leaf_count)
        for partition in range(shared.view.ring.partitions)
        for n in trees.schemes()
        if trees.ready(partition, n)
    }
    for key, digest in digests.items():
        n = shared.view.bucket(key[3 : 3 + key[2]]).scheme
        tree = expected.get((int.from_bytes(key[:2], "big"), n))
        if tree is not None:
            tree.toggle(key, digest)
    return [
        place
        for place, tree in expected.items()
        for held in [trees.tree(*place)]
        if held.leaves != tree.leaves or held.root != tree.root or trees.root(*place) != tree.root
    ]
