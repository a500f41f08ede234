"""The ring versions of a plan."""

from __future__ import annotations

from collections.abc import Collection, Sequence

import msgspec

from quorate.base.errors import CallerError
from quorate.base.members import Departed, Member
from quorate.dynamo.ring.transition import Side, Stage, StagedRing, Transition, side_of

FORCED_VERSIONS = 1 << 20
"""How far a forced ring's version is above the last one that is known, so that no other ring has it, whatever a lost
majority may have decided: a change of the ring a minute would take two years to get there."""
LONG_AGO_MS = 1


def check_steady(ring: StagedRing) -> None:
    """Raise `CallerError` if a plan is under way."""
    if ring.transition is not None:
        raise CallerError(f"plan {ring.transition.plan} is under way: wait until it has finished, or abort it first")


def begin(ring: StagedRing, plan: str, after: Side, stopped: Sequence[int]) -> StagedRing:
    """The first version of a plan: READ_OLD. Raises `CallerError` if another one is under way."""
    check_steady(ring)
    version = ring.version + 1
    before = side_of(ring)
    transition = Transition(plan, Stage.READ_OLD, version, version, before, after, list(stopped))
    return msgspec.structs.replace(
        ring,
        version=version,
        members=_everybody(before.members, after.members),
        transition=transition,
        last_number=max(ring.last_number, *(member.number for member in after.members)),
    )


def connecting(ring: StagedRing) -> StagedRing:
    """`ring`, which begins a plan, as the one that waits for its newcomers first; the same if there are none."""
    transition = ring.transition
    if transition is None or not transition.joining:
        return ring
    return msgspec.structs.replace(ring, transition=msgspec.structs.replace(transition, stage=Stage.CONNECT))


def next_stage(ring: StagedRing, away: Collection[int] = (), wall_ms: int = LONG_AGO_MS) -> StagedRing:
    """The version that follows once `advance.may_advance` says nothing against it. `away`: members that are out of
    reach as it is decided, at `wall_ms`."""
    transition = ring.transition
    assert transition is not None, "a steady ring has no next stage"
    version = ring.version + 1
    if transition.stage == Stage.CONNECT:
        both_written = msgspec.structs.replace(transition, stage=Stage.READ_OLD, began=version, since=version)
        return msgspec.structs.replace(ring, version=version, transition=both_written)
    if transition.stage == Stage.READ_OLD:
        moved_on = msgspec.structs.replace(transition, stage=Stage.READ_NEW, since=version)
        after = transition.after
        return msgspec.structs.replace(
            ring, version=version, owners=after.owners, further=after.further, transition=moved_on
        )
    return steady_ring(ring, transition.after, away, wall_ms)


def abort(ring: StagedRing) -> StagedRing:
    """The version that takes the plan back. Raises `CallerError` if there is none, or it has gone too far.

    It may be decided at any time until then: everything acknowledged since is on the side before as well, or in hints
    for it. A newcomer may hold those, so it departs, and hands them over when it can. What it holds besides came from
    the others, so no collection has to wait for it, as for other members (`Departed.owes_since_ms`).
    """
    transition = ring.transition
    if transition is None:
        raise CallerError("no plan is under way: there is nothing to abort")
    if not transition.reads_before:
        raise CallerError(
            f"plan {transition.plan} can only go forward: the new replicas are being read already."
            " Let it finish, then make the opposite plan"
        )
    return steady_ring(ring, transition.before, transition.joining, LONG_AGO_MS)


def steady_ring(ring: StagedRing, side: Side, away: Collection[int] = (), wall_ms: int = LONG_AGO_MS) -> StagedRing:
    """The next version, steady, with the members and owners of `side`.

    All others have departed, except newcomers who were still to connect: these have taken no write. Who of them is
    `away`, or was said to have stopped, has handed over nothing. What a region wrote last that leaves as a whole may be
    on its members alone.
    """
    staying = {member.number: True for member in side.members}
    regions = {member.region: True for member in side.members}
    owing = dict.fromkeys([*away, *ring.stopped], True)
    left = [
        Departed(member.number, member.id, wall_ms if member.number in owing or member.region not in regions else 0)
        for member in _writable(ring)
        if member.number not in staying
    ]
    return msgspec.structs.replace(
        ring,
        version=ring.version + 1,
        members=side.members,
        owners=side.owners,
        further=side.further,
        transition=None,
        departed=ring.departed + left,
    )


def forced(ring: StagedRing, plan: str, after: Side, stopped: Sequence[int]) -> StagedRing:
    """READ_OLD upon a steady ring as an operator's force begins it: at a version that nobody can have decided."""
    joint = begin(ring, plan, after, stopped)
    assert joint.transition is not None
    version = ring.version + FORCED_VERSIONS
    transition = msgspec.structs.replace(joint.transition, began=version, since=version)
    return msgspec.structs.replace(joint, version=version, transition=transition)


def move_member(ring: StagedRing, member: Member) -> StagedRing:
    """The next version, in which the member of this number has the name and the addresses of `member`.

    Nobody's replicas change, so it takes no stages, and may be decided while a plan is under way.
    Raises `CallerError` if anything else differs, the name is another member's, or nothing changes.
    """
    known = next((one for one in ring.members if one.number == member.number), None)
    if known is None:
        raise CallerError(f"no member has the number {member.number}")
    for field in ("id", "host", "zone", "region", "weight"):
        if getattr(known, field) != getattr(member, field):
            raise CallerError(
                f"the {field} of '{known.name}' is {getattr(known, field)}; with another one it would be given other"
                " partitions, which takes a plan"
            )
    if any(one.name == member.name for one in ring.members if one is not known):
        raise CallerError(f"another member is called '{member.name}'; choose a name that is free")
    if known == member:
        raise CallerError(f"'{known.name}' has this name and these addresses already")
    changed = msgspec.structs.replace(ring, version=ring.version + 1, members=_moved(ring.members, member))
    transition = ring.transition
    if transition is None:
        return changed
    before = msgspec.structs.replace(transition.before, members=_moved(transition.before.members, member))
    after = msgspec.structs.replace(transition.after, members=_moved(transition.after.members, member))
    return msgspec.structs.replace(changed, transition=msgspec.structs.replace(transition, before=before, after=after))


def _moved(members: Sequence[Member], moved: Member) -> list[Member]:
    """`members` with the new name and addresses; a side keeps the weight that it gives the member."""
    return [msgspec.structs.replace(moved, weight=one.weight) if one.number == moved.number else one for one in members]


def _writable(ring: StagedRing) -> list[Member]:
    """The members that may have taken writes."""
    transition = ring.transition
    if transition is not None and transition.stage == Stage.CONNECT:
        return transition.before.members
    return ring.members


def _everybody(before: Sequence[Member], after: Sequence[Member]) -> list[Member]:
    """The members of both sides, each once and as the side after has it."""
    found = {member.number: member for member in before}
    found.update({member.number: member for member in after})
    return list(found.values())
