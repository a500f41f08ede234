"""Measures this node's links to its peers for `quorate status`, from what the kernel and the dialers already know.

It sends nothing, and runs only when a report is requested. TCP counts the packets that it had to resend, which gives
the loss on the way to a peer. A first report covers the whole life of each connection, and later ones the time since
the reports of the last `_RECENT_MS`, or since the last report if that is older.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import Final

from quorate._platform import TcpCounts, tcp_counts
from quorate.adapters.transport.connection import PeerConnection
from quorate.adapters.transport.signs_of_life import find_calling
from quorate.adapters.transport.tcp import TcpTransport
from quorate.base.ports import Clock, Scheduler
from quorate.base.steps import run
from quorate.interface.reports.network import LOSSY_SHARE_MIN
from quorate.interface.reports.node_report import PeerLink

_NO_COUNTS: Final = TcpCounts(0, 0, 0.0, False)
_RECENT_MS: Final = 20_000
_SAMPLE_INTERVAL_MS: Final = 500
"""Reports that follow each other more closely share a sample."""
_SEARCH_WAIT_MS: Final = 150
"""How long a report waits for the search for half-open connections. A slower search serves the next report."""


@dataclass
class _History:
    """The samples of the connections to one peer."""

    opened_ms: float = -inf
    """Identifies the connection that `counts` describes."""
    counts: TcpCounts = _NO_COUNTS
    samples: deque[tuple[float, int, int]] = field(default_factory=deque)
    """The time of each sample, and the packets that were sent and lost since the one before."""

    def add(self, connection: PeerConnection, now_ms: float) -> None:
        counts = tcp_counts(connection.descriptor())
        # While packets are missing, the link may be cut instead of lossy.
        if counts is None or counts.is_resending:
            return
        sent, lost = (self.counts.sent, self.counts.lost) if connection.opened_ms == self.opened_ms else (0, 0)
        self.samples.append((now_ms, (counts.sent - sent) % 2**32, counts.lost - lost))
        self.opened_ms, self.counts = connection.opened_ms, counts

    def recent(self, now_ms: float) -> tuple[int, int]:
        """Return how many packets were recently sent and lost."""
        while self.samples and self.samples[0][0] < now_ms - _RECENT_MS:
            self.samples.popleft()
        sent, lost = sum(one[1] for one in self.samples), sum(one[2] for one in self.samples)
        # The oldest sample may cover weeks without loss, which must not dilute the later ones.
        _, oldest_sent, oldest_lost = self.samples[0] if self.samples else (0, 0, 0)
        if lost > oldest_lost and oldest_lost < LOSSY_SHARE_MIN * oldest_sent:
            sent, lost = sent - oldest_sent, lost - oldest_lost
        return sent, max(0, lost)


class LinkMeter:
    """Describes the links of `transport`, which listens at `listen_address`."""

    def __init__(self, transport: TcpTransport, listen_address: str, clock: Clock, scheduler: Scheduler) -> None:
        self._transport = transport
        self._listen_address = listen_address
        self._clock = clock
        self._scheduler = scheduler
        self._histories: dict[int, _History] = {}
        self._sampled_ms = -inf
        self._calling: list[int] = []
        self._is_searching = False
        self._waiting: list[Callable[[dict[int, PeerLink]], None]] = []

    def measure(self, reply: Callable[[dict[int, PeerLink]], None]) -> None:
        """Reply with the link to each member."""
        now_ms = self._clock.monotonic_ms()
        dialers, connections = self._transport.dialers, self._transport.connections
        if now_ms - self._sampled_ms >= _SAMPLE_INTERVAL_MS:
            self._sampled_ms = now_ms
            self._histories = {number: self._histories.get(number) or _History() for number in dialers}
            for number in dialers.keys() & connections.keys():
                self._histories[number].add(connections[number], now_ms)
            away = [number for number in dialers if number not in connections]
            if away and not self._is_searching:
                self._is_searching = True
                run(self._search_for_callers(away))
        if self._is_searching:
            self._waiting.append(reply)
            self._scheduler.call_later(_SEARCH_WAIT_MS, self._reply_to_waiting)
        else:
            reply(self._links())

    async def _search_for_callers(self, members: list[int]) -> None:
        try:
            self._calling = await find_calling(self._transport.dialers, self._listen_address, members)
        finally:
            self._is_searching = False
            self._reply_to_waiting()

    def _reply_to_waiting(self) -> None:
        waiting, self._waiting = self._waiting, []
        for reply in waiting:
            reply(self._links())

    def _links(self) -> dict[int, PeerLink]:
        links = {}
        for number, dialer in self._transport.dialers.items():
            history = self._histories.get(number) or _History()
            sent, lost = history.recent(self._clock.monotonic_ms())
            if number in self._transport.connections:
                links[number] = PeerLink(history.counts.round_trip_ms or None, sent, lost)
            elif dialer.was_rejected_lately():
                links[number] = PeerLink(None, sent, lost, "rejected")
            elif dialer.was_refused:
                links[number] = PeerLink(None, sent, lost, "refused")
            else:
                links[number] = PeerLink(None, sent, lost, "calling" if number in self._calling else None)
        return links
