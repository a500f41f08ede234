"""Cluster metadata: ring, buckets' properties and users, as the one value that consensus decides and gossip spreads.

They change seldom and are looked up together for every request, so they have one version: that of the ring. Two
changes made at once through two nodes are one after the other, whatever they are about, and a request that carries a
ring version thereby says which properties it goes by.

Where a plan changes n, r or w of buckets, each of its sides has its own: `former` is the table of the side before. All
other properties change with one version, on both sides.

`to_value` and `of_value` lead to and from what Paxos sees (`node.membership.paxos.protocol.RingValue`). Who may vote on
the next version: the members of the side that is read, those that have stopped for good left out. A newcomer that is
not filled has no vote, so that its death cannot hold up the plan that it is in.

Rejected: the properties as a chain of their own (a plan relies on the n, r and w of all buckets, which would have to be
frozen across two chains); properties merged by version and author, as they were before (of two changes one was lost).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Annotated, Final, TypeVar

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError, PeerError
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from quorate.base.limits import SLOTS
from quorate.base.ranges import BucketOrAll, Count, Hash, Small, Text
from quorate.compat.levels import FIRST_LEVEL
from quorate.dynamo.ring.buckets import DEFAULTS, BucketProperties, BucketTable, majority
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.schemes import TOGETHER, Quorum
from quorate.dynamo.ring.transition import Side, StagedRing, side_of
from quorate.node.buckets.bucket_epochs import UNUSED, BucketEpochs
from quorate.node.indexes.declarations import NO_INDEXES, IndexTable
from quorate.node.membership.paxos.protocol import RING_BYTES_MAX, RingValue
from quorate.node.membership.regions import (
    bits_of,
    deciding_bits,
    members_by_region,
    owners_by_region,
    regions_keeping,
    regions_of,
    sizes_of,
)
from quorate.node.membership.secrets import ACCEPTED_MAX, ClusterSecret
from quorate.node.transactions.traces import Traces
from quorate.node.users.users import USERS_MAX, User, without_passwords

SideT = TypeVar("SideT", Side, StagedRing)
PAST_MAX: Final = 32
"""Rings before it that each ring names."""
BUCKETS_MAX = 10_000
"""Buckets for which anything was set."""


class Migration(msgspec.Struct, frozen=True):
    """What a ring keeps of its cluster's time below `FEATURE_LEVEL_MIN` (`compat.rings`)."""

    untraced: Traces
    """The buckets that may hold transactions which left no traces."""


class ClusterMetadata(msgspec.Struct, frozen=True):
    """All that every node must know alike."""

    ring: StagedRing
    buckets: BucketTable
    former: BucketTable | None = None
    """What `buckets` was when the plan under way began, if that changes n, r or w of any."""
    past: Annotated[list[Hash], msgspec.Meta(max_length=PAST_MAX)] = []
    """The digests of the rings before this one, the latest last. Empty in a first, migrated or detached ring."""
    secrets: Annotated[list[ClusterSecret], msgspec.Meta(max_length=ACCEPTED_MAX)] = []
    """What members accept from each other, the newest last: two during a rotation."""
    users: Annotated[dict[Text, User], msgspec.Meta(max_length=USERS_MAX)] = {}
    """By name (see `node.users.users`)."""
    raised_level: Small | msgspec.UnsetType = msgspec.UNSET
    """Absent only in stored rings of `FIRST_LEVEL`."""
    from_first_release: bool | msgspec.UnsetType = msgspec.UNSET
    """Set by the upgrade from data format 1, and not encoded otherwise."""
    used_bucket_epochs: BucketEpochs | msgspec.UnsetType = msgspec.field(
        default=msgspec.UNSET, name="used_bucket_generations"
    )
    """Not encoded until a bucket is deleted or replaced."""
    used_indexes: IndexTable | msgspec.UnsetType = msgspec.UNSET
    """Not encoded until an index is created."""
    used_switching: Annotated[dict[BucketOrAll, Count], msgspec.Meta(max_length=BUCKETS_MAX)] | msgspec.UnsetType = (
        msgspec.UNSET
    )
    """Not encoded while it is empty."""
    last_conversion: Count | msgspec.UnsetType = msgspec.UNSET
    """The ring version at which the latest completed change of `conflicts` began its plan. Every member has used that
    ring."""
    migration: Migration | msgspec.UnsetType = msgspec.UNSET
    """Only in a cluster that was migrated. Quorate 0.10 ignores it, and a ring that it proposes lacks it."""

    @property
    def switching(self) -> dict[bytes, int]:
        """Empty buckets (or `DEFAULTS`) that are about to change `conflicts` without a plan → the ring version since
        which their writes follow the rules of a conversion (`node.buckets.conversion_rules`)."""
        return {} if self.used_switching is msgspec.UNSET else self.used_switching

    @property
    def indexes(self) -> IndexTable:
        return NO_INDEXES if self.used_indexes is msgspec.UNSET else self.used_indexes

    @property
    def bucket_epochs(self) -> BucketEpochs:
        return UNUSED if self.used_bucket_epochs is msgspec.UNSET else self.used_bucket_epochs

    @property
    def first_release_names(self) -> bool:
        """True if the cluster's applications may use `default:x` as a second name of `x`, as the first release did."""
        return self.from_first_release is True

    @property
    def level(self) -> int:
        """The cluster's feature level."""
        return FIRST_LEVEL if self.raised_level is msgspec.UNSET else self.raised_level

    def at_level(self, level: int) -> ClusterMetadata:
        return replace(self, raised_level=level)

    def public(self) -> ClusterMetadata:
        """These without what only members may know."""
        return replace(self, secrets=[], users=without_passwords(self.users))

    def quorums(self) -> dict[bytes, Quorum]:
        """n, r and w of every bucket for which anything was set, and of all others (`DEFAULTS`), which come first."""
        after, regions = self.buckets.all_properties(), regions_of(self.ring)
        transition = self.ring.transition
        sizes = sizes_of(self.ring if transition is None else transition.after)
        sizes_before = sizes if transition is None else sizes_of(transition.before)
        if self.former is None and list(sizes.items()) == list(sizes_before.items()):
            return {name: _quorum_of(found, regions, sizes) for name, found in after.items()}
        before = after if self.former is None else self.former.all_properties()
        found = {}
        for name in {**after, **before}:
            quorum = _quorum_of(after.get(name, after[DEFAULTS]), regions, sizes)
            former = _quorum_of(before.get(name, before[DEFAULTS]), regions, sizes_before)
            if quorum.regions != former.regions:
                every = (1 << len(regions)) - 1
                quorum = replace(quorum, regions=quorum.regions or every)
                former = replace(former, regions=former.regions or every)
            found[name] = quorum if quorum == former else replace(quorum, former=former)
        return found

    def read_table(self) -> BucketTable:
        """What holds for readers, and stays if the plan under way ends with the side that is read."""
        transition = self.ring.transition
        if self.former is None or transition is None or not transition.reads_before:
            return self.buckets
        return self.buckets.with_quorums_of(self.former, several_regions=len(regions_of(self.ring)) > 1)


def _quorum_of(properties: BucketProperties, regions: Sequence[str], sizes: Mapping[str, int]) -> Quorum:
    """`sizes`: of the regions on this side. Where several decide together, a majority of all their replicas does."""
    bits, n, r, w = bits_of(properties, regions), properties.n, properties.r, properties.w
    copied = False
    if properties.serialised:
        bits = deciding_bits(properties, sizes, regions)
        copied = len(regions) > 1 and not properties.regions
    if bits & TOGETHER:
        r = w = majority(sum(min(n, sizes[region]) for region in regions_keeping(sizes, regions, n, bits)))
    return Quorum(n, r, w, regions=bits, copied=copied)


def read_ring(ring: Ring) -> Ring:
    """The ring as readers see it: the members and owners of the side that is read, and nobody who only joins it.

    The preference lists of this ring are those by which requests are coordinated.
    """
    transition = ring.transition if isinstance(ring, StagedRing) else None
    if transition is None:
        return ring
    side = transition.before if transition.reads_before else transition.after
    return Ring(ring.cluster_id, ring.version, side.members, side.owners, side.further)


def quorums(metadata: ClusterMetadata) -> list[Quorum]:
    """Every combination of n, r and w that buckets have, the defaults' first."""
    return list(dict.fromkeys(metadata.quorums().values()))


def voters(ring: StagedRing) -> tuple[int, ...]:
    """Who decides on what follows `ring` (see the module's text)."""
    members = read_ring(ring).members
    living = sorted(member.number for member in members if member.number not in ring.stopped)
    return tuple(living or sorted(member.number for member in members))


def to_value(metadata: ClusterMetadata, forced: int) -> RingValue:
    """`metadata` for consensus. Raises `CallerError` if it is too large."""
    if len(metadata.buckets.buckets) > BUCKETS_MAX:
        raise CallerError(f"{BUCKETS_MAX} buckets have properties of their own, and there may be no more")
    if len(metadata.switching) > BUCKETS_MAX:
        raise CallerError("too many buckets are changing conflicts; try again later")
    body = msgspec.msgpack.encode(metadata)
    if len(body) > RING_BYTES_MAX:
        raise CallerError(f"ring and bucket properties would take {len(body)} bytes; the limit is {RING_BYTES_MAX}")
    ring = metadata.ring
    return RingValue(ring.cluster_id, forced, ring.version, voters(ring), body)


def following(base: RingValue, metadata: ClusterMetadata, forced: int) -> RingValue:
    """`metadata` as what comes after the ring `base`."""
    past = [*of_value(base).past, base.id.digest][-PAST_MAX:]
    return to_value(replace(metadata, past=past), forced)


def leaves_out(past: Sequence[int], ring: RingValue, older: RingValue) -> bool:
    """Does `ring`, with this `past`, come from a history in which there is no `older`?

    Unknown, and so False, if `older` has no past itself: a migration may have changed its digest.
    """
    near = ring.forced == older.forced and 0 < ring.version - older.version <= len(past)
    return near and older.id.digest not in past and bool(of_value(older).past)


class Fate(Enum):
    """What became of a ring that was proposed, as far as a newer one tells."""

    OPEN = auto()
    """It may still be decided."""
    DECIDED = auto()
    """By whichever proposer, and whatever was decided since."""
    PASSED_OVER = auto()
    """Another ring has taken its place."""
    UNKNOWN = auto()


def fate_of(proposed: RingValue | None, newest: RingValue, metadata: ClusterMetadata) -> Fate:
    """What `newest`, which holds `metadata`, tells of a ring that was `proposed`."""
    if proposed is None or newest.position < proposed.position:
        return Fate.OPEN
    if newest == proposed or proposed.id.digest in metadata.past:
        return Fate.DECIDED
    replaced = newest.position == proposed.position or leaves_out(metadata.past, newest, proposed)
    return Fate.PASSED_OVER if replaced else Fate.UNKNOWN


def of_value(value: RingValue) -> ClusterMetadata:
    """What was decided. Raises `PeerError` if `value` holds no metadata, or says another thing than they do."""
    try:
        metadata = _decode(value.body)
    except (ValueError, RecursionError) as error:
        raise PeerError(f"the ring that was told of cannot be read: {error}") from error
    if metadata.level < FEATURE_LEVEL_MIN:
        raise PeerError(f"a ring has feature level {metadata.level}, and this version needs {FEATURE_LEVEL_MIN}")
    if metadata.level > FEATURE_LEVEL_MAX:
        raise PeerError(f"the cluster has feature level {metadata.level}, which needs a newer version of Quorate")
    ring = metadata.ring
    if (ring.cluster_id, ring.version, voters(ring)) != (value.cluster_id, value.version, value.voters):
        raise PeerError("a ring that was told of is not the one that its envelope says")
    sides = [side_of(ring)]
    if ring.transition is not None:
        sides += [ring.transition.before, ring.transition.after]
    if SLOTS % len(ring.owners):
        raise PeerError(f"a ring that was told of has {len(ring.owners)} partitions, which is no power of two")
    known = {member.number: True for member in ring.members}
    for side in sides:
        members = {member.number: True for member in side.members}
        if len(side.owners) != len(ring.owners) or any(number not in known for number in members):
            raise PeerError("a ring that was told of has not the same partitions and members on both sides")
        if any(owner not in members for owner in side.owners):
            raise PeerError("in a ring that was told of, partitions are owned by numbers that no member has")
    for side in sides if ring.transition is None else sides[1:]:
        _check_regions(side)
    _check_tables(metadata)
    return metadata


def _check_regions(side: Side) -> None:
    """Raise `PeerError` unless each region has owners of its own for all partitions."""
    members = {region: {one.number: True for one in found} for region, found in members_by_region(side.members).items()}
    owners = owners_by_region(side)
    if members.keys() != owners.keys() or len(owners) != 1 + len(side.further):
        raise PeerError("a ring that was told of has not the same regions as its members")
    for region, found in owners.items():
        if len(found) != len(side.owners) or any(owner not in members[region] for owner in found):
            raise PeerError("in a ring that was told of, partitions are owned by members of another region")


def without_secrets(value: RingValue) -> RingValue:
    """`value` for those who are no members."""
    metadata = of_value(value)
    public = metadata.public()
    return value if public == metadata else to_value(public, value.forced)


def without_newer_secrets(value: RingValue) -> RingValue:
    """`value` for a node that has left: during a rotation it goes on with the secrets that it has."""
    metadata = of_value(value)
    if len(metadata.secrets) < 2:
        return value
    return to_value(replace(metadata, secrets=metadata.secrets[:1]), value.forced)


def _check_tables(metadata: ClusterMetadata) -> None:
    """Raise `PeerError` if a bucket cannot be as it is said to be."""
    try:
        for table in (metadata.buckets, metadata.former):
            for properties in table.all_properties().values() if table is not None else ():
                properties.validate()
    except CallerError as error:
        raise PeerError(f"a ring that was told of has an impossible bucket: {error}") from error


def of_another_cluster(value: RingValue, cluster_id: str, peers: Mapping[str, str]) -> RingValue:
    """`value` as the ring of the cluster `cluster_id`, with some members (by name) at other peer addresses (host:port),
    and with other secrets.

    All copies of a cluster's stores get the same ring by this. Raises `CallerError`, `PeerError`.
    """
    metadata = of_value(value)
    unknown = sorted(set(peers) - {member.name for member in metadata.ring.members})
    if unknown:
        names = ", ".join(member.name for member in metadata.ring.members)
        raise CallerError(f"the cluster has no member '{unknown[0]}'; it has {names}")

    def moved(side: SideT) -> SideT:
        members = [replace(one, peer_address=peers.get(one.name, one.peer_address)) for one in side.members]
        return replace(side, members=members)

    ring, transition = moved(metadata.ring), metadata.ring.transition
    if transition is not None:
        transition = replace(transition, before=moved(transition.before), after=moved(transition.after))
    ring = replace(ring, cluster_id=cluster_id, transition=transition)
    secrets = [one.derived(cluster_id) for one in metadata.secrets]
    return to_value(replace(metadata, ring=ring, past=[], secrets=secrets), value.forced)


_decode = msgspec.msgpack.Decoder(ClusterMetadata).decode
