"""The timer that drives the failure detector: it sends probes, and notices when this node itself has stalled.

After a long pause of its event loop or its machine, a node sees all requests time out. It must notice its own stall
first, or it would suspect every peer.
"""

from collections.abc import Callable, Iterable
from typing import ClassVar

from quorate.base.node_ports import Ports
from quorate.dynamo.gossip.failure_detector import SLOW_ANSWER_MS, STALL_MS, TICK_INTERVAL_MS
from quorate.dynamo.gossip.messages import Probe, ProbeReply
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.load import Load

PROBE_TIMEOUT_MS = 1_000.0


class _ProbeOperation:
    """One probe (a ping) in flight. An answer clears any suspicion of the peer.

    A timeout counts towards suspecting the peer. Reads avoid slow and unresponsive peers, so without probes a node that
    only reads would never find out that such a peer has failed or recovered.
    """

    reply_kinds: ClassVar[tuple[type, ...]] = (ProbeReply,)

    def __init__(self, ports: Ports, peers: Peers, member: int) -> None:
        self._ports = ports
        self._peers = peers
        self._member = member
        self._sent_ms = ports.clock.monotonic_ms()
        self._is_reported = False
        distance_ms = peers.patience_ms((member,))
        # A long link that is in full use adds a queue in each direction.
        self.id = peers.requests.open(
            self, max(ports.options.retry_ms, SLOW_ANSWER_MS if distance_ms else 0) + distance_ms
        )

    def on_reply(self, member: int, message: ProbeReply) -> None:
        if member != self._member:
            return
        self._peers.requests.close(self.id)
        self._peers.detector.on_answer(member, self._ports.clock.monotonic_ms() - self._sent_ms)

    def on_disconnected(self, member: int) -> None:
        pass

    def owed(self) -> Iterable[tuple[int, float]]:
        """Return (member, time sent) for each unanswered request."""
        return ((self._member, self._sent_ms),)

    def on_silent(self, member: int) -> None:
        pass

    def on_time(self) -> None:
        """Report the unanswered probe to the failure detector, but accept a late answer until `PROBE_TIMEOUT_MS`."""
        now_ms = self._ports.clock.monotonic_ms()
        waited_ms = now_ms - self._sent_ms
        is_over = waited_ms >= PROBE_TIMEOUT_MS
        if not self._is_reported and (is_over or not self._may_be_queued()):
            self._is_reported = True
            if self._member not in self._peers.detector.suspects:
                self._peers.detector.on_timeout(self._member, waited_ms, now_ms)
        if is_over:
            self._peers.requests.close(self.id)
        else:
            self._peers.requests.remind(self.id, PROBE_TIMEOUT_MS - waited_ms)

    def _may_be_queued(self) -> bool:
        """True if the peer is distant and still sends, so a full link explains the delay."""
        is_distant = self._member in self._peers.detector.distant
        return is_distant and self._ports.transport.heard_ms(self._member) > self._sent_ms


class HealthMonitor:
    """Ticks the failure detector and sends due probes. Calls `on_recovered` when a peer is no longer suspected."""

    def __init__(self, ports: Ports, peers: Peers, load: Load, on_recovered: Callable[[int], None]) -> None:
        self._ports = ports
        self._peers = peers
        self._load = load
        self._on_recovered = on_recovered
        self._suspects_at_last_tick: dict[int, bool] = {}
        self._next_tick_ms: float | None = None
        self.tick_lag_ms = 0.0
        """How late the last tick ran."""
        ports.tasks.add("failure-detector", self._tick, TICK_INTERVAL_MS)

    def _tick(self) -> float:
        now_ms = self._ports.clock.monotonic_ms()
        self.tick_lag_ms = 0.0 if self._next_tick_ms is None else now_ms - self._next_tick_ms
        self._next_tick_ms = now_ms + TICK_INTERVAL_MS
        if self.tick_lag_ms > STALL_MS:
            self._peers.on_stall(now_ms)
        self._peers.tick(now_ms)
        self._load.tick()
        is_demoted = self._ports.number in self._peers.detector.demoted
        for member in self._peers.detector.due_probes(now_ms, is_demoted):
            if self._ports.transport.connected(member):
                self._ports.count("probes")
                self._ports.transport.send(member, Probe(_ProbeOperation(self._ports, self._peers, member).id))
        suspected = dict(self._peers.detector.suspects)
        for member in self._suspects_at_last_tick:
            if member not in suspected and self._ports.transport.connected(member):
                self._on_recovered(member)
        self._suspects_at_last_tick = suspected
        return TICK_INTERVAL_MS
