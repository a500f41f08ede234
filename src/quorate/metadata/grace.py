"""`grace`: how long each bucket keeps its tombstones.

Deleted values stay away whatever its length (`node.upkeep.tombstones.rules`). But merges of backups, change feeds and
retries take a missing tombstone to mean that the key was not deleted, so they must know how far back that holds.

Lowering `grace` takes effect immediately: no tombstone is removed under the new value until every member uses it.
Raising it cannot bring tombstones back. If it rises from one hour to a day at noon, deletes from before 11:00 may be
forgotten. The ring records 11:00 as the bucket's *low-water mark*, and at 15:00 the checks trust four hours.
"""

from collections.abc import Mapping

from msgspec import UNSET
from msgspec.structs import replace

from quorate.base.keyspace import bucket_name
from quorate.base.node_ports import Ports
from quorate.dynamo.ring.buckets import DEFAULTS, BucketTable
from quorate.dynamo.ring.view import BucketView
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.view import NodeView


class GracePeriods:
    """The `grace` of buckets under this node's ring. Where none is set, that of the cluster's creation applies."""

    def __init__(self, view: NodeView, ports: Ports) -> None:
        self._view = view
        self._ports = ports

    def kept_ms(self, bucket: BucketView) -> int:
        """How long the bucket keeps a tombstone from now on."""
        return bucket.grace_ms or self._ports.options.grace_ms

    def in_use_ms(self) -> list[int]:
        """The values of `kept_ms` among all buckets."""
        return [grace_ms or self._ports.options.grace_ms for grace_ms in self._view.graces_ms]

    def trusted_ms(self, bucket: bytes) -> int:
        """The age up to which every delete in `bucket` still has its tombstone. The name may include an epoch."""
        metadata = self._view.metadata
        kept_ms = self.kept_ms(self._view.bucket(bucket))
        mark_ms = _low_water_mark(metadata.grace_marks or {}, metadata.buckets, bucket_name(bucket))
        return max(0, min(kept_ms, self._ports.clock.wall_ms() - mark_ms)) if mark_ms else kept_ms

    def trusted_by_bucket_ms(self) -> dict[bytes, int]:
        """The `trusted_ms` of `DEFAULTS`, and of each bucket that may differ from it."""
        metadata = self._view.metadata
        own = [name for name, settings in metadata.buckets.buckets.items() if settings.own_grace]
        return {name: self.trusted_ms(name) for name in [DEFAULTS, *own, *(metadata.grace_marks or ())]}

    def with_low_water_marks(self, before: ClusterMetadata, after: ClusterMetadata) -> ClusterMetadata:
        """Add the marks that the change from `before` to `after` needs, and drop those that `grace` has overtaken."""
        old = before.grace_marks or {}
        if not old and before.buckets == after.buckets:
            return after
        now_ms = self._ports.clock.wall_ms()
        marks: dict[bytes, int] = {}
        for name in dict.fromkeys([DEFAULTS, *old, *before.buckets.buckets, *after.buckets.buckets]):
            mark_ms = max(_low_water_mark(old, before.buckets, name), now_ms - self._set_ms(before.buckets, name))
            if mark_ms <= now_ms - self._set_ms(after.buckets, name):
                mark_ms = 0
            if mark_ms != _low_water_mark(marks, after.buckets, name):
                marks[name] = mark_ms
        return replace(after, grace_marks=marks or UNSET)

    def _set_ms(self, table: BucketTable, name: bytes) -> int:
        return 1000 * (table.settings(name).own_grace or table.defaults.grace or 0) or self._ports.options.grace_ms


def _low_water_mark(marks: Mapping[bytes, int], table: BucketTable, name: bytes) -> int:
    """A bucket's mark in Unix milliseconds, or 0. A bucket that inherits its `grace` also inherits the mark."""
    return marks.get(name, marks.get(DEFAULTS, 0) if table.settings(name).own_grace is None else 0)
