"""Introductions: two nodes compare what they know of each other's stores before either uses the other.

The handshake proves who the peer is, not what became of its store: it may be new, or an older copy of itself. So a
connection begins with an `Introduction` in each direction. A member counts as connected (`NodePeers.connected`) only
once it has answered this node's introduction; by then both have judged what the other said. Reads, writes, hints and
exchanges all start from there, so none of them ever meets a store that has not been judged.

Messages about the ring do not wait: a node may need them to learn who its peers are.

The answer is also the first measurement of how far away the peer is (`dynamo.gossip.failure_detector`).

Invariant: an introduction that is lost is repeated for as long as the connection lasts.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.base.node_ports import Ports
from quorate.dynamo.gossip.gather import Answers, ask
from quorate.net.messages import PeerMessage
from quorate.node.membership.view import NodeView
from quorate.node.peers.messages import Introduction, IntroductionReply, StoreState
from quorate.node.peers.peers import NodePeers

FIRST_TIMEOUT_MS: Final = 500
TIMEOUT_MAX_MS: Final = 8_000
"""Each attempt waits twice as long as the one before, up to this: a slow peer is heard in the end."""
RETRY_DELAY_MS: Final = 50.0
"""After a question that could not even be sent."""


class Introductions:
    """Of one node, with all of its peers."""

    def __init__(
        self,
        ports: Ports,
        view: NodeView,
        peers: NodePeers,
        state: Callable[[], StoreState],
        on_introduced: Callable[[int], None],
    ) -> None:
        """`state()`: what this node says of its store. `on_introduced(member)`: it may be used from now on."""
        self._ports = ports
        self._view = view
        self._peers = peers
        self._state = state
        self._on_introduced = on_introduced
        self._rounds = 0
        self._round_of: dict[int, int] = {}
        """Peer → the number of the introduction under way."""
        self.on_state: list[Callable[[int, StoreState], None]] = []
        """Called, in this order, with (peer, what it says of its store), before that peer counts as connected."""

    def begin(self, member: int) -> None:
        """`member` has connected, or has become a member."""
        self._rounds += 1
        self._round_of[member] = self._rounds
        self._ask(member, self._rounds, FIRST_TIMEOUT_MS)

    def again(self) -> None:
        """This node has learned something that its peers may have to know: tell all that are connected."""
        for member in self._view.other_numbers:
            if self._ports.transport.connected(member):
                self.begin(member)

    def on_disconnected(self, member: int) -> None:
        self._round_of.pop(member, None)

    def on_introduction(self, member: int, message: Introduction) -> None:
        """A peer introduces itself."""
        self._judge(member, message.state)
        self._ports.transport.send(member, IntroductionReply(message.id, self._state()))

    def _ask(self, member: int, number: int, timeout_ms: int) -> None:
        if self._round_of.get(member) != number:
            return
        asked_ms = self._ports.clock.monotonic_ms()

        def question(operation: int) -> PeerMessage:
            return Introduction(operation, self._state())

        def done(answers: Answers) -> None:
            if self._round_of.get(member) != number:
                return
            if member in answers:
                del self._round_of[member]
                self._judge(member, answers[member].state)
                self._on_introduced(member)
                self._peers.detector.on_answer(member, self._ports.clock.monotonic_ms() - asked_ms)
                return
            waited = self._ports.clock.monotonic_ms() - asked_ms >= timeout_ms
            self._ports.scheduler.call_later(
                0.0 if waited else RETRY_DELAY_MS,
                lambda: self._ask(member, number, min(2 * timeout_ms, TIMEOUT_MAX_MS)),
            )

        ask(self._peers, [member], question, timeout_ms, done)

    def _judge(self, member: int, state: StoreState) -> None:
        self._peers.clocks.on_time(member, state.wall_ms)
        for judge in self.on_state:
            judge(member, state)
