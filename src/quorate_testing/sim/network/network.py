"""The simulated network: it delivers messages between nodes, with TCP's faults and some harsher ones.

Each direction of a link can delay, lose, duplicate, reorder or block frames. Loss and duplication on a live connection
are harsher than TCP, but a full buffer or a retry looks the same to a node.

Invariants:
- Messages pass through the production codec, batched per iteration of the sender's loop.
- A frame reaches only the process at the other end of its connection, never a later incarnation of that member.
- Unless a fault reorders them, the frames of one direction arrive in order.
- Each side of a connection ends separately. A killed process resets its peers immediately. A lost machine, a blocked
  link or a paused process is noticed after `PEER_SILENCE_TIMEOUT_MS`.

Pings are not simulated, because their result follows from the links' state, and they would be half of all events.
"""

from collections.abc import Callable, Mapping, Sequence
from math import inf

from quorate.base.limits import (
    PEER_PING_INTERVAL_MS,
    PEER_SILENCE_TIMEOUT_MS,
    RECONNECT_DELAY_MAX_MS,
    RECONNECT_DELAY_MIN_MS,
)
from quorate.net.messages import PeerMessage
from quorate.node.messages import CODEC
from quorate_testing.sim.base.loop import Process, VirtualLoop
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import KIND_CONNECTION, KIND_FRAME, KIND_LOST, Trace
from quorate_testing.sim.machine.clocks import MachineClock
from quorate_testing.sim.network.link import Bottleneck, Link
from quorate_testing.sim.network.transport import CLOSED, OPEN, Connection, SimTransport

Pair = tuple[int, int]
BANDWIDTHS_BYTES_PER_S = (150e3, 500e3, 500e3, 5e6, inf)
"""Each direction between two regions draws one of these. The workloads' values are small, so the lowest is too."""


class Network:
    """All links and connections of one simulated cluster."""

    def __init__(self, loop: VirtualLoop, streams: Streams, trace: Trace, members: Sequence[int]) -> None:
        self._loop = loop
        self._streams = streams
        self._trace = trace
        self._transports: dict[int, SimTransport] = {}
        self._connections: dict[Pair, Connection] = {}
        self._pending_dials: dict[Pair, bool] = {}
        self._dial_rngs: dict[Pair, SeededRng] = {}
        self.links: dict[Pair, Link] = {}
        self._members: list[int] = []
        self._site_of: dict[int, int] = {}
        """For each member, the first member of its region."""
        self.bottlenecks: dict[Pair, Bottleneck] = {}
        """The bandwidth from each site to each other one."""
        for member in members:
            self.add(member)
        self.frames_delivered = 0
        self.are_pings_heard = False
        """If False, a healthy peer that has nothing to send seems silent, which is harsher than a real network."""
        self.on_deliver: Callable[[int, int, PeerMessage], None] | None = None
        """Called with (source, target, message) right before a message is handed to its receiver."""
        self.on_sent: Callable[[int, PeerMessage], None] = lambda source, message: None
        """Called with (source, message) when a node sends a message."""
        self.on_frame: Callable[[int], None] = lambda size_bytes: None
        """Called when a node sends a frame, and when one receives it."""

    def add(self, member: int, distances_ms: Mapping[int, float] | None = None) -> None:
        """Create the links between a new member and all others. `distances_ms` adds a minimum delay to those in other
        regions, which also share a bandwidth."""
        near = [other for other in self._members if not (distances_ms and distances_ms[other])]
        self._site_of[member] = near[0] if near else member
        for other in self._members:
            for source, target in ((other, member), (member, other)):
                distance_ms = distances_ms[other] if distances_ms else 0.0
                bottleneck = self._bottleneck((self._site_of[source], self._site_of[target])) if distance_ms else None
                self.links[source, target] = Link(self._streams.stream("link", source, target), distance_ms, bottleneck)
            pair = _ordered_pair(other, member)
            self._dial_rngs[pair] = self._streams.stream("dial", *pair)
            self._pending_dials[pair] = False
        self._members.append(member)

    def _bottleneck(self, sites: Pair) -> Bottleneck:
        if sites not in self.bottlenecks:
            self.bottlenecks[sites] = Bottleneck(
                self._streams.stream("bandwidth", *sites).choice(BANDWIDTHS_BYTES_PER_S)
            )
        return self.bottlenecks[sites]

    # Starting and ending processes.

    def transport(self, member: int, process: Process, clock: MachineClock) -> SimTransport:
        """Return the transport for a new process of `member`. Its previous process must have ended."""
        before = self._transports.get(member)
        assert before is None or not before.process.alive, "one process a member at a time"
        made = self._transports[member] = SimTransport(self, member, process, clock)
        return made

    def transport_of(self, member: int) -> SimTransport:
        """Return the transport of the current or latest process of `member`."""
        return self._transports[member]

    def connect_to_peers(self, member: int) -> None:
        """Start connecting `member` to the peers that its transport now lists, if their machines exist."""
        peers = self._transports[member].peers
        for peer, transport in self._transports.items():
            if peer in peers or member in transport.peers:
                self._dial_later(_ordered_pair(member, peer), RECONNECT_DELAY_MIN_MS)

    def drop(self, member: int, peer: int) -> None:
        """Close the connection from `member` to `peer`, which has left the cluster."""
        self._close(self._transports[member].connections[peer], member, peer, tell=True)

    def process_died(self, member: int, silently: bool) -> None:
        """End the connections of a dead process. Peers get a reset. If it died `silently`, in a power cut, they time
        out instead."""
        for pair, connection in self._connections.items():
            if member not in pair or connection.state[member] == CLOSED:
                continue
            peer = pair[0] + pair[1] - member
            connection.state[member] = CLOSED
            self._notice_end(connection, member, peer, silently or self.links[member, peer].blocked)

    def process_paused(self, member: int, until_us: int) -> None:
        """Let the peers of a paused process close their connections if the pause lasts beyond their timeout."""
        for peer, connection in self._transports[member].connections.items():
            silent_us = self._silence_timeout_us(_ordered_pair(member, peer))
            if self._loop.now_us + silent_us < until_us:
                self._loop.at(self._loop.now_us + silent_us, self._close_callback(connection, peer, member, True))

    # Links.

    def block(self, source: int, target: int) -> None:
        """Block new frames from `source` to `target`. Those already in transit still arrive."""
        link = self.links[source, target]
        if link.blocked:
            return
        link.block()
        generation = link.generation
        silent_us = self._silence_timeout_us(_ordered_pair(source, target))

        def silence() -> None:
            connection = self._connections.get(_ordered_pair(source, target))
            if link.blocked and link.generation == generation and connection is not None:
                self._close(connection, target, source, tell=True)

        self._loop.at(self._loop.now_us + silent_us, silence)

    def unblock(self, source: int, target: int) -> None:
        """Unblock the link, and deliver the frames that TCP would have buffered, if their connection is still open."""
        for connection, frame, sent_ms in self.links[source, target].unblock():
            self._schedule_delivery(connection, source, target, frame, sent_ms)

    def reset(self, first: int, second: int) -> None:
        """Reset the connection between two members. Frames in transit are lost."""
        connection = self._connections.get(_ordered_pair(first, second))
        if connection is not None:
            self._close(connection, first, second, tell=True)

    # Frames.

    def carries_pings(self, connection: Connection, source: int, target: int) -> bool:
        is_paused = connection.transports[source].process.paused_until_us > self._loop.now_us
        is_blocked = self.links[source, target].blocked or self.links[target, source].blocked
        return connection.state[source] != CLOSED and not (is_paused or is_blocked)

    def ping_age_ms(self, connection: Connection, source: int, target: int) -> float:
        """The longest that `target` can have gone without a ping, even if the link has only just become long."""
        if not (self.are_pings_heard and self.carries_pings(connection, source, target)):
            return inf
        return PEER_PING_INTERVAL_MS + self.links[source, target].delay_min_ms

    def transmit(self, connection: Connection, source: int, target: int, frame: bytes) -> None:
        self.on_frame(len(frame))
        link = self.links[source, target]
        sent_ms = self._transports[source].clock.monotonic_ms()
        if link.blocked:
            link.hold(connection, frame, sent_ms)
        elif link.loses_frame():
            self._trace.event(
                self._loop.now_us,
                target,
                KIND_LOST,
                frame,
                lambda: f"n{source} → n{target}  LOST {_describe_frame(frame)}",
            )
        else:
            self._schedule_delivery(connection, source, target, frame, sent_ms)
            if link.duplicates_frame():
                # Count the duplicate as a sent frame, so that the sender's and the receiver's counts agree.
                self._transports[source].sent[target] += 1
                self._schedule_delivery(connection, source, target, frame, sent_ms)

    def _schedule_delivery(
        self, connection: Connection, source: int, target: int, frame: bytes, sent_ms: float
    ) -> None:
        arrival_us = self.links[source, target].arrival_us(self._loop.now_us, len(frame))
        receiver = connection.transports[target]
        self._loop.at(
            arrival_us,
            lambda: self._deliver_frame(connection, receiver, source, target, frame, sent_ms),
            receiver.process,
        )

    def _deliver_frame(
        self,
        connection: Connection,
        receiver: SimTransport,
        source: int,
        target: int,
        frame: bytes,
        sent_ms: float,
    ) -> None:
        if connection.state[target] != OPEN:
            return
        self.on_frame(len(frame))
        self.frames_delivered += 1
        receiver.received[source] = receiver.received.get(source, 0) + 1
        age_ms = connection.record_arrival(target, sent_ms, receiver.clock.monotonic_ms())
        if connection.has_lost_time(target):
            self._close(connection, target, source, tell=True)
            return
        self._trace.event(
            self._loop.now_us, target, KIND_FRAME, frame, lambda: f"n{source} → n{target}  {_describe_frame(frame)}"
        )
        handler = receiver.handler
        assert handler is not None, "a transport is attached before it connects"
        for message in CODEC.decode(frame):
            if self.on_deliver is not None:
                self.on_deliver(source, target, message)
            handler.on_message(source, message, age_ms)

    # Connections.

    def _dial_later(self, pair: Pair, within_ms: float = RECONNECT_DELAY_MAX_MS) -> None:
        if self._pending_dials[pair]:
            return
        self._pending_dials[pair] = True
        delay_ms = within_ms * self._dial_rngs[pair].random()
        self._loop.after_ms(delay_ms, lambda: self._dial(pair))

    def _dial(self, pair: Pair) -> None:
        self._pending_dials[pair] = False
        low, high = pair
        ends = [self._transports.get(low), self._transports.get(high)]
        if any(end is None or not end.process.alive for end in ends):
            return  # The next process to start will dial again.
        first, second = self._transports[low], self._transports[high]
        if not (first.listening and second.listening) or (high not in first.peers and low not in second.peers):
            return
        refused = not first.admits(high) or not second.admits(low)
        old = self._connections.get(pair)
        if old is not None and old.is_open_between(first, second):
            return
        paused = max(first.process.paused_until_us, second.process.paused_until_us) > self._loop.now_us
        if paused or self.links[low, high].blocked or self.links[high, low].blocked:
            self._dial_later(pair)
            return
        if refused:
            self._refuse(first, low, second, high)
            return
        if self._greet(first, low, second, high):
            self._dial_later(pair)
            return
        connection = Connection({low: first, high: second})
        if old is not None:
            for member, peer in ((low, high), (high, low)):
                self._close(old, member, peer, tell=False)
        self._connections[pair] = connection
        for member, peer in ((low, high), (high, low)):
            self._loop.at(
                self._loop.now_us,
                lambda member=member, peer=peer: self._open_connection(connection, member, peer),  # type: ignore[misc]
                connection.transports[member].process,
            )

    def _greet(self, first: SimTransport, low: int, second: SimTransport, high: int) -> bool:
        """Exchange greetings between the two sides. Returns True if either refuses the connection."""
        refused = False
        one, other = first.handler, second.handler
        assert one is not None and other is not None
        sides = (
            (one, low, high, other.incarnation, other.greet(low)),
            (other, high, low, one.incarnation, one.greet(high)),
        )
        for handler, number, peer, incarnation, greeting in sides:
            reason = handler.on_greeting(peer, incarnation, greeting)
            if reason:
                refused = True
                self._trace.event(
                    self._loop.now_us,
                    number,
                    KIND_CONNECTION,
                    b"store refused %d" % peer,
                    lambda number=number, peer=peer, reason=reason: f"n{number}  refuses n{peer}: {reason}",  # type: ignore[misc]
                )
        return refused

    def _refuse(self, first: SimTransport, low: int, second: SimTransport, high: int) -> None:
        """Refuse a connection that only one side wants. A removed node is told of its removal."""
        for refusing, number, refused, peer in ((first, low, second, high), (second, high, first, low)):
            if peer in refusing.removed and number in refused.peers:
                self._trace.event(
                    self._loop.now_us,
                    peer,
                    KIND_CONNECTION,
                    b"refused %d" % number,
                    lambda number=number, peer=peer: f"n{number}  refuses n{peer}, which was removed",  # type: ignore[misc]
                )
                handler, reason = refused.handler, f"n{number} says so"
                assert handler is not None
                self._loop.at(self._loop.now_us, lambda h=handler, r=reason: h.on_removed(r), refused.process)  # type: ignore[misc]

    def _open_connection(self, connection: Connection, member: int, peer: int) -> None:
        if connection.state[member] == CLOSED:
            return
        connection.state[member] = OPEN
        transport = connection.transports[member]
        transport.connections[peer] = connection
        self._trace.event(
            self._loop.now_us, member, KIND_CONNECTION, b"open %d" % peer, lambda: f"n{member}  connected to n{peer}"
        )
        assert transport.handler is not None
        transport.handler.on_connected(peer)

    def _close(self, connection: Connection, member: int, peer: int, tell: bool) -> None:
        """Close `member`'s side of the connection, and notify its node. With `tell`, the peer notices the close too."""
        if connection.state[member] == CLOSED:
            return
        was_open = connection.state[member] == OPEN
        connection.state[member] = CLOSED
        transport = connection.transports[member]

        def closed() -> None:
            if transport.connections.get(peer) is connection:
                del transport.connections[peer]
            self._trace.event(
                self._loop.now_us, member, KIND_CONNECTION, b"close %d" % peer, lambda: f"n{member}  lost n{peer}"
            )
            if was_open:
                assert transport.handler is not None
                transport.handler.on_disconnected(peer)

        if transport.process.alive:
            self._loop.at(self._loop.now_us, closed, transport.process)
        if tell:
            self._notice_end(connection, member, peer, self.links[member, peer].blocked)

    def _notice_end(self, connection: Connection, member: int, peer: int, silently: bool) -> None:
        """Make `peer` notice that `member` has closed the connection. It gets a reset, or times out if `silently`."""
        pair = _ordered_pair(member, peer)
        link = self.links[member, peer]
        when_us = self._loop.now_us + self._silence_timeout_us(pair) if silently else link.arrival_us(self._loop.now_us)
        self._loop.at(when_us, self._close_callback(connection, peer, member, False))
        self._dial_later(pair)

    def _close_callback(self, connection: Connection, member: int, peer: int, tell: bool) -> Callable[[], None]:
        return lambda: self._close(connection, member, peer, tell)

    def _silence_timeout_us(self, pair: Pair) -> int:
        extra_ms = self._dial_rngs[pair].uniform(0.0, PEER_PING_INTERVAL_MS)
        return int((PEER_SILENCE_TIMEOUT_MS + extra_ms) * 1000)


def _ordered_pair(first: int, second: int) -> Pair:
    return (first, second) if first < second else (second, first)


def _describe_frame(frame: bytes) -> str:
    """Describe a frame's messages for the transcript."""
    return "  ".join(describe_message(message) for message in CODEC.decode(frame))


def describe_message(message: PeerMessage) -> str:
    parts = [type(message).__name__]
    for name in ("id", "key", "status", "full", "request", "result"):
        if hasattr(message, name):
            parts.append(f"{name}={getattr(message, name)!r}")
    return " ".join(parts)
