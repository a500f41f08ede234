"""Collects replies from members that may be busy, but does not wait for those that have stopped."""

from collections.abc import Callable
from typing import Final

from quorate.dynamo.gossip.answers import Answers, GatherOperation
from quorate.node.common.context import NodeContext

SILENCE_MS: Final = 300
"""A member that has paused for this long notices that itself (`FailureDetector.ms_since_last_stall`)."""
_CHECK_MS: Final = 100


class PatientGather(GatherOperation):
    """Waits up to `timeout_ms` for each member, but only `silence_ms` for one that sends nothing at all.

    A member of another region gets the whole time, because its silence may only show that the link is full.
    """

    def __init__(
        self, node: NodeContext, timeout_ms: float, done: Callable[[Answers], None], silence_ms: float = SILENCE_MS
    ) -> None:
        super().__init__(node.peers, min(timeout_ms, _CHECK_MS), done)
        self._node = node
        self._timeout_ms = timeout_ms
        self._silence_ms = silence_ms
        self._began_ms = node.ports.clock.monotonic_ms()

    def on_time(self) -> None:
        self.awaited = list(filter(self._may_still_answer, self.awaited))
        self._peers.requests.remind(self.id, _CHECK_MS)
        self._finish_if_complete()

    def _may_still_answer(self, member: int) -> bool:
        round_trip_ms = self._peers.patience_ms((member,))
        waited_ms = self._node.ports.clock.monotonic_ms() - self._began_ms - round_trip_ms
        is_near_peer = member != self._peers.own_number and self._node.view.is_near(member)
        is_quiet = is_near_peer and self._node.pressure.is_quiet(member, self._silence_ms + round_trip_ms)
        return waited_ms < self._timeout_ms and not (is_quiet and waited_ms >= self._silence_ms)
