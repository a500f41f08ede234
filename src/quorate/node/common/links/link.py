"""One link: a queue for each lane, emptied as fast as the window allows.

The lanes take turns. After each, the link sends a `Probe`. A connection keeps its order, so the reply acknowledges all
earlier bytes. The replies to the messages themselves would not do: they also wait for disks and other replicas.

A probe ends its frame. If a whole window left as one frame, nothing would be acknowledged before its last byte, and the
link would then stand idle for a round trip.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, Final

from quorate.base.limits import KIB, LINK_BYTES_PER_MS_MIN, LINK_QUEUE_BYTES_MAX, LINK_WAIT_MAX_MS, MIB
from quorate.base.node_ports import Ports
from quorate.dynamo.bulk import Lane
from quorate.dynamo.gossip.answers import Answers, ask
from quorate.dynamo.gossip.messages import Probe
from quorate.dynamo.gossip.peers import Peers
from quorate.metadata.view import NodeView
from quorate.net.codec import encode_messages
from quorate.net.messages import LIGHT_BYTES, PeerMessage, PeerReply
from quorate.node.common.links.messages import Fragment, RepliesQueued
from quorate.node.common.links.window import QUEUE_TARGET_MS, WINDOW_BYTES_MIN, Window

QUEUED_NOTICE_INTERVAL_MS: Final = 1_000.0
LANES_WITH_REPLIES: Final = (Lane.PAGES, Lane.REPAIR, Lane.READS)
_START_WITHIN_MS: Final = {
    Lane.AWAITED: 5_000.0,
    Lane.WRITES: 2_000.0,
    Lane.PAGES: LINK_WAIT_MAX_MS / 2,
    Lane.HINTS: inf,
    Lane.REPAIR: LINK_WAIT_MAX_MS / 2,
    Lane.READS: LINK_WAIT_MAX_MS / 2,
}
"""A message that has not begun to leave after this time is given up. A write then becomes a hint, which survives a
restart, and merges with later writes of its key. Hints may wait, as the window bounds how many are queued."""
_TICK_MS: Final = 100.0
_PROBE_TIMEOUT_MS: Final = 2_000.0
_FRAGMENT_BYTES_MAX: Final = MIB
_SHORT_TURN_BYTES_MIN: Final = 4 * KIB
_NEAR_WHOLE_BYTES_MAX: Final = 128 * KIB
"""Within a region, smaller parcels are sent whole until the link proves narrow."""
_PROBED_BYTES_MAX: Final = 256 * KIB
_MESSAGE_OVERHEAD_BYTES: Final = 24
_GIVEN_UP_PER_STEP_MAX: Final = 32


class Parcel:
    """Messages for one member that are sent together. `on_left(False)` means that they will never arrive."""

    __slots__ = ("encoded", "member", "messages", "on_left", "queued_ms", "sent_bytes", "serial", "size_bytes")

    def __init__(
        self, member: int, messages: Sequence[PeerMessage], now_ms: float, on_left: Callable[[bool], None]
    ) -> None:
        self.member = member
        self.messages = messages
        self.queued_ms = now_ms
        self.on_left = on_left
        self.size_bytes = sum(map(_size_of, messages))
        self.encoded = b""
        """The messages, once they are being sent in fragments."""
        self.serial = 0
        self.sent_bytes = 0


def _size_of(message: Any) -> int:
    size_bytes: int = len(message.key) + len(message.body) if message.is_light else message.weigh() - LIGHT_BYTES
    return size_bytes + _MESSAGE_OVERHEAD_BYTES


@dataclass(slots=True)
class _Progress:
    """Counts the bulk bytes on the connection to one member."""

    sent: int = 0
    probed: int = 0
    settled: int = 0
    """The bytes that were acknowledged, or whose probe has timed out."""


class Link:
    """Sends parcels to the members of one other region, or to one near member."""

    def __init__(self, ports: Ports, view: NodeView, peers: Peers) -> None:
        self._ports = ports
        self._view = view
        self._peers = peers
        self._window = Window(ports.clock.monotonic_ms(), 1 + sum(map(view.is_near, view.other_numbers)))
        self._queues: dict[Lane, deque[Parcel]] = {}
        """The lanes that have parcels, in the order of their next turns."""
        self._queued_bytes = dict.fromkeys(Lane, 0)
        self._progress_by_member: dict[int, _Progress] = {}
        self._in_flight_bytes = 0
        self._unprobed_bytes = 0
        self._unchecked_bytes = 0
        """Until this many bytes are unprobed, the window has room and no probe is due."""
        self.acknowledged_bytes = 0
        self.sent_bytes = 0
        self.pages_asked_ms = -inf
        """When the other end last fetched pages of a large collection."""
        self._is_sending = False
        self._is_ticking = False
        self._notified_ms = -inf

    def window_bytes(self) -> int:
        return self._window.limit_bytes(self._ports.clock.monotonic_ms(), self._ports.clock.wall_ms())

    def next_in(self, lane: Lane) -> Parcel | None:
        return self._queues[lane][0] if lane in self._queues else None

    def add(self, lane: Lane, parcel: Parcel) -> None:
        if self._queued_bytes[lane] > LINK_QUEUE_BYTES_MAX or not self._ports.transport.connected(parcel.member):
            parcel.on_left(False)
            return
        if lane == Lane.PAGES and isinstance(parcel.messages[0], PeerReply):
            self.pages_asked_ms = parcel.queued_ms
        if not self._queues and self._unprobed_bytes + parcel.size_bytes < self._unchecked_bytes:
            parcel.on_left(self._send_whole(parcel))  # The usual case, on a link that keeps up.
            return
        self._queues.setdefault(lane, deque()).append(parcel)
        self._queued_bytes[lane] += parcel.size_bytes
        self._send_while_room()
        if self._queues and not self._is_ticking:
            self._is_ticking = True
            self._ports.scheduler.call_later(_TICK_MS, self._tick)

    def on_disconnected(self, member: int) -> None:
        """Drop the parcels for `member`. The request table reports the disconnection to their senders."""
        if progress := self._progress_by_member.pop(member, None):
            self._in_flight_bytes -= progress.sent - progress.settled
            self._unprobed_bytes -= progress.sent - progress.probed
        for lane, queue in list(self._queues.items()):
            kept = self._queues[lane] = deque(parcel for parcel in queue if parcel.member != member)
            self._queued_bytes[lane] = sum(parcel.size_bytes for parcel in kept)
            if not kept:
                del self._queues[lane]

    # --- sending ---

    def _send_while_room(self) -> None:
        if self._is_sending:  # A parcel's callback has added another parcel.
            return
        self._is_sending = True
        try:
            window_bytes = self.window_bytes()
            turn_bytes = self._turn_bytes(window_bytes)
            while self._queues and self._in_flight_bytes < window_bytes:
                self._give_turn(Lane.AWAITED if Lane.AWAITED in self._queues else next(iter(self._queues)), turn_bytes)
                if self._unprobed_bytes >= min(turn_bytes, _PROBED_BYTES_MAX):
                    self._probe()
            if self._queues:
                self._window.on_filled(self._ports.clock.monotonic_ms())
                self._probe()
            self._unchecked_bytes = min(turn_bytes, _PROBED_BYTES_MAX, window_bytes - self._in_flight_bytes)
        finally:
            self._is_sending = False

    def _turn_bytes(self, window_bytes: int) -> int:
        """A quarter of the window, or less on a full link, where the time to transmit a turn looks like a queue."""
        size_bytes = window_bytes // 4
        if self._is_ticking:
            size_bytes = min(size_bytes, max(_SHORT_TURN_BYTES_MIN, self._window.bytes_within(QUEUE_TARGET_MS / 4)))
        return min(_FRAGMENT_BYTES_MAX, max(WINDOW_BYTES_MIN, size_bytes))

    def _give_turn(self, lane: Lane, turn_bytes: int) -> None:
        """Send about `turn_bytes` from `lane`, and put it behind the other lanes."""
        self._queues[lane] = self._queues.pop(lane)
        end = self.sent_bytes + turn_bytes
        while self.sent_bytes < end and (parcel := self.next_in(lane)):
            if self._is_overdue(lane, parcel, LINK_WAIT_MAX_MS):
                self._remove_next(lane, False)
            elif parcel.encoded or (parcel.size_bytes > turn_bytes and self._should_fragment(parcel)):
                self._send_fragment(lane, parcel, end - self.sent_bytes)
            else:
                self._remove_next(lane, self._send_whole(parcel))

    def _send_whole(self, parcel: Parcel) -> bool:
        self._count_sent(parcel.member, parcel.size_bytes)
        for message in parcel.messages:  # noqa: SIM110 - a generator is slower
            if not self._peers.send(parcel.member, message):
                return False
        return True

    def _should_fragment(self, parcel: Parcel) -> bool:
        is_fast = self._view.is_near(parcel.member) and not self._window.was_congested
        return not (is_fast and parcel.size_bytes <= _NEAR_WHOLE_BYTES_MAX)

    def _send_fragment(self, lane: Lane, parcel: Parcel, size_bytes: int) -> None:
        if not parcel.encoded:
            parcel.encoded = encode_messages(parcel.messages)
            parcel.serial = self.sent_bytes
        offset = parcel.sent_bytes
        body = parcel.encoded[offset : offset + size_bytes]
        parcel.sent_bytes += len(body)
        is_last = parcel.sent_bytes == len(parcel.encoded)
        self._count_sent(parcel.member, len(body))
        is_sent = self._peers.send(parcel.member, Fragment(lane, parcel.serial, offset, is_last, body))
        if is_last or not is_sent:
            self._remove_next(lane, is_sent)

    def _remove_next(self, lane: Lane, is_sent: bool) -> None:
        parcel = self._queues[lane].popleft()
        self._queued_bytes[lane] -= parcel.size_bytes
        if not self._queues[lane]:
            del self._queues[lane]
        parcel.on_left(is_sent)

    def _count_sent(self, member: int, size_bytes: int) -> None:
        if member not in self._progress_by_member:
            self._progress_by_member[member] = _Progress()
        self._progress_by_member[member].sent += size_bytes
        self.sent_bytes += size_bytes
        self._in_flight_bytes += size_bytes
        self._unprobed_bytes += size_bytes

    # --- acknowledgements ---

    def _probe(self) -> None:
        """Ask each member to acknowledge the bytes that no probe has followed yet."""
        if not self._unprobed_bytes:
            return
        self._unprobed_bytes = 0
        now_ms = self._ports.clock.monotonic_ms()
        for member, progress in self._progress_by_member.items():
            if progress.probed < progress.sent:
                timeout_ms = _PROBE_TIMEOUT_MS + (progress.sent - progress.probed) / LINK_BYTES_PER_MS_MIN
                progress.probed = progress.sent
                done = partial(self._on_probed, member, progress, progress.sent, self.acknowledged_bytes, now_ms)
                ask(self._peers, [member], Probe, timeout_ms, done)
                self._ports.transport.flush(member)

    def _on_probed(
        self, member: int, progress: _Progress, probed: int, acknowledged_before: int, sent_ms: float, answers: Answers
    ) -> None:
        size_bytes = probed - progress.settled
        if size_bytes <= 0 or self._progress_by_member.get(member) is not progress:
            return
        progress.settled = probed
        self._in_flight_bytes -= size_bytes
        now_ms = self._ports.clock.monotonic_ms()
        if answers:
            self.acknowledged_bytes += size_bytes
            self._peers.detector.on_result(member)
            if distance_ms := self._peers.detector.distance_ms(member):
                self._window.note_distance(distance_ms, now_ms)
            meanwhile_bytes = self.acknowledged_bytes - acknowledged_before
            self._window.on_acknowledged(meanwhile_bytes, now_ms - sent_ms, self._peers.dispatch.reply_age_ms, now_ms)
        else:
            self._window.on_unacknowledged()
        self._send_while_room()

    # --- parcels that wait ---

    def _is_overdue(self, lane: Lane, parcel: Parcel, limit_ms: float) -> bool:
        return lane != Lane.HINTS and self._ports.clock.monotonic_ms() - parcel.queued_ms > limit_ms

    def _tick(self) -> None:
        overdue = [parcel for lane in list(self._queues) for parcel in self._take_overdue(lane)]
        self._is_ticking = bool(self._queues)
        if self._is_ticking:
            self._ports.scheduler.call_later(1.0 if len(overdue) >= _GIVEN_UP_PER_STEP_MAX else _TICK_MS, self._tick)
        for parcel in overdue:
            parcel.on_left(False)
        self._notify_askers()
        self._send_while_room()

    def _take_overdue(self, lane: Lane) -> list[Parcel]:
        """Remove some parcels that have waited too long. One that is partly sent stays, or that part would be waste."""
        queue = self._queues[lane]
        at = 1 if queue[0].encoded else 0
        overdue: list[Parcel] = []
        for _ in range(_GIVEN_UP_PER_STEP_MAX):
            if at == len(queue) or not self._is_overdue(lane, queue[at], _START_WITHIN_MS[lane]):
                break
            overdue.append(queue[at])
            self._queued_bytes[lane] -= queue[at].size_bytes
            del queue[at]
        if not queue:
            del self._queues[lane]
        return overdue

    def _notify_askers(self) -> None:
        now_ms = self._ports.clock.monotonic_ms()
        if now_ms - self._notified_ms < QUEUED_NOTICE_INTERVAL_MS:
            return
        self._notified_ms = now_ms
        parcels = [parcel for lane in LANES_WITH_REPLIES for parcel in self._queues.get(lane, ())]
        for member in dict.fromkeys(one.member for one in parcels if isinstance(one.messages[0], PeerReply)):
            self._peers.send(member, RepliesQueued())
