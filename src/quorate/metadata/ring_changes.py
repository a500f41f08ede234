"""Remembers which keys each ring change has affected, so that background work survives the changes that miss its keys.

Every flush, new table or new user makes a ring version, and a test suite makes several a second. An exchange takes
seconds, and the removal of a tombstone minutes, so neither could finish if it needed one version throughout.

For example, version 7 flushes a database, 8 to 10 convert the bucket `t`, and 11 adds a member. Work that began in
version 6 stays valid for the keys of `t` until version 7, and for all other keys until version 10.

A node knows only the rings that it has used since it started, so every participant in the work must check for itself.
"""

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.schemes import Quorum
from quorate.dynamo.ring.view import BucketView
from quorate.metadata.bucket_epochs import NO_BUCKET_EPOCHS, BucketEpochs, is_wildcard
from quorate.metadata.contents import ClusterMetadata

CHANGED_BUCKETS_MAX: Final = 4_096
"""The most buckets whose last change is remembered. An older change counts as one of all keys."""


class RingChanges:
    """The latest ring versions that changed where keys are stored, how their records merge, or their `grace`."""

    def __init__(self) -> None:
        self.all_keys_version = 0
        """The latest version that affected every key, such as a change of members or of the default n."""
        self.placement_version = 0
        """The latest version that changed any key's replicas or quorum. It is at least `all_keys_version`."""
        self.is_rebalancing = False
        """True during a plan that changes more than the properties of buckets."""
        self._version_by_bucket: dict[bytes, int] = {}
        self._membership: object = None
        self._placements: Mapping[bytes, object] = {}
        self._modes: Mapping[bytes, object] = {}
        self._epochs = NO_BUCKET_EPOCHS

    def version_of(self, bucket: bytes) -> int:
        """The latest version that affected the keys of `bucket`."""
        return max(self.all_keys_version, self._version_by_bucket.get(bucket, 0))

    def invalidate_before(self, version: int) -> None:
        """Invalidate all work that began under a ring older than `version`."""
        self.all_keys_version = max(self.all_keys_version, version)
        self.placement_version = max(self.placement_version, version)

    def note(
        self, metadata: ClusterMetadata, quorums: Mapping[bytes, Quorum], views: Mapping[bytes, BucketView]
    ) -> None:
        """Compare a new ring with the previous one."""
        ring = metadata.ring
        plan = ring.transition
        self.is_rebalancing = plan is not None and bool(
            plan.before != plan.after or plan.stopped or plan.fills_next_first
        )
        membership = (replace(ring, version=0, transition=plan if self.is_rebalancing else None), metadata.level)
        stage = 0 if plan is None else plan.since
        placements = {name: (quorum, stage if quorum.former else 0) for name, quorum in quorums.items()}
        modes = {name: (view.properties.conflicts, view.converting, view.grace_ms) for name, view in views.items()}
        moved = _differing(self._placements, placements)
        changed = [*moved, *_differing(self._modes, modes), *_freed(self._epochs, metadata.bucket_epochs)]
        if moved:
            self.placement_version = ring.version
        if membership != self._membership or any(name == DEFAULTS or is_wildcard(name) for name in changed):
            self.invalidate_before(ring.version)
            self._version_by_bucket = {}
        else:
            self._note_buckets(changed, ring.version)
        self._membership = membership
        self._placements = placements
        self._modes = modes
        self._epochs = metadata.bucket_epochs

    def _note_buckets(self, names: list[bytes], version: int) -> None:
        versions = self._version_by_bucket
        for name in names:
            versions.pop(name, None)  # Keep the oldest change first.
            versions[name] = version
        while len(versions) > CHANGED_BUCKETS_MAX:
            self.invalidate_before(versions.pop(next(iter(versions))))


def _differing(before: Mapping[bytes, object], after: Mapping[bytes, object]) -> list[bytes]:
    """The buckets whose values differ. A bucket that is not listed has the value of `DEFAULTS`."""
    old = before.get(DEFAULTS)
    new = after[DEFAULTS]
    return [name for name in {**before, **after} if before.get(name, old) != after.get(name, new)]


def _freed(before: BucketEpochs, after: BucketEpochs) -> list[bytes]:
    """The buckets whose entries were removed. They use an earlier epoch again, which no old record may reach."""
    return [] if before.freed == after.freed else [name for name in before.buckets if name not in after.buckets]
