"""Measures what waits for each of this node's links, and how fast that shrinks."""

from collections import deque
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple

from quorate.base.ports import Clock
from quorate.dynamo.store.hints import HintStore
from quorate.metadata.view import NodeView
from quorate.node.common.links.service import Destination, Links
from quorate.node.common.regions.region_sender import RegionSender

_SAMPLES_KEPT: Final = 15
"""Rates are averages over this many samples, which are a second apart."""
_TREND_SAMPLES_MIN: Final = 5
_FETCH_GAP_MAX_MS: Final = 10_000.0


@dataclass(slots=True)
class Backlog:
    """The writes that a destination has not confirmed: those in flight or queued, and hints."""

    writes: int = 0
    size_bytes: int = 0
    since_ms: float = inf
    needs_repair: bool = False
    """True if further writes found no room as hints, and anti-entropy has yet to deliver them."""


class _Sample(NamedTuple):
    at_ms: float
    sent_bytes: int
    backlog_bytes: int


class Backlogs:
    """The backlogs of one node."""

    def __init__(self, clock: Clock, view: NodeView, hints: HintStore, links: Links, sender: RegionSender) -> None:
        self._clock = clock
        self._view = view
        self._hints = hints
        self._links = links
        self._sender = sender
        self._samples: dict[Destination, deque[_Sample]] = {}
        self._dropped_ms: dict[int, tuple[float, float]] = {}
        """For each member, the times of the first and the last write that was left to anti-entropy."""

    def on_dropped(self, member: int, written_ms: float) -> None:
        first_ms = self._dropped_ms[member][0] if member in self._dropped_ms else written_ms
        self._dropped_ms[member] = (first_ms, self._clock.monotonic_ms())

    def on_repaired(self, member: int, began_ms: float) -> None:
        """Note that a complete exchange has given `member` all writes from before `began_ms`."""
        if member in self._dropped_ms:
            first_ms, last_ms = self._dropped_ms.pop(member)
            if last_ms >= began_ms:
                self._dropped_ms[member] = (max(first_ms, began_ms), last_ms)

    def current(self) -> dict[Destination, Backlog]:
        found: dict[Destination, Backlog] = {}

        def add(member: int, writes: int, size_bytes: int, since_ms: float) -> Backlog:
            destination = self._links.destination_of(member)
            backlog = found.get(destination) or found.setdefault(destination, Backlog())
            backlog.writes += writes
            backlog.size_bytes += size_bytes
            backlog.since_ms = min(backlog.since_ms, since_ms)
            return backlog

        for member, kept in self._hints.backlog_by_replica.items():
            add(member, kept.hints, kept.size_bytes, kept.since_ms)
        for transfer in self._sender.unconfirmed:
            add(transfer.replicas[0], 1, len(transfer.body), transfer.written_ms)
        for member, (first_ms, _) in self._dropped_ms.items():
            if member in self._view.names:
                add(member, 0, 0, first_ms).needs_repair = True
        return found

    def sample(self) -> None:
        """Record the links' progress. Call this once a second."""
        backlogs = self.current()
        links = self._links.by_destination
        self._samples = {one: self._samples.get(one) or deque(maxlen=_SAMPLES_KEPT) for one in links}
        for destination, samples in self._samples.items():
            backlog_bytes = backlogs[destination].size_bytes if destination in backlogs else 0
            if samples and samples[-1].sent_bytes > links[destination].sent_bytes:
                samples.clear()  # A near peer has reconnected, and has a new link.
            samples.append(_Sample(self._clock.monotonic_ms(), links[destination].sent_bytes, backlog_bytes))
            while len(samples) > 2 and samples[0].sent_bytes == samples[1].sent_bytes:
                samples.popleft()  # The time before the link was used says nothing about its speed.

    def sends_collections(self, destination: Destination) -> bool:
        """True while `destination` fetches large collections. Only it knows which pages it lacks."""
        link = self._links.by_destination.get(destination)
        return link is not None and self._clock.monotonic_ms() - link.pages_asked_ms < _FETCH_GAP_MAX_MS

    def rates(self, destination: Destination) -> tuple[float, float]:
        """The bytes a second that the link sends, and by which its backlog shrinks."""
        samples = self._samples.get(destination)
        if samples is None or samples[0].at_ms == samples[-1].at_ms:
            return 0.0, 0.0
        first = samples[0]
        last = samples[-1]
        # A burst that has ended must not count against the time since.
        peak = max(list(samples)[:-_TREND_SAMPLES_MIN] or [first], key=lambda one: one.backlog_bytes)
        return (
            1000 * (last.sent_bytes - first.sent_bytes) / (last.at_ms - first.at_ms),
            1000 * (peak.backlog_bytes - last.backlog_bytes) / (last.at_ms - peak.at_ms),
        )
