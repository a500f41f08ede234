"""Routes bulk messages to their links, waits for the replies, and reassembles the fragments that arrive."""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf
from typing import Any, Final

from quorate.base.errors import PeerError
from quorate.base.limits import FRAME_BYTES_MAX, KIB, LINK_WAIT_MAX_MS
from quorate.base.node_ports import Ports
from quorate.base.steps import Wait
from quorate.dynamo.bulk import BulkSender, Lane
from quorate.dynamo.gossip.peers import Peers
from quorate.metadata.view import NodeView
from quorate.net.codec import Codec
from quorate.net.messages import PeerMessage
from quorate.node.common.links.link import LANES_WITH_REPLIES, QUEUED_NOTICE_INTERVAL_MS, Link, Parcel
from quorate.node.common.links.messages import Fragment, RepliesQueued

_BLOCK_BYTES_MIN: Final = 64 * KIB
_LOSSES_KEPT: Final = 32
_LOSSES_KEPT_MS: Final = 300_000.0
_NOTICE_VALID_MS: Final = 3 * QUEUED_NOTICE_INTERVAL_MS

Destination = str | int
"""The name of another region, or the number of a member in this one."""


class Links(BulkSender):
    """All links of one node."""

    def __init__(self, ports: Ports, view: NodeView, peers: Peers, codec: Codec) -> None:
        """`codec` decodes the messages that may arrive in fragments."""
        super().__init__(peers)
        self._ports = ports
        self._view = view
        self._codec = codec
        self.by_destination: dict[Destination, Link] = {}
        self._fragments: dict[tuple[int, Lane], tuple[int, bytearray]] = {}
        """For each sender and lane, the serial number and the bytes of the incomplete parcel."""
        self._queued_notice_ms: dict[int, float] = {}
        self._losses_ms: dict[int, deque[float]] = {}
        peers.dispatch.register({Fragment: self._on_fragment, RepliesQueued: self._on_replies_queued})

    def destination_of(self, member: int) -> Destination:
        return member if self._view.is_near(member) else self._view.region_of[member]

    def _link_to(self, member: int) -> Link:
        destination = self.destination_of(member)
        link = self.by_destination.get(destination)
        if link is None:
            link = self.by_destination[destination] = Link(self._ports, self._view, self._peers)
        return link

    def ask(self, member: int, question: Callable[[int], PeerMessage], lane: Lane, timeout_ms: float) -> Wait[Any]:
        return Wait(partial(self.request, member, (), question, lane, timeout_ms))

    def request(
        self,
        member: int,
        ahead: Sequence[PeerMessage],
        question: Callable[[int], PeerMessage],
        lane: Lane,
        timeout_ms: float,
        done: Callable[[Any], None],
    ) -> None:
        """Like `ask`, with a callback. The messages `ahead` are sent immediately before the question."""
        request = _Request(self, self._peers, member, timeout_ms, lane in LANES_WITH_REPLIES, done)
        message = question(request.id)
        request.reply_kinds = message.replies
        parcel = Parcel(member, [*ahead, message], self._ports.clock.monotonic_ms(), request.on_left)
        self._link_to(member).add(lane, parcel)

    def reply(self, member: int, message: PeerMessage, lane: Lane) -> None:
        self._link_to(member).add(lane, Parcel(member, [message], self._ports.clock.monotonic_ms(), lambda _: None))

    def block_bytes(self, member: int) -> int:
        return max(_BLOCK_BYTES_MIN, 2 * self._link_to(member).window_bytes())

    def has_replies_queued(self, member: int) -> bool:
        return self._ports.clock.monotonic_ms() - self._queued_notice_ms.get(member, -inf) < _NOTICE_VALID_MS

    def lost_connections(self) -> dict[str, int]:
        """How often the connection to each member has ended in the last five minutes, if it has."""
        since_ms = self._ports.clock.monotonic_ms() - _LOSSES_KEPT_MS
        return {
            self._view.names[member]: sum(at_ms > since_ms for at_ms in times)
            for member, times in self._losses_ms.items()
            if member in self._view.names and times[-1] > since_ms
        }

    def forget_lost_connections(self) -> None:
        """Call this after a deliberate cut, which is no sign of an unstable network."""
        self._losses_ms.clear()

    def count_lost_connection(self, member: int) -> None:
        """This is separate from `on_disconnected`, which is also called for a withdrawal."""
        self._losses_ms.setdefault(member, deque(maxlen=_LOSSES_KEPT)).append(self._ports.clock.monotonic_ms())

    def on_disconnected(self, member: int) -> None:
        for link in self.by_destination.values():
            link.on_disconnected(member)
        self.by_destination.pop(member, None)
        self._queued_notice_ms.pop(member, None)
        for lane in Lane:
            self._fragments.pop((member, lane), None)

    def _on_replies_queued(self, member: int, message: RepliesQueued, age_ms: float) -> None:
        self._queued_notice_ms[member] = self._ports.clock.monotonic_ms()

    def _on_fragment(self, member: int, message: Fragment, age_ms: float) -> None:
        source = (member, message.lane)
        if not message.offset:
            self._fragments[source] = (message.serial, bytearray())
        serial, received = self._fragments.get(source, (-1, bytearray()))
        if serial != message.serial or len(received) != message.offset:
            return  # A fragment is missing, so the request will time out.
        if len(received) + len(message.body) > FRAME_BYTES_MAX:
            raise PeerError("a peer sent fragments that exceed the size of a frame")
        received += message.body
        if message.is_last:
            del self._fragments[source]
            for whole in self._codec.decode_large(received):
                self._peers.dispatch.deliver(member, whole, age_ms)


class _Request:
    """A bulk request. Its timer starts when it has left the link's queue."""

    __slots__ = ("_done", "_extensions", "_links", "_member", "_peers", "_timeout_ms", "id", "reply_kinds")

    def __init__(
        self,
        links: Links,
        peers: Peers,
        member: int,
        timeout_ms: float,
        has_bulk_reply: bool,
        done: Callable[[Any], None],
    ) -> None:
        self._links = links
        self._peers = peers
        self._member = member
        self._timeout_ms = timeout_ms + peers.patience_ms((member,))
        self._extensions = int((LINK_WAIT_MAX_MS - timeout_ms) / QUEUED_NOTICE_INTERVAL_MS) if has_bulk_reply else 0
        self._done = done
        self.reply_kinds: tuple[type, ...] = ()
        self.id = peers.requests.add(self)

    def on_left(self, is_sent: bool) -> None:
        if is_sent:
            self._peers.requests.remind(self.id, self._timeout_ms)
        else:
            self._end(None)

    def on_reply(self, member: int, message: PeerMessage) -> None:
        if member == self._member:
            self._end(message)

    def on_disconnected(self, member: int) -> None:
        if member == self._member:
            self._end(None)

    def on_time(self) -> None:
        if self._extensions > 0 and self._links.has_replies_queued(self._member):
            self._extensions -= 1
            self._peers.requests.remind(self.id, QUEUED_NOTICE_INTERVAL_MS)
        else:
            self._end(None)

    def owed(self) -> Iterable[tuple[int, float]]:
        """Return nothing, because a late reply to bulk traffic is no sign of a failure."""
        return ()

    def on_silent(self, member: int) -> None:
        pass

    def _end(self, reply: PeerMessage | None) -> None:
        if self.id in self._peers.requests.pending:
            self._peers.requests.close(self.id)
            self._done(reply)
