"""Decides whether a backup holds every acknowledged write, although some members' stores are missing from it.

Without fallbacks (in strict buckets, or if every member is a replica), a write is on W replicas of its partition. So
the backup may omit at most W − 1 of them.

With fallbacks, a write may be a hint on any member, and may end up on fewer than W nodes. A slow replica and its
fallback can both acknowledge it, and then the fallback drops its hint. So only min(W // 2 + 1, N − 1) nodes are sure to
keep a write, and the backup must omit fewer members than that. If those nodes are sure to be on different hosts, all
members of a host count as one.

A bootstrapping member counts as missing, because it has lost its hints too. So does a member that is receiving hints: a
hint may arrive after the receiver is backed up, and be deleted from the sender before the sender is backed up.

While dead members are replaced, their successors bootstrap, but have lost nothing. They count as present if nobody else
is missing. Even if one has lost its disk since it joined, the backup then has all that the cluster can still have.

Each region acknowledges writes on its own, so these rules apply to each region. While partitions move, they apply to
the old replicas, which receive every write until the move ends.

With `when_alone=accept`, a missing member may also have acknowledged writes alone, so every member is needed.

Buckets are judged by their `WriteRule`. A *fragile* bucket, such as one with w=1, tolerates no lost host. One dead host
must not stop the backups of the other buckets, so a backup that fails only for fragile ones is *usable*.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

import msgspec
from msgspec import UNSET

from quorate.base.feature_level import LEVEL_0_12
from quorate.base.plain_text import printable
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.schemes import Quorum
from quorate.dynamo.ring.transition import StagedRing
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.placement.regions import members_by_region, region_of, regions_of

WriteRule = tuple[Quorum, bool]
"""A bucket's quorum and `strict`, which decide where its acknowledged writes are."""
_NAMES_SHOWN_MAX: Final = 10


class Replication(msgspec.Struct, frozen=True):
    """The part of a cluster's metadata that decides which members have a write. Encrypted backups store it in clear."""

    ring: StagedRing
    level: int
    quorums: list[WriteRule]
    """Each rule that a bucket has."""
    default_uses_consensus: bool = msgspec.field(name="is_default_serialised")  # The name in stored backups.
    """True if the default is `conflicts=none`."""
    exceptions: frozenset[bytes]
    """The buckets that differ from the default in that respect."""

    def with_names(self, rename: Callable[[bytes], bytes]) -> Replication:
        return msgspec.structs.replace(self, exceptions=frozenset(map(rename, sorted(self.exceptions))))

    def without(self, rules: Collection[WriteRule]) -> Replication:
        return msgspec.structs.replace(self, quorums=[rule for rule in self.quorums if rule not in rules])

    def uses_consensus(self, bucket: bytes) -> bool:
        return self.default_uses_consensus != (bucket in self.exceptions)


def rules_by_bucket(cluster: ClusterMetadata) -> dict[bytes, WriteRule]:
    """Return the rule of `DEFAULTS`, and of each bucket with settings of its own."""
    properties = cluster.buckets.all_properties()
    rules = {}
    for name, quorum in cluster.quorums().items():
        bucket = properties.get(name, properties[DEFAULTS])
        rules[name] = msgspec.structs.replace(quorum, accepts_alone=bucket.accepts_alone or UNSET), bucket.strict
    return rules


def buckets_with(rules: Collection[WriteRule], cluster: ClusterMetadata) -> list[str]:
    """Return the names of the buckets with these `rules`. `*` stands for all without settings of their own."""
    names = sorted(name for name, rule in rules_by_bucket(cluster).items() if rule in rules)
    return ["*" if name == DEFAULTS else printable(name) for name in names]


def buckets_text(labels: Sequence[str]) -> str:
    """Put the result of `buckets_with` into words."""
    named = [label for label in labels if label != "*"]
    shown = ", ".join(named[:_NAMES_SHOWN_MAX] + ["…"] * (len(named) > _NAMES_SHOWN_MAX))
    texts = [f"{'bucket' if len(named) == 1 else 'buckets'} {shown}"] if named else []
    return " and ".join(texts + ["buckets with the default quorum"] * ("*" in labels))


def fragile_rules(replication: Replication) -> list[WriteRule]:
    """Return the rules that tolerate no lost host. Returns none if all are fragile, as no other bucket is at stake."""
    region_size = max(map(len, members_by_region(replication.ring.members).values()))

    def is_fragile(quorum: Quorum, is_strict: bool) -> bool:
        return (quorum.w if is_strict or region_size <= quorum.n else _guaranteed_copies(quorum)) == 1

    found = [rule for rule in replication.quorums if rule[0].accepts_alone or is_fragile(rule[0].before, rule[1])]
    return found if len(found) < len(replication.quorums) else []


def uncovered_rules(replication: Replication, count_uncovered: Callable[[Replication], int]) -> list[WriteRule]:
    """Judge each rule by itself. `count_uncovered` calls `uncovered_partitions`."""
    alone = (msgspec.structs.replace(replication, quorums=[rule]) for rule in replication.quorums)
    return [one.quorums[0] for one in alone if count_uncovered(one)]


def replication_of(cluster: ClusterMetadata) -> Replication:
    rules = rules_by_bucket(cluster)
    # Even if all buckets accept writes alone, a backup without one host has all their other writes, and is usable.
    usual, is_strict = rules[DEFAULTS]
    quorums = [*rules.values(), (msgspec.structs.replace(usual, accepts_alone=UNSET), is_strict)]
    in_use = cluster.read_table().all_properties()
    default = in_use[DEFAULTS].uses_consensus
    exceptions = frozenset(name for name, one in in_use.items() if one.uses_consensus != default)
    return Replication(cluster.ring, cluster.level, list(dict.fromkeys(quorums)), default, exceptions)


def uncovered_partitions(
    replication: Replication,
    copies: Mapping[int, Collection[int]],
    receiving: Collection[int] = (),
    regions: Collection[str] = (),
) -> int:
    """The number of partitions in which a backup may lack an acknowledged write.

    `copies` maps each member in the backup to the partitions that it was still bootstrapping. `receiving` lists the
    members that were receiving hints. If `regions` is given, only writes acknowledged in those regions count.
    """
    found = [
        _uncovered_in_region(replication, region, copies, receiving)
        for region in regions or regions_of(replication.ring)
    ]
    return sum(map(any, zip(*found, strict=True)))


def _uncovered_in_region(
    replication: Replication, region: str, copies: Mapping[int, Collection[int]], receiving: Collection[int]
) -> list[bool]:
    """For each partition, whether the backup may lack a write that was acknowledged in `region`."""
    ring, everything = replication.ring, range(replication.ring.partitions)
    placements = JointPlacements(ring, region)
    # While new members connect, they are not even fallbacks.
    storing = ring.transition.before.members if ring.transition and placements.connecting else ring.members
    members = {name: [one.number for one in found] for name, found in members_by_region(storing).items()}
    replicated: dict[Quorum, None] = {}
    for quorum, is_strict in replication.quorums:
        near = members[region_of(ring, placements.of(0, quorum.scheme).sides[0][0])]
        if quorum.accepts_alone and any(number in receiving or number not in copies for number in near):
            return [True] * ring.partitions
        incomplete = _incomplete_members(ring, near, copies, receiving)
        if is_strict or len(near) <= quorum.before.n:
            replicated[quorum] = None
        elif _most_copies_held_by(incomplete, near, quorum, replication) >= _guaranteed_copies(quorum.before):
            return [True] * ring.partitions

    def covered(partition: int) -> bool:
        for quorum in replicated:
            replicas = placements.of(partition, quorum.scheme).sides[0]
            w = quorum.before.w
            # A region with fewer than n replicas acknowledges a write once a majority has it, even if w is higher.
            if len(replicas) < quorum.before.n:
                w = min(w, len(replicas) // 2 + 1)
            if sum(partition in copies.get(number, everything) for number in replicas) >= w:
                return False
        return True

    return [not covered(partition) for partition in everything]


def _incomplete_members(
    ring: StagedRing, near: list[int], copies: Mapping[int, Collection[int]], receiving: Collection[int]
) -> list[int]:
    """Return the members in `near` that may have acknowledged a write which their copy lacks."""
    incomplete = [number for number in near if number in receiving or number not in copies or copies[number]]
    if ring.transition is None:
        return incomplete
    old = {member.number for member in ring.transition.before.members}
    without_successors = [
        number for number in incomplete if number in old or number in receiving or number not in copies
    ]
    return without_successors if set(without_successors) <= set(ring.stopped) else incomplete


def _most_copies_held_by(members: list[int], near: list[int], quorum: Quorum, replication: Replication) -> int:
    """Return the most copies of one write that `members` can hold. `near` lists all members of their region."""
    hosts = {member.number: member.host for member in replication.ring.members}
    transition = replication.ring.transition
    # A host that is still joining has no old replicas.
    before = replication.ring.members if transition is None else transition.before.members
    has_enough_hosts = len({one.host for one in before if one.number in near}) >= quorum.before.n
    after = before if transition is None else transition.after.members
    is_relocating = any(hosts[one.number] != one.host for one in (*before, *after))
    # Earlier releases choose fallbacks on any host.
    if has_enough_hosts and not is_relocating and replication.level >= LEVEL_0_12:
        return len({hosts[number] for number in members})
    return len(members)


def _guaranteed_copies(quorum: Quorum) -> int:
    """The fewest nodes that are sure to keep an acknowledged write, in a bucket that uses fallbacks."""
    return max(1, min(quorum.w // 2 + 1, quorum.n - 1))


def straddles_conversion(parts: Collection[Replication]) -> bool:
    """True if a bucket changed from `conflicts=none` to another mode during the backup. `parts` has each copied
    member's view.

    Such a backup is unsafe: an undecided Paxos proposal in an early copy would be merged with later writes, and could
    win.
    """
    newest = max(parts, key=lambda part: part.ring.version)
    return any(
        before.uses_consensus(name) and not newest.uses_consensus(name)
        for before in parts
        if before.ring.version != newest.ring.version
        for name in [DEFAULTS, *sorted(before.exceptions | newest.exceptions)]
    )
