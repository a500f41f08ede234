"""The operator's commands for membership: plan, commit, abort and force.

A *plan* is a staged change of the ring, such as a join. The command `plan` only shows what the change would do.
`commit` computes the plan again on the current ring, and begins it only if the plan's id is still the one that was
shown. The module `driver` then moves the plan through its stages. `force` removes lost members without a Paxos
majority.
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace
from xxhash import xxh3_64_hexdigest

from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError, Failure
from quorate.base.members import Member
from quorate.base.plain_text import quote_shell_word
from quorate.dynamo.ring.buckets import DEFAULTS, BucketTable
from quorate.dynamo.ring.schemes import Quorum
from quorate.dynamo.ring.transition import Side, side_of
from quorate.interface.membership import (
    NO_REMEDY,
    AlignWorkers,
    Join,
    Leave,
    MembershipChange,
    Region,
    Relocate,
    Remedy,
    Removal,
    RenameRegion,
    Replace,
    SetWeight,
    SwitchRegion,
    check_remedy,
)
from quorate.interface.partial_transactions import Refusal, Survey, apply_remedy, find_refusal, remedy_warnings
from quorate.interface.reports.documents import (
    Flow,
    ForceCost,
    NamedNode,
    PlanDocument,
    PlannedShare,
    TransfersDocument,
)
from quorate.metadata.contents import ClusterMetadata, decode_ring_value
from quorate.metadata.placement.pin_sizes import BucketSizes
from quorate.metadata.placement.stages import move_member
from quorate.metadata.plans.losses import displacement_warnings, loss_warnings, losses
from quorate.metadata.plans.plan import (
    Plan,
    had_id,
    plan_align,
    plan_join,
    plan_leave,
    plan_relocate,
    plan_rename,
    plan_replace,
    plan_weight,
)
from quorate.metadata.plans.region_changes import (
    check_buckets_keep_a_region,
    check_no_bucket_names_region,
    consequences,
    members_in,
)
from quorate.metadata.plans.region_switch import plan_switch
from quorate.metadata.plans.risks import balance_warnings, permanently_refused
from quorate.metadata.plans.succession import abort_plan, metadata_after_force, plan_with_bucket_table, started
from quorate.metadata.workers import nodes_named
from quorate.net.waits import run
from quorate.node.admin.plans.candidates import Candidates, as_member
from quorate.node.admin.plans.progress import ProgressReports
from quorate.node.admin.plans.reachable_members import find_reachable
from quorate.node.admin.plans.transfer_size import PlanSizes, stored_bytes
from quorate.node.common.component import Component, Reply, run_command
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.decisions import RingDecisions
from quorate.node.common.ring.obstacles import host_names, plan_obstacles, removal_command, wait_for_majority
from quorate.node.consistent.transactions.trace_survey import TraceSurvey

log = logging.getLogger(__name__)


ADDRESS_RETRY_MS: Final = 5_000.0
_SIZES_UNKNOWN_WARNING: Final = (
    "the members cannot count their data now, so the hosts may get uneven shares. `quorate align` evens them out later"
)

Amendment = Callable[[ClusterMetadata, ClusterMetadata], ClusterMetadata]
"""Given the metadata before and at the start of a plan, returns the one to propose. May raise `CallerError`."""


class Reconfiguration(Component):
    """Carries out an operator's commands to preview, commit, abort or force a change of membership."""

    def __init__(
        self,
        node: NodeContext,
        decisions: RingDecisions,
        candidates: Candidates,
        progress: ProgressReports,
        survey: TraceSurvey,
    ) -> None:
        super().__init__(node)
        self._decisions = decisions
        self._candidates = candidates
        self._progress_reports = progress
        self._trace_survey = survey
        self._previewed_sizes: dict[str, BucketSizes] = {}
        """By its id, the sizes behind the latest preview, so that its commit moves the buckets that it has shown."""

    # --- commands ---

    def plan(self, change: MembershipChange, reply: Reply[PlanDocument]) -> None:
        """Reply with what `change` would do, and with anything that would block it. Nothing is changed."""
        run_command(self._preview_plan(change), reply)

    def plan_with_live_candidates(self, change: MembershipChange, reply: Reply[PlanDocument]) -> None:
        """Like `plan`, but take a few seconds to notice a candidate that has only just stopped."""

        async def preview() -> PlanDocument | Failure:
            await self._wait_for_candidates(change)
            return await self._preview_plan(change)

        run_command(preview(), reply)

    async def _wait_for_candidates(self, change: MembershipChange) -> None:
        if isinstance(change, Join | Replace) and self._view.ring.transition is None:
            with suppress(CallerError):  # Planning reports a wrong name.
                await self._candidates.wait_for_announcements(self._joining_members_of(change, 0))

    async def _preview_plan(self, change: MembershipChange) -> PlanDocument | Failure:
        if failure := await wait_for_majority(self._node):
            return failure
        survey = await self._survey_traces_for(change)
        stored = await stored_bytes(self._node.sizes)
        present = self._view.metadata
        found, buckets = self._plan(present, change, stored)
        self._previewed_sizes = {} if stored is None else {found.id: stored}
        document = self._plan_document(found, buckets, stored or {})
        warnings = document.warnings
        if stored is None and _has_pinned_buckets(present):
            warnings.append(_SIZES_UNKNOWN_WARNING)
        begun = started(present, found, buckets)
        removal = _removal_options(change)
        apply_remedy(begun, removal.remedy)
        blocked = plan_obstacles(self._view, self._peers, begun, removal.stopped)
        warnings += [*self._liveness_warnings(change, found), *remedy_warnings(removal.remedy)]
        warnings += self._candidates.setting_warnings(found.after.members)
        if len(found.after.members) > len(present.ring.members):
            warnings += balance_warnings(present.ring.partitions, len(found.after.members))
        document = replace(
            document,
            warnings=warnings,
            blocked=blocked,
            bytes_unknown=stored is None and document.copies > 0,
            options=["stopped"] if self._stopped_leavers(change) and not removal.stopped else [],
        )
        return _with_refusal(document, find_refusal(begun, survey, removal.remedy))

    def commit(
        self,
        change: MembershipChange,
        plan_id: str,
        reply: Reply[TransfersDocument],
        amend: Amendment | None = None,
        accepted: Sequence[str] | None = None,
    ) -> None:
        """Begin the plan for `change`, if it still has the id `plan_id`, and reply with its progress. If the operator
        has `accepted` the plan's warnings, refuse any further risk."""
        run_command(self._commit_plan(change, plan_id, amend, accepted), reply)

    async def _commit_plan(
        self, change: MembershipChange, plan_id: str, amend: Amendment | None, accepted: Sequence[str] | None
    ) -> TransfersDocument | Failure:
        if accepted is not None:
            await self._wait_for_candidates(change)
        if isinstance(change, Removal) and change.stopped and not change.even_if_running:
            advice = "Stop it first, or remove it without declaring it stopped, so that it hands over its data"
            await self._check_stopped(self._members_named(change.target), advice)
        survey = await self._survey_traces_for(change)
        remedy = _removal_options(change).remedy
        stored = self._previewed_sizes.pop(plan_id, None)
        if stored is None and _has_pinned_buckets(self._view.metadata):
            stored = await stored_bytes(self._node.sizes)
        made: list[tuple[ClusterMetadata, ClusterMetadata]] = []

        def begun(present: ClusterMetadata) -> ClusterMetadata:
            # Paxos calls this function on every attempt. So cache the plan: on a busy machine, computing it can take
            # longer than the peers' timeout.
            if not made or made[0][0] != present:
                found, buckets = self._plan(present, change, stored)
                is_known = present.ring.version == self._view.version
                oldest_version = self._view.changes.placement_version if is_known else present.ring.version
                if not had_id(found, plan_id, present.ring, oldest_version):
                    transition = present.ring.transition
                    if transition is not None and transition.plan == plan_id:
                        raise CallerError(f"plan {plan_id} has already started. `quorate transfers` shows its progress")
                    raise _outdated_plan_error("the ring has changed")
                after = started(present, replace(found, id=plan_id), buckets)
                if accepted is not None and not set(self._risks(change, found, present, after)) <= set(accepted):
                    raise _outdated_plan_error("a further risk has arisen")
                made[:] = [(present, _apply_and_check_remedy(after, survey, remedy))]
            return amend(*made[0]) if amend else made[0][1]

        return await self._decide_and_report(begun)

    def _risks(
        self, change: MembershipChange, plan: Plan, before: ClusterMetadata, begun: ClusterMetadata
    ) -> list[str]:
        """The warnings and obstacles of a preview that can change while its plan keeps its id."""
        return [
            *loss_warnings(losses(before, side_of(before.ring), plan.stopped)),
            *self._liveness_warnings(change, plan),
            *plan_obstacles(self._view, self._peers, begun, _removal_options(change).stopped),
        ]

    def abort(self, reply: Reply[TransfersDocument]) -> None:
        """Abort the current plan, unless reads have already moved to the new replicas."""
        run(self._decide_and_report(abort_plan), reply)

    def force(
        self,
        lost: list[str],
        reply: Reply[TransfersDocument],
        even_if_running: bool = False,
        remedy: Remedy = NO_REMEDY,
    ) -> None:
        """Remove the `lost` members without a majority. Refuses if any of them answers, unless `even_if_running`."""
        run_command(self._force_removal(lost, even_if_running, remedy), reply)

    async def _force_removal(
        self, lost: list[str], even_if_running: bool, remedy: Remedy
    ) -> TransfersDocument | Failure:
        numbers = self._lost_members(lost)
        if not even_if_running:
            await self._check_stopped(numbers, "Use `quorate leave`, or stop it first")
        survey = await self._trace_survey.run_survey(numbers, remedy)
        after, cost = _forced_metadata_and_loss(decode_ring_value(self._rings.chain.ring), numbers, remedy)
        if failure := await self._decisions.force(_apply_and_check_remedy(after, survey, remedy)):
            return failure
        progress = await self._progress_reports.report_plan_progress()
        return replace(progress, warnings=cost.warnings, losses=cost.losses)

    def preview_force(self, lost: list[str], reply: Reply[ForceCost], remedy: Remedy = NO_REMEDY) -> None:
        """Reply with the data that `force` would lose, and with anything that would block it."""
        run_command(self._preview_force(lost, remedy), reply)

    async def _preview_force(self, lost: list[str], remedy: Remedy) -> ForceCost:
        numbers = self._lost_members(lost)
        after, cost = _forced_metadata_and_loss(self._view.metadata, numbers, remedy)
        apply_remedy(after, remedy)
        return _with_refusal(cost, find_refusal(after, await self._trace_survey.run_survey(numbers, remedy), remedy))

    async def _survey_traces_for(self, change: MembershipChange) -> Survey:
        """Ask the members whether `change` could leave a transaction half applied."""
        if not isinstance(change, Removal):
            return await self._trace_survey.run_survey([], NO_REMEDY)
        check_remedy(change.remedy, change.stopped)
        lost = self._members_named(change.target) if change.stopped else []
        return await self._trace_survey.run_survey(lost, change.remedy)

    def _lost_members(self, lost: list[str]) -> list[int]:
        """Return the member numbers for the names in `lost`. Raises `CallerError` if there are none, or one is this
        node."""
        numbers = [number for name in lost for number in self._members_named(name)]
        if self._ports.number in numbers:
            raise CallerError("this node is named as lost. Run the command on another node")
        if not numbers:
            raise CallerError("name the members that are lost for good")
        return numbers

    async def _check_stopped(self, numbers: list[int], advice: str) -> None:
        """Raise `CallerError`, with `advice`, if some node can reach any of the members `numbers`."""
        present, _ = await find_reachable(self._node, numbers)
        if present:
            probers = sorted({listener for heard in present.values() for listener in heard})
            running = host_names(self._view, present)
            by = ", ".join(host_names(self._view, probers))
            text = f"{', '.join(running)} {'is' if len(running) == 1 else 'are'} running and answered {by} just now"
            raise CodedError(f"{text}. {advice}", Code.STILL_RUNNING)

    async def announce_address(self, own: Member) -> float | None:
        """Update this node's addresses and name in the ring if they have changed, retrying until that is decided.

        The name changes when a node n4 becomes the first worker of its host, n4.1.
        """
        if not self._view.is_member:
            return None
        if not self._view.serves:
            return ADDRESS_RETRY_MS / 10
        told = self._view.ring.member(self._ports.number)
        wanted = replace(
            told,
            name=own.name,
            peer_address=own.peer_address,
            client_address=own.client_address,
            http_address=own.http_address,
        )
        if wanted == told:
            return None
        failure = await self._decisions.decided(partial(_with_new_addresses, wanted))
        if failure is None:
            log.info("the cluster now uses this node's new address %s, as %s", wanted.peer_address, wanted.name)
            return None
        log.warning("the cluster has not accepted this node's new address yet: %s", failure.message)
        return ADDRESS_RETRY_MS

    async def _decide_and_report(
        self, change: Callable[[ClusterMetadata], ClusterMetadata]
    ) -> TransfersDocument | Failure:
        if not self._view.serves:
            return Failure("unavailable", self._rings.why_not_serving)
        failure = await wait_for_majority(self._node) or await self._decisions.decided(change)
        return failure or await self._progress_reports.report_plan_progress()

    # --- plans ---

    def _plan(
        self, present: ClusterMetadata, change: MembershipChange, stored: BucketSizes | None
    ) -> tuple[Plan, BucketTable]:
        """Return the plan for `change`, and the bucket table after it. Raises `CallerError`."""
        found, buckets = plan_with_bucket_table(present, lambda used: self._make_plan(present, change, used), stored)
        if isinstance(change, RenameRegion):
            check_no_bucket_names_region(change.old_name, buckets)
            # Refuse the new name if a bucket still lists a lost region of that name: the bucket would be assigned to
            # the renamed region, which lacks its data.
            if present.ring.further:
                check_no_bucket_names_region(change.new_name, buckets)
        else:
            check_buckets_keep_a_region(present, found.after, buckets, _removal_options(change).stopped)
        return found, buckets

    def _make_plan(self, present: ClusterMetadata, change: MembershipChange, used: Sequence[Quorum]) -> Plan:
        ring = present.ring
        match change:
            case Join():
                return plan_join(ring, self._joining_members_of(change, ring.last_number), used)
            case Leave(target):
                return plan_leave(ring, self._members_named(target), used, change.stopped)
            case Replace(target):
                leaving = self._members_named(target)
                joining = self._joining_members_of(change, ring.last_number)
                return plan_replace(ring, leaving, joining, used, change.stopped)
            case SetWeight(target, weight):
                return plan_weight(ring, self._members_named(target), weight, used)
            case Relocate(target, host, zone):
                return plan_relocate(ring, self._members_named(target), host, zone, used)
            case AlignWorkers():
                return plan_align(ring, used)
            case RenameRegion(old_name, new_name):
                return plan_rename(ring, old_name, new_name, used)
            case SwitchRegion(region):
                return plan_switch(present, region.name)

    def _liveness_warnings(self, change: MembershipChange, plan: Plan) -> list[str]:
        """Warn of the joining and leaving nodes that do not run, or that are declared stopped."""
        warnings = self._candidates.silence_warnings(plan.after.members)
        if isinstance(change, Leave | Replace) and change.stopped:
            warnings.append(self._declared_stopped_warning(change))
        elif away := self._stopped_leavers(change):
            warnings.append(self._absent_leavers_warning(away))
        return warnings

    def _declared_stopped_warning(self, change: Leave | Replace) -> str:
        numbers = self._members_named(change.target)
        if not change.even_if_running and (running := list(filter(self._peers.usable, numbers))):
            return f"{', '.join(host_names(self._view, running))}: still running, so the removal will be refused"
        names = ", ".join(host_names(self._view, numbers))
        return f"{names}: declared stopped. Writes that no other node holds, such as those with w=1, are given up"

    def _absent_leavers_warning(self, away: list[int]) -> str:
        names = host_names(self._view, away)
        them = "them" if len(names) > 1 else "it"
        text = (
            f"{', '.join(names)}: not answering, and the plan waits for {them}. If it then goes on without {them}, "
            f"writes that no other node holds are given up. To keep those, start {them} first"
        )
        down = self._stopped_members()
        if down == sorted(away):
            return text
        lost = ", ".join(host_names(self._view, down))
        return f"{text}. If {lost} will not come back, run {removal_command(self._view, down)}"

    def _stopped_members(self) -> list[int]:
        return [number for number in self._peers.unusable() if not self._peers.connected(number)]

    def _stopped_leavers(self, change: MembershipChange) -> list[int]:
        leaving = self._members_named(change.target) if isinstance(change, Removal) else []
        return [number for number in self._stopped_members() if number in leaving]

    def _joining_members_of(self, change: Join | Replace, last_number: int) -> list[Member]:
        """Return the waiting nodes that `change` adds, as members numbered from `last_number` + 1."""
        if isinstance(change, Replace):
            leave = f"`quorate leave {quote_shell_word(change.target)}{' --stopped' if change.stopped else ''}`"
            candidates = self._candidates.candidates_named(change.by, f". To remove {change.target}, run {leave}")
        elif isinstance(change.target, Region):
            candidates = self._candidates.in_region(change.target.name)
        else:
            candidates = self._candidates.candidates_named(change.target)
        return [as_member(found, last_number + place) for place, found in enumerate(candidates, start=1)]

    def _members_named(self, name: str | Region) -> list[int]:
        """Return the numbers of the members that `name` stands for: one member, all workers of a host, or a region."""
        members = self._view.ring.members
        if isinstance(name, Region):
            return [member.number for member in members_in(members, name.name)]
        found = nodes_named(members, name)
        if not found:
            raise CallerError(f"no member is named '{name}'. Members: {', '.join(one.name for one in members)}")
        return [member.number for member in found]

    def _plan_document(self, plan: Plan, buckets: BucketTable, stored: dict[bytes, int]) -> PlanDocument:
        view = self._view
        after = {member.number: member for member in plan.after.members}
        before = {member.number: member for member in view.ring.members}
        all_members = {**before, **after}
        names = {number: member.name for number, member in all_members.items()}
        sizes = PlanSizes(plan, view.metadata, buckets, stored)
        copies = sum(plan.copied.values())
        defaults = view.bucket(DEFAULTS)
        n_after = buckets.properties(DEFAULTS).n
        at_risk = losses(view.metadata, side_of(view.ring), plan.stopped)
        regional = consequences(view.metadata, plan.after, buckets) if before.keys() != after.keys() else []
        effects = [*regional, *sizes.describe_moves(names)]
        return PlanDocument(
            id=plan.id,
            kind=plan.kind,
            joining=_describe_members(one for one in plan.after.members if one.number not in before),
            leaving=_describe_members(one for one in view.ring.members if one.number not in after),
            ring_version=plan.version,
            partitions_moved=len(plan.moves),
            fewest_moves=plan.fewest_moves,
            copies=copies,
            n_before=defaults.n,
            n_after=n_after,
            bytes=sizes.copied_bytes(),
            layout_before=_layout_digest(side_of(view.ring), view.metadata.buckets),
            layout_after=_layout_digest(plan.after, buckets),
            flows=[Flow(names[source], names[target], count) for (source, target), count in plan.flows().items()],
            members=[
                PlannedShare(
                    name=names[share.number],
                    weight=all_members[share.number].weight,
                    owns_before=share.owned_before,
                    owns_after=share.owned_after,
                    copies_before=sum(count for count, _ in share.copies.values()),
                    copies_after=sum(count for _, count in share.copies.values()),
                    bytes_before=sizes.bytes_before(share),
                    bytes_after=sizes.bytes_after(share),
                )
                for share in plan.shares
            ],
            warnings=[*plan.warnings, *loss_warnings(at_risk), *sizes.warnings()],
            blocked=[],
            losses=at_risk,
            consequences=effects,
        )


def _outdated_plan_error(cause: str) -> CodedError:
    return CodedError(f"{cause} since this plan was made. Make a new plan", Code.PREVIEW_OUTDATED)


def _with_refusal[D: PlanDocument | ForceCost](preview: D, refusal: Refusal | None) -> D:
    if refusal is None:
        return preview
    return replace(
        preview,
        blocked=[*preview.blocked, refusal.reason],
        options=[*preview.options, *refusal.options],
        delete_buckets=list(refusal.delete_buckets),
    )


def _has_pinned_buckets(metadata: ClusterMetadata) -> bool:
    return any(one.pin is not None for one in metadata.buckets.all_properties().values())


def _layout_digest(side: Side, buckets: BucketTable) -> str:
    return xxh3_64_hexdigest(msgspec.msgpack.encode([side.owners, side.further, buckets.pins or None]))


def _removal_options(change: MembershipChange) -> Removal:
    """Return how `change` treats lost members. A change that removes no member has the defaults."""
    return change if isinstance(change, Removal) else Removal()


def _with_new_addresses(member: Member, present: ClusterMetadata) -> ClusterMetadata:
    return replace(present, ring=move_member(present.ring, member))


def _apply_and_check_remedy(begun: ClusterMetadata, survey: Survey, remedy: Remedy) -> ClusterMetadata:
    """Apply the operator's `remedy` (such as deleting buckets) to `begun`, the metadata that starts a plan, and return
    the result.

    Raises `CallerError` if removing lost members could leave transactions half-applied, and `remedy` does not cover
    that.
    """
    if refusal := find_refusal(begun, survey, remedy):
        raise CallerError(f"nothing was changed: {refusal.reason}")
    return apply_remedy(begun, remedy)


def _forced_metadata_and_loss(
    present: ClusterMetadata, lost: list[int], remedy: Remedy
) -> tuple[ClusterMetadata, ForceCost]:
    """Return the metadata after `quorate force` removes the `lost` members, and a report of the data lost with them.

    Raises `CallerError`.
    """
    after, warnings = metadata_after_force(present, lost)
    assert after.ring.transition is not None, "a force begins a plan"
    at_risk = losses(after, after.ring.transition.before, after.ring.stopped)
    warnings += [*loss_warnings(at_risk), *remedy_warnings(remedy)]
    warnings += displacement_warnings(after.buckets, after.ring.transition.before, after.ring.transition.after)
    for risk in permanently_refused(after):
        bucket = "buckets with the defaults" if risk.bucket is None else risk.bucket
        warnings.append(f"reads and writes are refused in {bucket}: {risk.text}. {risk.remedy}")
    return after, ForceCost(warnings, at_risk)


def _describe_members(members: Iterable[Member]) -> list[NamedNode]:
    return [NamedNode(member.name, member.id) for member in members]
