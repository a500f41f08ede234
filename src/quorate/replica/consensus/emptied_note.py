"""A stored note that this node has lost its disk, and must not vote on some `conflicts=none` keys
(`node.consistent.transactions.emptied_check`)."""

from collections.abc import Callable
from typing import Final

from quorate.base.keyspace import bucket_epoch_of, bucket_name, bucket_of_storage_key
from quorate.base.ports import Engine
from quorate.base.ranges import COUNT_MAX
from quorate.dynamo.ring.transition import Stage
from quorate.interface.partial_transactions import is_affected_bucket_moving
from quorate.metadata.view import NodeView
from quorate.storage.documents import load_number, save_number

EMPTIED_KEY: Final = b"emptied"
UNKNOWN_VERSION: Final = COUNT_MAX
"""Stands for the ring version of a disk loss while that version is unknown. It is higher than any real one."""


class EmptiedNote:
    """Records that this node has lost its disk, and in which buckets it must therefore not vote."""

    def __init__(self, engine: Engine, view: NodeView) -> None:
        """Load the stored note that this node has lost its disk, if there is one. Raises `StorageError`."""
        self._engine = engine
        self._view = view
        self.version = self._stored_version = load_number(engine, EMPTIED_KEY, UNKNOWN_VERSION) or 0
        """A ring version by which this node had lost its disk, or 0 if no loss is recorded. The loss does not affect
        buckets whose contents were replaced in a later version."""
        self.buckets: frozenset[bytes] | None = None
        """The buckets on whose keys this node must not vote after the loss of its disk; None means all."""
        self.notice = ""
        """The warning in `quorate status` if transactions could be half-applied; otherwise empty."""
        self.affects_live_keys = False
        """True if `notice` concerns keys in use. False if it concerns only old contents that are kept for a
        rollback."""
        self.on_dropped: list[Callable[[], None]] = []

    def begin(self) -> None:
        """Note in memory that this node has started with an empty store, at a ring version still unknown."""
        self.version = UNKNOWN_VERSION

    def covers(self, key: bytes) -> bool:
        """True if this node must not vote on the `conflicts=none` storage key `key`, because it has lost its disk."""
        bucket = bucket_of_storage_key(key)
        if not self.version or bucket_epoch_of(bucket) > self.version:
            return False
        return self.buckets is None or bucket_name(bucket) in self.buckets

    def blocks_ring_change(self) -> bool:
        """True if the running ring change must wait, because new replicas would serve keys affected by the lost
        disk."""
        view, metadata = self._view, self._view.metadata
        plan = view.ring.transition
        if not self.version or self.buckets == frozenset() or plan is None or plan.stage != Stage.READ_OLD:
            return False
        before, table = metadata.former or metadata.buckets, metadata.bucket_epochs
        return view.joint.moves or is_affected_bucket_moving(
            before, metadata.buckets, table, self.buckets, self.version
        )

    def write(self, version: int) -> None:
        """Store the note with this ring version, or delete it if `version` is 0. Raises `StorageError`."""
        self.version = version or self.version
        if version != self._stored_version:
            save_number(self._engine, EMPTIED_KEY, version or None)
            self._stored_version = version
        had_note, self.version = bool(self.version), version
        if had_note and not version:
            for listener in self.on_dropped:
                listener()
