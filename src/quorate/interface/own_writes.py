"""What one connection has written, as far as WAIT and WAITAOF need to know.

It keeps no keys, only their buckets and partitions, so its size is bounded. An acknowledged write is on as many nodes
as its bucket's quorum has. Any further copy counts only once `Durability.count_copies` has confirmed it.
"""

from enum import Enum, auto
from typing import Final

from quorate.base.keyspace import split_name
from quorate.base.limits import REPLICAS_MAX
from quorate.base.ports import Clock
from quorate.dynamo.quorum.jobs import partition_of
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.view import BucketView, ClusterView

PARTITIONS_MAX: Final = 32
"""After writes to this many partitions, all count as written, and no further key is hashed."""
BUCKETS_MAX: Final = 32
"""Beyond this many buckets, those without settings of their own share the entry `DEFAULTS`."""
_CONFIRMED: Final = -1


class Doubt(Enum):
    """Whether a write has an unknown outcome. No count of replicas can cover such a write."""

    NONE = auto()
    UNREPORTED = auto()
    REPORTED = auto()
    """A WAIT has failed because of it. The connection's next write ends the doubt."""


class OwnWrites:
    """The writes of a connection since all of its earlier ones were confirmed on every replica."""

    def __init__(self, view: ClusterView, clock: Clock) -> None:
        self._view = view
        self._clock = clock
        self._versions_by_bucket: dict[bytes, int] = {}
        """The ring version under which each bucket was last written, or `_CONFIRMED`."""
        self._first_version = view.version
        self._any_key_version = _CONFIRMED
        """The ring version of the last `note_script`."""
        self._partitions: set[int] | None = set()
        """None stands for all partitions."""
        self._is_complete = True
        """True if every replica has synced every write so far."""
        self.began_ms = 0.0
        """The monotonic time of the first write that may be missing on a replica."""
        self.quorum = REPLICAS_MAX
        """The fewest nodes that have acknowledged one of the writes."""
        self._is_quorum_synced = True
        self._confirmed = 0
        """How many replicas are known to have synced the writes."""
        self.doubt = Doubt.NONE

    # --- writes ---

    def note_key(self, name: bytes) -> None:
        """Note a write to the key with this canonical name. Raises `CallerError` if the name is invalid."""
        bucket, key = split_name(name)
        self._begin_write()
        if self._versions_by_bucket.get(bucket) != self._view.version:
            self._note_bucket(bucket)
        partitions = self._partitions
        if partitions is not None:
            partitions.add(partition_of(self._view.bucket(bucket), bucket, key))
            if len(partitions) >= PARTITIONS_MAX:
                self._partitions = None

    def note_script(self) -> None:
        """Note a script or transaction that may write any key of a `conflicts=none` bucket."""
        self._begin_write()
        self._partitions = None
        if self._any_key_version != self._view.version:
            self._any_key_version = self._view.version
            for bucket in [DEFAULTS, *self._view.named()]:
                if self._view.bucket(bucket).uses_consensus:
                    self._note_bucket(bucket)

    def note_any_key(self) -> None:
        """Note a command that may write any key."""
        self._begin_write()
        self._partitions = None
        self._note_every_bucket()

    def note_quorum(self, w: int) -> None:
        """Note that a write asks for `w` acknowledgements, whatever its bucket's w is."""
        self.quorum = min(self.quorum, w)

    def allow_for_lone_reply(self, last_ms: float) -> None:
        """Allow for the node's last write that was acknowledged alone, which may have been one of these."""
        if last_ms >= self.began_ms and any(bucket.accepts_alone for bucket in self.buckets()):
            self.quorum = 1

    def _begin_write(self) -> None:
        self._confirmed = 0
        if self.doubt is Doubt.REPORTED:
            self.doubt = Doubt.NONE
        if self._is_complete:
            self._is_complete = False
            self.began_ms = self._clock.monotonic_ms()
            self._versions_by_bucket = dict.fromkeys(self._versions_by_bucket, _CONFIRMED)
            self._any_key_version = _CONFIRMED
            self._partitions = set()
            self.quorum = REPLICAS_MAX
            self._is_quorum_synced = True

    def _note_every_bucket(self) -> None:
        for bucket in [DEFAULTS, *self._view.named()]:
            self._note_bucket(bucket)

    def _note_bucket(self, bucket: bytes) -> None:
        versions = self._versions_by_bucket
        found = self._view.bucket(bucket)
        if len(versions) >= BUCKETS_MAX and bucket not in versions and found is self._view.bucket(DEFAULTS):
            bucket = DEFAULTS
        if versions.get(bucket) != self._view.version:
            versions[bucket] = self._view.version
            self.note_quorum(quorum_of(found))
            self._is_quorum_synced = self._is_quorum_synced and found.synced

    # --- questions ---

    def update_to_ring(self) -> None:
        """Allow for ring changes since the writes arrived, under which they may have run. Call it once they ended."""
        if DEFAULTS in self._versions_by_bucket and not self._view.is_placed_as_in(self._first_version):
            self._note_every_bucket()  # One of the unnamed buckets may now have replicas of its own.
        self._first_version = self._view.version
        for bucket, version in list(self._versions_by_bucket.items()):
            if version != _CONFIRMED:
                self._note_bucket(bucket)

    def buckets(self) -> list[BucketView]:
        """The buckets that the connection has ever written. It is empty before the first write."""
        return [self._view.bucket(bucket) for bucket in self._versions_by_bucket]

    def partitions(self) -> list[int] | None:
        """The written partitions, or None for all."""
        return None if self._partitions is None else sorted(self._partitions)

    def known_copies(self, synced: bool) -> int:
        """How many nodes are known to have every write, and to have synced it if `synced`."""
        if self.doubt is not Doubt.NONE:
            return 0
        acknowledged = self.quorum if self._is_quorum_synced or not synced else 0
        return min([max(acknowledged, self._confirmed), *map(replica_count_of, self.buckets())])

    def confirm(self, copies: int) -> None:
        """Record that this many replicas have synced every write so far."""
        self._confirmed = max(self._confirmed, copies)
        self._is_complete = self._confirmed >= max(map(replica_count_of, self.buckets()), default=0)


def replica_count_of(bucket: BucketView) -> int:
    """The replicas that serve a key of `bucket` in this region. A small cluster has fewer than n."""
    return len(bucket.placements[0].read_replicas)


def quorum_of(bucket: BucketView) -> int:
    """The nodes that store a write to `bucket` before it is acknowledged."""
    replicas = replica_count_of(bucket)
    return replicas // 2 + 1 if bucket.uses_consensus else min([replicas, *bucket.w_of_sides])
