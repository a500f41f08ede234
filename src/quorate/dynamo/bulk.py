"""How hints and repair reach a peer. They are *bulk* traffic, which may wait, unlike clients' requests.

The paper has no flow control, so `BulkSender` sends immediately. The server replaces it with `node.common.links`.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Any

from quorate.base.limits import BYTES_PER_MS_MIN, LINK_WINDOW_BYTES_MAX, REQUEST_TIMEOUT_MAX_MS
from quorate.base.steps import Wait
from quorate.dynamo.gossip.answers import answer
from quorate.dynamo.gossip.peers import Peers
from quorate.net.messages import PeerMessage


class Lane(IntEnum):
    """A kind of bulk traffic. Each has its own queue, so a backlog of one kind does not hold up another."""

    AWAITED = 0
    """Writes whose client waits for the other region. They go first, and the other lanes share the rest."""
    WRITES = 1
    PAGES = 2
    HINTS = 3
    REPAIR = 4
    READS = 5
    """Pages of large collections that a client is reading."""


class BulkSender:
    """Sends bulk traffic without flow control."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers

    def ask(self, member: int, question: Callable[[int], PeerMessage], lane: Lane, timeout_ms: float) -> Wait[Any]:
        """Send `question(id)`, and wait for the reply, or None. The timeout begins when the message has been sent."""
        return answer(self._peers, member, question, timeout_ms)

    def reply(self, member: int, message: PeerMessage, lane: Lane) -> None:
        self._peers.send(member, message)

    def timeout_ms(self, work_ms: int, size_bytes: int) -> int:
        """The time limit for a message with a record of `size_bytes`."""
        return min(work_ms + size_bytes // BYTES_PER_MS_MIN, REQUEST_TIMEOUT_MAX_MS)

    def block_bytes(self, member: int) -> int:
        """How many bytes one job should have under way to `member`, to keep the link busy and its queue short."""
        return LINK_WINDOW_BYTES_MAX
