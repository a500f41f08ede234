"""Presents the ring to Redis Cluster clients as ranges of slots, each with one master and no replicas.

A partition's master is the first reachable member of its preference list, so clients that refresh their slots route
around a dead node. If the bucket `default` has `conflicts=none`, the group's leader comes first. A sick or far replica
comes last. With `placement=together`, one master has all slots. Replicas are never listed, because some clients
remember a node's first role forever.

During a membership change, the view uses the ring that serves reads. With several regions, it has only the members of
this node's region.

Nodes never reply MOVED, since any node serves any key, and redirects could loop while nodes disagree about which are
reachable.
"""

import msgspec

from quorate.base.databases import BUCKETS
from quorate.base.errors import CallerError
from quorate.base.keyspace import DEFAULT_BUCKET
from quorate.base.limits import SLOTS
from quorate.base.members import Departed, Member
from quorate.dynamo.ring.buckets import DEFAULTS, BucketProperties
from quorate.dynamo.ring.preference import PreferenceLists
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.schemes import placement_partition
from quorate.dynamo.ring.transition import StagedRing, side_of
from quorate.interface.store import Store
from quorate.metadata.contents import read_ring
from quorate.metadata.placement.leaders import Leaders, Voters
from quorate.metadata.placement.regions import RegionalLists, in_region, region_bits_of, region_of, regions_of

_NODE_ID_DIGITS = 40


class SlotRange(msgspec.Struct, frozen=True):
    """Consecutive hash slots that clients should send to one member."""

    first: int
    last: int
    """The last slot of the range, inclusive."""
    coordinator: Member


class View(msgspec.Struct, frozen=True):
    ring: Ring
    """The ring that serves reads, restricted to this region."""
    ranges: list[SlotRange]
    """Sorted ranges that cover all slots. Adjacent ranges have different coordinators."""
    reachable: frozenset[int]
    avoided: frozenset[int]
    """The members that are not fit to lead."""
    leaders: Leaders
    voters_by_database: list[Voters]
    """The replicas of each Redis database. For one that is spread, those of its first partition."""
    spreads_databases: bool
    """True if database 0 is kept together, and another database has other replicas."""

    @property
    def voters(self) -> Voters:
        return self.voters_by_database[0]

    @property
    def candidates(self) -> list[Member]:
        return self.candidates_for(self.voters)

    def candidates_for(self, voters: Voters) -> list[Member]:
        """Return all members, in order of preference as the master that the Sentinel clients of a group see."""
        members = {member.number: member for member in self.ring.members}
        first = [members.pop(number) for number in self.leaders.in_order(voters) if number in members]
        return [one for some in (first, members.values()) for one in sorted(some, key=self.is_avoided)]

    def is_avoided(self, member: Member) -> bool:
        return member.number in self.avoided

    def ranges_of(self, member: int) -> list[SlotRange]:
        return [found for found in self.ranges if found.coordinator.number == member]


class Topology:
    """Computes and caches the slot map of a store's ring."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._view_cache_key: tuple[int, BucketProperties, frozenset[int], frozenset[int]] | None = None
        self._cached_view: View | None = None
        self._cached_preference_lists: tuple[int, PreferenceLists] | None = None
        self._cached_groups: tuple[object, list[Voters]] | None = None

    def view(self) -> View:
        """Return the current view. It is rebuilt only when the ring, the default bucket or a member's state changes."""
        store = self._store
        whole = read_ring(store.ring())
        ring = in_region(whole, region_of(whole, store.self_number()))
        bucket = store.bucket_properties(DEFAULT_BUCKET)
        reachable = frozenset([member.number for member in ring.members if store.reachable(member.number)])
        avoided = frozenset(self.avoided_members())
        if self._cached_view is None or self._view_cache_key != (ring.version, bucket, reachable, avoided):
            leaders = Leaders(whole, store.bucket_properties)
            voters = [self._voters_of(ring, name) for name in (DEFAULT_BUCKET, *BUCKETS.values())]
            spreads = bucket.pin is not None and len(set(voters)) > 1
            ranges = self._compute_slot_ranges(ring, bucket, reachable, avoided, leaders)
            self._cached_view = View(ring, ranges, reachable, avoided, leaders, voters, spreads)
            self._view_cache_key = (ring.version, bucket, reachable, avoided)
        return self._cached_view

    def avoided_members(self) -> list[int]:
        """Return the members of all regions that are not fit to lead, in ascending order."""
        return sorted([one.number for one in self._store.ring().members if not self._store.is_fit_to_lead(one.number)])

    def groups_by_leader(self) -> list[Voters]:
        """Return the groups of all `conflicts=none` buckets, each with its preferred leader first."""
        store = self._store
        ring = read_ring(store.ring())
        regions = regions_of(ring)
        buckets = [store.bucket_properties(DEFAULTS), *store.buckets().values()]
        kinds = sorted({(one.n, region_bits_of(one, regions)) for one in buckets if one.uses_consensus})
        if self._cached_groups is None or self._cached_groups[0] != (side_of(ring), kinds):
            lists = RegionalLists(ring, regions)
            groups = {
                tuple(sorted(lists.serving_lists(regions[0], n, bits).replicas(partition, n)))
                for n, bits in kinds
                for partition in range(ring.partitions)
            }
            self._cached_groups = ((side_of(ring), kinds), sorted(groups))
        leaders = Leaders(ring, store.bucket_properties)
        return [leaders.in_order(group) for group in self._cached_groups[1]]

    def own_id(self) -> str:
        """Return this node's id, even if the node is still joining or has already left."""
        number = self._store.self_number()
        ring = self._store.ring()
        departed = ring.departed if isinstance(ring, StagedRing) else []
        everybody: list[Member | Departed] = [*self.view().ring.members, *ring.members, *departed]
        for known in everybody:
            if known.number == number:
                return node_id(known)
        raise CallerError("this node is not a member of the cluster; use another node")

    def _preference_lists_of(self, ring: Ring) -> PreferenceLists:
        if self._cached_preference_lists is None or self._cached_preference_lists[0] != ring.version:
            self._cached_preference_lists = (ring.version, PreferenceLists(ring))
        return self._cached_preference_lists[1]

    def _voters_of(self, ring: Ring, name: bytes) -> Voters:
        bucket = self._store.bucket_properties(name)
        first = placement_partition(bucket.pin, 0, ring.partitions)
        return tuple(sorted(self._preference_lists_of(ring).replicas(first, bucket.n)))

    def _compute_slot_ranges(
        self, ring: Ring, bucket: BucketProperties, reachable: frozenset[int], avoided: frozenset[int], leaders: Leaders
    ) -> list[SlotRange]:
        lists = self._preference_lists_of(ring)
        members = {member.number: member for member in ring.members}
        partitions = ring.partitions if bucket.pin is None else 1
        slots_each = SLOTS // partitions
        ranges: list[SlotRange] = []
        for partition in range(partitions):
            preference = lists.of(placement_partition(bucket.pin, partition, ring.partitions), bucket.n)
            replicas = preference.replicas
            if bucket.uses_consensus:
                replicas = leaders.in_order(tuple(sorted(replicas)))
            candidates = (*sorted(replicas, key=avoided.__contains__), *preference.fallbacks)
            number = next((member for member in candidates if member in reachable), candidates[0])
            first = partition * slots_each
            if ranges and ranges[-1].coordinator.number == number:
                first = ranges.pop().first
            ranges.append(SlotRange(first, (partition + 1) * slots_each - 1, members[number]))
        if bucket.uses_consensus and bucket.pin is None:
            last = lists.replicas(ring.partitions - 1, bucket.n)
            _list_standbys(ranges, [members[number] for number in last if number in reachable - avoided])
        return ranges


def _list_standbys(ranges: list[SlotRange], replicas: list[Member]) -> None:
    """Give one slot of the last range to each of its `replicas` that has none.

    Three nodes have only one leader. redis-py forgets the nodes without slots, and could then not fail over.
    """
    masters = {one.coordinator.number for one in ranges}
    last = ranges.pop()
    standbys = [one for one in replicas if one.number not in masters][: last.last - last.first]
    end = last.last - len(standbys)
    ranges.append(SlotRange(last.first, end, last.coordinator))
    ranges.extend(SlotRange(slot, slot, member) for slot, member in enumerate(standbys, end + 1))


def node_id(member: Member | Departed) -> str:
    """Pad a member's id to the 40 hexadecimal digits of a Redis node id."""
    return member.id.ljust(_NODE_ID_DIGITS, "0")[:_NODE_ID_DIGITS]
