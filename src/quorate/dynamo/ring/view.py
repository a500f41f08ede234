"""The ring and the bucket properties, turned into the lookup tables that every request uses.

`view.bucket(name)` returns a `BucketView`, which has a `Placement` for each partition. The tables are built once for
each ring version, so a request only indexes them.

In a steady ring, the replicas that are read are also those that are written. While membership changes, a partition has
two *sides*: its replicas before the change, and its replicas after it. Reads go to one side, and writes go to both.
"""

from collections.abc import Iterable
from itertools import groupby
from typing import Any

from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.base.keyspace import bucket_of_storage_key
from quorate.base.members import hosts_by_member, votes_of_other_hosts
from quorate.dynamo.ring.buckets import DEFAULTS, BucketProperties, BucketTable
from quorate.dynamo.ring.preference import PreferenceLists, Replicas
from quorate.dynamo.ring.schemes import TOGETHER, Quorum, Scheme, placement_partition
from quorate.dynamo.ring.transition import StagedRing
from quorate.dynamo.write_flags import FLAG_CONSENSUS, FLAG_FSYNC, FLAG_LAST_WRITE_WINS


class Placement:
    """The preference list of one partition, and this node's role in it. Members are named by their numbers."""

    def __init__(
        self, self_number: int, read_replicas: Replicas, write_replicas: Replicas, fallbacks: Replicas
    ) -> None:
        self.read_replicas = read_replicas
        """The replicas that answer reads and coordinate requests, in order of preference."""
        self.write_replicas = write_replicas
        """The replicas that receive writes: `read_replicas`, followed by those of the other side during a change."""
        self.fallbacks = fallbacks
        """The other members, in the order in which they stand in for an unreachable replica."""
        self.other_read_replicas = tuple([number for number in read_replicas if number != self_number])
        self.other_write_replicas = tuple([number for number in write_replicas if number != self_number])
        self.coordinates = self_number in read_replicas
        """True if this node coordinates requests for the partition. Otherwise it forwards them."""
        self.stores = self_number in write_replicas
        """True if this node stores the partition's records."""
        self.may_act_as_fallback = self.stores or self_number in fallbacks
        """True if this node may coordinate a write when no replica is reachable: it is a replica or a fallback
        itself."""
        self.partners = self.other_write_replicas
        """The members with which this node compares the partition's Merkle tree."""
        self.healthy_plan: Any = None
        """Caches the `PutPlan` that puts use while all replicas are healthy (`dynamo.quorum.put_plan`)."""
        self.sides: tuple[Replicas, ...] = ()
        """The old and the new replicas during a membership change, or empty if they are the same. A write needs W
        acknowledgements from each group."""

        # In a cluster with several regions, `metadata.view` overwrites the following attributes.
        self.all_replicas = write_replicas
        """The members of all regions that store the partition, in the same order on every node."""
        self.neighbours = self.other_write_replicas
        """The other members in this node's region that store the partition."""
        self.far: tuple[Replicas, ...] = ()
        """The replicas in each other region. They receive a write after the local replicas."""
        self.copies: Replicas = ()
        """For a `conflicts=none` bucket whose consensus runs in another region: this region's non-voting replicas."""
        self.first_sides: tuple[Replicas, ...] = ()
        """The replicas in the bucket's first region, which grants its leases (`node.available.leases.first_region`),
        both before and after any ring change. Empty if only one region stores the bucket."""
        self.spans_regions = False
        """True if the read replicas are in more than one region."""
        self.is_changing_region = False
        """True while a ring change moves the partition's requests from one region's replicas to another's."""


class BucketView:
    """A bucket's properties and placements, in the form that requests use."""

    def __init__(self, properties: BucketProperties, quorum: Quorum, read: Quorum, placements: list[Placement]) -> None:
        """`quorum` is the bucket's N, R and W. `read` is the quorum for reads, which differs only during a ring
        change."""
        self.properties = properties
        self.scheme = quorum.scheme
        self.placements = placements
        self.n = max(properties.n, read.r)
        """The number of replicas that can answer a read."""
        self.r = read.r if read.regions & TOGETHER else properties.r
        self.w_of_sides = (quorum.before.w, quorum.w)
        """W before and after the running ring change. The two are equal unless that change sets a new W."""
        self.w = max(self.w_of_sides)
        self.n_max = max(quorum.before.n, quorum.n, self.w)
        """The number of replicas that can acknowledge a write."""
        self.strict = properties.strict
        self.accepts_alone = properties.accepts_alone
        """True if a host that reaches no other serves requests from its own copy (`when_alone=accept`)."""
        self.converting = False
        """True while a change of the bucket's `conflicts` setting is in progress (`node.upkeep.buckets.conversion`)."""
        self.refuses_siblings = False
        """True while that change would have to drop a new sibling, and may not."""
        self.read_only = properties.read_only is True
        self.is_limited = isinstance(properties.max_size, int)
        """True if `max_size` or `maxmemory` may refuse writes (`metadata.size_limits`)."""
        self.every_region = properties.every_region is True
        """True if a write is acknowledged only when every region has stored it."""
        self.ttl_ms = properties.ttl * 1000
        self.grace_ms = properties.grace * 1000 if isinstance(properties.grace, int) else 0
        """0 if `grace` is not set (`metadata.grace`)."""
        self.synced = properties.durability == "fsync"
        """True for `durability=fsync`: a write is acknowledged only after an fsync."""
        self.last_write_wins = properties.conflicts == "lww"
        self.uses_consensus = properties.uses_consensus
        """True for `conflicts=none`: consensus decides each write."""
        self.reads_latest_only = properties.conflicts != "siblings"
        """True if a read returns only the latest value, even where siblings remain from an earlier setting."""
        self.flags = (
            (FLAG_FSYNC if self.synced else 0)
            | (FLAG_LAST_WRITE_WINS if self.last_write_wins else 0)
            | (FLAG_CONSENSUS if self.uses_consensus else 0)
        )

    def placement_of(self, key: bytes) -> Placement:
        """Return the placement of a storage key. Raises `IndexError` if the key names no partition."""
        return self.placements[key[0] << 8 | key[1]]

    def is_strict(self, placement: Placement) -> bool:
        """True if only replicas count towards W, and fallbacks do not.

        A bucket that writes to every region (`w=each`) is also strict while a ring change moves the partition to
        another region, because its fallbacks are all in the old region.
        """
        return self.strict or self.converting or (self.every_region and placement.is_changing_region)

    def needed(self, w: int, placement: Placement) -> tuple[int, ...]:
        """Return how many acknowledgements a write with this `w` needs. During a ring change there are two numbers, one
        for the old replicas and one for the new."""
        if not placement.sides:
            return (w,)
        if w == self.w or (w < self.w and self.every_region and placement.is_changing_region):
            # While the partition changes regions, a `w=each` bucket needs the full W in both, even if `w` is lower.
            return self.w_of_sides
        return tuple([min(w, len(side)) for side in placement.sides])

    def w_after_restart(self, w: int, before: BucketView) -> int:
        """Return the W for a write that restarts after a ring change. If `w` was the bucket's default in its earlier
        view `before`, the new default applies."""
        return self.w if w == before.w else min(w, self.n_max)

    def r_after_restart(self, r: int, before: BucketView) -> int:
        """Return the R for a read that restarts after a ring change. If `r` was the bucket's default in its earlier
        view `before`, the new default applies."""
        return self.r if r == before.r else min(r, self.n)


class ClusterView:
    """The members and buckets of the cluster, as this node sees them. `fixed_view` builds one for a fixed ring.

    `metadata.view.NodeView` extends it with membership changes, regions and deleted buckets.
    """

    def __init__(self, self_number: int, ring: StagedRing) -> None:
        self._self_number = self_number
        self.serves = True
        """True if this node accepts requests."""
        self.level = FEATURE_LEVEL_MAX
        """The cluster's feature level."""
        self.quorums: list[Quorum] = []
        """Every combination of N, R and W that a bucket has."""
        self._placements: dict[Scheme, list[Placement]] = {}
        """Maps each scheme to the placements of all partitions."""
        self._partitions_by_placement: dict[Scheme, dict[Placement, list[int]]] = {}
        self._set_ring(ring)

    def _set_ring(self, ring: StagedRing) -> None:
        self.ring = ring
        self.version = ring.version
        self.names = {member.number: member.name for member in ring.members}
        self.hosts = hosts_by_member(ring.members)
        self.other_hosts = votes_of_other_hosts(ring.members, self._self_number)
        """Weighs the members of other hosts, so that each of those hosts counts once."""
        self.is_member = self._self_number in self.names
        self.other_numbers = tuple([number for number in self.names if number != self._self_number])

    def set_buckets(self, table: BucketTable, quorums: dict[bytes, Quorum]) -> None:
        """Build the view of each bucket in `quorums`, which must include `DEFAULTS`."""
        self.quorums = list(dict.fromkeys(quorums.values()))
        self._quorums_by_scheme: dict[Scheme, list[Quorum]] = {}
        for one in self.quorums:
            self._quorums_by_scheme.setdefault(one.scheme, []).append(one)
        grouped = self._partitions_by_placement
        self._partitions_by_placement = {scheme: grouped[scheme] for scheme in grouped if scheme in self._placements}
        properties = table.all_properties()
        defaults = properties[DEFAULTS]
        self._views = {
            name: self._build_bucket_view(properties.get(name, defaults), quorum) for name, quorum in quorums.items()
        }
        self._default_view = self._views[DEFAULTS]

    def _build_bucket_view(self, properties: BucketProperties, quorum: Quorum) -> BucketView:
        placements = self._placements.get(quorum.scheme)
        if placements is None:
            placements = self._placements[quorum.scheme] = self._build_placements(quorum)
        return BucketView(properties, quorum, self._on_read_side(quorum), placements)

    def _build_placements(self, quorum: Quorum) -> list[Placement]:
        lists = PreferenceLists(self.ring)
        count = self.ring.partitions
        found = [
            lists.of(placement_partition(quorum.pinned_to, partition, count), quorum.n) for partition in range(count)
        ]
        return [Placement(self._self_number, one.replicas, one.replicas, one.fallbacks) for one in found]

    def _on_read_side(self, quorum: Quorum) -> Quorum:
        """Return the quorum that reads use now. A subclass returns the old one during a ring change."""
        return quorum

    def bucket(self, bucket: bytes) -> BucketView:
        """Return the view of a bucket. A bucket without settings of its own has the cluster's defaults."""
        view = self._views.get(bucket)
        return self._default_view if view is None else view

    def bucket_of(self, key: bytes) -> BucketView:
        return self.bucket(bucket_of_storage_key(key))

    def placement_of(self, key: bytes) -> Placement:
        """Return the placement of a storage key. Raises `IndexError` if the key names no partition."""
        return self.bucket_of(key).placement_of(key)

    def placements_of(self, scheme: Scheme) -> list[Placement]:
        """Return each partition's placement for the buckets of one scheme, or [] if no bucket has that scheme.

        A scheme identifies the buckets that have the same replicas. It is usually just their N (`schemes`).
        """
        return self._placements.get(scheme, [])

    def partitions_by_placement(self, scheme: Scheme) -> dict[Placement, list[int]]:
        """Group a scheme's partitions by their placement. Many share one, and in a pinned bucket all do."""
        grouped = self._partitions_by_placement.get(scheme)
        if grouped is None:
            grouped = {}
            placements = self.placements_of(scheme)
            for placement, run in groupby(range(len(placements)), placements.__getitem__):
                grouped.setdefault(placement, []).extend(run)
            if grouped:
                self._partitions_by_placement[scheme] = grouped
        return grouped

    def distinct_placements(self, schemes: Iterable[Scheme]) -> list[Placement]:
        """Return each placement of these schemes once."""
        return [one for scheme in sorted(schemes) for one in self.partitions_by_placement(scheme)]

    def stored_partitions(self, scheme: Scheme, partner: int = 0) -> list[int]:
        """Return the partitions of a scheme that this node stores, ascending. With a `partner`, return only those that
        it compares with that member."""
        found: list[int] = []
        for placement, partitions in self.partitions_by_placement(scheme).items():
            if placement.stores and (not partner or partner in placement.partners):
                found += partitions
        return sorted(found)

    def read_quorums_of(self, scheme: Scheme) -> list[Quorum]:
        """The N, R and W that reads now use, for each group of buckets whose replicas are placed by `scheme`."""
        return [self._on_read_side(quorum) for quorum in self._quorums_by_scheme.get(scheme, [])]

    def named(self) -> dict[bytes, BucketView]:
        """Return the views of the buckets that have settings of their own, by name."""
        return {name: view for name, view in self._views.items() if name != DEFAULTS}

    @property
    def all_synced(self) -> bool:
        """True if every bucket has `durability=fsync`, so that a power cut loses no acknowledged write."""
        return all(view.synced for view in self._views.values())

    @property
    def has_regions(self) -> bool:
        return False

    def is_near(self, member: int) -> bool:
        """True unless `member` is known to be in another region than this node."""
        return True

    def has_members_as_in(self, version: int) -> bool:
        """True if no ring after `version` has affected all keys. Single buckets may have changed their scheme."""
        return version == self.version

    def is_placed_as_in(self, version: int) -> bool:
        """True if all keys have had the same replicas and quorums since the ring `version`."""
        return version == self.version

    def is_unchanged_since(self, version: int, key: bytes) -> bool:
        """True if no ring after `version` has changed where the storage key is stored, or how its records merge."""
        return version == self.version

    def is_retired(self, key: bytes) -> bool:
        """True if the storage key belongs to a deleted or replaced bucket, which clients can no longer reach."""
        return False

    def discards(self, key: bytes) -> bool:
        """True if the storage key belongs to a deleted bucket whose records must no longer be stored."""
        return False


def fixed_view(self_number: int, ring: StagedRing, table: BucketTable) -> ClusterView:
    """Return the view of a cluster in one region whose ring and buckets never change."""
    view = ClusterView(self_number, ring)
    quorums = {name: Quorum(one.n, one.r, one.w, pinned_to=one.pin) for name, one in table.all_properties().items()}
    view.set_buckets(table, quorums)
    return view
