"""Finds dead connections in a large ring, where pings between all pairs would keep idle nodes busy.

An idle connection carries almost nothing. A node sends a peer a `QUERY`, which is answered immediately, when:

- the peer has not reacted to data, or a busy connection has fallen silent;
- the peer is *watched*, and has sent nothing for `WATCHED_MS`. A node always watches the peer with the next number, so
  every node has a watcher, and so has the other side of any partition. It also watches a peer whose silence a request
  has asked about (`heard_ms`);
- the connection has been idle for `IDLE_MS`.

If an answer is late, the node sends all peers an `ALARM`, and they all watch all their peers for a while. So a ring
with a fault pings as a small one always does. An alarm accuses no peer: each node closes only the connections on which
its own query stays unanswered.

For example, an idle host with n17 to n32 freezes. Within 0.4 s, n16 misses an answer from n17, and raises the alarm.
About 1.3 s later, every node has closed its 16 connections to that host.

Time counts only while this node runs, so it does not mistake its own stall for a dead peer.
"""

from collections.abc import Mapping
from math import inf
from typing import Final, Protocol

from quorate.base.errors import PeerError
from quorate.base.limits import PEER_PING_INTERVAL_MS, PEER_SILENCE_TIMEOUT_MS
from quorate.base.ports import Cancellable, Clock, Scheduler

QUERY: Final = b"\x01"
ANSWER: Final = b"\x02"
ALARM: Final = b"\x03"
ACK: Final = b"\x04"
SIGNALS: Final = (QUERY, ANSWER, ALARM, ACK)
"""The bodies of the heartbeats' frames. A ping counts as data, so it is acknowledged: its sender may
have an older ring, and expect pings too."""

PINGED_PEERS_MAX: Final = 3
"""A node with no more peers simply pings them all (`PeerConnection.tick`), which costs about as much."""
TICK_MS: Final = 50
WATCHED_MS: Final = PEER_PING_INTERVAL_MS - TICK_MS
IDLE_MS: Final = 20_000
_LATE_MS: Final = 1.5 * TICK_MS
"""A reaction is late after this time plus the connection's round trip."""
OVERDUE_MS: Final = PEER_PING_INTERVAL_MS + _LATE_MS
_WATCH_MS: Final = 2_000
_BUSY_FRAMES: Final = 8


class Link(Protocol):
    """The part of `PeerConnection` that heartbeats use."""

    member: int
    received_ms: float
    pulse: Pulse

    def frame_counts(self) -> tuple[int, int]:
        """Return the numbers of frames sent and received, including signals."""

    def signal(self, body: bytes) -> None: ...

    def end(self, cause: Exception | None) -> None: ...


class Pulse:
    """The state of one connection's heartbeats."""

    def __init__(self) -> None:
        self.frames_out = 0
        self.frames_in = 0
        self.received_ms = -inf
        """These three are the link's figures at the last tick."""
        self.signal_ms = -inf
        """When a signal last arrived."""
        self.silent_ms = 0.0
        """For how long the peer has sent nothing."""
        self.unsent_ms = 0.0
        """For how long this node has sent nothing."""
        self.unacknowledged_ms = -inf
        """For how long the peer has not reacted to data. Minus infinity if it has."""
        self.burst_frames = 0
        """The frames that have arrived since the last pause."""
        self.queried_ms = -inf
        """When the latest query was sent."""
        self.waited_ms = -inf
        """For how long the peer has not reacted to that query. Minus infinity if it has."""
        self.open_queries = 0
        self.round_trip_ms: float | None = None
        self.watched_until_ms = -inf


class Heartbeats:
    """Checks the connections in `links`, which the transport keeps current."""

    def __init__(self, own_number: int, clock: Clock, scheduler: Scheduler, links: Mapping[int, Link]) -> None:
        self._own_number = own_number
        self._clock = clock
        self._scheduler = scheduler
        self._timer: Cancellable | None = None
        self._links = links
        self._ticked_ms = clock.monotonic_ms()
        self._alarm_ends_ms = -inf

    @property
    def is_on(self) -> bool:
        """False if the transport must ping all its peers itself."""
        return self._timer is not None

    def configure(self, peers: int) -> None:
        """Start or stop, given the number of peers."""
        if peers <= PINGED_PEERS_MAX:
            self.stop()
        elif self._timer is None:
            for link in self._links.values():
                link.pulse = Pulse()
            self._tick()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def heard_ms(self, link: Link) -> float:
        """Implement `Transport.heard_ms`. A peer is not blamed for the silence of a connection that was idle."""
        now_ms = self._clock.monotonic_ms()
        pulse = link.pulse
        pulse.watched_until_ms = now_ms + _WATCH_MS
        self._query_if_idle(link, now_ms)
        return max(link.received_ms, pulse.queried_ms - WATCHED_MS)

    def is_overdue(self, link: Link) -> bool:
        """Implement `Transport.is_overdue`."""
        if not self.is_on:
            return self._clock.monotonic_ms() - link.received_ms > OVERDUE_MS
        pulse = link.pulse
        has_reacted = link.received_ms != pulse.received_ms
        return not has_reacted and pulse.waited_ms > _LATE_MS + (pulse.round_trip_ms or 0)

    def on_signal(self, link: Link, body: bytes) -> None:
        pulse = link.pulse
        now_ms = link.received_ms
        pulse.signal_ms = now_ms
        if body == QUERY:
            _send(link, ANSWER)
        elif body == ALARM:
            self._alarm_ends_ms = now_ms + _WATCH_MS
            for other in self._links.values() if self.is_on else ():
                self._query_if_idle(other, now_ms)
        elif body == ANSWER and pulse.open_queries:
            pulse.open_queries -= 1
            if not pulse.open_queries:
                # Follow a longer route only gradually, because one slow answer usually comes from a stall.
                longest_ms = PEER_PING_INTERVAL_MS if pulse.round_trip_ms is None else pulse.round_trip_ms + 10
                pulse.round_trip_ms = min(now_ms - pulse.queried_ms, longest_ms)

    def _tick(self) -> None:
        """Send the signals that are due, and close dead connections."""
        self._timer = self._scheduler.call_later(TICK_MS, self._tick)
        now_ms = self._clock.monotonic_ms()
        ran_ms = min(now_ms - self._ticked_ms, PEER_PING_INTERVAL_MS)
        self._ticked_ms = now_ms
        successor = min([one for one in self._links if one > self._own_number] or self._links, default=0)
        for link in list(self._links.values()):
            pulse = link.pulse
            _note_traffic(link, ran_ms)
            late_ms = _LATE_MS + (pulse.round_trip_ms or 0)
            if pulse.waited_ms > PEER_SILENCE_TIMEOUT_MS - WATCHED_MS and pulse.silent_ms >= PEER_SILENCE_TIMEOUT_MS:
                link.end(PeerError(f"the peer sent nothing for {PEER_SILENCE_TIMEOUT_MS} ms, not even a ping"))
            elif pulse.waited_ms > late_ms:
                self._raise_alarm(now_ms)
            elif pulse.waited_ms < 0:
                is_watched = link.member == successor or now_ms < max(self._alarm_ends_ms, pulse.watched_until_ms)
                is_due = now_ms - link.received_ms > (WATCHED_MS if is_watched else IDLE_MS)
                has_paused = pulse.burst_frames >= _BUSY_FRAMES and pulse.silent_ms > late_ms
                if is_due or has_paused or pulse.unacknowledged_ms > late_ms:
                    self._query(link, now_ms)
            if pulse.silent_ms > late_ms:
                pulse.burst_frames = 0

    def _query_if_idle(self, link: Link, now_ms: float) -> None:
        if now_ms - link.received_ms > WATCHED_MS and link.pulse.queried_ms <= link.received_ms:
            self._query(link, now_ms)

    def _query(self, link: Link, now_ms: float) -> None:
        pulse = link.pulse
        pulse.queried_ms = now_ms
        pulse.waited_ms = 0.0
        pulse.open_queries += 1
        _send(link, QUERY)

    def _raise_alarm(self, now_ms: float) -> None:
        if now_ms >= self._alarm_ends_ms:
            self._alarm_ends_ms = now_ms + _WATCH_MS
            for link in self._links.values():
                _send(link, ALARM)


def _note_traffic(link: Link, ran_ms: float) -> None:
    """Account for the time and the frames since the last tick."""
    pulse = link.pulse
    frames_out, frames_in = link.frame_counts()
    has_sent = frames_out != pulse.frames_out
    pulse.frames_out = frames_out
    pulse.unsent_ms = 0.0 if has_sent else pulse.unsent_ms + ran_ms
    if link.received_ms == pulse.received_ms:
        pulse.silent_ms += ran_ms
        pulse.waited_ms += ran_ms
        pulse.unacknowledged_ms = max(pulse.unacknowledged_ms + ran_ms, 0.0 if has_sent else -inf)
        return
    pulse.burst_frames += frames_in - pulse.frames_in
    pulse.frames_in = frames_in
    pulse.received_ms = link.received_ms
    pulse.silent_ms = 0.0
    pulse.waited_ms = -inf
    pulse.unacknowledged_ms = -inf
    # Acknowledge data that got no reply. On a slow link, the peer's query would wait behind that data.
    if pulse.unsent_ms >= WATCHED_MS and link.received_ms != pulse.signal_ms:
        _send(link, ACK)


def _send(link: Link, body: bytes) -> None:
    link.pulse.frames_out += 1  # A signal is not data, so it needs no reaction.
    link.pulse.unsent_ms = 0.0
    link.signal(body)
