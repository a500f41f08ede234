"""The hash-trees check: every hash tree that a node reports as ready matches its records, as do its sizes.

The check runs between two iterations of the loop, when a node's records are those on its disk plus those queued for its
next write batch. A damaged record counts as absent once the node has noticed the damage. Until then, its partition is
not checked.
"""

from quorate.base.errors import DamagedRecord
from quorate.base.ports import Space
from quorate.dynamo.store.merkle import HashTree
from quorate.node.node import Node
from quorate.storage.envelope import digest_of, unpack
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.checks.sizes import wrong_sizes
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.machine.disk import Disk


def check_all_trees(cluster: Cluster) -> list[Violation]:
    """Check the hash trees of all running nodes, at the end of a run."""
    return [
        violation
        for machine in cluster.machines.values()
        if machine.node is not None
        for violation in check_trees(machine.number, machine.node, machine.disk, "in the end")
    ]


def check_trees(number: int, node: Node, disk: Disk, when: str) -> list[Violation]:
    """Check the hash trees of member `number`. `when` describes the moment, for messages."""
    if disk.bad_block is not None:
        return []  # The trees still include the keys of the unreadable block.
    bodies, unclear = _stored_bodies(node, disk)
    trees = node.storage.trees
    expected: dict[tuple[int, int], HashTree] = {}
    for key, body in bodies.items():
        place = (_partition_of_key(key), trees.scheme_of(key))
        expected.setdefault(place, HashTree(trees.leaf_count)).toggle(key, digest_of(key, body))
    nothing = HashTree(trees.leaf_count)
    violations = [
        Violation(Check.HASH_TREES, f"n{number}, {when}: {one}") for one in wrong_sizes(node, bodies, unclear)
    ]
    for partition in range(len(node.ring().owners)):
        for n in trees.schemes():
            if partition in unclear or not trees.ready(partition, n):
                continue
            held, right = trees.tree(partition, n), expected.get((partition, n), nothing)
            if held.leaves != right.leaves or held.root != right.root or trees.root(partition, n) != right.root:
                message = f"n{number}, {when}: the tree of partition {partition} and n={n} does not match its records"
                violations.append(Violation(Check.HASH_TREES, message))
    return violations


def _stored_bodies(node: Node, disk: Disk) -> tuple[dict[bytes, bytes], set[int]]:
    """Return the record of each storage key, and the partitions with damage that the node has not noticed yet."""
    bodies: dict[bytes, bytes] = {}
    unclear: set[int] = set()
    queued = node.storage.commits.queued_between(b"", b"\xff\xff")
    for key, stored in {**disk.values[Space.DATA], **dict(queued)}.items():
        if stored is None or node.storage.trees.counts_as_absent(key):
            continue
        try:
            bodies[key] = unpack(key, stored)[2]
        except DamagedRecord:
            unclear.add(_partition_of_key(key))
    return bodies, unclear


def _partition_of_key(key: bytes) -> int:
    return int.from_bytes(key[:2], "big")
