"""Cluster metadata: the ring, bucket properties, users and indexes, as one value that the members decide by Paxos.

All of it shares the ring's version. So concurrent changes are applied in turn, and the ring version in a request also
identifies the bucket properties that it used. A *plan* is a change of members or quorums that takes several versions.
Its two *sides* are the states before and after it (`dynamo.ring.transition`).

`encode_metadata` and `decode_ring_value` convert to and from Paxos's `RingValue`. Field names are encoded, so never
rename a field.
"""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError, PeerError
from quorate.base.failure import Code, CodedError
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FIRST_LEVEL, LEVEL_0_13, LEVEL_0_15, MIGRATING_LEVEL
from quorate.base.limits import SLOTS
from quorate.base.members import Votes, equal_votes, host_votes
from quorate.base.ranges import BucketOrAll, Count, Hash, Reason, Small, Text
from quorate.dynamo.ring.buckets import DEFAULTS, BucketProperties, BucketTable, majority
from quorate.dynamo.ring.schemes import TOGETHER, Quorum
from quorate.dynamo.ring.transition import Side, StagedRing, side_of
from quorate.dynamo.ring.transition import read_ring as read_ring  # noqa: PLC0414 - nodes import it from here
from quorate.metadata.auto_replace import AUTO_REPLACE_OFF, AutoReplace
from quorate.metadata.bucket_epochs import NO_BUCKET_EPOCHS, BucketEpochs
from quorate.metadata.history import HistorySetting
from quorate.metadata.paxos.protocol import RING_BYTES_MAX, RingValue
from quorate.metadata.placement.regions import (
    deciding_bits,
    member_counts_by_region,
    members_by_region,
    owners_by_region,
    region_bits_of,
    regions_of,
    regions_storing,
)
from quorate.metadata.redis_settings import RedisSettings
from quorate.metadata.secrets import ACCEPTED_SECRETS_MAX, ClusterSecret
from quorate.metadata.users import USERS_MAX, User, without_passwords
from quorate.metadata.workers import addresses_by_member
from quorate.values.indexes.declarations import NO_INDEXES, IndexTable
from quorate.values.transactions.traces import Traces

PAST_DIGESTS_MAX: Final = 32
"""The number of earlier rings whose digests a ring keeps."""
BUCKETS_MAX = 10_000
"""The most buckets that may have settings of their own."""
_REDIS_DEFAULTS: Final = RedisSettings()


class Migration(msgspec.Struct, frozen=True):
    """What a cluster records when it is upgraded from an older release with a lower feature level (`compat.rings`)."""

    untraced: Traces
    """The buckets that may hold records written by transactions before the upgrade. Older releases did not mark such
    records, so they look like any other record."""


class ClusterMetadata(msgspec.Struct, frozen=True):
    """Everything on which all nodes must agree."""

    ring: StagedRing
    buckets: BucketTable
    former: BucketTable | None = None
    """The value of `buckets` before the current plan. None unless the plan changes a bucket's quorum or `conflicts`."""
    past: Annotated[list[Hash], msgspec.Meta(max_length=PAST_DIGESTS_MAX)] = []
    """The digests of the preceding rings, oldest first. The list starts empty when a cluster is created, migrated from
    an older release, or split off with `quorate detach`."""
    secrets: Annotated[list[ClusterSecret], msgspec.Meta(max_length=ACCEPTED_SECRETS_MAX)] = []
    """The secrets that members accept, oldest first. There are two during a rotation."""
    users: Annotated[dict[Text, User], msgspec.Meta(max_length=USERS_MAX)] = {}
    raised_level: Small | msgspec.UnsetType = msgspec.UNSET
    """The feature level (`base.feature_level`). Rings stored by old releases lack it, which means `FIRST_LEVEL`."""
    from_first_release: bool | msgspec.UnsetType = msgspec.UNSET
    """Unused. Rings that were converted from the first release's format have it, and their digests include it."""
    used_bucket_epochs: BucketEpochs | msgspec.UnsetType = msgspec.field(
        default=msgspec.UNSET, name="used_bucket_generations"
    )
    """The buckets' epochs, which the property `bucket_epochs` returns. It stays unset until a bucket is deleted or
    replaced."""
    used_indexes: IndexTable | msgspec.UnsetType = msgspec.UNSET
    """The secondary indexes, which the property `indexes` returns. It stays unset until an index is created."""
    used_switching: Annotated[dict[BucketOrAll, Count], msgspec.Meta(max_length=BUCKETS_MAX)] | msgspec.UnsetType = (
        msgspec.UNSET
    )
    """The empty buckets whose `conflicts` mode is changing, which the property `switching` returns. Unset if there are
    none."""
    last_conversion: Count | msgspec.UnsetType = msgspec.UNSET
    """The ring version that began the last completed change of a bucket's `conflicts` mode. Such a change waits for
    every member, so every member has reached this version."""
    migration: Migration | msgspec.UnsetType = msgspec.UNSET
    """Set only in a cluster that was migrated from below feature level 9."""
    used_redis: RedisSettings | msgspec.UnsetType = msgspec.UNSET
    """The cluster-wide settings of the Redis front ends, which the property `redis` returns."""
    grace_marks: dict[BucketOrAll, Count] | msgspec.UnsetType = msgspec.UNSET
    """The low-water marks of the buckets (or `DEFAULTS`) whose `grace` was raised recently (`metadata.grace`)."""
    founding_level: Small | msgspec.UnsetType = msgspec.UNSET
    """The feature level at which the cluster was created, if that is 12 or more. An upgrade must not weaken a
    guarantee, so it chooses some defaults."""
    used_auto_replace: AutoReplace | msgspec.UnsetType = msgspec.UNSET
    """The state of automatic replacement, which the property `auto_replace` returns. Since level 14."""
    used_history: HistorySetting | msgspec.UnsetType = msgspec.UNSET
    """Where the nodes archive their changes, which the property `history` returns. Since level 15."""
    abort_reason: Reason | msgspec.UnsetType = msgspec.UNSET
    """Names the key whose siblings have aborted the last plan. The next plan removes it. Since level 16."""

    @property
    def history(self) -> HistorySetting | None:
        return None if self.used_history is msgspec.UNSET else self.used_history

    @property
    def auto_replace(self) -> AutoReplace:
        return AUTO_REPLACE_OFF if self.used_auto_replace is msgspec.UNSET else self.used_auto_replace

    @property
    def redis(self) -> RedisSettings:
        return _REDIS_DEFAULTS if self.used_redis is msgspec.UNSET else self.used_redis

    @property
    def switching(self) -> dict[bytes, int]:
        """Maps each empty bucket (or `DEFAULTS`) whose `conflicts` mode is changing to the ring version that began the
        change.

        From that version on, the bucket's writes need a majority (`values.conversion_rules`).
        """
        return {} if self.used_switching is msgspec.UNSET else self.used_switching

    @property
    def indexes(self) -> IndexTable:
        return NO_INDEXES if self.used_indexes is msgspec.UNSET else self.used_indexes

    @property
    def bucket_epochs(self) -> BucketEpochs:
        return NO_BUCKET_EPOCHS if self.used_bucket_epochs is msgspec.UNSET else self.used_bucket_epochs

    @property
    def level(self) -> int:
        return FIRST_LEVEL if self.raised_level is msgspec.UNSET else self.raised_level

    def require_level(self, level: int, feature: str) -> None:
        if self.level < level:
            raise CallerError(
                f"{feature} needs feature level {level}. Upgrade all nodes, and run `quorate level raise`"
            )

    def at_level(self, level: int) -> ClusterMetadata:
        return replace(self, raised_level=level)

    def founded_at(self, level: int) -> ClusterMetadata:
        """Return the first metadata of a cluster that is created at `level`."""
        return replace(self, raised_level=level, founding_level=level if level >= LEVEL_0_13 else msgspec.UNSET)

    def next_version(self) -> ClusterMetadata:
        """Return the same metadata with the next ring version, as the basis of a change that needs no plan."""
        return replace(self, ring=replace(self.ring, version=self.ring.version + 1))

    def public(self) -> ClusterMetadata:
        """Return a copy without secrets, password hashes and names of keys, for nodes that are not members."""
        history = msgspec.UNSET if self.history is None else replace(self.history, key=b"")
        users = without_passwords(self.users)
        return replace(self, secrets=[], users=users, used_history=history, abort_reason=msgspec.UNSET)

    def quorums(self) -> dict[bytes, Quorum]:
        """Return the quorum of `DEFAULTS`, followed by that of each bucket with settings of its own."""
        after, regions = self.buckets.all_properties(), regions_of(self.ring)
        transition = self.ring.transition
        sizes = member_counts_by_region(self.ring if transition is None else transition.after)
        sizes_before = sizes if transition is None else member_counts_by_region(transition.before)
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
        """Return the bucket properties that reads use now. While a plan changes quorums, reads keep the old ones until
        the stage READ_NEW."""
        transition = self.ring.transition
        if self.former is None or transition is None or not transition.reads_before:
            return self.buckets
        return self.buckets.with_quorums_of(self.former, several_regions=len(regions_of(self.ring)) > 1)


def _quorum_of(properties: BucketProperties, regions: Sequence[str], sizes: Mapping[str, int]) -> Quorum:
    """Return a bucket's quorum. `sizes` is the number of members in each region.

    If several regions vote together on a `conflicts=none` bucket, r and w are a majority of all their replicas.
    """
    bits, n, r, w = region_bits_of(properties, regions), properties.n, properties.r, properties.w
    copied = False
    if properties.uses_consensus:
        bits = deciding_bits(properties, sizes, regions)
        copied = len(regions) > 1 and not properties.regions
    if bits & TOGETHER:
        r = w = majority(sum(min(n, sizes[region]) for region in regions_storing(sizes, regions, n, bits)))
    return Quorum(n, r, w, regions=bits, copied=copied, pinned_to=properties.pin)


def quorums(metadata: ClusterMetadata) -> list[Quorum]:
    """Return every combination of n, r and w that a bucket has, starting with the default."""
    return list(dict.fromkeys(metadata.quorums().values()))


def voters_of(ring: StagedRing) -> tuple[int, ...]:
    """Return the members that vote on the next ring after `ring`: those that serve reads and are not declared lost.

    A joining node has no vote until it serves reads. So if it fails earlier, the others can still abort the join.
    """
    members = read_ring(ring).members
    living = sorted(member.number for member in members if member.number not in ring.stopped)
    return tuple(living or sorted(member.number for member in members))


def ring_votes(metadata: ClusterMetadata) -> Votes:
    """Return the votes that decide the next ring: one for each host, or below `LEVEL_0_15` for each member.

    The ring that raises the level is itself decided by the old rule, so no version has two rules.
    """
    voters = voters_of(metadata.ring)
    if metadata.level < LEVEL_0_15:
        return equal_votes(voters)
    return host_votes([member for member in read_ring(metadata.ring).members if member.number in voters])


def encode_metadata(metadata: ClusterMetadata, forced: int) -> RingValue:
    """Encode `metadata` for Paxos. Raises `CallerError` if it is too large."""
    if len(metadata.buckets.buckets) > BUCKETS_MAX:
        raise CodedError(
            f"at most {BUCKETS_MAX} buckets can have their own properties. Reset those of unused buckets, or use the "
            "defaults",
            Code.RING_FULL,
        )
    if len(metadata.switching) > BUCKETS_MAX:
        raise CallerError("too many buckets are changing their conflicts setting; try again later")
    body = msgspec.msgpack.encode(metadata)
    if len(body) > RING_BYTES_MAX:
        raise CodedError(
            f"the ring and the bucket properties would take {len(body)} bytes, and the limit is {RING_BYTES_MAX}. "
            "Reset the properties of unused buckets",
            Code.RING_FULL,
        )
    ring = metadata.ring
    return RingValue(ring.cluster_id, forced, ring.version, voters_of(ring), body)


def encode_successor(base: RingValue, metadata: ClusterMetadata, forced: int) -> RingValue:
    """Encode `metadata` as the successor of the ring `base`, with the digest of `base` appended to `past`."""
    past = [*decode_ring_value(base).past, base.id.digest][-PAST_DIGESTS_MAX:]
    return encode_metadata(replace(metadata, past=past), forced)


def is_known_fork_of(past: Sequence[int], ring: RingValue, older: RingValue) -> bool:
    """True if `ring` does not descend from `older`. `past` holds the digests of the predecessors of `ring`.

    Also returns False if the answer is unknown. That happens if `past` does not reach back to `older`, or if `older`
    lists no predecessors itself, because an upgrade may then have changed its digest.
    """
    near = ring.forced == older.forced and 0 < ring.version - older.version <= len(past)
    return near and older.id.digest not in past and bool(decode_ring_value(older).past)


class ProposalOutcome(Enum):
    """What has become of a proposed ring, as far as the newest decided ring shows."""

    OPEN = auto()
    """The proposal may still be decided."""
    DECIDED = auto()
    """The proposal was decided, possibly through another proposer."""
    PASSED_OVER = auto()
    """A different ring was decided for the proposal's version."""
    UNKNOWN = auto()


def proposal_outcome(proposed: RingValue | None, newest: RingValue, metadata: ClusterMetadata) -> ProposalOutcome:
    if proposed is None or newest.position < proposed.position:
        return ProposalOutcome.OPEN
    if newest == proposed or proposed.id.digest in metadata.past:
        return ProposalOutcome.DECIDED
    replaced = newest.position == proposed.position or is_known_fork_of(metadata.past, newest, proposed)
    return ProposalOutcome.PASSED_OVER if replaced else ProposalOutcome.UNKNOWN


def decode_ring_value(value: RingValue) -> ClusterMetadata:
    """Decode and validate a ring. Raises `PeerError` if it is invalid, or has an unsupported feature level."""
    try:
        metadata = _decode_metadata(value.body)
    except (ValueError, RecursionError) as error:
        raise PeerError(f"cannot read the received ring: {error}") from error
    if metadata.level < MIGRATING_LEVEL:
        raise PeerError(f"a ring has feature level {metadata.level}, and this version needs {MIGRATING_LEVEL}")
    if metadata.level > FEATURE_LEVEL_MAX:
        raise PeerError(f"the cluster has feature level {metadata.level}, which needs a newer version of Quorate")
    ring = metadata.ring
    if (ring.cluster_id, ring.version, voters_of(ring)) != (value.cluster_id, value.version, value.voters):
        raise PeerError("a received ring's contents do not match its header")
    sides = [side_of(ring)]
    if ring.transition is not None:
        sides += [ring.transition.before, ring.transition.after]
    if SLOTS % len(ring.owners):
        raise PeerError(f"a received ring has {len(ring.owners)} partitions, which is not a power of two")
    known = {member.number: True for member in ring.members}
    for side in sides:
        members = {member.number: True for member in side.members}
        if len(side.owners) != len(ring.owners) or any(number not in known for number in members):
            raise PeerError("the two sides of a received ring's plan have different partitions or members")
        if any(owner not in members for owner in side.owners):
            raise PeerError("a received ring has partitions whose owners are not members")
    for side in sides if ring.transition is None else sides[1:]:
        _check_regions(side)
    _check_bucket_tables(metadata)
    return metadata


def _check_regions(side: Side) -> None:
    """Raise `PeerError` unless each region has an owner for every partition among its own members."""
    members = {region: {one.number: True for one in found} for region, found in members_by_region(side.members).items()}
    owners = owners_by_region(side)
    if members.keys() != owners.keys() or len(owners) != 1 + len(side.further):
        raise PeerError("a received ring's regions differ from those of its members")
    for region, found in owners.items():
        if len(found) != len(side.owners) or any(owner not in members[region] for owner in found):
            raise PeerError("a received ring has partitions whose owners are in another region")


def without_secrets(value: RingValue) -> RingValue:
    """Return `value` without secrets and password hashes, for nodes that are not members."""
    metadata = decode_ring_value(value)
    public = metadata.public()
    return value if public == metadata else encode_metadata(public, value.forced)


def without_newer_secrets(value: RingValue) -> RingValue:
    """Return the ring `value` for a node that has left the cluster: during a secret rotation, without the new
    secret."""
    metadata = decode_ring_value(value)
    if len(metadata.secrets) < 2:
        return value
    return encode_metadata(replace(metadata, secrets=metadata.secrets[:1]), value.forced)


def _check_bucket_tables(metadata: ClusterMetadata) -> None:
    """Raise `PeerError` if any bucket has invalid properties."""
    try:
        for table in (metadata.buckets, metadata.former):
            for properties in table.all_properties().values() if table is not None else ():
                properties.validate()
    except CallerError as error:
        raise PeerError(f"a received ring has an invalid bucket: {error}") from error


def as_detached_cluster(value: RingValue, cluster_id: str, peers: Mapping[str, str]) -> RingValue:
    """Turn the ring `value` into that of a separate cluster with the id `cluster_id`, for `quorate detach`.

    The new secrets are derived from the old ones, and `peers` gives new peer addresses by host or member. The result is
    deterministic, so every node of the new cluster computes the same ring. Raises `CallerError` or `PeerError`.
    """
    metadata = decode_ring_value(value)
    addresses = addresses_by_member(metadata.ring.members, peers)

    def moved[SideT: (Side, StagedRing)](side: SideT) -> SideT:
        members = [replace(one, peer_address=addresses.get(one.name, one.peer_address)) for one in side.members]
        return replace(side, members=members)

    ring, transition = moved(metadata.ring), metadata.ring.transition
    if transition is not None:
        transition = replace(transition, before=moved(transition.before), after=moved(transition.after))
    ring = replace(ring, cluster_id=cluster_id, transition=transition)
    secrets = [one.derived(cluster_id) for one in metadata.secrets]
    # The spares and the history stay with the original cluster, and the copy's hosts may start far apart.
    detached = replace(metadata, ring=ring, past=[], secrets=secrets, used_auto_replace=msgspec.UNSET)
    return encode_metadata(replace(detached, used_history=msgspec.UNSET), value.forced)


_decode_metadata = msgspec.msgpack.Decoder(ClusterMetadata).decode
