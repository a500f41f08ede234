"""Builds the reports for `quorate members`, and for `quorate transfers` (the progress of a ring change)."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from quorate.base.members import Member
from quorate.dynamo.gossip.gossiper import GossipRounds
from quorate.dynamo.ring.transition import Stage
from quorate.interface.reports.documents import jobs_in_reports
from quorate.interface.store import Admin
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

STAGE_NAMES: Final = {Stage.CONNECT: "connect", Stage.READ_OLD: "read old", Stage.READ_NEW: "read new"}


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

    def transfers(self, reply: Reply) -> None:
        """Reply with the progress of the current plan, for `quorate transfers`."""
        run(self.report_plan_progress(), reply)

    async def report_plan_progress(self) -> Admin:
        """Return the stage of the current plan, and the progress that each member reports."""
        view = self._view
        transition = view.ring.transition
        document: dict[str, Any] = {
            "ring_version": view.version,
            "forced": self._rings.chain.confirmed.forced,
            "plan": transition.plan if transition is not None else None,
        }
        if view.metadata.abort_reason:
            document["abort_reason"] = view.metadata.abort_reason
        if transition is None:
            return Admin(document)
        names = view.names
        waiting = self._plan_driver.waiting()
        blocked = self._plan_driver.obstacles()
        soon = [] if blocked else ["the next stage is about to be decided"]
        document |= {
            "stage": STAGE_NAMES[transition.stage],
            "began_version": transition.began,
            "joining": [names[number] for number in transition.joining],
            "leaving": [names[number] for number in transition.leaving],
            "stopped": [names[number] for number in transition.stopped],
            "buckets": changing_buckets(view.metadata),
            "waiting": [waiting.text(names)] if waiting is not None else soon,
            "blocked": blocked,
        }
        reports = await status_reports(self._peers, view.other_numbers, self._ports.options.request_timeout_ms // 2)
        own_jobs = msgspec.to_builtins(self._ports.tasks.jobs.report())
        reports[self._ports.number] = {"transfer": self._plan_bootstrap.report(), "jobs": own_jobs}
        document["jobs"] = jobs_in_reports({one.name: reports.get(one.number, {}) for one in view.ring.members})
        new_replicas = self._new_replicas()
        rows = [
            self._transfer_row(member, reports.get(member.number), member.number in new_replicas)
            for member in view.ring.members
        ]
        return Admin({**document, "members": rows})

    def _transfer_row(self, member: Member, report: dict[str, Any] | None, is_new_replica: bool) -> dict[str, Any]:
        transition = self._view.ring.transition
        facts = self._gossip.facts_of(member.number)
        own: dict[str, Any] = (report or {}).get("transfer") or {}
        waits = [{**row, "partitions": format_ranges(row["partitions"])} for row in own.get("waits_for", [])]
        if report is None and transition is not None:
            waits = [{"partitions": "", "members": [member.name], "reason": "it does not answer"}]
        needs = bool(own.get("partitions")) or is_new_replica
        began = transition.began if transition is not None else 0
        return {
            "name": member.name,
            "confirmed": facts.confirmed[1] if facts is not None else None,
            "filled": (facts is not None and facts.bootstrapped[1] == began) if needs else None,
            **{
                field: own.get(field, 0)
                for field in ("partitions", "partitions_left", "received_records", "received_bytes", "bytes_per_s")
            },
            "seconds_left": own.get("seconds_left"),
            "waits_for": waits,
        }

    def _new_replicas(self) -> list[int]:
        """Return the members that become a replica of any partition, whether or not they are new to the cluster."""
        joint = self._view.joint
        changes = [change for quorum in self._view.quorums for change in joint.changes(quorum.scheme)]
        return list(dict.fromkeys(number for before, after in changes for number in after if number not in before))

    def members(self, reply: Reply) -> None:
        """Reply with the members and their state, the candidates, and the former members."""
        ring = self._view.ring
        owned = tokens_by_member(ring)
        sides: dict[int, str] = {}
        if ring.transition is not None:
            sides |= dict.fromkeys(ring.transition.joining, "joins")
            sides |= dict.fromkeys(ring.transition.leaving, "leaves")
        document = {
            "ring_version": ring.version,
            "members": [
                self._member_row(one, owned[one.number], sides.get(one.number, "stays")) for one in ring.members
            ],
            "candidates": self._candidates.rows(),
            "departed": [{"number": gone.number, "id": gone.id} for gone in ring.departed],
        }
        if ring.further:
            document["deciding_region"] = next(iter(owners_by_region(ring)))
        reply(Admin(document))

    def _member_row(self, member: Member, owns: int, side: str) -> dict[str, Any]:
        facts = self._gossip.facts_of(member.number)
        state, reason = "up", ""
        if member.number != self._ports.number:
            opinion = self._peers.detector.view(member.number, self._ports.clock.monotonic_ms())
            state, reason = opinion.state, opinion.reason
        return {
            **msgspec.to_builtins(member),
            "owns": owns,
            "state": state,
            "reason": reason,
            "side": side,
            "confirmed": facts.confirmed[1] if facts is not None else None,
            "software": facts.software if facts is not None else None,
            "wire_version": facts.wire_version if facts is not None else None,
        }
