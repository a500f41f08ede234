"""Succession: which metadata follow the present ones, when members or buckets' properties change.

The ring's own part of it is in `transition.py`. Here the buckets' n, r and w go with it through the same stages, since
`advance.py` proves of both together that no acknowledged write is missed:

    nothing of n, r and w changes     one version; also while a plan is under way
    they change for some bucket       a plan whose sides have the same members and owners, and other properties
    members come, and `copies` rises  one plan for both, so that data moves once
    `conflicts` changes, with data    a plan of the same kind (`node.buckets.conversion_rules`)

So whatever was asked for, an operator sees one kind of plan, and can abort it while it reads the side before.

Rejected: to skip the stages for buckets that hold nothing (only asking all members could tell, and a write may be under
way): they are passed in a few round trips instead, since there is nothing to compare.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.members import Member
from quorate.dynamo.ring.buckets import DEFAULTS, FOLLOW, BucketTable, copies_for
from quorate.dynamo.ring.schemes import Quorum
from quorate.dynamo.ring.transition import side_of
from quorate.node.membership.joint import JointPlacements
from quorate.node.membership.metadata import ClusterMetadata, quorums
from quorate.node.membership.plans.plan import PLAN_ID_DIGITS, Plan, plan_force, start
from quorate.node.membership.plans.region_changes import is_renaming, with_deciding_region
from quorate.node.membership.plans.stages import abort, begin, connecting, next_stage, steady_ring
from quorate.node.membership.regions import check_regions, members_by_region
from quorate.node.membership.workers import by_host

UNDER_WAY = "n, r and w cannot be changed while plan"
"""How a refusal begins that only has to do with the moment."""


Wished = Callable[[Sequence[Quorum]], Plan]
"""The plan that makes a change, if buckets have these quorums after it."""


def hosts_of(members: Sequence[Member]) -> int:
    """How many hosts count for `BucketTable.copies`: all workers of a machine are one, every other node is one. Of
    several regions, the largest counts."""
    return max(len(by_host(found, lambda one: (one.name, one.host))) for found in members_by_region(members).values())


def plan_with_copies(present: ClusterMetadata, wished: Wished) -> tuple[Plan, BucketTable]:
    """(the plan, the bucket table after it): more hosts bring more copies. Raises `CallerError`."""
    plan, table = wished(quorums(present)), present.buckets
    copies = copies_for(hosts_of(plan.after.members))
    if copies <= table.copies:
        return plan, table
    table = replace(table, copies=copies)
    return wished(quorums(replace(present, buckets=table, former=present.buckets))), table


def with_changes(present: ClusterMetadata, bucket: bytes, changes: Mapping[str, str]) -> BucketTable:
    """What buckets declare after `changes` to one of them, or to the `DEFAULTS`. If these are to follow the number of
    hosts again, that is the present one, also where hosts have left. Raises `CallerError`."""
    table = present.buckets
    if bucket == DEFAULTS and changes.get("n") == FOLLOW:
        table = replace(table, copies=copies_for(hosts_of(present.ring.members)))
    return table.changed(bucket, changes)


def started(present: ClusterMetadata, plan: Plan, buckets: BucketTable) -> ClusterMetadata:
    """What follows when `plan` is begun, after which `buckets` holds. Raises `CallerError`."""
    wanted = replace(present, buckets=buckets, former=present.buckets)
    changes = _has_sides(wanted)
    if is_renaming(present.ring, plan.after):
        # Two sides would take the old and the new name for two regions, and move clients between them.
        return replace(present, ring=steady_ring(present.ring, plan.after))
    plan = replace(plan, after=with_deciding_region(wanted, side_of(present.ring), plan.after))
    # Where several regions decide together, one that comes or goes changes what a majority is.
    begun = replace(wanted, ring=begin(present.ring, plan.id, plan.after, plan.stopped))
    check_regions(begun.ring.members)  # Those of both sides share the bits of a scheme.
    ring = connecting(start(present.ring, plan, staged=_has_sides(begun) or _changes_first(begun)))
    return _bootstrap_next_first(
        replace(present, ring=ring, buckets=buckets, former=present.buckets if changes else None)
    )


def _changes_first(begun: ClusterMetadata) -> bool:
    """True if the plan moves the turns of commands that take data to another region."""
    placements = JointPlacements(begun.ring)
    return any(placements.changes_first(one.scheme) for one in quorums(begun))


def _bootstrap_next_first(begun: ClusterMetadata) -> ClusterMetadata:
    """The plan stores this rule, because a plan that an old release began must end without it."""
    transition = begun.ring.transition
    if transition is None or not _changes_first(begun):
        return begun
    return replace(begun, ring=replace(begun.ring, transition=replace(transition, fills_next_first=True)))


def _has_sides(metadata: ClusterMetadata) -> bool:
    """Is n, r or w of any bucket, or where it is kept, another one before and after?"""
    return any(quorum.former is not None for quorum in quorums(metadata))


def with_buckets(present: ClusterMetadata, buckets: BucketTable) -> ClusterMetadata:
    """What follows when `buckets` is asked for: it holds with the next version, or a plan begins that leads there.

    Raises `CallerError` if it takes a plan while one is under way.
    """
    ring = present.ring
    wanted = replace(present, ring=replace(ring, version=ring.version + 1), buckets=buckets)
    return _planned(present, buckets, present.buckets) if _differ(present, wanted) else wanted


def converting(present: ClusterMetadata, buckets: BucketTable, bucket: bytes) -> ClusterMetadata:
    """The plan that leads to `buckets`, in which `bucket` has another `conflicts`. Raises `CallerError`."""
    return _planned(present, buckets, replace(present.buckets, converts=bucket))


def switch_begun(present: ClusterMetadata, bucket: bytes) -> ClusterMetadata:
    """The next version, in which `bucket` is `switching`."""
    ring = replace(present.ring, version=present.ring.version + 1)
    return replace(present, ring=ring, used_switching={bucket: ring.version, **present.switching})


def switch_ended(present: ClusterMetadata, bucket: bytes, since: int, buckets: BucketTable | None) -> ClusterMetadata:
    """The next version, in which the switch that began at version `since` has led to `buckets`, or (None) to nothing.

    Raises `CallerError` if it has ended already.
    """
    if present.switching.get(bucket) != since:
        raise CallerError("conflicts was changed at the same time; repeat the command")
    others = {name: version for name, version in present.switching.items() if name != bucket}
    return replace(with_buckets(present, buckets or present.buckets), used_switching=others or msgspec.UNSET)


def converted_bucket(metadata: ClusterMetadata) -> bytes | None:
    """The bucket, or `DEFAULTS`, that keeps its old `conflicts` until the plan under way has converted it."""
    transition, former = metadata.ring.transition, metadata.former
    if transition is None or former is None or former.converts is msgspec.UNSET or not transition.reads_before:
        return None
    return former.converts


def check_beside_conversion(present: ClusterMetadata, buckets: BucketTable) -> None:
    """Raise `CallerError` if `buckets` would disturb the conversion under way, or the return from it."""
    converted, transition = converted_bucket(present), present.ring.transition
    if converted is None or transition is None:
        return
    names = [DEFAULTS, *present.buckets.buckets, *buckets.buckets] if converted == DEFAULTS else [DEFAULTS, converted]
    for before, after in [(present.buckets.settings(name), buckets.settings(name)) for name in names]:
        if (before.conflicts, before.strict) != (after.conflicts, after.strict):
            raise _under_way(transition.plan, "conflicts, strict, ")


def _under_way(plan: str, more: str = "") -> CallerError:
    return CallerError(f"{more}{UNDER_WAY} {plan} is under way: wait until `quorate transfers` shows none, or abort it")


def _planned(present: ClusterMetadata, buckets: BucketTable, former: BucketTable) -> ClusterMetadata:
    """The first stage of a plan that changes only buckets. Raises `CallerError` if another plan is under way."""
    ring = present.ring
    if ring.transition is not None:
        raise _under_way(ring.transition.plan, "" if former.converts is msgspec.UNSET else "conflicts, ")
    planned = msgspec.msgpack.encode([ring.cluster_id, ring.version, buckets])
    plan = hashlib.sha256(planned).hexdigest()[:PLAN_ID_DIGITS]
    begun = begin(ring, plan, side_of(ring), [])
    return _bootstrap_next_first(replace(present, ring=begun, buckets=buckets, former=former))


def advanced(present: ClusterMetadata, away: Collection[int] = (), wall_ms: int = 1) -> ClusterMetadata:
    """The next stage of the plan under way, or its end; `away` and `wall_ms` as for `next_stage`."""
    ring = next_stage(present.ring, away, wall_ms)
    after = replace(present, ring=ring, former=present.former if ring.transition is not None else None)
    switches = converted_bucket(present) is not None and converted_bucket(after) is None
    if switches and present.ring.transition is not None:
        return replace(after, last_conversion=present.ring.transition.began)
    return after


def taken_back(present: ClusterMetadata) -> ClusterMetadata:
    """The plan under way is aborted. Raises `CallerError` if there is none, or it has gone too far."""
    return replace(present, ring=abort(present.ring), buckets=present.read_table(), former=None)


def forced(present: ClusterMetadata, lost: Sequence[int]) -> tuple[ClusterMetadata, list[str]]:
    """(what an operator's force leads to, what is lost with it); see `plan_force`. Raises `CallerError`.

    A plan under way ends with the side that is read, so a change of properties does too.
    """
    table = present.read_table()
    ring, warnings = plan_force(present.ring, lost, quorums(replace(present, buckets=table, former=None)))
    assert ring.transition is not None, "a force begins a plan"
    found = replace(present, buckets=table, former=None)
    after = with_deciding_region(found, ring.transition.before, ring.transition.after)
    return replace(found, ring=replace(ring, transition=replace(ring.transition, after=after))), warnings


def check_succession(before: ClusterMetadata, after: ClusterMetadata) -> None:
    """Raise `CallerError` if n, r or w of a bucket change otherwise than by a plan from its beginning to its end: the
    proof in `advance.py` rests on it."""
    was, now = before.ring.transition, after.ring.transition
    if freed := set(before.bucket_epochs.closed or ()) - after.bucket_epochs.buckets.keys():
        # No member holds anything of these buckets, so there is nothing to move.
        kept = {name: one for name, one in before.buckets.buckets.items() if name not in freed}
        kept |= {name: one for name, one in after.buckets.buckets.items() if name in freed}
        before = replace(before, buckets=replace(before.buckets, buckets=kept))
    if now is None:
        changes = _differ(replace(after, buckets=before.read_table(), former=None), after)
    elif was is None:
        changes = _differ(before, replace(before, buckets=after.former or after.buckets))
    else:
        changes = _differ(before, replace(after, ring=before.ring))
    if changes:
        raise CallerError("n, r and w of buckets only change by a plan, and another one is under way or has ended")


def _differ(one: ClusterMetadata, other: ClusterMetadata) -> bool:
    """Has any bucket another n, r or w in the one than in the other, on either side? They have the same ring: with
    another one, the same properties can come to other replicas."""
    mine, theirs = one.quorums(), other.quorums()
    return any(_quorum(mine, name) != _quorum(theirs, name) for name in {**mine, **theirs})


def _quorum(quorums_of: dict[bytes, Quorum], name: bytes) -> Quorum:
    return quorums_of.get(name, quorums_of[DEFAULTS])
