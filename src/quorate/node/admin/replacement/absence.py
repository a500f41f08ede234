"""Measures how long each member has been silent, counting only the time in which this node could judge that.

Time does not count while this node is stopped or stalled, or while several hosts are silent. Otherwise the last host to
reconnect after a partition would be overdue immediately. A change of members restarts the count, so two automatic plans
are at least one delay apart, and `quorate abort` is not overruled immediately.
"""

from collections.abc import Mapping
from typing import Final

from quorate.dynamo.ring.transition import StagedRing
from quorate.metadata.workers import named_hosts

TICK_MS: Final = 500.0
STALL_MS: Final = 4 * TICK_MS


class Absences:
    def __init__(self) -> None:
        self.silent_ms: dict[int, float] = {}
        """The counted silence of each disconnected member."""
        self._disconnected: dict[int, float] = {}
        self._members: list[int] = []
        self._ticked_ms = 0.0

    def tick(self, now_ms: float, ring: StagedRing, disconnected: Mapping[int, float]) -> None:
        """`disconnected` has the time at which each connection was lost, which reveals a contact between two ticks."""
        members = [member.number for member in ring.members if member.number not in ring.stopped]
        before = self._disconnected if members == self._members else {}
        self._disconnected = {number: disconnected[number] for number in members if number in disconnected}
        elapsed_ms = now_ms - self._ticked_ms
        if not self._counts(elapsed_ms, ring):
            elapsed_ms = 0.0
        self.silent_ms = {
            number: self.silent_ms[number] + elapsed_ms if before.get(number) == since_ms else 0.0
            for number, since_ms in self._disconnected.items()
        }
        self._members = members
        self._ticked_ms = now_ms

    def _counts(self, elapsed_ms: float, ring: StagedRing) -> bool:
        silent = [member for member in ring.members if member.number in self._disconnected]
        return elapsed_ms <= STALL_MS and len(named_hosts(silent)) == 1
