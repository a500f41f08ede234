"""Introductions: two nodes describe their stores to each other before they exchange any data.

The handshake proves who a peer is, but the peer's store may be empty or out of date. So each side sends an
`Introduction`, and a member counts as connected only once it has answered. Reads, writes, hints and repair all wait for
that answer. Messages about the ring do not wait, because a node may need them to learn who its peers are.

An unanswered introduction is repeated for as long as the connection lasts. The answer also gives the first measurement
of the round-trip time to the peer.
"""

from collections.abc import Callable
from typing import Final

from quorate.dynamo.gossip.answers import answer
from quorate.net.waits import pause, run
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.introductions.messages import Introduction, IntroductionReply, StoreState

FIRST_TIMEOUT_MS: Final = 500
TIMEOUT_MAX_MS: Final = 8_000
"""An introduction's timeout doubles with each attempt, up to this limit, so that even a slow peer can answer in
time."""
RETRY_DELAY_MS: Final = 50.0
"""The delay before another attempt if the introduction could not be sent at all."""


class Introductions(Component):
    """Exchanges a `StoreState` with each peer that connects."""

    def __init__(
        self, node: NodeContext, state: Callable[[], StoreState], on_introduced: Callable[[int], None]
    ) -> None:
        """`state()` describes this node's store. `on_introduced(member)` is called when a member may be used."""
        super().__init__(node)
        self._own_store_state = state
        self._on_introduced = on_introduced
        self._exchange_count = 0
        self._exchange_by_peer: dict[int, int] = {}
        """For each peer, the serial number of the `Introduction` exchange in progress. Replies to earlier exchanges are
        ignored.
        """
        self._suspended_peers: set[int] = set()
        self.on_state: list[Callable[[int, StoreState], None]] = []
        """Callbacks that receive a peer's number and the state of its store, before that peer counts as connected."""

    def begin(self, member: int) -> None:
        """Introduce this node to `member`, which has just connected or joined."""
        if member in self._suspended_peers:
            return
        self._exchange_count += 1
        self._exchange_by_peer[member] = self._exchange_count
        run(self._introduce(member, self._exchange_count))

    def reintroduce(self) -> None:
        """Repeat the introduction to all connected members, because this node's `StoreState` has changed."""
        for member in self._view.other_numbers:
            if self._ports.transport.connected(member):
                self.begin(member)

    def suspend(self, member: int) -> None:
        """Send `member` no introduction, whose answer would make it usable, until it disconnects or until `resume`."""
        self._exchange_by_peer.pop(member, None)
        self._suspended_peers.add(member)

    def resume(self, member: int) -> None:
        if member in self._suspended_peers:
            self._suspended_peers.remove(member)
            self.begin(member)

    def on_disconnected(self, member: int) -> None:
        self._exchange_by_peer.pop(member, None)
        self._suspended_peers.discard(member)

    def on_introduction(self, member: int, message: Introduction) -> None:
        self._notify_state(member, message.state)
        self._ports.transport.send(member, IntroductionReply(message.id, self._own_store_state()))

    async def _introduce(self, member: int, number: int) -> None:
        """Send an `Introduction` to `member` until it answers, or a newer exchange replaces this one."""
        clock, timeout_ms = self._ports.clock, FIRST_TIMEOUT_MS
        while self._exchange_by_peer.get(member) == number:
            asked_ms = clock.monotonic_ms()
            reply = await answer(self._peers, member, lambda id: Introduction(id, self._own_store_state()), timeout_ms)
            if reply is None:
                await pause(self._ports, 0 if clock.monotonic_ms() - asked_ms >= timeout_ms else RETRY_DELAY_MS)
                timeout_ms = min(2 * timeout_ms, TIMEOUT_MAX_MS)
            elif self._exchange_by_peer.get(member) == number:
                del self._exchange_by_peer[member]
                self._peers.clocks.on_introduced(member, reply.state.wall_ms, reply.state.confirmed_ms, asked_ms)
                self._notify_state(member, reply.state)
                self._on_introduced(member)
                self._peers.detector.on_answer(member, clock.monotonic_ms() - asked_ms)

    def _notify_state(self, member: int, state: StoreState) -> None:
        for callback in self.on_state:
            callback(member, state)
