"""Makes all leaders finish their rounds before a ring change deletes or replaces `conflicts=none` buckets.

A write that is in flight during that change ends as unknown: it may have been applied, so it cannot start again in the
new contents. A write that is still queued at its leader can start again. The pause only avoids unknown outcomes, and
nothing else relies on it.
"""

from functools import partial
from typing import Final

from quorate.dynamo.gossip.answers import answers_with_own, serve_questions
from quorate.net.waits import pause
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.group import Group
from quorate.node.consistent.messages import PauseAsk, PauseReply

PAUSE_MS: Final = 400
"""The pause ends with the next ring version, or after this long. It must be short enough that the waiting requests do
not time out."""
_DRAIN_TIMEOUT_MS: Final = PAUSE_MS // 4


class LeaderPause:
    """Makes requests wait at this node's leaders, and asks other members to do the same."""

    def __init__(self, node: NodeContext, groups: dict[tuple[int, ...], Group]) -> None:
        self._node = node
        self._groups = groups
        self.version = -1
        """Requests wait at their leaders while the ring has this version."""
        serve_questions(node.peers, PauseAsk, self._answer)

    async def everywhere(self, members: list[int]) -> None:
        """Pause the leaders on this node and on `members`, and wait briefly until they have sent their replies."""
        question = partial(PauseAsk, ring_version=self._node.view.version)
        await answers_with_own(self._node.peers, members, question, _DRAIN_TIMEOUT_MS, self._answer)

    async def _answer(self, ask: PauseAsk) -> PauseReply:
        ports = self._node.ports
        if ask.ring_version == self._node.view.version != self.version:
            self.version = ask.ring_version
            ports.scheduler.call_later(PAUSE_MS, partial(self._end_pause, ask.ring_version))
        ends_ms = ports.clock.monotonic_ms() + _DRAIN_TIMEOUT_MS
        while ports.clock.monotonic_ms() < ends_ms and self._holds_replies():
            await pause(ports, 1)
        return PauseReply(ask.id)

    def _holds_replies(self) -> bool:
        return any(group.leader is not None and group.leader.held() for group in self._groups.values())

    def _end_pause(self, ring_version: int) -> None:
        if self.version == ring_version:
            self.version = -1
            for group in self._groups.values():
                group.unpark()
