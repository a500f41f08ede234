"""The outcomes of requests to peers, for the failure detector and for the estimates of staleness (`core.staleness`).

A peer answers for the time since it was asked itself, not since the request began; and one request is one observation,
however often its operation looks at the clock.

Under load one request in `load.OBSERVED_UNDER_LOAD` is observed, and stands for as many: at thousands a second the
others say nothing new, and each would pay for it. Silence is always reported.
"""

from __future__ import annotations

from collections.abc import Sequence

from quorate.dynamo.parts import Parts


class RequestOutcomes:
    """When the members of one operation were asked, and whose timeouts were reported."""

    __slots__ = ("_asked_late_ms", "_asked_ms", "_parts", "_read", "_reported", "started_ms", "weight")

    def __init__(self, parts: Parts, read: bool, weight: int = -1) -> None:
        """`weight`: if it is given, the request is not counted again."""
        self._parts = parts
        self._read = read
        self.weight = parts.load.observation_weight(read) if weight < 0 else weight
        """How many requests this one stands for; 0: it is not observed."""
        self.started_ms = parts.ports.clock.monotonic_ms()
        self._asked_ms = self.started_ms
        self._asked_late_ms: dict[int, float] | None = None
        self._reported: list[int] | None = None

    def split_off(self, weight: int) -> RequestOutcomes:
        """The outcomes of a request that leaves this batch."""
        self.weight -= weight
        own = RequestOutcomes(self._parts, self._read, weight)
        own.started_ms = own._asked_ms = self.started_ms
        return own

    def ask_all_again(self) -> None:
        """All members are asked something else now. What they have not answered before counts no more."""
        self._asked_ms = self._parts.ports.clock.monotonic_ms()
        self._asked_late_ms = None

    def asked_late(self, member: int) -> None:
        """`member` was asked only now."""
        if self._asked_late_ms is None:
            self._asked_late_ms = {}
        self._asked_late_ms[member] = self._parts.ports.clock.monotonic_ms()

    def answered(self, member: int) -> None:
        parts = self._parts
        if self.weight or member in parts.peers.detector.suspects:
            now_ms = parts.ports.clock.monotonic_ms()
            waited_ms = now_ms - self.asked_ms(member)
            parts.peers.on_round_trip(member, self._read, waited_ms, self.weight or 1, now_ms)

    def report_timeouts(self, awaited: Sequence[int], now_ms: float) -> None:
        """Report those of `awaited` that were asked long enough ago for their distance, each of them once."""
        parts = self._parts
        distant = parts.peers.detector.distant
        for member in awaited:
            waited_ms = now_ms - self.asked_ms(member)
            due_ms = parts.ports.options.retry_ms + distant.get(member, 0.0)
            if member == parts.ports.number or waited_ms < due_ms:
                continue
            if self._reported is None:
                self._reported = []
            if member not in self._reported:
                self._reported.append(member)
                parts.peers.detector.on_timeout(member, waited_ms, now_ms)

    def asked_ms(self, member: int) -> float:
        """When `member` was asked."""
        late = self._asked_late_ms
        return self._asked_ms if late is None else late.get(member, self._asked_ms)
