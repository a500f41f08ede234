"""Keeps dialling one peer while there is no connection, with bounded attempts and a jittered, growing delay.

Each pair of members shares one connection. Only the member with the higher number dials *eagerly*, so that the two
rarely dial each other at the same time. The other dials only every few seconds. Those slow attempts are needed if a
firewall allows only one direction, if the peer has an outdated address, or if this node was removed and has yet to find
out.

The delay doubles with each failure, up to `RECONNECT_DELAY_MAX_MS`. A connection that lasts longer than that resets it.
The jitter keeps a restarted cluster's nodes from dialling in step. `DialPacer` keeps one node from dialling all its
peers at the same time.
"""

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from math import inf

from quorate.base.errors import CallerError
from quorate.base.limits import (
    HANDSHAKE_TIMEOUT_MS,
    PEER_DIAL_BACK_INTERVAL_MS,
    RECONNECT_DELAY_MAX_MS,
    RECONNECT_DELAY_MIN_MS,
)
from quorate.base.members import Member
from quorate.base.ports import Cancellable, Rng, Scheduler
from quorate.net.address import split_address
from quorate.net.handshake import HandshakeRefused, RefusalCode

_BACKOFF_DOUBLINGS_MAX = (RECONNECT_DELAY_MAX_MS // RECONNECT_DELAY_MIN_MS).bit_length()
_PACING_TICKS = 16
_PACING_TICK_S = 0.001
_CANDIDATE_BACKOFF_FACTOR = 20
_REJECTIONS = (RefusalCode.WRONG_SECRET, RefusalCode.WIRE_VERSION, RefusalCode.STORE)
"""The refusals that come from the dialled member itself, and not from another node at its address."""
_REJECTION_KEPT_S = 4 * PEER_DIAL_BACK_INTERVAL_MS / 1000


def reconnect_delay_ms(failures: int, random: float) -> float:
    """Return the delay after this many consecutive `failures`. `random` is in [0, 1)."""
    ceiling_ms = min(RECONNECT_DELAY_MAX_MS, RECONNECT_DELAY_MIN_MS << min(failures, _BACKOFF_DOUBLINGS_MAX))
    return max(RECONNECT_DELAY_MIN_MS, ceiling_ms * (0.5 + random / 2))


class DialPacer:
    """Starts a node's connection attempts one after another.

    On a starved core, 23 concurrent TLS handshakes all miss their time limit. They also delay the pings on established
    connections, which then need new handshakes. So an attempt waits until the previous one has ended, but for at most
    `_PACING_TICKS` timer ticks: a silent peer delays the others by milliseconds. On a starved core the ticks come late,
    so the wait grows with the time that a handshake needs.
    """

    def __init__(self) -> None:
        self._queue = asyncio.Lock()
        self._latest: asyncio.Task[None] | None = None

    async def wait_to_start(self, attempt: asyncio.Task[None]) -> None:
        async with self._queue:
            for _ in range(_PACING_TICKS):
                if self._latest is None or self._latest.done():
                    break
                await asyncio.sleep(_PACING_TICK_S)
            self._latest = attempt


@dataclass
class Dialer:
    """Dials one member. Calls `on_failure(member, address, cause)` for each attempt that does not connect."""

    member: Member
    """The member to dial. It may be replaced when its address changes."""
    connect: Callable[[Member, str, int], Awaitable[None]]
    """Connects to a host and port, unless the member is already connected. It either raises `OSError`, or opens a
    connection whose end is later reported to `connection_ended`."""
    scheduler: Scheduler
    rng: Rng
    on_failure: Callable[[Member, str, Exception], None]
    eager: bool
    """True to redial promptly, and False to redial only occasionally because the peer is expected to dial."""
    elsewhere: Callable[[Member, int], str]
    """Given the member and the number of failed attempts, returns another address to try. "" selects the member's
    address in the ring."""
    pacer: DialPacer = field(default_factory=DialPacer)
    """Shared by all dialers of a node."""
    was_refused: bool = False
    """True if the last attempt at the member's own address found its port closed, so only its host runs."""
    _failures: int = 0
    _rejected_s: float = -inf
    _task: asyncio.Task[None] | None = None
    _timer: Cancellable | None = None
    _stopped: bool = False

    def start(self) -> None:
        """Start dialling: immediately if eager, or else after a delay."""
        if self.eager:
            self._start_attempt()
        else:
            self._schedule_attempt()

    def set_eager(self, eager: bool) -> None:
        """Set whether to redial promptly, or only occasionally because the peer is expected to dial."""
        if eager and not self.eager:
            self.hurry()
        self.eager = eager

    def hurry(self) -> None:
        """Begin the next attempt now, if one is scheduled."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = self.scheduler.call_later(0, self._start_attempt)

    @property
    def has_failed(self) -> bool:
        return self._failures > 0

    def was_rejected_lately(self) -> bool:
        """True if the member answers, but one side does not accept the other's secret, certificate or version."""
        return asyncio.get_running_loop().time() - self._rejected_s < _REJECTION_KEPT_S

    def stop(self) -> None:
        """Stop dialling, and cancel the current attempt."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        self.cancel_attempt()

    def cancel_attempt(self) -> None:
        task, self._task = self._task, None
        if task is not None:
            task.cancel()

    def connection_ended(self, lasted_ms: float, cause: Exception | None = None) -> None:
        """Schedule a new attempt after the connection has ended, whichever side had opened it."""
        self.was_refused = False
        self._failures = 0 if lasted_ms > RECONNECT_DELAY_MAX_MS else self._failures + 1
        if isinstance(cause, HandshakeRefused) and cause.code in _REJECTIONS:
            self._rejected_s = asyncio.get_running_loop().time()
        if isinstance(cause, HandshakeRefused) and cause.code == RefusalCode.NO_MEMBER:
            # A candidate that refuses slowly is starved. More handshakes would keep it from ever becoming a member.
            self._schedule_attempt(min(PEER_DIAL_BACK_INTERVAL_MS, _CANDIDATE_BACKOFF_FACTOR * lasted_ms))
        else:
            self._schedule_attempt()

    def _schedule_attempt(self, delay_min_ms: float = 0) -> None:
        if self._stopped or self._timer is not None:
            return
        random = self.rng.random()
        delay_ms = (
            reconnect_delay_ms(self._failures, random)
            if self.eager
            else PEER_DIAL_BACK_INTERVAL_MS * (0.5 + random / 2)
        )
        self._timer = self.scheduler.call_later(max(delay_min_ms, delay_ms), self._start_attempt)

    def _start_attempt(self) -> None:
        self._timer = None
        if self._task is not None and not self._task.done():
            return  # The attempt in progress will report its own outcome.
        elsewhere = self.elsewhere(self.member, self._failures)
        self._task = asyncio.get_running_loop().create_task(self._dial(self.member, elsewhere))

    async def _dial(self, member: Member, elsewhere: str) -> None:
        task = asyncio.current_task()
        assert task is not None
        await self.pacer.wait_to_start(task)
        timed_out = False

        def give_up() -> None:
            nonlocal timed_out
            timed_out = True
            task.cancel()

        deadline = self.scheduler.call_later(HANDSHAKE_TIMEOUT_MS, give_up)
        address = elsewhere or member.peer_address
        try:
            host, port = split_address(address)
            await self.connect(member, host, port)
        except (OSError, CallerError) as error:
            self._on_attempt_failed(member, address, error)
        except asyncio.CancelledError:
            if not timed_out:
                raise
            self._on_attempt_failed(member, address, TimeoutError(f"no connection within {HANDSHAKE_TIMEOUT_MS} ms"))
        finally:
            deadline.cancel()

    def _on_attempt_failed(self, member: Member, address: str, error: Exception) -> None:
        self._failures += 1
        if address == member.peer_address:
            self.was_refused = isinstance(error, ConnectionRefusedError)
        if isinstance(error, ssl.SSLCertVerificationError):
            self._rejected_s = asyncio.get_running_loop().time()
        if not self._stopped:
            self.on_failure(member, address, error)
        self._schedule_attempt()
