"""Builds the reports for `quorate members`, and for `quorate transfers` (the progress of a ring change)."""

from typing import Final, Literal

from msgspec import UNSET
from msgspec.structs import asdict, replace

from quorate.base.members import Member
from quorate.dynamo.gossip.gossiper import GossipRounds
from quorate.dynamo.ring.transition import Stage
from quorate.interface.reports.documents import (
    FormerMember,
    MemberDocument,
    MembersDocument,
    MemberTransfer,
    NodeJob,
    TransfersDocument,
    TransferWait,
)
from quorate.interface.reports.node_report import NodeReport, TransferReport
from quorate.metadata.placement.regions import owners_by_region, tokens_by_member
from quorate.net.waits import run
from quorate.node.admin.buckets.bucket_changes import changing_buckets
from quorate.node.admin.plans.candidates import Candidates
from quorate.node.admin.plans.driver import PlanDriver
from quorate.node.admin.reports.inspection import status_reports
from quorate.node.common.component import Reply
from quorate.node.common.context import NodeContext
from quorate.node.upkeep.repair.anti_entropy import format_ranges
from quorate.node.upkeep.repair.bootstrap import PlanBootstrap

STAGE_NAMES: Final[dict[Stage, Literal["connect", "read old", "read new"]]] = {
    Stage.CONNECT: "connect",
    Stage.READ_OLD: "read old",
    Stage.READ_NEW: "read new",
}


class ProgressReports:
    """Builds the reports on the members, and on the progress of the current plan."""

    def __init__(
        self,
        node: NodeContext,
        candidates: Candidates,
        gossip: GossipRounds,
        plan_bootstrap: PlanBootstrap,
        plan_driver: PlanDriver,
    ) -> None:
        self._ports, self._peers, self._rings, self._view = node.ports, node.peers, node.rings, node.view
        self._candidates, self._gossip = candidates, gossip
        self._plan_bootstrap, self._plan_driver = plan_bootstrap, plan_driver

    def transfers(self, reply: Reply[TransfersDocument]) -> None:
        """Reply with the progress of the current plan, for `quorate transfers`."""
        run(self.report_plan_progress(), reply)

    async def report_plan_progress(self) -> TransfersDocument:
        """Return the stage of the current plan, and the progress that each member reports."""
        view = self._view
        transition, names = view.ring.transition, view.names
        forced, abort_reason = self._rings.chain.confirmed.forced, view.metadata.abort_reason or UNSET
        document = TransfersDocument(view.version, forced, None, abort_reason=abort_reason)
        if transition is None:
            return document
        waiting = self._plan_driver.waiting()
        blocked = self._plan_driver.obstacles()
        soon = [] if blocked else ["the next stage is about to be decided"]
        document = replace(
            document,
            plan=transition.plan,
            stage=STAGE_NAMES[transition.stage],
            began_version=transition.began,
            joining=[names[number] for number in transition.joining],
            leaving=[names[number] for number in transition.leaving],
            stopped=[names[number] for number in transition.stopped],
            buckets=changing_buckets(view.metadata),
            waiting=[waiting.text(names)] if waiting is not None else soon,
            blocked=blocked,
        )
        reports = await status_reports(self._peers, view.other_numbers, self._ports.options.request_timeout_ms // 2)
        own_jobs = self._ports.tasks.jobs.report()
        reports[self._ports.number] = NodeReport(state="up", transfer=self._plan_bootstrap.report(), jobs=own_jobs)
        answered = [one for one in view.ring.members if one.number in reports]
        jobs = [NodeJob(**asdict(job), node=one.name) for one in answered for job in reports[one.number].jobs]
        new_replicas = self._new_replicas()
        rows = [
            self._transfer_row(member, reports.get(member.number), member.number in new_replicas)
            for member in view.ring.members
        ]
        return replace(document, members=rows, jobs=jobs)

    def _transfer_row(self, member: Member, report: NodeReport | None, is_new_replica: bool) -> MemberTransfer:
        transition = self._view.ring.transition
        facts = self._gossip.facts_of(member.number)
        own = TransferReport() if report is None else report.transfer
        waits = [TransferWait(format_ranges(row.partitions), row.members, row.reason) for row in own.waits_for]
        if report is None and transition is not None:
            waits = [TransferWait("", [member.name], "it does not answer")]
        needs = bool(own.partitions) or is_new_replica
        began = transition.began if transition is not None else 0
        return MemberTransfer(
            **{**asdict(own), "waits_for": waits},
            name=member.name,
            confirmed=facts.confirmed[1] if facts is not None else None,
            filled=(facts is not None and facts.bootstrapped[1] == began) if needs else None,
        )

    def _new_replicas(self) -> list[int]:
        """Return the members that become a replica of any partition, whether or not they are new to the cluster."""
        joint = self._view.joint
        changes = [change for quorum in self._view.quorums for change in joint.changes(quorum.scheme)]
        return list(dict.fromkeys(number for before, after in changes for number in after if number not in before))

    def members(self, reply: Reply[MembersDocument]) -> None:
        """Reply with the members and their state, the candidates, and the former members."""
        ring = self._view.ring
        owned = tokens_by_member(ring)
        rows = [self._member_row(one, owned[one.number]) for one in ring.members]
        departed = [FormerMember(gone.number, gone.id) for gone in ring.departed]
        deciding = next(iter(owners_by_region(ring))) if ring.further else UNSET
        reply(MembersDocument(ring.version, rows, self._candidates.rows(), departed, deciding))

    def _member_row(self, member: Member, owns: int) -> MemberDocument:
        transition = self._view.ring.transition
        joining, leaving = ([], []) if transition is None else (transition.joining, transition.leaving)
        facts = self._gossip.facts_of(member.number)
        state, reason = "up", ""
        if member.number != self._ports.number:
            opinion = self._peers.detector.view(member.number, self._ports.clock.monotonic_ms())
            state, reason = opinion.state, opinion.reason
        return MemberDocument(
            **asdict(member),
            owns=owns,
            state=state,
            reason=reason,
            side="leaves" if member.number in leaving else "joins" if member.number in joining else "stays",
            confirmed=facts.confirmed[1] if facts is not None else None,
            software=facts.software if facts is not None else None,
            wire_version=facts.wire_version if facts is not None else None,
        )
