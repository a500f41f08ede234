"""Forwards pub/sub messages to all other nodes, best effort, as Redis Cluster does.

Each message is sent once, so unreachable nodes miss it. Messages for a slow node are dropped before they can delay the
writes that share its connection.

Scripts and the cursors of scans travel this way. Clients' messages use `node.queries.channels`.
"""

from collections.abc import Callable

from quorate.base.limits import PUBLISHED_WAITING_BYTES_MAX
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.introductions.messages import Published

DeliverMessage = Callable[[bytes, bytes, bool], None]
"""Called with a published message's channel, its payload, and whether the channel is sharded."""


class Publisher(Component):
    """Sends published messages to peers, and delivers the messages that peers publish."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._deliver: DeliverMessage = lambda channel, message, sharded: None
        node.peers.dispatch.register({Published: self._on_published})

    def publish(self, channel: bytes, message: bytes, sharded: bool) -> None:
        transport = self._ports.transport
        published = Published(channel, message, sharded)
        for member in self._view.other_numbers:
            if not transport.connected(member):
                continue
            if transport.waiting_bytes(member) > PUBLISHED_WAITING_BYTES_MAX or not transport.send(member, published):
                self._ports.count("published_messages_dropped")

    def receive(self, deliver: DeliverMessage) -> None:
        """Set the function that receives the messages published on other nodes."""
        self._deliver = deliver

    def _on_published(self, member: int, message: Published, age_ms: float) -> None:
        self._deliver(message.channel, message.message, message.sharded)
