"""Raises the cluster's *feature level*, which enables features that older releases lack (`base.feature_level`).

Every member must support the new level. Each is asked directly, because gossip may show a release that the member no
longer runs. The level is then decided by Paxos, like any change of the ring. That fails if the membership has changed
since the members were asked.
"""

from typing import Final

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.base.members import Member
from quorate.interface.calls.members import Levels
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.default_settings import raised_to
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
        run(self._ask_supported_levels(self._view.ring.members), lambda found: reply(self._levels_document(found)))

    def raise_level(self, reply: Reply[Levels]) -> None:
        """Raise the feature level to the highest that all members support."""
        run(self._decide_raise(), reply)

    async def _decide_raise(self) -> Levels | Failure:
        view = self._view
        if not view.serves:
            return Failure("unavailable", self._rings.why_not_serving)
        asked = view.ring.members
        supported = await self._ask_supported_levels(asked)
        if view.metadata.level == FEATURE_LEVEL_MAX:
            return self._levels_document(supported)
        if missing := host_names(view, [one.number for one in asked if supported[one.name] is None]):
            text = f"every member must confirm its version, and {', '.join(missing)} did not answer. Start or remove it"
            return Failure("unavailable", text)
        level = min(FEATURE_LEVEL_MAX, *filter(None, supported.values()))
        if level <= view.metadata.level:
            older = ", ".join(host_names(view, [one.number for one in asked if supported[one.name] == level]))
            return Failure("caller", f"upgrade {older} first: its version supports only feature level {level}")

        def raised(present: ClusterMetadata) -> ClusterMetadata:
            if present.ring.transition is not None or present.ring.members != asked:
                raise CallerError(
                    "a membership or bucket change is in progress. Wait until `quorate transfers` shows no change"
                )
            return raised_to(present, level)

        return await self._decisions.apply(raised) or self._levels_document(supported)

    async def _ask_supported_levels(self, members: list[Member]) -> LevelsByMember:
        others = [member.number for member in members if member.number != self._ports.number]
        reports = await status_reports(self._peers, others, ASK_TIMEOUT_MS)
        levels = {number: report.feature_level_max for number, report in reports.items()}
        levels[self._ports.number] = FEATURE_LEVEL_MAX
        return {member.name: levels.get(member.number) for member in members}

    def _levels_document(self, supported: LevelsByMember) -> Levels:
        return Levels(self._view.metadata.level, supported)
