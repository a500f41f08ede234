"""The simulated `Transport` of one process.

It admits the same peers as the real handshake: members, lingering former members, and newcomers with a higher number
than any that it knows.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import TYPE_CHECKING

from quorate.base.members import Departed, Member
from quorate.base.ports import PeerHandler
from quorate.net.codec import encode_messages
from quorate.net.messages import PeerMessage
from quorate_testing.sim.clocks import MachineClock
from quorate_testing.sim.connection import Connection
from quorate_testing.sim.loop import Process

if TYPE_CHECKING:
    from quorate_testing.sim.network import Network


class SimTransport:
    """The `Transport` port over the simulated network."""

    def __init__(self, network: Network, member: int, process: Process, clock: MachineClock) -> None:
        self._network = network
        self._member = member
        self.process = process
        self.clock = clock
        self.handler: PeerHandler | None = None
        self.connections: dict[int, Connection] = {}
        self.peers: list[int] = []
        self.removed: dict[int, bool] = {}
        """The former members that are refused and told of their removal."""
        self._lingering: dict[int, bool] = {}
        self._highest = member
        self.listening = False
        """True once the node has called `set_members`."""
        self._outbox: dict[int, list[PeerMessage]] = {}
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
            self.process.call_soon(self._flush)
        queued = self._outbox.get(member)
        if queued is None:
            self._outbox[member] = [message]
        else:
            queued.append(message)
        return True

    def connected(self, member: int) -> bool:
        return member in self.connections

    def heard_ms(self, member: int) -> float:
        connection = self.connections.get(member)
        return -inf if connection is None else connection.heard_ms[self._member]

    def exchanged(self, member: int) -> tuple[int, int]:
        return self.sent.get(member, 0), self.received.get(member, 0)

    def waiting_bytes(self, member: int) -> int:
        return 0

    def set_members(
        self, members: Sequence[Member], departed: Sequence[Departed] = (), lingering: Sequence[int] = ()
    ) -> None:
        self.listening = True
        self.peers = [member.number for member in members if member.number != self._member]
        gone = {one.number: True for one in departed}
        self._lingering = {number: True for number in lingering if number in gone}
        self.removed = {number: True for number in gone if number not in self._lingering}
        self._highest = max(self._member, *self.peers, *gone, 0)
        for number in list(self.connections):
            if not self.admits(number):
                self._network.drop(self._member, number)
        self._network.wants_peers(self._member)

    def admits(self, number: int) -> bool:
        """True if the peer with this member number may connect."""
        return number in self.peers or number in self._lingering or number > self._highest

    def _flush(self) -> None:
        outbox, self._outbox = self._outbox, {}
        for member, messages in outbox.items():
            connection = self.connections.get(member)
            if connection is not None:
                self.sent[member] = self.sent.get(member, 0) + 1
                self._network.transmit(connection, self._member, member, encode_messages(messages))
