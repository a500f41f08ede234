"""Raises the cluster's *feature level*, which enables features that older releases lack (`base.feature_level`).

Every member must support the new level. Each is asked directly, because gossip may show a release that the member no
longer runs. The level is then decided by Paxos, like any change of the ring. That fails if the membership has changed
since the members were asked. The same ring version brings the level's defaults (`metadata.default_settings`).

From level 16 on, an index refuses queries until its arrays are indexed (`node.queries.indexes.builds`). So that level
is not set while a member builds an index.
"""

from __future__ import annotations

from typing import Final

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.feature_level import FEATURE_LEVEL_MAX, LEVEL_0_17
from quorate.base.members import Member
from quorate.interface.calls.members import Levels
from quorate.interface.index_queries import BUILD_TASK
from quorate.interface.reports.node_report import NodeReport
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.default_settings import raised_to, safer_defaults
from quorate.net.waits import run
from quorate.node.admin.reports.inspection import status_reports
from quorate.node.common.component import Component, Reply
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.decisions import RingDecisions
from quorate.node.common.ring.obstacles import host_names

ASK_TIMEOUT_MS: Final = 1_000

LevelsByMember = dict[str, int | None]
"""The highest feature level that each member supports, by name. None if the member did not answer."""


class LevelChanges(Component):
    """Carries out an operator's commands to show and raise the feature level."""

    def __init__(self, node: NodeContext, decisions: RingDecisions) -> None:
        super().__init__(node)
        self._decisions = decisions

    def show(self, reply: Reply[Levels]) -> None:
        """Reply with the cluster's feature level, and the highest level that each member supports."""
        asked = self._view.ring.members
        run(self._ask_others(asked), lambda found: reply(self._levels_document(self._supported_levels(asked, found))))

    def raise_level(self, reply: Reply[Levels]) -> None:
        """Raise the feature level to the highest that all members support."""
        run(self._decide_raise(), reply)

    async def _decide_raise(self) -> Levels | Failure:
        view = self._view
        if not view.serves:
            return Failure("unavailable", self._rings.why_not_serving)
        asked = view.ring.members
        reports = await self._ask_others(asked)
        supported = self._supported_levels(asked, reports)
        if view.metadata.level == FEATURE_LEVEL_MAX:
            return self._levels_document(supported)
        if missing := host_names(view, [one.number for one in asked if supported[one.name] is None]):
            text = f"every member must confirm its version, and {', '.join(missing)} did not answer. Start or remove it"
            return Failure("unavailable", text)
        level = min(FEATURE_LEVEL_MAX, *filter(None, supported.values()))
        if level <= view.metadata.level:
            older = ", ".join(host_names(view, [one.number for one in asked if supported[one.name] == level]))
            return Failure("caller", f"upgrade {older} first: its version supports only feature level {level}")
        if building := ", ".join(host_names(view, self._index_builders(reports))):
            text = f"indexes are still being built on {building}. Try again when `quorate tasks` shows no {BUILD_TASK}"
            return Failure("unavailable", text)

        def raised(present: ClusterMetadata) -> ClusterMetadata:
            if present.ring.transition is not None or present.ring.members != asked:
                raise CallerError(
                    "a membership or bucket change is in progress. Wait until `quorate transfers` shows no change"
                )
            return raised_to(present, level)

        return await self._decisions.apply(raised) or self._levels_document(supported)

    async def _ask_others(self, members: list[Member]) -> dict[int, NodeReport]:
        others = [member.number for member in members if member.number != self._ports.number]
        return await status_reports(self._peers, others, ASK_TIMEOUT_MS)

    def _index_builders(self, reports: dict[int, NodeReport]) -> list[int]:
        jobs = {number: report.jobs for number, report in reports.items()}
        jobs[self._ports.number] = self._ports.tasks.jobs.report()
        return [number for number, running in jobs.items() if any(job.name == BUILD_TASK for job in running)]

    def _supported_levels(self, members: list[Member], reports: dict[int, NodeReport]) -> LevelsByMember:
        levels = {number: report.feature_level_max for number, report in reports.items()}
        levels[self._ports.number] = FEATURE_LEVEL_MAX
        return {member.name: levels.get(member.number) for member in members}

    def _levels_document(self, supported: LevelsByMember) -> Levels:
        metadata = self._view.metadata
        may_reach_0_17 = all(level is None or level >= LEVEL_0_17 for level in supported.values())
        return Levels(metadata.level, supported, safer_defaults(metadata) if may_reach_0_17 else {})
