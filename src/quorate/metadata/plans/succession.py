"""Derives the next cluster metadata when members or bucket properties change.

A change that may move data needs a *plan*, which passes through several stages (`metadata.placement.stages`):

    n, r and w stay the same          one new version, even during a plan
    they change for some bucket       a plan that keeps the same members
    new hosts raise the default n     one plan for both changes, so that data moves once
    `conflicts` changes, with data    a plan, called a *conversion* (`values.conversion_rules`)

Empty buckets pass through the stages too, because a write to them may be in flight. That takes only a few round trips.
"""

import hashlib
from collections.abc import Callable, Collection, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError
from quorate.base.members import Member
from quorate.dynamo.ring.buckets import DEFAULTS, PROPERTIES, USE_DEFAULT, BucketTable, copies_for
from quorate.dynamo.ring.schemes import Quorum
from quorate.dynamo.ring.transition import side_of
from quorate.metadata.contents import ClusterMetadata, quorums
from quorate.metadata.placement.create import has_lanes, has_mixed_workers
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.placement.pin_sizes import BucketSizes, Pin, large_pins
from quorate.metadata.placement.pinning import repinned
from quorate.metadata.placement.regions import check_region_count, members_by_region
from quorate.metadata.placement.stages import abort, begin_plan, next_stage, steady_ring, with_connect_stage
from quorate.metadata.plans.plan import PLAN_ID_DIGITS, Plan, plan_for, plan_force, start
from quorate.metadata.plans.region_changes import is_renaming, with_deciding_region
from quorate.metadata.size_limits import is_in_database
from quorate.metadata.workers import named_hosts

"""The start of the error message for a change that must wait until the running plan has ended."""


MemberPlanner = Callable[[Sequence[Quorum]], Plan]
"""A function that plans an operator's change of members, given the quorums that the buckets will have afterwards."""


def count_hosts(members: Sequence[Member]) -> int:
    """Count the hosts in the region that has the most. This determines the default n. Workers of a host count as
    one."""
    return max(len(named_hosts(found)) for found in members_by_region(members).values())


def plan_with_bucket_table(
    present: ClusterMetadata, make_plan: MemberPlanner, sizes: BucketSizes | None = None
) -> tuple[Plan, BucketTable]:
    """Build a plan by calling `make_plan`. Return the plan, and the bucket properties that apply after it. Raises
    `CallerError`.

    If the plan adds enough hosts to raise the default n, it is built again with the higher n. The same plan
    balances the buckets with `placement=together`, by their `sizes` if known (`metadata.placement.pinning`).
    """
    plan, table = make_plan(quorums(present)), present.buckets
    copies = copies_for(count_hosts(plan.after.members))
    if copies > table.copies:
        table = replace(table, copies=copies)
        plan = make_plan(quorums(replace(present, buckets=table, former=present.buckets)))
    large = large_pins(present.buckets, sizes or {})
    if _may_change_pins(present, plan, large):
        after, table = repinned(side_of(present.ring), present.buckets, plan.after, table, large, plan.kind == "align")
        used = quorums(replace(present, buckets=table, former=present.buckets))
        plan = replace(plan_for(present.ring, plan.kind, after, used, plan.stopped), id=plan.id, unpinned=plan.after)
    if plan.kind == "join" and has_mixed_workers(plan.after):
        plan = replace(plan, warnings=[*plan.warnings, "the workers are not aligned. See `quorate align --help`"])
    return plan, table


def _may_change_pins(present: ClusterMetadata, plan: Plan, large: Collection[Pin]) -> bool:
    if is_renaming(present.ring, plan.after):
        return False
    if plan.kind == "align" and present.buckets.defaults.placement == "together":
        return True
    moves_replicas = plan.kind == "align" or plan.after.members != present.ring.members
    needs_pins = has_lanes(plan.after) or any(not pin.is_database for pin in large)
    return moves_replicas and (present.buckets.pins is not msgspec.UNSET or needs_pins)


def with_changes(present: ClusterMetadata, bucket: bytes, changes: Mapping[str, str]) -> BucketTable:
    """Return the bucket table after applying `changes` to a bucket or to `DEFAULTS`. Raises `CallerError`.

    Resetting the default n recomputes it from the current number of hosts, which may lower it.
    """
    for name, declared in PROPERTIES.items():
        if changes.get(name, USE_DEFAULT) != USE_DEFAULT:
            present.require_level(declared.level, name)
    if changes.get("when_full") == "evict" and not is_in_database(bucket):
        raise CallerError("a bucket that holds a table or functions cannot evict. Use when_full=refuse, or a TTL")
    table = present.buckets
    if bucket == DEFAULTS and changes.get("n") == USE_DEFAULT:
        table = replace(table, copies=copies_for(count_hosts(present.ring.members)))
    return table.changed(bucket, changes)


def started(present: ClusterMetadata, plan: Plan, buckets: BucketTable) -> ClusterMetadata:
    """Return the metadata that begins `plan`, which ends with the bucket table `buckets`. Raises `CallerError`."""
    wanted = replace(present, buckets=buckets, former=present.buckets)
    changes = _changes_any_quorum(wanted)
    if is_renaming(present.ring, plan.after):
        # Rename in one step. During a plan, the old and the new name would look like two regions.
        return replace(present, ring=steady_ring(present.ring, plan.after))
    plan = replace(plan, after=with_deciding_region(wanted, side_of(present.ring), plan.after))
    # Build the plan's first ring, to see whether any quorum changes. Even with the same n, r and w, a quorum that spans
    # regions changes when a region is added or removed.
    begun = replace(wanted, ring=begin_plan(present.ring, plan.id, plan.after, plan.stopped))
    # During the plan, both the old and the new regions exist, so the limit applies to them together.
    check_region_count(begun.ring.members)
    ring = with_connect_stage(
        start(present.ring, plan, staged=_changes_any_quorum(begun) or _changes_first_region(begun))
    )
    former = present.buckets if changes else None
    return _mark_first_region_bootstrap(
        replace(present, ring=ring, buckets=buckets, former=former, abort_reason=msgspec.UNSET)
    )


def _changes_first_region(begun: ClusterMetadata) -> bool:
    """True if the plan changes which region grants some bucket's leases (`node.available.leases.first_region`)."""
    placements = JointPlacements(begun.ring)
    return any(placements.changes_first_region(one.scheme) for one in quorums(begun))


def _mark_first_region_bootstrap(begun: ClusterMetadata) -> ClusterMetadata:
    """If the plan moves a bucket's leases to another region, note in the ring that the new region must first copy the
    data.

    The note is needed because plans begun by older releases skip that copy.
    """
    transition = begun.ring.transition
    if transition is None or not _changes_first_region(begun):
        return begun
    return replace(begun, ring=replace(begun.ring, transition=replace(transition, fills_next_first=True)))


def _changes_any_quorum(metadata: ClusterMetadata) -> bool:
    """True if the plan changes any bucket's n, r, w or regions."""
    return any(quorum.former is not None for quorum in quorums(metadata))


def with_buckets(present: ClusterMetadata, buckets: BucketTable) -> ClusterMetadata:
    """Return the next metadata, with the bucket properties `buckets`. If they change a quorum, it begins a plan.

    Raises `CallerError` if a plan is needed while another is in progress.
    """
    wanted = replace(present.next_version(), buckets=buckets)
    return _begin_bucket_plan(present, buckets, present.buckets) if _have_different_quorums(present, wanted) else wanted


def begin_conversion(
    present: ClusterMetadata, buckets: BucketTable, bucket: bytes, refuses_siblings: bool
) -> ClusterMetadata:
    """Return the metadata that begins a plan to change the `conflicts` mode of `bucket`. Raises `CallerError`."""
    former = replace(present.buckets, converts=bucket, refuses_siblings=refuses_siblings or msgspec.UNSET)
    return _begin_bucket_plan(present, buckets, former)


def abort_conversion(present: ClusterMetadata, began: int, reason: str) -> ClusterMetadata:
    """Return the metadata that aborts the conversion of ring version `began`. Raises `CallerError` if it has ended."""
    if present.ring.transition is None or present.ring.transition.began != began:
        raise CallerError("the change of conflicts has already ended")
    return replace(abort_plan(present), abort_reason=reason)


def begin_conflicts_switch(present: ClusterMetadata, bucket: bytes) -> ClusterMetadata:
    """Return the next metadata, which begins to change the `conflicts` mode of the empty `bucket`."""
    return replace(present.next_version(), used_switching={bucket: present.ring.version + 1, **present.switching})


def end_conflicts_switch(
    present: ClusterMetadata, bucket: bytes, since: int, buckets: BucketTable | None
) -> ClusterMetadata:
    """Return the next metadata, which ends the change of `conflicts` that `begin_conflicts_switch` started at version
    `since`.

    `buckets` holds the new bucket properties, or is None to cancel the change. Raises `CallerError` if the change has
    ended already.
    """
    if present.switching.get(bucket) != since:
        raise CallerError("another client changed conflicts at the same time; repeat the command")
    others = {name: version for name, version in present.switching.items() if name != bucket}
    return replace(with_buckets(present, buckets or present.buckets), used_switching=others or msgspec.UNSET)


def converted_bucket(metadata: ClusterMetadata) -> bytes | None:
    """Return the bucket (or `DEFAULTS`) whose `conflicts` the current plan is converting, or None."""
    transition, former = metadata.ring.transition, metadata.former
    if transition is None or former is None or former.converts is msgspec.UNSET or not transition.reads_before:
        return None
    return former.converts


def check_during_conversion(present: ClusterMetadata, buckets: BucketTable) -> None:
    """Raise `CallerError` if `buckets` changes `conflicts` or `strict` for a bucket that is being converted.

    The defaults are checked too, because the bucket may inherit from them.
    """
    converted, transition = converted_bucket(present), present.ring.transition
    if converted is None or transition is None:
        return
    names = [DEFAULTS, *present.buckets.buckets, *buckets.buckets] if converted == DEFAULTS else [DEFAULTS, converted]
    for before, after in [(present.buckets.settings(name), buckets.settings(name)) for name in names]:
        if (before.conflicts, before.strict) != (after.conflicts, after.strict):
            raise _plan_running_error(transition.plan, "conflicts, strict, ")


def _plan_running_error(plan: str, more: str = "") -> CallerError:
    return CodedError(
        f"{more}n, r and w cannot be changed while plan {plan} is in progress: wait until `quorate transfers` shows "
        "none, or abort it",
        Code.PLAN_IN_PROGRESS,
    )


def _begin_bucket_plan(present: ClusterMetadata, buckets: BucketTable, former: BucketTable) -> ClusterMetadata:
    """Return the first stage of a plan that changes only buckets. Raises `CallerError` if another plan is in
    progress.
    """
    ring = present.ring
    if ring.transition is not None:
        raise _plan_running_error(
            ring.transition.plan, "placement, " if former.converts is msgspec.UNSET else "conflicts, "
        )
    planned = msgspec.msgpack.encode([ring.cluster_id, ring.version, buckets])
    plan = hashlib.sha256(planned).hexdigest()[:PLAN_ID_DIGITS]
    begun = begin_plan(ring, plan, side_of(ring), [])
    return _mark_first_region_bootstrap(
        replace(present, ring=begun, buckets=buckets, former=former, abort_reason=msgspec.UNSET)
    )


def advance_stage(present: ClusterMetadata, away: Collection[int] = (), wall_ms: int = 1) -> ClusterMetadata:
    """Return the metadata for the next stage of the current plan. `away` and `wall_ms` are passed to `next_stage`."""
    ring = next_stage(present.ring, away, wall_ms)
    after = replace(present, ring=ring, former=present.former if ring.transition is not None else None)
    switches = converted_bucket(present) is not None and converted_bucket(after) is None
    if switches and present.ring.transition is not None:
        return replace(after, last_conversion=present.ring.transition.began)
    return after


def abort_plan(present: ClusterMetadata) -> ClusterMetadata:
    """Return the metadata that aborts the current plan. Raises `CallerError` if there is none, or it is too late."""
    return replace(present, ring=abort(present.ring), buckets=present.read_table(), former=None)


def metadata_after_force(present: ClusterMetadata, lost: Sequence[int]) -> tuple[ClusterMetadata, list[str]]:
    """Return the metadata after `quorate force`, and warnings about lost data. Raises `CallerError`.

    A running plan ends with the replicas and bucket properties that reads use now.
    """
    table = present.read_table()
    ring, warnings = plan_force(present.ring, lost, quorums(replace(present, buckets=table, former=None)))
    assert ring.transition is not None, "a force begins a plan"
    found = replace(present, buckets=table, former=None)
    after = with_deciding_region(found, ring.transition.before, ring.transition.after)
    return replace(found, ring=replace(ring, transition=replace(ring.transition, after=after))), warnings


def without_settings(present: ClusterMetadata, names: Collection[bytes]) -> ClusterMetadata:
    """Return the metadata without the own properties of these empty buckets, on both sides of any plan."""

    def without(table: BucketTable) -> BucketTable:
        return replace(table, buckets={name: one for name, one in table.buckets.items() if name not in names})

    former = None if present.former is None else without(present.former)
    return replace(present, buckets=without(present.buckets), former=former)


def check_succession(before: ClusterMetadata, after: ClusterMetadata) -> None:
    """Raise `CallerError` if `after` changes a bucket's n, r or w without passing through all stages of a plan.

    Reads could then miss acknowledged writes.
    """
    was, now = before.ring.transition, after.ring.transition
    if freed := set(before.bucket_epochs.closed or ()) - {*(after.bucket_epochs.closed or ()), *after.buckets.buckets}:
        # These buckets are known to be empty on every member, so their quorums may change without a plan.
        before = without_settings(before, freed)
    if now is None:
        changes = _have_different_quorums(replace(after, buckets=before.read_table(), former=None), after)
    elif was is None:
        changes = _have_different_quorums(before, replace(before, buckets=after.former or after.buckets))
    else:
        changes = _have_different_quorums(before, replace(after, ring=before.ring))
    if changes:
        raise CallerError(
            "n, r and w could not be changed, because another plan has started or ended in the meantime; try again"
        )


def _have_different_quorums(one: ClusterMetadata, other: ClusterMetadata) -> bool:
    """True if any bucket's quorum differs between the two metadata, which must have the same ring."""
    mine, theirs = one.quorums(), other.quorums()
    return any(mine.get(name, mine[DEFAULTS]) != theirs.get(name, theirs[DEFAULTS]) for name in {**mine, **theirs})
