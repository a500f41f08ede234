"""Saves the hash trees at a clean stop, so that the next start need not rebuild them.

The next start loads the trees, and removes them from the disk before it writes anything else. So saved trees always
match the stored records. Each non-empty tree is one document in the engine's metadata (`Space.META`). A header, written
last, holds the number of trees and the settings for which they were built. Every document has a checksum.
"""

from __future__ import annotations

import logging
from array import array
from collections.abc import Mapping, Sequence
from struct import Struct
from typing import Final

import msgspec

from quorate.base.errors import StorageError
from quorate.base.ports import Engine, Space, WriteOperation
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.ring.schemes import Scheme
from quorate.dynamo.store.merkle import Forest
from quorate.dynamo.store.storage import Storage
from quorate.dynamo.store.trees import Trees
from quorate.storage.documents import opened, sealed

log = logging.getLogger(__name__)

PREFIX: Final = b"tree:"
_PREFIX_END: Final = b"tree;"
_HEAD_KEY: Final = PREFIX + b"head"
_FORMAT: Final = 3
_DOCUMENTS_PER_BATCH: Final = 256


class Shape(msgspec.Struct, frozen=True, array_like=True):
    """The settings for which trees were built. Saved trees of another shape are not loaded."""

    partitions: int
    leaf_count: int
    default_scheme: Scheme
    special: dict[bytes, Scheme]
    """The buckets whose replica placement (`dynamo.ring.schemes`) differs from the default."""


class _Head(msgspec.Struct, frozen=True, array_like=True):
    format: int
    shape: Shape
    documents: int
    unhashed: list[int]
    """The partitions whose trees were out of date at the stop. Any other partition without a document is empty."""


def shape_of(trees: Trees) -> Shape:
    return Shape(trees.partitions, trees.leaf_count, trees.default_scheme, trees.special)


def start_trees(engine: Engine, trees: Trees) -> None:
    """Load the trees that a clean stop has saved, and delete the saved copy. If this raises `StorageError`, the caller
    must write no records, or the saved copy would become stale."""
    may_load = engine.report.clean and not engine.report.fresh
    unhashed = load_trees(engine, shape_of(trees), trees.forests) if may_load else None
    if saved := [key for key, _ in engine.scan(Space.META, PREFIX, _PREFIX_END)]:
        engine.write([(Space.META, key, None) for key in saved])
    trees.start(unhashed)


def stop_trees(engine: Engine, read_only_mode: ReadOnlyMode, storage: Storage) -> None:
    """Save the trees at a clean stop, if they match the disk. No record may be written afterwards."""
    trees, commits = storage.trees, storage.commits
    if read_only_mode.broken or commits.failed or commits.queued_between(b"", b"\xff\xff"):
        log.info("the hash trees are not saved; the next start rebuilds them")
        return
    try:
        save_trees(engine, shape_of(trees), trees.forests, trees.inexact_partitions())
    except StorageError as error:
        log.warning("cannot save the hash trees; the next start rebuilds them: %s", error)
    else:
        trees.are_saved = True


def save_trees(engine: Engine, shape: Shape, forests: Mapping[int, Forest], unhashed: Sequence[int]) -> None:
    """Save the trees of `forests`, except those of the `unhashed` partitions, which are out of date. Raises
    `StorageError`."""
    left_out = frozenset(unhashed)
    documents = 0
    batch: list[WriteOperation] = []
    for scheme, forest in forests.items():
        for partition in range(shape.partitions):
            if partition in left_out or forest.empty(partition):
                continue
            documents += 1
            key = _key(scheme, partition)
            batch.append((Space.META, key, sealed(_leaves_format(shape).pack(*forest.leaves(partition)), key)))
            if len(batch) >= _DOCUMENTS_PER_BATCH:
                engine.write(batch)
                batch = []
    head = msgspec.msgpack.encode(_Head(_FORMAT, shape, documents, list(unhashed)))
    batch.append((Space.META, _HEAD_KEY, sealed(head, _HEAD_KEY)))
    engine.write(batch)


def load_trees(engine: Engine, shape: Shape, forests: Mapping[int, Forest]) -> list[int] | None:
    """Load the saved trees into the empty `forests`, and return the partitions that were not saved.

    Returns None if the documents are incomplete, damaged or of another shape. `forests` may then be partly filled.
    Raises `StorageError`.
    """
    raw = opened(engine.get(Space.META, _HEAD_KEY) or b"", _HEAD_KEY)
    if raw is None:
        return None
    try:
        head = msgspec.msgpack.decode(raw, type=_Head)
    except msgspec.DecodeError:
        return None
    if head.format != _FORMAT or head.shape != shape:
        return None
    documents = 0
    for key, stored in engine.scan(Space.META, PREFIX, _PREFIX_END):
        if key == _HEAD_KEY:
            continue
        raw = opened(stored, key)
        if raw is None or len(raw) != 8 * shape.leaf_count:
            return None
        scheme, partition = divmod(int.from_bytes(key[len(PREFIX) :], "big"), 1 << 16)
        forests[scheme].plant(partition, array("Q", _leaves_format(shape).unpack(raw)))
        documents += 1
    return head.unhashed if documents == head.documents else None


def _key(scheme: Scheme, partition: int) -> bytes:
    # Only the schemes of `placement=together` need more than the four bytes that Quorate 0.10 reads.
    return PREFIX + scheme.to_bytes(6 if scheme >> 32 else 4, "big") + partition.to_bytes(2, "big")


def _leaves_format(shape: Shape) -> Struct:
    return Struct(f"<{shape.leaf_count}Q")
