"""Computes plans: what a join, a leave, a replacement or a new weight would do to the ring.

A plan is valid for one ring version only. The same ring and request give the same plan and id on every member, so a
plan that one node has shown can be committed on another. Only the places of pinned buckets also depend on their sizes.

Every plan guarantees that:

- the new ring is balanced, and keeps replicas on different hosts where possible;
- it leaves no fewer replicas or hosts for any bucket's n than before, which the proof in `advance` needs;
- no removed member returns;
- at most 5% more tokens move than necessary, apart from those that keep workers aligned or pinned buckets in place.

A plan can affect several members, so that a host joins or leaves with all its workers, and its data is copied only
once.
"""

import hashlib
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Literal

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.limits import MEMBER_TEXT_CHARACTERS_MAX, REPLICAS_MAX
from quorate.base.members import Member
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.schemes import Quorum, Scheme, is_copied, replica_counts_of
from quorate.dynamo.ring.transition import Side, StagedRing, side_of
from quorate.dynamo.ring.validation import check_members, check_ring
from quorate.metadata.placement.create import align_regions, claim_regions
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.placement.regions import in_region, members_by_region, owners_by_region, tokens_by_member
from quorate.metadata.placement.stages import begin_plan, check_no_plan_running, forced, steady_ring
from quorate.metadata.plans.removal_advice import describe_shortage, removal

Kind = Literal["join", "leave", "replace", "weight", "relocate", "align", "force"]
_PLAN_VERSIONS_MAX = 512
"""A plan can be committed after this many ring changes that move no key, such as flushes."""
PLAN_ID_DIGITS = 16


class Move(msgspec.Struct, frozen=True, array_like=True):
    """A partition that changes owner, from the member `source` to the member `target`."""

    partition: int
    source: int
    target: int


class Share(msgspec.Struct, frozen=True):
    """The numbers of partitions that one member owns and stores, before and after a plan."""

    number: int
    owned_before: int
    owned_after: int
    copies: dict[Scheme, tuple[int, int]]
    """For each group of buckets with the same n and regions, how many partitions the member stores before and after."""


class Plan(msgspec.Struct, frozen=True):
    """A change of the ring that has been checked, and can be started."""

    id: str
    kind: Kind
    version: int
    """The version of the ring for which the plan was computed."""
    after: Side
    stopped: list[int]
    """The members that the operator has declared permanently lost."""
    moves: list[Move]
    fewest_moves: int
    """The fewest partitions that must change owner to balance the ring. The list `moves` may have a few more."""
    copied: dict[Scheme, int]
    """For each group of buckets with the same n and regions, how many partition copies the plan must make."""
    shares: list[Share]
    warnings: list[str]
    """What the operator should know before committing the plan."""
    unpinned: Side | None = None
    """What `after` would be without regard to pinned buckets. If set, the id derives from it, so that the id does not
    depend on the buckets' sizes."""

    def flows(self) -> dict[tuple[int, int], int]:
        """Count the partitions that change owner, by (old owner, new owner)."""
        counted = Counter((move.source, move.target) for move in self.moves)
        return {flow: counted[flow] for flow in sorted(counted)}


def plan_join(ring: StagedRing, joiners: Sequence[Member], quorums: Sequence[Quorum]) -> Plan:
    """Plan to add `joiners`, whose numbers must be above `ring.last_number`. Raises `CallerError`."""
    check_no_plan_running(ring)
    for joiner in joiners:
        _check_newcomer(ring, joiner)
    return _build_plan(ring, "join", [*ring.members, *joiners], quorums, [])


def plan_leave(ring: StagedRing, numbers: Sequence[int], quorums: Sequence[Quorum], stopped: bool = False) -> Plan:
    """Plan to remove these members. `stopped` means that they are permanently lost. Raises `CallerError`."""
    check_no_plan_running(ring)
    leavers = _members_by_numbers(ring, numbers)
    staying = [member for member in ring.members if member not in leavers]
    if not staying:
        if len(leavers) > 1:
            raise CallerError("cannot remove all members: a cluster needs at least one")
        raise CallerError(f"cannot remove '{leavers[0].name}', because it is the only member. Add another node first")
    return _build_plan(ring, "leave", staying, quorums, list(numbers) if stopped else [])


def plan_replace(
    ring: StagedRing,
    numbers: Sequence[int],
    newcomers: Sequence[Member],
    quorums: Sequence[Quorum],
    stopped: bool = False,
) -> Plan:
    """Plan to replace these members with `newcomers`, who inherit their tokens if their total weight is the same.

    `stopped` means that the old members are permanently lost, with any data that only they hold. Raises `CallerError`.
    """
    check_no_plan_running(ring)
    places = {member.number: index for index, member in enumerate(_members_by_numbers(ring, numbers))}
    for newcomer in newcomers:
        _check_newcomer(ring, newcomer)
    members: list[Member] = []
    for member in ring.members:
        if member.number not in places:
            members.append(member)
        elif places[member.number] < len(newcomers):
            members.append(newcomers[places[member.number]])
    members += newcomers[len(places) :]
    return _build_plan(ring, "replace", members, quorums, list(numbers) if stopped else [])


def plan_weight(ring: StagedRing, numbers: Sequence[int], weight: int, quorums: Sequence[Quorum]) -> Plan:
    """Plan to give each of these members the new `weight`. Raises `CallerError`."""
    check_no_plan_running(ring)
    changed = _members_by_numbers(ring, numbers)
    members = [replace(member, weight=weight) if member in changed else member for member in ring.members]
    return _build_plan(ring, "weight", members, quorums, [])


def plan_relocate(ring: StagedRing, numbers: Sequence[int], host: str, zone: str, quorums: Sequence[Quorum]) -> Plan:
    """Plan to change the host and zone of these members. An empty string keeps the old value. Raises `CallerError`.

    Some replicas move, because a key's replicas must be on different hosts and zones.
    """
    check_no_plan_running(ring)
    changed = _members_by_numbers(ring, numbers)
    members = [
        replace(member, host=host or member.host, zone=zone or member.zone) if member in changed else member
        for member in ring.members
    ]
    if members == ring.members:
        raise CallerError("the node already has this host and zone")
    if max(len(host), len(zone)) > MEMBER_TEXT_CHARACTERS_MAX or not (host + zone).isprintable():
        raise CallerError(f"a host or zone must have at most {MEMBER_TEXT_CHARACTERS_MAX} printable characters")
    return _build_plan(ring, "relocate", members, quorums, [])


def plan_align(ring: StagedRing, quorums: Sequence[Quorum]) -> Plan:
    """Plan to align the workers of all hosts (`metadata.placement.alignment`). Raises `CallerError`."""
    check_no_plan_running(ring)
    return plan_for(ring, "align", align_regions(side_of(ring), max(quorum.n for quorum in quorums)), quorums, [])


def plan_rename(ring: StagedRing, region: str, name: str, quorums: Sequence[Quorum]) -> Plan:
    """Plan to rename a region, or to name one that has no name yet. No data moves. Raises `CallerError`."""
    check_no_plan_running(ring)
    known = members_by_region(ring.members)
    if region not in known and not region:
        raise CallerError(f"all nodes already have a region, which cannot be changed: {', '.join(known)}")
    if region not in known:
        raise CallerError(f"no region is named '{region}'. Regions: {', '.join(filter(None, known)) or 'none'}")
    if not name or len(name) > MEMBER_TEXT_CHARACTERS_MAX or not name.isprintable() or "," in name:
        raise CallerError(
            f"a region name must have 1 to {MEMBER_TEXT_CHARACTERS_MAX} printable characters, and no comma"
        )
    if name in known:
        raise CallerError(f"a region named '{name}' already exists. Choose another name")
    members = [replace(one, region=name) if one.region == region else one for one in ring.members]
    return _build_plan(ring, "relocate", members, quorums, [])


def plan_force(ring: StagedRing, lost: Sequence[int], quorums: Sequence[Quorum]) -> tuple[StagedRing, list[str]]:
    """Return the ring that `quorate force` installs to remove the `lost` members, and warnings about lost data.

    Any running plan is ended first, keeping the replicas that reads use now. The returned ring begins a new plan, which
    moves the data to the survivors even if they are fewer than n. Raises `CallerError` if `lost` includes a non-member,
    or all members.
    """
    if not lost:
        raise CallerError("name the members that are lost for good")
    steady, given_up = ring, [member.number for member in _members_by_numbers(ring, lost)]
    if ring.transition is not None:
        given_up += ring.transition.stopped
        read = ring.transition.before if ring.transition.reads_before else ring.transition.after
        # End the running plan without raising the version. `paxos.voting_rights` relies on a forced ring being exactly
        # `FORCED_VERSION_JUMP` above the ring that it replaces.
        owing = [*ring.transition.leaving, *ring.transition.joining]
        steady = replace(steady_ring(ring, read, owing), version=ring.version)
    survivors = [member for member in steady.members if member.number not in given_up]
    if not survivors:
        raise CallerError("all members would be lost: name only those that will never come back")
    counts = sorted({quorum.n for quorum in quorums})
    after = claim_regions(side_of(steady), survivors, ring.partitions, counts[-1])
    stopped = sorted(member.number for member in steady.members if member.number in given_up)
    joint = forced(steady, compute_plan_id(ring, "force", after, stopped), after, stopped)
    schemes = sorted({quorum.n if quorum.pinned_to is None else quorum.scheme for quorum in quorums})
    return joint, _data_loss_warnings(JointPlacements(joint), joint, schemes, stopped)


def start(ring: StagedRing, plan: Plan, staged: bool = False) -> StagedRing:
    """Return the ring that begins `plan`. Raises `CallerError` if `ring` is not the version that the plan was based on.

    If no replica changes and `staged` is false, return the plan's final ring instead.
    """
    check_no_plan_running(ring)
    if ring.version != plan.version:
        raise CallerError(
            f"plan {plan.id} was made for ring version {plan.version}, but the version is now {ring.version}. Make a "
            "new plan"
        )
    joint = begin_plan(ring, plan.id, plan.after, plan.stopped)
    # If no partition's replicas change for any possible n, no data moves. The plan then skips its stages.
    placements = JointPlacements(joint)
    if staged or any(placements.changes(n) for n in range(1, min(REPLICAS_MAX, len(joint.members)) + 1)):
        return joint
    return replace(steady_ring(ring, plan.after), last_number=joint.last_number)


def _build_plan(
    ring: StagedRing, kind: Kind, members: list[Member], quorums: Sequence[Quorum], stopped: list[int]
) -> Plan:
    counts = sorted({quorum.n for quorum in quorums})
    assert counts, "a cluster has default properties, so some n is in use"
    check_members(members)
    _check_enough_members(ring, members, counts, stopped)
    return plan_for(ring, kind, claim_regions(side_of(ring), members, ring.partitions, counts[-1]), quorums, stopped)


def plan_for(ring: StagedRing, kind: Kind, after: Side, quorums: Sequence[Quorum], stopped: list[int]) -> Plan:
    """Return the plan that leads to the members and owners `after`. Raises `CallerError` if they are invalid."""
    counts = sorted({quorum.n for quorum in quorums})
    members = after.members
    moves: list[Move] = []
    fewest = 0
    for region, found in members_by_region(members).items():
        owned = in_region(Ring(ring.cluster_id, ring.version + 1, members, after.owners, after.further), region)
        for n in counts:
            check_ring(owned, n)
        moved, least = _find_moves(owners_by_region(ring).get(region, []), owned.owners, found)
        moves += moved
        fewest += least
    joint = begin_plan(ring, "", after, stopped)
    placements = JointPlacements(joint)
    schemes = list(dict.fromkeys(quorum.scheme for quorum in quorums))
    copied = {
        scheme: sum(
            count * sum(number not in before for number in new)
            for (before, new), count in placements.changes(scheme).items()
        )
        for scheme in schemes
    }
    warnings = _data_loss_warnings(placements, joint, schemes, stopped)
    if kind == "align" and moves and any(copied.values()):
        warnings.append("workers keep their old data until the plan ends, so each may need twice its disk space")
    return Plan(
        compute_plan_id(ring, kind, after, stopped),
        kind,
        ring.version,
        after,
        stopped,
        moves,
        fewest,
        copied,
        _compute_shares(placements, joint, schemes),
        warnings,
    )


def _find_moves(before: list[int], after: list[int], members: Sequence[Member]) -> tuple[list[Move], int]:
    """Return the partitions that change owner within one region, and the minimum number that must change owner."""
    if not before:
        return [], 0  # The region is new, so its partitions have no previous owners.
    both = enumerate(zip(before, after, strict=True))
    moves = [Move(partition, old, new) for partition, (old, new) in both if old != new]
    return moves, fewest_moves(Counter(before), members, len(before))


def fewest_moves(held: Mapping[int, int], members: Sequence[Member], partitions: int) -> int:
    """Return the fewest tokens that must move for every member to have its fair share, rounded up or down.

    `held` is the number of tokens that each member owns now, including the members that leave.
    """
    total = sum(member.weight for member in members)
    least = {member.number: partitions * member.weight // total for member in members}
    most = {member.number: -(-partitions * member.weight // total) for member in members}
    given = sum(max(0, count - most.get(number, 0)) for number, count in held.items())
    taken = sum(max(0, count - held.get(number, 0)) for number, count in least.items())
    return max(given, taken)


def _members_by_numbers(ring: StagedRing, numbers: Sequence[int]) -> list[Member]:
    """Return the members with these numbers. Raises `CallerError` for an unknown one."""
    assert numbers, "a plan is about somebody"
    try:
        return [ring.member(number) for number in numbers]
    except KeyError as unknown:
        raise CallerError(f"no member has the number {unknown}") from None


def _check_newcomer(ring: StagedRing, newcomer: Member) -> None:
    """Raise `CallerError` if `newcomer` is or was a member, reuses a number or name, or lacks a required region."""
    if any(gone.id == newcomer.id for gone in ring.departed):
        raise CallerError(
            f"'{newcomer.name}' ({newcomer.id}) was removed from this cluster and cannot rejoin. Start it with an "
            "empty data directory to join as a new member"
        )
    if any(member.id == newcomer.id for member in ring.members):
        raise CallerError(f"'{newcomer.name}' ({newcomer.id}) is already a member")
    if newcomer.number <= ring.last_number:
        raise CallerError(f"member numbers cannot be reused; the next free one is {ring.last_number + 1}")
    if any(member.name == newcomer.name for member in ring.members):
        raise CallerError(f"a member named '{newcomer.name}' already exists; start the new node with another --name")
    if not newcomer.region and all(member.region for member in ring.members):
        known = ", ".join(members_by_region(ring.members))
        raise CallerError(
            f"'{newcomer.name}' was started without a region, and all members have one. Start it again with --region "
            f"(regions: {known})"
        )


def _check_enough_members(
    ring: StagedRing, members: Sequence[Member], counts: Sequence[int], stopped: Sequence[int]
) -> None:
    """Raise `CallerError` if `members` would leave fewer replicas, or fewer hosts for them, than the ring has now."""
    short = describe_shortage(ring.members, members, counts)
    if not short:
        return
    numbers = {member.number: True for member in members}
    if any(number > ring.last_number for number in numbers):
        raise CallerError(f"{short}. Add a node or host first, or choose another new node")
    leavers = [one.number for one in ring.members if one.number not in numbers]
    if not leavers:
        raise CallerError(f"{short}. Choose another host")
    way_out = removal(ring.members, leavers, counts)
    if stopped:
        raise CallerError(f"{short}. Run {way_out}")
    raise CallerError(
        f"{short}. Add one first, or lower n with `quorate bucket set` while all nodes are up. If the node is "
        f"permanently lost, run {way_out}"
    )


def had_id(plan: Plan, plan_id: str, ring: StagedRing, oldest_version: int) -> bool:
    """True if the same plan had the id `plan_id` in a recent version of `ring`, from `oldest_version` on."""
    versions = range(ring.version, oldest_version - 1, -1)[:_PLAN_VERSIONS_MAX]
    after = plan.unpinned or plan.after
    return any(
        compute_plan_id(replace(ring, version=version), plan.kind, after, plan.stopped) == plan_id
        for version in versions
    )


def compute_plan_id(ring: StagedRing, kind: Kind, after: Side, stopped: Sequence[int]) -> str:
    planned = msgspec.msgpack.encode([ring.cluster_id, ring.version, kind, after, list(stopped)])
    return hashlib.sha256(planned).hexdigest()[:PLAN_ID_DIGITS]


def _compute_shares(placements: JointPlacements, joint: StagedRing, schemes: Sequence[Scheme]) -> list[Share]:
    """Return how many partitions each member owns and stores, before and after the plan. Joining members come last."""
    transition = joint.transition
    assert transition is not None
    owned = [tokens_by_member(side) for side in (transition.before, transition.after)]
    copies = {scheme: placements.copies(scheme) for scheme in schemes}
    return [
        Share(
            member.number,
            owned[0][member.number],
            owned[1][member.number],
            {scheme: (before[member.number], after[member.number]) for scheme, (before, after) in copies.items()},
        )
        for member in joint.members
    ]


def _data_loss_warnings(
    placements: JointPlacements, joint: StagedRing, schemes: Sequence[Scheme], stopped: Sequence[int]
) -> list[str]:
    """Return warnings about the partitions whose replicas are all among the `stopped` members, and so lose their
    data."""
    found = []
    for scheme in schemes:
        if is_copied(scheme):
            # Other regions keep copies of these buckets, so the data may survive. The module `losses` covers them.
            continue
        orphaned = sum(
            count for (before, _), count in placements.changes(scheme).items() if all(one in stopped for one in before)
        )
        if orphaned:
            names = ", ".join(joint.member(number).name for number in stopped)
            n = replica_counts_of(scheme)[0]
            found.append(f"in buckets with n={n}, all data of {orphaned} partitions is lost with {names}")
    return found
