"""Reports how long peers take to answer an operation, for the failure detector and for estimates of stale reads.

Each peer's time starts when it was asked. Under load, only a sample of the requests is timed, but timeouts are always
reported.
"""

from collections.abc import Sequence

from quorate.dynamo.parts import Parts
from quorate.dynamo.requests import GetResult


class RequestOutcomes:
    """Records when each member of one operation was asked, and which timeouts were already reported."""

    __slots__ = (
        "_asked_ms_by_late_member",
        "_is_read",
        "_parts",
        "_reported_timeouts",
        "started_ms",
        "waited_for",
        "weight",
    )

    def __init__(self, parts: Parts, read: bool, weight: int = -1) -> None:
        """`weight` is how many requests this one represents in the timed sample. By default, `Load` chooses it."""
        self._parts = parts
        self._is_read = read
        self.weight = parts.load.observation_weight(read) if weight < 0 else weight
        """How many requests this one represents in the sample, or 0 if it is not timed."""
        self.started_ms = parts.ports.clock.monotonic_ms()
        self.waited_for = 0
        """The member that has held up the operation so far, but never one that was asked in another's place. It is this
        node if the local disk has (`base.wait_log`)."""
        self._asked_ms_by_late_member: dict[int, float] | None = None
        self._reported_timeouts: list[int] | None = None

    def split_off(self, weight: int) -> RequestOutcomes:
        """Return a separate `RequestOutcomes` for a request that leaves its peer batch. `weight` is that request's
        share of the latency sample, which the batch no longer counts."""
        self.weight -= weight
        own = RequestOutcomes(self._parts, self._is_read, weight)
        own.started_ms = self.started_ms
        own.waited_for = self.waited_for
        return own

    def note_asked_late(self, member: int) -> None:
        """Start the timer of `member` now, because it was asked later than the others."""
        if self._asked_ms_by_late_member is None:
            self._asked_ms_by_late_member = {}
        self._asked_ms_by_late_member[member] = self._parts.ports.clock.monotonic_ms()

    def on_answer(self, member: int) -> None:
        parts = self._parts
        late = self._asked_ms_by_late_member
        if late is None or member not in late or not self.waited_for:
            self.waited_for = member
        if self.weight or member in parts.peers.detector.suspects:
            now_ms = parts.ports.clock.monotonic_ms()
            waited_ms = now_ms - self.asked_ms(member)
            parts.peers.on_round_trip(member, self._is_read, waited_ms, self.weight or 1, now_ms)

    def report_timeouts(self, awaited: Sequence[int], now_ms: float) -> None:
        """Report each overdue member of `awaited` to the failure detector, once. Distant members get more time."""
        parts = self._parts
        distant = parts.peers.detector.distant
        if awaited:
            self.waited_for = awaited[0]
        for member in awaited:
            waited_ms = now_ms - self.asked_ms(member)
            due_ms = parts.ports.options.retry_ms + distant.get(member, 0.0)
            if member == parts.ports.number or waited_ms < due_ms:
                continue
            if self._reported_timeouts is None:
                self._reported_timeouts = []
            if member not in self._reported_timeouts:
                self._reported_timeouts.append(member)
                parts.peers.detector.on_timeout(member, waited_ms, now_ms)

    def asked_ms(self, member: int) -> float:
        late = self._asked_ms_by_late_member
        return self.started_ms if late is None else late.get(member, self.started_ms)


def outcome_of(result: GetResult) -> str:
    """Return the outcome under which the metrics count a get's result, such as "not_found"."""
    count = len(result.siblings)
    return "ok" if count == 1 or result.collection is not None else "siblings" if count else "not_found"
