"""Lets a node that shuts down finish the writes that other nodes have forwarded to it.

A forwarded write without a reply has an unknown outcome, and cannot safely be repeated. So the node first tells its
peers to use other replicas, and then probes them. Messages arrive in order, so once a peer has answered the probe, all
requests that it forwarded have arrived too.
"""

from collections.abc import Callable
from typing import Final

from quorate.dynamo.gossip.answers import answers
from quorate.dynamo.gossip.messages import Probe
from quorate.net.waits import pause, run
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.introductions.introductions import Introductions
from quorate.node.common.introductions.messages import Stopping
from quorate.node.common.requests.inquiries import ForwardResults

PROBE_WAIT_MS: Final = 500
"""How long a stopping node waits for its peers to answer the probe. It then waits as long again for running
requests."""
POLL_INTERVAL_MS: Final = 2
STOPPING_PEER_AVOIDED_MS: Final = 5_000
"""A peer that is still connected this long after announcing its stop is used again."""


class OrderlyStop(Component):
    """Announces this node's shutdown to its peers, and sends no new requests to peers that announce theirs."""

    def __init__(
        self, node: NodeContext, introductions: Introductions, forwards: ForwardResults, has_moves: Callable[[], bool]
    ) -> None:
        """`has_moves()` returns whether a command still holds a lock on this node."""
        super().__init__(node)
        self._has_running_moves = has_moves
        self._introductions = introductions
        self._forwards = forwards
        self._queues = node.queues
        node.peers.dispatch.register({Stopping: self._on_stopping})

    def announce(self, done: Callable[[None], None]) -> None:
        """Announce to the peers that this node is stopping, and call `done` when their connections may be closed."""
        run(self._announce_and_drain(), done)

    async def _announce_and_drain(self) -> None:
        peers, clock = self._peers, self._ports.clock
        told = [
            member for member in self._view.other_numbers if peers.connected(member) and peers.send(member, Stopping())
        ]
        await answers(peers, told, Probe, PROBE_WAIT_MS)
        ends_ms = clock.monotonic_ms() + PROBE_WAIT_MS + peers.patience_ms(told)
        while self._has_requests() and clock.monotonic_ms() < ends_ms:
            await pause(self._ports, POLL_INTERVAL_MS)

    def _has_requests(self) -> bool:
        # A write is not in flight during all of its steps: for example, not while it completes earlier pops.
        writes = self._queues.waiting or self._forwards.running
        return bool(self._load.in_flight or writes or self._storage.cold_reads.requests or self._has_running_moves())

    def _on_stopping(self, member: int, message: Stopping, age_ms: float) -> None:
        """Send no new requests to `member`, which is shutting down. Replies to earlier requests are still accepted."""
        if self._peers.connected(member):
            self._peers.on_disconnected(member, self._ports.clock.monotonic_ms())
            self._introductions.suspend(member)
            self._ports.scheduler.call_later(STOPPING_PEER_AVOIDED_MS, lambda: self._introductions.resume(member))
