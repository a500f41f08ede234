"""Notes the buckets in which this node has stored a *trace*, the flag that multi-key transactions leave
(`values.transactions.traces`).

A bucket's note is written in the same write batch as its first record with a trace. It stays until the whole bucket is
dropped (`metadata.bucket_epochs`). So it outlives tombstones, and `quorate force` needs no scan.
"""

from typing import Final

import msgspec

from quorate.base.keyspace import bucket_epoch_of
from quorate.base.ports import Engine, Space
from quorate.metadata.view import NodeView
from quorate.storage.commit_queue import CommitQueue
from quorate.storage.documents import add_checksum, strip_checksum
from quorate.values.transactions.traces import TRACED_BUCKETS_MAX, Traces

TRACES_KEY: Final = b"traced buckets"


class TracedBuckets:
    """The stored list of the buckets in which this node has seen multi-key transactions."""

    def __init__(self, engine: Engine, commits: CommitQueue, view: NodeView) -> None:
        """Load the stored list of buckets that have had multi-key transactions. Raises `StorageError`."""
        self._commits = commits
        self._view = view
        stored = engine.get(Space.META, TRACES_KEY)
        # If the stored list is damaged, assume that every bucket has had transactions.
        found = Traces() if stored is None else Traces({}, view.version + 1)
        if stored is not None and (document := strip_checksum(stored)) is not None:
            found = msgspec.msgpack.decode(document, type=Traces)
        self._trace_by_bucket, self._traced_below_epoch = found.buckets, found.all_before
        self.on_ring()

    def traces(self) -> Traces:
        """Return the list without the buckets that have since been dropped."""
        is_dropped = self._view.bucket_epochs.is_dropped
        return Traces(
            {one: trace for one, trace in self._trace_by_bucket.items() if not is_dropped(one)},
            self._traced_below_epoch,
        )

    def may_have_traces(self, bucket: bytes) -> bool:
        """True if `bucket`, a name that includes the bucket's epoch, may have had multi-key transactions."""
        noted = bucket in self._trace_by_bucket or bucket_epoch_of(bucket) < self._traced_below_epoch
        return noted and not self._view.bucket_epochs.is_dropped(bucket)

    def may_have_any_traces(self) -> bool:
        return bool(self.traces().buckets or self._traced_below_epoch)

    def note(self, key: bytes, trace: int) -> None:
        """Record that the bucket of `key` has had a multi-key transaction. `trace` is the flag in the key's new
        record."""
        bucket = key[3 : 3 + key[2]]
        known = self._trace_by_bucket.get(bucket, 0)
        if trace & ~known and bucket_epoch_of(bucket) >= self._traced_below_epoch:
            self._trace_by_bucket[bucket] = known | trace
            self._save_traces()

    def note_all_before(self, id: int) -> None:
        """Assume from now on that every bucket whose epoch (`metadata.bucket_epochs`) is below `id` may have had
        multi-key transactions of any kind."""
        if id > self._traced_below_epoch:
            self._traced_below_epoch = id
            self._save_traces()

    def on_ring(self) -> None:
        """Note the buckets that may have had transactions under an older release, which left no traces. The ring lists
        those buckets."""
        migration = self._view.metadata.migration
        if migration is msgspec.UNSET:
            return
        before = self.traces()
        self._trace_by_bucket = {**self._trace_by_bucket, **migration.untraced.buckets}
        self._traced_below_epoch = max(self._traced_below_epoch, migration.untraced.all_before)
        if self.traces() != before:
            self._save_traces()

    def _save_traces(self) -> None:
        self._trace_by_bucket = self.traces().buckets
        if len(self._trace_by_bucket) > TRACED_BUCKETS_MAX:
            self._trace_by_bucket, self._traced_below_epoch = {}, self._view.version + 1
        self._commits.put_meta(
            TRACES_KEY, add_checksum(msgspec.msgpack.encode(Traces(self._trace_by_bucket, self._traced_below_epoch)))
        )
        self._commits.wait(False, lambda argument, durable: None, None)
