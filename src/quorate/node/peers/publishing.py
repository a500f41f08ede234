"""Published messages on their way between nodes: to all others, best effort, as in Redis Cluster.

A message goes out once, and is lost for nodes that cannot be reached. A node that takes messages in too slowly misses
some, before they hold up the writes for it: they share a connection.

Rejected: to send a message only to nodes that have subscribers. Clients subscribe at whatever node they are connected
to, so soon all nodes have some; and a client whose SUBSCRIBE was answered would miss messages until the others know.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.base.limits import PUBLISHED_WAITING_BYTES_MAX
from quorate.base.node_ports import Ports
from quorate.net.dispatch import Dispatch
from quorate.node.membership.view import NodeView
from quorate.node.peers.messages import Published

Deliver = Callable[[bytes, bytes, bool], None]
"""deliver(channel, message, sharded)"""


class Publishing:
    """Of one node."""

    def __init__(self, ports: Ports, view: NodeView, dispatch: Dispatch) -> None:
        self._ports: Final = ports
        self._view: Final = view
        self._deliver: Deliver = lambda channel, message, sharded: None
        dispatch.register({Published: self._on_published})

    def publish(self, channel: bytes, message: bytes, sharded: bool) -> None:
        """Send a message to all other nodes."""
        transport = self._ports.transport
        published = Published(channel, message, sharded)
        for member in self._view.other_numbers:
            if not transport.connected(member):
                continue
            if transport.waiting_bytes(member) > PUBLISHED_WAITING_BYTES_MAX or not transport.send(member, published):
                self._ports.count("published_messages_dropped")

    def receive(self, deliver: Deliver) -> None:
        """From now on, call `deliver` with what others publish."""
        self._deliver = deliver

    def _on_published(self, member: int, message: Published, age_ms: float) -> None:
        self._deliver(message.channel, message.message, message.sharded)
