"""The simulated `Transport` of one process, and its connections.

A transport admits the same peers as the real handshake: members, former members that may still hand over data, and
newcomers with a higher number than any that it knows.
"""

from collections.abc import Callable, Sequence
from math import inf
from typing import Final, Protocol

from quorate.base.members import Departed, Member
from quorate.base.ports import PeerHandler
from quorate.net.age import FrameAge
from quorate.net.codec import encode_messages
from quorate.net.heartbeats import OVERDUE_MS
from quorate.net.messages import PeerMessage
from quorate_testing.sim.base.loop import Process
from quorate_testing.sim.machine.clocks import MachineClock

OPENING: Final = 0
OPEN: Final = 1
CLOSED: Final = 2


class Connection:
    """A connection between two processes. Each side opens and closes independently, and is indexed by its member
    number in `state` and `transports`."""

    __slots__ = ("_frame_ages", "heard_ms", "prefaces", "state", "transports")

    def __init__(self, transports: dict[int, SimTransport]) -> None:
        assert len(transports) == 2
        self.transports = transports
        self.state = dict.fromkeys(transports, OPENING)
        self.heard_ms = {number: transport.clock.monotonic_ms() for number, transport in transports.items()}
        """When each side last received a frame, by its own monotonic clock."""
        self.prefaces: dict[int, PeerMessage] = {}
        """The latest preface that each side has sent."""
        self._frame_ages = {number: FrameAge() for number in transports}

    def is_open_between(self, first: SimTransport, second: SimTransport) -> bool:
        """True if the connection joins exactly these two processes, and neither side has closed it."""
        ends = list(self.transports.values())
        return first in ends and second in ends and CLOSED not in self.state.values()

    def record_arrival(self, receiver: int, sent_ms: float, received_ms: float) -> float:
        """Record the arrival of a frame, and return its age as the real transport computes it.

        `sent_ms` is by the sender's clock, and `received_ms` by the receiver's.
        """
        self.heard_ms[receiver] = received_ms
        return self._frame_ages[receiver].of(sent_ms, received_ms)

    def has_lost_time(self, receiver: int) -> bool:
        return self._frame_ages[receiver].has_lost_time


class Carrier(Protocol):
    """The part of the simulated network that a transport uses."""

    on_sent: Callable[[int, PeerMessage], None]

    def connect_to_peers(self, member: int) -> None: ...

    def drop(self, member: int, peer: int) -> None: ...

    def carries_pings(self, connection: Connection, source: int, target: int) -> bool: ...

    def ping_age_ms(self, connection: Connection, source: int, target: int) -> float: ...

    def transmit(self, connection: Connection, source: int, target: int, frame: bytes) -> None: ...


class SimTransport:
    """The `Transport` port over the simulated network."""

    def __init__(self, network: Carrier, member: int, process: Process, clock: MachineClock) -> None:
        self._network = network
        self._member = member
        self.process = process
        self.clock = clock
        self.handler: PeerHandler | None = None
        self.connections: dict[int, Connection] = {}
        self.peers: list[int] = []
        self.removed: dict[int, bool] = {}
        """The former members that are refused and told of their removal."""
        self._recently_removed: dict[int, bool] = {}
        self._highest_member_number = member
        self.listening = False
        """True once the node has called `set_members`."""
        self._outbox: dict[int, list[PeerMessage]] = {}
        self._preface: PeerMessage | None = None
        self._pinged_ms: dict[int, float] = {}
        self.sent: dict[int, int] = {}
        self.received: dict[int, int] = {}
        """The number of frames received from each member."""

    def attach(self, handler: PeerHandler) -> None:
        """Set the handler of connections and messages, before any can arrive."""
        self.handler = handler

    def send(self, member: int, message: PeerMessage) -> bool:
        if member not in self.connections:
            return False
        self._network.on_sent(self._member, message)
        if not self._outbox:
            self.process.call_soon(self._flush_outbox)
        queued = self._outbox.get(member)
        if queued is None:
            self._outbox[member] = [message]
        else:
            queued.append(message)
        return True

    def flush(self, member: int) -> None:
        if member in self._outbox:
            self._send_frame(member, self._outbox.pop(member))

    def set_preface(self, message: PeerMessage) -> None:
        self._preface = message

    def connected(self, member: int) -> bool:
        return member in self.connections

    def heard_ms(self, member: int) -> float:
        connection = self.connections.get(member)
        if connection is None:
            return -inf
        pinged_ms = self.clock.monotonic_ms() - self._network.ping_age_ms(connection, member, self._member)
        return max(connection.heard_ms[self._member], pinged_ms)

    def is_overdue(self, member: int) -> bool:
        now_ms = self.clock.monotonic_ms()
        connection = self.connections.get(member)
        if connection is None or self._network.carries_pings(connection, member, self._member):
            self._pinged_ms[member] = now_ms
        return now_ms - max(self._pinged_ms.get(member, -inf), self.heard_ms(member)) > OVERDUE_MS

    def exchanged(self, member: int) -> tuple[int, int]:
        return self.sent.get(member, 0), self.received.get(member, 0)

    def waiting_bytes(self, member: int) -> int:
        return 0

    def arriving_bytes(self, member: int) -> int:
        """Simulated frames arrive whole."""
        return 0

    def set_members(
        self, members: Sequence[Member], departed: Sequence[Departed] = (), lingering: Sequence[int] = ()
    ) -> None:
        self.listening = True
        self.peers = [member.number for member in members if member.number != self._member]
        gone = {one.number: True for one in departed}
        self._recently_removed = {number: True for number in lingering if number in gone}
        self.removed = {number: True for number in gone if number not in self._recently_removed}
        self._highest_member_number = max(self._member, *self.peers, *gone, 0)
        for number in list(self.connections):
            if not self.admits(number):
                self._network.drop(self._member, number)
        self._network.connect_to_peers(self._member)

    def admits(self, number: int) -> bool:
        """True if the peer with this member number may connect."""
        return number in self.peers or number in self._recently_removed or number > self._highest_member_number

    def _flush_outbox(self) -> None:
        outbox, self._outbox = self._outbox, {}
        for member, messages in outbox.items():
            self._send_frame(member, messages)

    def _send_frame(self, member: int, messages: list[PeerMessage]) -> None:
        connection = self.connections.get(member)
        if connection is not None:
            if self._preface is not None and connection.prefaces.get(self._member) is not self._preface:
                connection.prefaces[self._member] = self._preface
                messages = [self._preface, *messages]
            self.sent[member] = self.sent.get(member, 0) + 1
            self._network.transmit(connection, self._member, member, encode_messages(messages))
