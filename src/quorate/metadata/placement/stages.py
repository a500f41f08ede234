"""Derives each ring version of a *plan*: a change from one set of members and owners (a *side*) to another.

The stages are CONNECT (new members connect), READ_OLD (write both sides, read the old) and READ_NEW (write both, read
the new). `metadata.plans.advance` says when a stage may end. A plan can be aborted until READ_NEW. After that it can
only go forward, because data that was read from the new side must stay readable.

Nodes can be one version apart. That is why two stages write to both sides: with only one, a read of the new side could
miss a write to the old side. Changes that affect no preference list, such as a new address, need no stages.
"""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.members import Departed, Member
from quorate.dynamo.ring.transition import Side, Stage, StagedRing, Transition, side_of

FORCED_VERSION_JUMP = 1 << 20
"""`quorate force` raises the ring version by this much, so that it exceeds any version that the lost members may have
reached on their own. At one change a minute, they would need two years to catch up."""
LONG_AGO_MS = 1
"""A Unix time in the distant past. It is recorded for departed members that nothing should wait for. It is not 0, which
means "not set"."""


def check_no_plan_running(ring: StagedRing) -> None:
    if ring.transition is not None:
        raise CallerError(f"plan {ring.transition.plan} is in progress: wait for it to finish, or run `quorate abort`")


def begin_plan(ring: StagedRing, plan: str, after: Side, stopped: Sequence[int]) -> StagedRing:
    """Return the first ring of a plan, in the stage READ_OLD. Raises `CallerError` if another plan is in progress."""
    check_no_plan_running(ring)
    version = ring.version + 1
    before = side_of(ring)
    transition = Transition(plan, Stage.READ_OLD, version, version, before, after, list(stopped))
    # A member that stays keeps its position in the list, but takes its new attributes from `after`.
    members = {member.number: member for member in [*before.members, *after.members]}
    return replace(
        ring,
        version=version,
        members=list(members.values()),
        transition=transition,
        last_number=max(ring.last_number, *(member.number for member in after.members)),
    )


def with_connect_stage(ring: StagedRing) -> StagedRing:
    """Set the first ring of a plan to the stage CONNECT if the plan adds members. Otherwise return the ring
    unchanged."""
    transition = ring.transition
    if transition is None or not transition.joining:
        return ring
    return replace(ring, transition=replace(transition, stage=Stage.CONNECT))


def next_stage(ring: StagedRing, away: Collection[int] = (), wall_ms: int = LONG_AGO_MS) -> StagedRing:
    """Return the ring of the plan's next stage, or the final ring after the last stage.

    `away` are the leaving members that are unreachable now, and `wall_ms` is the time. The final ring records both.
    """
    transition = ring.transition
    assert transition is not None, "a steady ring has no next stage"
    version = ring.version + 1
    if transition.stage == Stage.CONNECT:
        both_written = replace(transition, stage=Stage.READ_OLD, began=version, since=version)
        return replace(ring, version=version, transition=both_written)
    if transition.stage == Stage.READ_OLD:
        moved_on = replace(transition, stage=Stage.READ_NEW, since=version)
        after = transition.after
        return replace(ring, version=version, owners=after.owners, further=after.further, transition=moved_on)
    return steady_ring(ring, transition.after, away, wall_ms)


def abort(ring: StagedRing) -> StagedRing:
    """Return the ring that cancels the current plan. Raises `CallerError` if there is none, or it has reached READ_NEW.

    No write is lost: each is on the old replicas, or in hints for them. A joining node may connect later to deliver its
    hints. It is recorded as having left long ago, so that the removal of tombstones does not wait for it.
    """
    transition = ring.transition
    if transition is None:
        raise CallerError("no plan is in progress, so there is nothing to abort")
    if not transition.reads_before:
        raise CallerError(
            f"plan {transition.plan} can no longer be aborted, because reads have moved to the new replicas. Let it "
            "finish, and then make the opposite change"
        )
    return steady_ring(ring, transition.before, transition.joining, LONG_AGO_MS)


def steady_ring(ring: StagedRing, side: Side, away: Collection[int] = (), wall_ms: int = LONG_AGO_MS) -> StagedRing:
    """Return the next ring, without a plan, and with the members and owners of `side`.

    All other members are recorded as departed, except joining nodes that were still in CONNECT and so received no
    write. A departed member may hold the only copy of some data if it is `away` (unreachable), was declared lost, or
    leaves with its whole region. Such a member is recorded with the time `wall_ms`.
    """
    staying = {member.number: True for member in side.members}
    regions = {member.region: True for member in side.members}
    owing = dict.fromkeys([*away, *ring.stopped], True)
    left = [
        Departed(member.number, member.id, wall_ms if member.number in owing or member.region not in regions else 0)
        for member in _members_accepting_writes(ring)
        if member.number not in staying
    ]
    return replace(
        ring,
        version=ring.version + 1,
        members=side.members,
        owners=side.owners,
        further=side.further,
        transition=None,
        departed=ring.departed + left,
    )


def forced(ring: StagedRing, plan: str, after: Side, stopped: Sequence[int]) -> StagedRing:
    """Return the first ring of a plan begun by `quorate force`, at a version that the lost members cannot have
    reached."""
    joint = begin_plan(ring, plan, after, stopped)
    assert joint.transition is not None
    version = ring.version + FORCED_VERSION_JUMP
    transition = replace(joint.transition, began=version, since=version)
    return replace(joint, version=version, transition=transition)


def move_member(ring: StagedRing, member: Member) -> StagedRing:
    """Return the next ring, in which the member with this number has the name and addresses of `member`.

    No replica changes, so this needs no plan and may happen during one. Raises `CallerError` if anything else differs,
    if the name is taken, or if nothing changes.
    """
    known = next((one for one in ring.members if one.number == member.number), None)
    if known is None:
        raise CallerError(f"no member has the number {member.number}")
    for field in ("id", "host", "zone", "region", "weight"):
        if getattr(known, field) != getattr(member, field):
            raise CallerError(
                f"the {field} of '{known.name}' is {getattr(known, field)}. Changing it moves partitions, so it needs "
                "a plan"
            )
    if any(one.name == member.name for one in ring.members if one is not known):
        raise CallerError(f"another member is named '{member.name}'; choose another name")
    if known == member:
        raise CallerError(f"'{known.name}' already has this name and these addresses")
    changed = replace(ring, version=ring.version + 1, members=_replace_member(ring.members, member))
    transition = ring.transition
    if transition is None:
        return changed
    before = replace(transition.before, members=_replace_member(transition.before.members, member))
    after = replace(transition.after, members=_replace_member(transition.after.members, member))
    return replace(changed, transition=replace(transition, before=before, after=after))


def _replace_member(members: Sequence[Member], moved: Member) -> list[Member]:
    """Return `members` with one entry replaced by `moved`. The entry keeps its weight, which a plan may be changing."""
    return [replace(moved, weight=one.weight) if one.number == moved.number else one for one in members]


def _members_accepting_writes(ring: StagedRing) -> list[Member]:
    """Return the members that may have accepted writes."""
    transition = ring.transition
    if transition is not None and transition.stage == Stage.CONNECT:
        return transition.before.members
    return ring.members
