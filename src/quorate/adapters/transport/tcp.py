"""The `Transport` port over TCP and TLS: one listener, one dialer for each member, and one connection for each peer.

`roster` decides which peers are admitted. A node whose address differs from the one in the ring dials all members
eagerly, because they cannot reach it.

Invariants:
- `on_connected` and `on_disconnected` alternate for each member.
- A peer's newest connection replaces its older one, which is assumed to be dead. If both sides dialled at the same
  time, both keep the connection that the member with the higher number opened, unless the other one is already in use.
- If a second process with a member's identity connects, the first one stays as long as it answers a probe.
- A removed member is disconnected, unless it may still have data to hand over.
- A candidate gets the identity of a member with a lost disk only at that member's address.
- Unauthenticated connections and those of candidates are bounded in number. A new one evicts the oldest, so strangers
  cannot keep members out.
- A refusal is logged once for each peer and reason, until that peer connects.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Final, cast

from msgspec.structs import replace

from quorate.adapters.transport.connection import PeerConnection, PeerCounters
from quorate.adapters.transport.dialer import Dialer, DialPacer
from quorate.adapters.transport.listener import OnceLog, TlsListener, bind_error
from quorate.adapters.transport.roster import Roster, SeedAddresses
from quorate.adapters.transport.tls import PeerTls, connect
from quorate.base.errors import CallerError, PeerError, StartupError
from quorate.base.limits import (
    CANDIDATE_CONNECTIONS_MAX,
    DISPLACED_AFTER_MS,
    PEER_CLOSE_TIMEOUT_MS,
    PEER_CONNECTIONS_MAX,
    PEER_PING_INTERVAL_MS,
    PEER_SILENCE_TIMEOUT_MS,
)
from quorate.base.members import Departed, Member
from quorate.base.ports import Cancellable, Clock, PeerHandler, Rng, Scheduler
from quorate.net.address import split_address
from quorate.net.codec import Codec
from quorate.net.handshake import (
    CANDIDATE,
    NONCE_BYTES,
    Credentials,
    Handshake,
    HandshakeRefused,
    Identity,
    RefusalCode,
    Role,
)
from quorate.net.heartbeats import Heartbeats
from quorate.net.messages import PeerMessage

log: Final = logging.getLogger("quorate.peer")

PEERS_START_WITHIN_MS = 60_000
"""Nodes that start together are not ready together, so a peer that does not answer this early causes no warning."""


class TcpTransport:
    """Keeps this node connected to the other members over TCP and TLS.

    `advertised_address` is where others can reach this node, if that may differ from the ring. `meeting_addresses` are
    where to look for members that have moved. Pass the handler here or to `attach`, before `start`.
    """

    def __init__(
        self,
        *,
        identity: Identity,
        credentials: Credentials,
        tls: PeerTls,
        codec: Codec,
        members: Sequence[Member],
        clock: Clock,
        rng: Rng,
        scheduler: Scheduler,
        is_stopping: Callable[[], bool],
        bind_address: str,
        advertised_address: str = "",
        meeting_addresses: Sequence[str] = (),
        handler: PeerHandler | None = None,
    ) -> None:
        self._identity = identity
        self._credentials = credentials
        self._tls = tls
        self._codec = codec
        self._clock = clock
        self._rng = rng
        self._scheduler = scheduler
        self._bind_address = bind_address
        self._advertised_address = advertised_address
        self._seed_addresses = SeedAddresses(
            [address for address in meeting_addresses if address != advertised_address]
        )
        self._handler = handler
        self._roster = Roster(identity.number)
        self._counters_by_member: dict[int, PeerCounters] = {}
        self.connections: dict[int, PeerConnection] = {}
        """The connection that carries messages to each connected member, by member number."""
        self._preface: PeerMessage | None = None
        self._heartbeats = Heartbeats(identity.number, clock, scheduler, self.connections)
        self.dialers: dict[int, Dialer] = {}
        self._dial_pacer = DialPacer()
        self._unauthenticated: dict[PeerConnection, None] = {}
        self._candidate_connections: dict[PeerConnection, None] = {}
        self._open: dict[PeerConnection, None] = {}
        """All connections whose sockets are open."""
        self._refusal_log = OnceLog()
        # Peers often start or stop with this node, so their absence is expected at these times.
        self._started_ms = clock.monotonic_ms()
        self._is_stopping = is_stopping
        self._listener = TlsListener(tls, self._make_incoming_connection)
        self._tick_timer: Cancellable | None = None
        self._all_released: asyncio.Event | None = None
        self._running = False
        self._is_cut_off = False
        self._partitioned_members: Sequence[int] = ()
        self._removal_reported = False
        self._displaced_since_ms = inf
        self.set_members(members)

    def attach(self, handler: PeerHandler) -> None:
        """Set the handler of connections and messages. Call this before `start`."""
        assert not self._running
        self._handler = handler

    def use_credentials(self, credentials: Credentials) -> None:
        """Use `credentials` for new connections. If a key is dropped, disconnect all non-members, so that they
        authenticate again."""
        dropped = set(self._credentials.membership_keys) - set(credentials.membership_keys)
        self._credentials = credentials
        for connection in [one for one in self._open if dropped and one.member not in self._roster.members]:
            connection.end(None)

    def require_level(self, level: int) -> None:
        """Refuse releases that do not support this feature level, and close the connections to them."""
        if level > self._identity.wire_version_min:
            self._identity = replace(self._identity, wire_version_min=level)
            for connection in [one for one in self._open if one.level < level]:
                connection.end(None)

    def admit_lower_levels(self, admits: bool) -> None:
        """Set `Identity.admits_lower_levels` for new connections."""
        self._identity = replace(self._identity, admits_lower_levels=admits)

    def use_tls(self, tls: PeerTls) -> None:
        """Use another certificate for new connections."""
        self._tls = self._listener.tls = tls

    async def start(self) -> None:
        """Start to listen and to dial. Raises `StartupError` if the address cannot be bound."""
        assert self._handler is not None and not self._running
        await self._listen()
        self._running = True
        self._all_released = asyncio.Event()
        self._tick_timer = self._scheduler.call_later(PEER_PING_INTERVAL_MS, self._tick_connections)
        # Begin with the next lower number, so that nodes which start together do not all dial the same member.
        for member in list(self._roster.members.values())[::-1]:
            self._start_dialing(member)

    async def stop(self) -> None:
        """Close all connections, allowing `PEER_CLOSE_TIMEOUT_MS` for queued messages to leave. Idempotent."""
        if not self._running:
            return
        assert self._tick_timer is not None and self._all_released is not None
        self._running = False
        self._tick_timer.cancel()
        self._heartbeats.stop()
        await self._listener.close()
        for dialer in self.dialers.values():
            dialer.stop()
        self.dialers.clear()
        for connection in list(self._open):
            connection.flush()
            connection.end(None, gracefully=True)
        giving_up = self._scheduler.call_later(PEER_CLOSE_TIMEOUT_MS, self._abort_all)
        if self._open:
            await self._all_released.wait()
        giving_up.cancel()

    def cut_off(self, cut: bool) -> None:
        """Simulate the loss of the network for demonstrations, or end that. Dialers keep trying, and reconnect
        afterwards."""
        self._is_cut_off = cut
        if cut:
            for connection in list(self._open):
                connection.end(None)

    def cut_from(self, members: Sequence[int]) -> None:
        """Simulate a network partition that separates this node from exactly these members."""
        self._partitioned_members = members
        for member in members:
            if member in self.connections:
                self.connections[member].end(None)

    def send(self, member: int, message: PeerMessage) -> bool:
        connection = self.connections.get(member)
        return connection is not None and connection.send(message)

    def flush(self, member: int) -> None:
        connection = self.connections.get(member)
        if connection is not None:
            connection.flush()

    def set_preface(self, message: PeerMessage) -> None:
        self._preface = message
        for connection in self.connections.values():
            connection.preface = message

    def connected(self, member: int) -> bool:
        return member in self.connections

    def heard_ms(self, member: int) -> float:
        connection = self.connections.get(member)
        if connection is None:
            return -inf
        return self._heartbeats.heard_ms(connection) if self._heartbeats.is_on else connection.received_ms

    def is_overdue(self, member: int) -> bool:
        connection = self.connections.get(member)
        return connection is not None and self._heartbeats.is_overdue(connection)

    def exchanged(self, member: int) -> tuple[int, int]:
        counters = self._counters_by_member.get(member)
        return (0, 0) if counters is None else (counters.frames_out, counters.frames_in)

    def waiting_bytes(self, member: int) -> int:
        connection = self.connections.get(member)
        return 0 if connection is None else connection.output_bytes()

    def arriving_bytes(self, member: int) -> int:
        connection = self.connections.get(member)
        return 0 if connection is None else connection.arriving_bytes()

    def set_members(
        self, members: Sequence[Member], departed: Sequence[Departed] = (), lingering: Sequence[int] = ()
    ) -> None:
        roster = self._roster
        dropped = roster.change(members, departed, lingering)
        changes = roster.changes
        for number in [number for number in self.dialers if number not in roster.members]:
            self.dialers.pop(number).stop()
        for number in dropped:
            self._forget_peer(number)
            if roster.changes != changes:
                return  # The handler's `on_disconnected` has called this method again, with newer members.
        for number, member in roster.members.items():
            self._counters_by_member.setdefault(number, PeerCounters())
            dialer = self.dialers.get(number)
            if dialer is not None:
                dialer.member = member
                dialer.set_eager(self._is_eager(member))
            elif self._running:
                self._start_dialing(member)

    # The `ConnectionOwner` methods, which connections call.

    def connection_opened(self, connection: PeerConnection) -> bool:
        self._open[connection] = None
        if not self._running or self._is_cut_off:
            return False
        if connection.dialled is None and len(self._unauthenticated) >= PEER_CONNECTIONS_MAX:
            if self._refusal_log.is_first("", "crowd"):
                log.warning(
                    "%d connections are waiting for their handshake; closing the oldest", len(self._unauthenticated)
                )
            oldest = next((other for other in self._unauthenticated if other.dialled is None), None)
            if oldest is None:
                return False
            oldest.end(None)
        self._unauthenticated[connection] = None
        return True

    def connection_authenticated(self, connection: PeerConnection, peer: Member) -> None:
        self._unauthenticated.pop(connection, None)
        if peer.number == CANDIDATE:
            self._admit_candidate(connection)
            return
        older = self.connections.get(peer.number)
        if older is None or older.incarnation == connection.incarnation or not self._roster.admits(peer):
            self._admit_or_refuse(connection, peer)
        elif connection.dialled is not None:
            connection.refuse(RefusalCode.RUNNING, f"another process with the identity of {peer.name} is connected")
        else:
            assert self._handler is not None
            self._handler.ask(peer.number, partial(self._choose_between_duplicates, connection, older, peer))

    def connection_ready(self, connection: PeerConnection) -> None:
        number = connection.member
        peer = self._roster.peer(number)
        assert peer is not None and number not in self.connections
        self._refusal_log.forget(_log_subject(number))
        self.connections[number] = connection
        connection.preface = self._preface
        self._displaced_since_ms = inf
        if connection.dialled is None and number in self.dialers:
            # Cancel this node's own dial: if it succeeded, it would replace this connection and fail its requests.
            self.dialers[number].cancel_attempt()
            for attempt in self._handshakes_with(number):
                attempt.end(None)
        log.info("connected with %s (member %d, %s)", peer.name, number, connection.remote)
        self._notify_handler("on_connected", number)

    def connection_signalled(self, connection: PeerConnection, body: bytes) -> None:
        self._heartbeats.on_signal(connection, body)

    def connection_ended(self, connection: PeerConnection, cause: Exception | None) -> None:
        self._unauthenticated.pop(connection, None)
        self._candidate_connections.pop(connection, None)
        number = connection.member
        was_ready = self.connections.get(number) is connection
        if was_ready:
            del self.connections[number]
        if self._running and not self._is_stopping():
            self._log_connection_end(connection, cause, was_ready)
        if was_ready:
            # Keep `_counters_by_member`: the next handshake compares this node's frame counts with the peer's.
            self._roster.forget_guest(number)
        led_to = connection.dialled.number if connection.dialled is not None else number
        if (was_ready or connection.dialled is not None) and led_to in self.dialers:
            self.dialers[led_to].connection_ended(self._clock.monotonic_ms() - connection.opened_ms, cause)
        if was_ready:
            self._notify_handler("on_disconnected", number)
        if connection.dialled is not None:
            self._report_removal(cause)

    def connection_released(self, connection: PeerConnection) -> None:
        self._open.pop(connection, None)
        if not self._open and not self._running and self._all_released is not None:
            self._all_released.set()

    # Admitting peers.

    def _choose_between_duplicates(
        self, newcomer: PeerConnection, older: PeerConnection, peer: Member, answered: bool
    ) -> None:
        """Choose between two processes that claim to be `peer`. The one that connected first stays if it has answered a
        probe."""
        if newcomer.ended:
            return
        if older.ended or not answered:
            older.end(None)
            self._admit_or_refuse(newcomer, peer)
            return
        where = f"{peer.name} is already running at {older.remote}, connected to {self._identity.name}"
        if newcomer.incarnation > older.incarnation:
            newcomer.refuse(
                RefusalCode.RUNNING,
                f"{where}; this is a copy of its data directory. To add a node, start it with an empty directory and "
                "--join HOST:PORT. To run copies of all nodes as a separate cluster, run `quorate detach` on each",
            )
        else:
            newcomer.refuse(
                RefusalCode.DISPLACED, f"{where}; it was started later, from this data directory or a copy of it"
            )

    def _admit_or_refuse(self, connection: PeerConnection, peer: Member) -> None:
        """Admit the authenticated `peer` if the roster allows it and the handler accepts its greeting."""
        assert self._handler is not None
        number = peer.number
        if not self._roster.admits(peer):
            connection.end(PeerError(f"{peer.name} is no longer a member"))
            return
        if number in self._partitioned_members or self._loses_simultaneous_dial(connection, number):
            connection.end(None)
            return
        refused = self._handler.on_greeting(number, connection.incarnation, connection.greeting)
        if refused:
            connection.refuse(RefusalCode.STORE, refused)
            return
        older = self.connections.get(number)
        if older is not None:
            log.info("%s reconnected from %s; dropping its older connection", peer.name, connection.remote)
            older.end(None)
            if not self._roster.admits(peer):
                # The handler's `on_disconnected` has just removed or replaced the member.
                connection.end(PeerError(f"{peer.name} is no longer a member"))
                return
        self._roster.add_guest(peer)
        connection.admit(
            number, self._counters_by_member.setdefault(number, PeerCounters()), self._roster.is_far(number)
        )

    def _loses_simultaneous_dial(self, newer: PeerConnection, number: int) -> bool:
        """True if both sides dialled at the same time, and `newer` must be closed in favour of the other connection."""
        older, is_higher = self.connections.get(number), self._identity.number > number
        if older is None:
            return is_higher and newer.dialled is None and bool(self._handshakes_with(number))
        if newer.opened_ms - older.opened_ms >= PEER_SILENCE_TIMEOUT_MS:
            return False
        by_us = older.dialled is not None
        return by_us != (newer.dialled is not None) and by_us == is_higher

    def _handshakes_with(self, number: int) -> list[PeerConnection]:
        """The connections that this node has opened to a member, and that are not authenticated yet."""
        return [one for one in self._unauthenticated if one.dialled is not None and one.dialled.number == number]

    # Opening connections.

    async def _listen(self) -> None:
        try:
            await self._listener.start(*split_address(self._bind_address))
        except CallerError as error:
            raise StartupError(f"invalid peer address: {error}") from error
        except OSError as error:
            raise bind_error(self._bind_address, error) from error

    def _make_incoming_connection(self) -> asyncio.Protocol:
        return cast(asyncio.Protocol, self._connection(Role.ACCEPTOR, None))

    def _connection(self, role: Role, dialled: Member | None) -> PeerConnection:
        """Create a connection with its handshake. `dialled` is None for an incoming one."""
        assert self._handler is not None
        handshake = Handshake(
            role,
            replace(self._identity, incarnation=self._handler.incarnation, wall_ms=self._clock.wall_ms()),
            self._credentials,
            self._roster.expected_members,
            self._rng.token_bytes(NONCE_BYTES),
            None if dialled is None else dialled.number,
            self._roster.removed,
            self._handler.greet,
        )
        channel = self._tls.channel if role is Role.ACCEPTOR else b""
        return PeerConnection(
            self, handshake, self._handler, self._codec, self._clock, self._scheduler, dialled, channel
        )

    def _start_dialing(self, member: Member) -> None:
        eager = self._is_eager(member)
        dialer = Dialer(
            member,
            self._connect,
            self._scheduler,
            self._rng,
            self._on_dial_failure,
            eager,
            self._alternative_address,
            self._dial_pacer,
        )
        self.dialers[member.number] = dialer
        dialer.start()

    def _alternative_address(self, member: Member, failures: int) -> str:
        """Return another address at which to try `member` next, or "" for its address in the ring."""
        taken = {connection.remote for connection in self.connections.values() if connection.dialled is not None}
        # Each address in the ring has its own dialer, which notices if another member answers there.
        taken |= {peer.peer_address for peer in self._roster.members.values()}
        return self._seed_addresses.next(member.number, failures, taken)

    def _is_eager(self, member: Member) -> bool:
        """True if this node is responsible for dialling `member`."""
        own = self._roster.own
        moved = own is not None and self._advertised_address not in ("", own.peer_address)
        return moved or member.number < self._identity.number

    def _admit_candidate(self, connection: PeerConnection) -> None:
        if len(self._candidate_connections) >= CANDIDATE_CONNECTIONS_MAX:
            next(iter(self._candidate_connections)).end(None)
        self._candidate_connections[connection] = None
        connection.admit(CANDIDATE, connection.counters)

    async def _connect(self, member: Member, host: str, port: int) -> None:
        if member.number in self.connections:
            return
        if self._is_cut_off or member.number in self._partitioned_members:
            raise ConnectionError("this node is cut off")
        connection = self._connection(Role.DIALER, member)
        try:
            await connect(self._tls, lambda: cast(asyncio.Protocol, connection), host, port)
        except asyncio.CancelledError:
            # If TLS was ready before this task resumed, uvloop closes the socket without telling the connection.
            if connection in self._open:
                connection.connection_lost(None)
            raise

    def _on_dial_failure(self, member: Member, address: str, cause: Exception) -> None:
        is_early = self._clock.monotonic_ms() - self._started_ms < PEERS_START_WITHIN_MS
        if address != member.peer_address:
            if self._refusal_log.is_first(_log_subject(member.number), "elsewhere"):
                log.info("looking for members at %s, which is not in the ring: %s", address, cause)
        elif is_early and isinstance(cause, ConnectionRefusedError | TimeoutError):
            if self._refusal_log.is_first(_log_subject(member.number), "waiting"):
                log.info("waiting for %s at %s", member.name, member.peer_address)
        elif self._refusal_log.is_first(_log_subject(member.number), "unreachable"):
            log.warning("%s at %s is unreachable: %s; retrying", member.name, member.peer_address, cause)

    # Closing connections.

    def _forget_peer(self, number: int) -> None:
        """Stop dialling and disconnect the peer `number`, which the roster no longer admits."""
        dialer = self.dialers.pop(number, None)
        if dialer is not None:
            dialer.stop()
        self._counters_by_member.pop(number, None)
        self._refusal_log.forget(_log_subject(number))
        connection = self.connections.get(number)
        if connection is not None:
            connection.end(None)

    def _abort_all(self) -> None:
        for connection in list(self._open):
            connection.abort()

    def _tick_connections(self) -> None:
        self._tick_timer = self._scheduler.call_later(PEER_PING_INTERVAL_MS, self._tick_connections)
        heartbeats = self._heartbeats
        heartbeats.configure(len(self._roster.members))
        for connection in [*(() if heartbeats.is_on else self.connections.values()), *self._candidate_connections]:
            if not connection.ended:
                connection.tick()

    def _report_removal(self, cause: Exception | None) -> None:
        """Notify the handler, once, if an authenticated member reports that this node was removed, or that another
        process has taken over its identity."""
        if not isinstance(cause, HandshakeRefused) or not cause.proven or self._removal_reported:
            return
        if cause.code == RefusalCode.DISPLACED and not self._is_displaced():
            return
        self._removal_reported = True
        self._notify_handler("on_removed" if cause.code == RefusalCode.REMOVED else "on_displaced", cause.reason)

    def _is_displaced(self) -> bool:
        """True if peers have preferred another process with this node's identity for a while, and none has accepted
        this one.

        One refusal is not enough: the refusing peer may be connected to a copy of this node that the others reject.
        """
        now_ms = self._clock.monotonic_ms()
        self._displaced_since_ms = min(self._displaced_since_ms, now_ms)
        return not self.connections and now_ms - self._displaced_since_ms >= DISPLACED_AFTER_MS

    def _notify_handler(self, event: str, about: int | str) -> None:
        """Call the handler's method `event`. An exception is a bug and is logged; it must not affect the connection."""
        try:
            getattr(self._handler, event)(about)
        except Exception:
            log.exception("%s(%r) failed; this is a bug", event, about)

    # Logging.

    def _log_connection_end(self, connection: PeerConnection, cause: Exception | None, was_ready: bool) -> None:
        """Log once why a connection ended.

        Refusals are deduplicated by code, not by text, so that a stranger cannot flood the log by varying its claims.
        """
        if connection.candidate and not isinstance(cause, PeerError):
            return  # Candidates close the connection after each request.
        refusal = cause if isinstance(cause, HandshakeRefused) else None
        number = connection.member or (connection.dialled.number if connection.dialled is not None else 0)
        if not number and refusal is not None and refusal.number is not None:
            number = refusal.number
        member = self._roster.peer(number)
        peer = f"{member.name} (member {number}, {connection.remote})" if member is not None else connection.remote
        if was_ready:
            log.warning("lost the connection with %s: %s", peer, cause or "closed")
            return
        if cause is None and (connection.dialled is None or number in self.connections):
            return
        reason = str(cause or "closed before the handshake was done")
        if refusal is not None and refusal.code == RefusalCode.WRONG_IDENTITY and self._seed_addresses.addresses:
            if connection.dialled is not None and refusal.answer is not None and refusal.number in self.dialers:
                self._seed_addresses.saw(refusal.number, connection.remote)
            return
        refused_by_peer = refusal is not None and refusal.answer is None
        kind = refusal.code if refusal is not None and not refused_by_peer else type(cause).__name__
        subject = _log_subject(number) if member is not None else connection.remote.rpartition(":")[0]
        if self._refusal_log.is_first(subject, kind):
            log.warning("%s %s: %s", "refused by" if refused_by_peer else "no handshake with", peer, reason)


def _log_subject(number: int) -> str:
    return f"member {number}"
