"""Measures a node's load and its clients' latency, and limits further work accordingly (SOSP 2007, §6.5)."""

from typing import Final

from quorate.base.admission.background import BackgroundAdmission
from quorate.base.admission.client_memory import ClientMemory
from quorate.base.admission.fair_queue import FairQueue
from quorate.base.admission.hedging import LatencyQuantile, TokenBudget
from quorate.base.admission.overload import OverloadMeter
from quorate.base.admission.transfers import Transfers
from quorate.base.admission.window import DELAY_MS_MAX
from quorate.base.failure import Failure
from quorate.base.measures import RequestStatistics
from quorate.base.node_ports import Ports
from quorate.base.traffic import TrafficSampler
from quorate.dynamo.gossip.peers import Peers

HEDGE_FRACTION: Final = 0.05
RETRY_FRACTION: Final = 0.05
"""Hedges (second reads sent when a replica is slow) and retries each add at most 5% to the requests."""

ROUND_TRIPS_MAX: Final = 2
"""The maximum number of consecutive round trips between nodes that an ordinary request needs."""
LONG_STALL_MS: Final = 1_000.0
STALL_MS: Final = 400.0
"""After a gap this long between two ticks, the senders of unread requests may have given up."""
_READING_BACKLOG_MS: Final = 250.0
BUSY_SAMPLING_PERIOD: Final = 8
BUSY_REQUESTS_PER_TICK: Final = 100
"""If more requests than this arrive between two calls of `Load.tick`, the node is busy. It then measures the latency of
only one request in `BUSY_SAMPLING_PERIOD`."""


class Load:
    """Measures one node's load, and holds its clients' queue, and its limits on memory, retries and background work."""

    def __init__(self, ports: Ports, peers: Peers) -> None:
        now_ms = ports.clock.monotonic_ms()
        self._peers = peers
        self._clock = ports.clock
        self._ticked_ms = float("inf")
        self._resumed_ms = float("-inf")
        self._backlog_ends_ms = float("-inf")
        self.in_flight = 0
        """The number of clients' requests that have not been answered yet."""
        self.in_flight_bytes = 0
        self.requests_made = self._requests_at_last_tick = 0
        self.sampling_period = 1
        """The node measures the latency of one in this many requests (`dynamo.quorum.request_outcomes`)."""
        self.measures = RequestStatistics(now_ms)
        """The counts and latencies of clients' gets and puts, for the metrics."""
        self.traffic = TrafficSampler(now_ms)
        self.memory = ClientMemory(ports.clock, ports.options.clients_held_bytes_max)
        self._in_flight_max = ports.options.in_flight_requests_max
        self.queue = FairQueue(ports.clock, ports.scheduler, self)
        self.overload = OverloadMeter(self.queue, now_ms)
        self._ports = ports
        self.background = BackgroundAdmission(now_ms)
        self.transfers = Transfers(ports)
        self.hedges = TokenBudget(HEDGE_FRACTION, 50.0)
        """The budget for hedges: second reads that are sent when a replica is slow."""
        self.retries = TokenBudget(RETRY_FRACTION, 100.0)
        """The budget for retries of requests to other nodes."""
        self.read_latency = LatencyQuantile(10.0)

    def limit(self) -> int:
        return self._in_flight_max

    def network_ms(self) -> float:
        # Twice the real time, so that a window that is based on it can grow.
        return 2 * ROUND_TRIPS_MAX * self._peers.patience_of_all_ms()

    def observation_weight(self, read: bool) -> int:
        """Count a request. If its latency is to be measured, return how many requests it stands for; otherwise 0."""
        self.requests_made += 1
        every = self.sampling_period
        if every > 1 and self.requests_made % every:
            return 0
        if read:
            self.hedges.earn(every)
        self.retries.earn(every)
        return every

    def on_answered(self, latency_ms: float, now_ms: float) -> None:
        """Adjust the rate of background work to the latency of an answered request.

        Delays caused by a distant replica are discounted: they do not show overload here.
        """
        distant = self._peers.detector.distant
        if distant and latency_ms > DELAY_MS_MAX:
            latency_ms = max(0.0, latency_ms - ROUND_TRIPS_MAX * distant.get(self._peers.dispatch.replier, 0.0))
        self.background.on_foreground(latency_ms, now_ms)

    def tick(self) -> None:
        """Notice stalls and overload, and adjust the sampling of latencies. `dynamo.health` calls this."""
        now_ms = self._clock.monotonic_ms()
        if now_ms - self._ticked_ms > LONG_STALL_MS:
            self._resumed_ms = now_ms
        if now_ms - self._ticked_ms > STALL_MS:
            self._backlog_ends_ms = now_ms + _READING_BACKLOG_MS
        self._ticked_ms = now_ms
        self.overload.tick(now_ms, self._ports.counters.get("requests_shed", 0))
        busy = self.requests_made - self._requests_at_last_tick > BUSY_REQUESTS_PER_TICK
        self.transfers.share.has_clients = self.requests_made > self._requests_at_last_tick
        self._requests_at_last_tick = self.requests_made
        self.sampling_period = BUSY_SAMPLING_PERIOD if busy else 1

    def has_just_stalled(self) -> bool:
        """True while this node may be reading requests that arrived during a stall."""
        now_ms = self._clock.monotonic_ms()
        return now_ms - self._ticked_ms > STALL_MS or now_ms < self._backlog_ends_ms

    def ms_since_long_stall(self) -> float:
        now_ms = self._clock.monotonic_ms()
        return 0.0 if now_ms - self._ticked_ms > LONG_STALL_MS else now_ms - self._resumed_ms

    def count_failed_get(self, failure: Failure) -> Failure:
        self.measures.gets[failure.kind] += 1
        return failure

    def count_failed_put(self, failure: Failure) -> Failure:
        self.measures.puts[failure.kind] += 1
        return failure
