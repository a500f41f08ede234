"""Decides whether the client of a Redis, HTTP or DynamoDB connection has left.

A client that closes with requests unanswered is one of two kinds:

- It *sent and closed*, like `nc`. It will not retry, so its writes run, however late.
- It waited, and then *gave up*. It may have written a newer value elsewhere, so its writes must not begin.

The verdict is made once, when the close is first seen, from how long the client had waited. The node's own delay is no
evidence, because both kinds close during a stall. Linux reports when the last data and the close arrived. A reset has
no such time, and TLS's closing alert overwrites that of the request. A delayed node then assumes that the client gave
up, because a late write can destroy an acknowledged one.

Asking the kernel costs a system call, which a prompt request on a used connection never makes.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from quorate.api.sockets import has_closing_alert, has_peer_closed, has_peer_reset, is_encrypted, traffic_ages
from quorate.base.admission.presence import Presence
from quorate.base.ports import Clock, Scheduler

WAIT_MS: Final = 40.0
"""A client that closes after this long has waited. The kernel may measure a timeout of 50 ms as 10 ms less."""
SLOW_REPLY_MS: Final = 500.0
"""A client that has half-closed its connection may still read, but is not trusted to wait this long."""
_DELAYED_ACK_MS: Final = 40.0
_LOOK_INTERVAL_MS: Final = 2.0
_TICK_MS: Final = 15.0
_NEVER: Final = -1e18


class LoopLag:
    """Bounds how long input has lain in any socket. The event loop polls the sockets between two ticks of a timer,
    which runs only while connections ask."""

    def __init__(self, clock: Clock, scheduler: Scheduler, has_just_stalled: Callable[[], bool]) -> None:
        self.clock: Final = clock
        self.has_just_stalled: Final = has_just_stalled
        self._scheduler = scheduler
        self._ticks_left = 0
        self._ticked_ms = _NEVER
        self._polled_ms = _NEVER

    def polled_ms(self) -> float:
        """Return a time before which all input has been read."""
        if not self._ticks_left:
            self._scheduler.call_later(_TICK_MS, self._tick)
        self._ticks_left = 2
        return self._polled_ms

    def _tick(self) -> None:
        self._polled_ms = self._ticked_ms
        self._ticked_ms = self.clock.monotonic_ms()
        self._ticks_left -= 1
        if self._ticks_left:
            self._scheduler.call_later(_TICK_MS, self._tick)


class ClientPresence(Presence):
    """The client of one connection. All times are monotonic."""

    def __init__(self, lag: LoopLag) -> None:
        super().__init__()
        self._lag = lag
        self._clock = lag.clock
        self._transport: asyncio.Transport | None = None
        self._is_encrypted = False
        self._active_ms = _NEVER  # When the node last read input or sent a reply.
        self._has_replied = False
        self.has_replied_since_input = False
        self._has_closed = False
        self.has_given_up = False
        """The verdict so far. After a wait, ask `gave_up` instead."""
        self.waited_ms = 0.0
        """How long the client had waited when it closed."""
        self._may_miss_replies = False
        self._seen_open_ms = _NEVER
        self.closed_ms = _NEVER
        """When the node first saw the client's close."""

    # Events of the connection.

    def on_connected(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._is_encrypted = is_encrypted(transport)

    def on_input(self, now_ms: float) -> None:
        """Call this before any request in the input starts."""
        earliest_ms = self._active_ms
        self._active_ms = now_ms
        self.has_replied_since_input = False
        if now_ms - earliest_ms < WAIT_MS:
            return
        # The first input may also have waited to be accepted, or in the process that has the host's shared ports.
        if earliest_ms != _NEVER:
            earliest_ms = max(earliest_ms, self._lag.polled_ms())
        if now_ms - earliest_ms >= WAIT_MS:
            self._judge_late_input(now_ms - earliest_ms)

    def on_reply(self, now_ms: float, is_last: bool) -> None:
        """Call this before a reply is sent, because the client's acknowledgement overwrites the time of its close."""
        if not is_last:
            self.gave_up_by(now_ms)
        self._active_ms = now_ms
        self._has_replied = True
        self.has_replied_since_input = True

    def on_end_of_input(self, is_unanswered: bool) -> None:
        if not self._has_closed:
            self._record_close(self._measure_wait(False) if is_unanswered else 0.0)

    def on_lost(self, is_unanswered: bool) -> None:
        """The socket is gone. The requests of a client that sent and closed can still run."""
        if not self._has_closed:
            self._record_close(self._measure_wait(True) if is_unanswered else 0.0)
        self.may_read = False
        self._transport = None

    def dismiss(self, is_unanswered: bool) -> None:
        """The node ends the connection. A client that was waiting will retry."""
        self.on_lost(False)
        self.has_given_up = self.has_given_up or is_unanswered
        self.is_served = False

    # Questions.

    def gave_up(self) -> bool:
        return self.gave_up_by(self._clock.monotonic_ms())

    def gave_up_by(self, now_ms: float) -> bool:
        """Like `gave_up`, for a caller that has read the clock."""
        if now_ms - self._active_ms >= WAIT_MS and now_ms - self._seen_open_ms >= _LOOK_INTERVAL_MS:
            self.has_closed()
        return self.has_given_up

    def has_closed(self) -> bool:
        """True if the client has closed at least its side of the connection. Costs a system call."""
        transport = self._transport
        if transport is not None and not self._has_closed:
            now_ms = self._clock.monotonic_ms()
            if has_peer_closed(transport):
                self._record_close(self._measure_wait(has_peer_reset(transport)))
            else:
                self._seen_open_ms = now_ms
        return self._has_closed

    def has_sent_and_closed(self) -> bool:
        return self._has_closed and not self.has_given_up

    def is_unreachable(self) -> bool:
        """True if no reply can reach the client. A closed socket shows that by answering a reply with a reset."""
        if self.may_read and self._transport is not None and self.has_closed():
            self.may_read = not has_peer_reset(self._transport)
        return not self.may_read

    def may_miss_reply(self, duration_ms: float, has_stalled: bool) -> bool:
        """True if nothing may be popped for the client, because the element could be lost. That includes a client that
        sent and closed, once a command has been slow or the node has stalled."""
        if (duration_ms >= SLOW_REPLY_MS or has_stalled) and self.has_closed():
            self._may_miss_replies = True
        return self._may_miss_replies or not self.may_read or self.gave_up()

    # The verdict.

    def _judge_late_input(self, age_ms_max: float) -> None:
        """Look for a close behind input that may have lain in the socket for up to `age_ms_max`."""
        transport = self._transport
        if transport is None or self._has_closed:
            return
        if not has_peer_closed(transport):
            return
        ages = traffic_ages(transport)
        has_stalled = self._lag.has_just_stalled()
        if ages is None:
            self._record_close(age_ms_max if has_stalled else 0.0)
        elif has_closing_alert(transport):
            is_delayed = has_stalled or ages.data_ms >= WAIT_MS
            self._record_close(age_ms_max - ages.data_ms if is_delayed else 0.0)
        else:
            self._record_close(self._measure_wait(has_peer_reset(transport)))

    def _record_close(self, waited_ms: float) -> None:
        self._has_closed = True
        self.waited_ms = waited_ms
        self.has_given_up = waited_ms >= WAIT_MS
        self.closed_ms = self._clock.monotonic_ms()

    def _measure_wait(self, is_reset: bool) -> float:
        """Return how long nothing had passed in either direction when the client closed."""
        transport = self._transport
        idle_ms = self._clock.monotonic_ms() - self._active_ms
        ages = None if transport is None else traffic_ages(transport)
        if transport is None or ages is None:
            return idle_ms
        if transport.get_write_buffer_size():
            return 0.0  # The node is waiting for the client to read.
        # The kernel's clock is coarse, so the node's own order of events breaks a tie.
        is_tie = ages.sent_ms == ages.data_ms
        is_partly_answered = (
            self.has_replied_since_input if is_tie else self._has_replied and ages.sent_ms < ages.data_ms
        )
        if is_reset:
            if self._seen_open_ms - self._active_ms >= WAIT_MS:
                return idle_ms
            # Closing with unread replies or TLS session tickets causes a reset, and a waiting client reads those.
            if not (is_partly_answered or (self._is_encrypted and not self._has_replied)):
                return ages.data_ms
        if has_closing_alert(transport):
            return idle_ms - ages.data_ms  # The alert was the last data. Later packets only acknowledge replies.
        began_ms_ago = max(ages.data_ms, idle_ms) if self._is_encrypted else ages.data_ms
        if is_partly_answered and ages.sent_ms >= ages.packet_ms:
            # The last packet may only acknowledge the reply.
            began_ms_ago = ages.sent_ms - ages.round_trip_ms - _DELAYED_ACK_MS
        return began_ms_ago - ages.packet_ms
