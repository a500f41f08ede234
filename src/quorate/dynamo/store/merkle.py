"""Merkle trees, with which two replicas find their differences in a partition (SOSP 2007, §4.7).

A leaf is the XOR of the 64-bit digests of the records whose keys hash to it, and each node above is the XOR of its
children. A node's value is called its *sum*. A write changes one leaf and the root by `old digest XOR new digest`, and
reads nothing. In a classic tree of hashes, each write would have to rehash all keys in its leaf. XOR detects accidental
differences, but an attacker could forge a match.

There is one tree for each partition and *scheme*: a group of buckets with the same replicas (`dynamo.ring.schemes`). A
`Forest` keeps a scheme's trees in Python lists. These take ten megabytes more than arrays, but are faster to update.

Invariant: a key's leaf depends only on the key and the number of partitions.
"""

from array import array
from binascii import crc32
from collections.abc import Sequence
from functools import reduce
from operator import xor
from typing import Any, Final

LEAVES_TOTAL: Final = 1 << 18
"""The number of leaves in all partitions together. With a million records, each leaf covers about four."""
LEAVES_MIN: Final = 16
LEAVES_MAX: Final = 1_024
FAN_OUT: Final = 16
_crc32: Final = crc32
"""A `Final` alias, which mypyc-compiled code need not look up on each call."""


def leaves_per_partition(partitions: int) -> int:
    """The number of leaves in each tree, if the ring has `partitions`: a power of two from 16 to 1,024."""
    return min(LEAVES_MAX, max(LEAVES_MIN, LEAVES_TOTAL // partitions))


class HashTree:
    """A single Merkle tree, outside any `Forest`. `leaf_of` assigns keys to its leaves."""

    def __init__(self, leaf_count: int) -> None:
        assert leaf_count & (leaf_count - 1) == 0, "a power of two"
        self.leaves = array("Q", bytes(8 * leaf_count))
        self.root = 0

    def toggle(self, key: bytes, delta: int) -> None:
        """Apply the change of one record. `delta` is the old digest XOR the new one, with 0 for no record."""
        leaves = self.leaves
        leaves[crc32(key) & len(leaves) - 1] ^= delta
        self.root ^= delta

    def sums(self, width: int, nodes: Sequence[int]) -> list[int]:
        """Return the hashes of `nodes`, which are indexes into the tree level that is `width` nodes wide."""
        leaves = self.leaves
        span = len(leaves) // width
        return [reduce(xor, leaves[node * span : (node + 1) * span]) for node in nodes]


class Forest:
    """Holds one Merkle tree per partition for a group of buckets.

    A tree gets leaves of its own with its first record. In a large cluster, most of a node's trees stay empty.
    """

    def __init__(self, partitions: int, leaf_count: int) -> None:
        assert leaf_count & (leaf_count - 1) == 0, "a power of two"
        self.leaf_count = leaf_count
        self._zero_leaves = [0] * leaf_count
        self._leaves: list[list[Any]] = [self._zero_leaves] * partitions
        self.roots: list[Any] = [0] * partitions
        """The root hash of each partition. The type is `Any`, so that mypyc need not convert each 64-bit integer."""
        self._leaf_mask = leaf_count - 1

    def update(self, key: bytes, delta: Any) -> None:
        """Apply the change of one record. `delta` is its old digest XOR its new one. Every write calls this."""
        partition = key[0] << 8 | key[1]
        leaves = self._leaves[partition]
        if leaves is self._zero_leaves:
            leaves = self._leaves[partition] = leaves[:]
        leaves[_crc32(key) & self._leaf_mask] ^= delta
        self.roots[partition] ^= delta

    def tree(self, partition: int) -> HashTree:
        """A snapshot of a partition's tree, which later writes do not change."""
        tree = HashTree(self.leaf_count)
        tree.leaves = array("Q", self.leaves(partition))
        tree.root = self.roots[partition]
        return tree

    def leaf(self, partition: int, leaf: int) -> int:
        return int(self._leaves[partition][leaf])

    def leaves(self, partition: int) -> list[int]:
        """A copy of the leaves of a partition."""
        return self._leaves[partition][:]

    def set_leaves(self, partition: int, leaves: Sequence[int]) -> None:
        assert len(leaves) == self.leaf_count, "a forest only ever has the size it was made with"
        self._leaves[partition] = list(leaves)
        self.roots[partition] = reduce(xor, leaves)

    def clear(self, partition: int) -> None:
        self._leaves[partition] = self._zero_leaves
        self.roots[partition] = 0

    def subtract(self, partition: int, part: HashTree) -> None:
        """Take the records of `part` out of a partition's tree."""
        self.set_leaves(partition, list(map(xor, self.leaves(partition), part.leaves, strict=False)))

    def absorb(self, other: Forest) -> None:
        """Add the records of `other` to these trees. The two forests must have no key in common."""
        for partition in other.occupied_partitions():
            theirs = other.leaves(partition)
            if not self.empty(partition):
                theirs = list(map(xor, theirs, self.leaves(partition), strict=False))
            self.set_leaves(partition, theirs)

    def empty(self, partition: int) -> bool:
        """True if all hashes in the tree of `partition` are zero, as they are without records."""
        leaves = self._leaves[partition]
        return leaves is self._zero_leaves or (not self.roots[partition] and leaves == self._zero_leaves)

    def occupied_partitions(self) -> list[int]:
        """Return the partitions that are not `empty`."""
        zeros = self._zero_leaves
        if self._leaves.count(zeros) == len(self._leaves):
            return []
        return [one for one, leaves in enumerate(self._leaves) if leaves is not zeros and not self.empty(one)]


def leaf_of(key: bytes, leaf_count: int) -> int:
    return crc32(key) & leaf_count - 1


def level_widths(leaf_count: int) -> list[int]:
    """The number of nodes in each level below the root, down to the leaves: for example [16, 256]."""
    found = []
    width = 1
    while width < leaf_count:
        width = min(leaf_count, width * FAN_OUT)
        found.append(width)
    return found


def child_indexes(nodes: Sequence[int], width: int, width_below: int) -> list[int]:
    """Return the indexes of the children of `nodes`. Their level is `width` nodes wide, and the next `width_below`."""
    span = width_below // width
    return [child for node in nodes for child in range(node * span, (node + 1) * span)]
