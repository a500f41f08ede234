"""The acceptor: a replica's side of CASPaxos (`registers`). Its promises and accepted records are in `register_store`.

A replica that may have forgotten its votes does not vote (`votes`), but still stores the records that it receives.
"""

from __future__ import annotations

from typing import Final

from quorate.base.errors import DamagedRecord, Overloaded, PeerError, StorageError
from quorate.base.limits import IN_FLIGHT_REQUESTS_MAX
from quorate.compat.per_key.messages import RegisterAccept, RegisterAsk, RegisterReply
from quorate.dynamo.versions.actor import member_of
from quorate.net.messages import Status
from quorate.node.consensus.register_store import Held, marker_after
from quorate.node.consensus.register_types import NO_BALLOT, Ballot
from quorate.node.consensus.registers import ROUND_MAX, pending_of, register_of_peer
from quorate.node.context import NodeContext
from quorate.node.pages.layout import may_be_paged

_OK: Final = int(Status.OK)
_FENCED: Final = int(Status.FENCED)
_STALE_RING: Final = int(Status.STALE_RING)
_DAMAGED: Final = int(Status.DAMAGED)


class Acceptor:
    def __init__(self, node: NodeContext) -> None:
        self._read_only_mode = node.read_only_mode
        self._view = node.view
        self._rings = node.rings
        self._commits = node.storage.commits
        self._registers = node.storage.registers
        self._pages = node.storage.pages
        self._send = node.ports.transport.send
        self._count = node.ports.count
        dispatch = node.peers.dispatch
        dispatch.register({RegisterAsk: self.on_ask, RegisterAccept: self.on_accept, RegisterReply: dispatch.on_reply})

    def on_ask(self, member: int, message: RegisterAsk, age_ms: float) -> None:
        key, ballot = message.key, message.ballot
        if ballot != NO_BALLOT:
            _check_ballot(member, ballot, message.ring_version)
        held = self._held_for(member, message, age_ms)
        if held is None:
            return
        if self._registers.abstains(key):
            self._send(member, RegisterReply(message.id, Status.NOT_READY))
            return
        promised = self._registers.promised(key, held)
        if ballot != NO_BALLOT and ballot < promised:
            self._send(member, RegisterReply(message.id, Status.OUTBID, promised))
            return
        body = b"" if held.digest == message.digest else held.body
        reply = RegisterReply(message.id, _OK, promised, held.digest, body, self._registers.votes(key, held))
        if ballot == NO_BALLOT:
            if not self._registers.syncs_step(message.synced):
                self._registers.when_synced(key, self._on_durable, (member, reply))
            elif not self._refuses_sync(member, message.id):
                self._commits.wait(True, self._on_durable, (member, reply))
            return
        synced = self._view.bucket_of(key).synced
        try:
            self._registers.promise(key, ballot, synced, self._on_durable, (member, reply))
        except Overloaded:
            self._send(member, RegisterReply(message.id, Status.OVERLOADED))

    def on_accept(self, member: int, message: RegisterAccept, age_ms: float) -> None:
        key, body = message.key, message.body
        register = register_of_peer(body)
        ballot = register.ballot
        _check_ballot(member, ballot, message.ring_version)
        held = self._held_for(member, message, age_ms)
        if held is None:
            return
        if register.elements and may_be_paged(body) and self._pages.defers(member, message, age_ms, key, body):
            return
        synced = (
            self._view.bucket_of(key).synced
            or self._registers.syncs_step(message.synced)
            or self._registers.syncs_commit(key, held, register.pending)
        )
        if synced and self._refuses_sync(member, message.id):
            return
        if self._registers.frozen and register.pending != pending_of(held.register):
            self._send(member, RegisterReply(message.id, Status.OVERLOADED))
            return
        if self._registers.abstains(key):
            self._registers.learn(
                key, body, synced, self._on_durable, (member, RegisterReply(message.id, Status.NOT_READY))
            )
            return
        promised = self._registers.promised(key, held)
        if ballot < promised:
            self._send(member, RegisterReply(message.id, Status.OUTBID, promised))
            return
        reply = (member, RegisterReply(message.id, _OK))
        if held.body == body:
            self._commits.wait(synced, self._on_durable, reply)
        else:
            marker = marker_after(held, register.clock)
            self._registers.note_operations(key, held, register)
            self._registers.remember(key, body, register)
            self._registers.write(key, body, register.ballot, held, marker, synced, self._on_durable, reply)

    def _refuses_sync(self, member: int, number: int) -> bool:
        """Refuse the request and return True if too many others are waiting for a disk sync."""
        if self._commits.unsynced_waiters() < IN_FLIGHT_REQUESTS_MAX:
            return False
        self._send(member, RegisterReply(number, Status.OVERLOADED))
        return True

    def _held_for(self, member: int, message: RegisterAsk | RegisterAccept, age_ms: float) -> Held | None:
        """Return the local copy of the key, or None if the request was dropped, postponed or refused."""
        if message.remaining_ms <= age_ms:
            self._count("expired_requests_dropped")
            return None
        status = _FENCED
        if message.ring_version != self._view.version:
            if self._rings.admits(member, message, age_ms) is None:
                return None
            status = _STALE_RING
        elif not self._read_only_mode.reason and self._view.serves:
            try:
                return self._registers.held(message.key)
            except DamagedRecord:
                status = _DAMAGED
            except (StorageError, Overloaded):
                pass
        self._send(member, RegisterReply(message.id, status))
        return None

    def _on_durable(self, answer: tuple[int, RegisterReply], durable: bool) -> None:
        member, reply = answer
        self._send(member, reply if durable else RegisterReply(reply.id, _FENCED))


def _check_ballot(member: int, ballot: Ballot, ring_version: int) -> None:
    """Raise `PeerError` unless `member` made this ballot under `ring_version`, and its round is at most `ROUND_MAX`."""
    if member_of(ballot.proposer) != member or ballot.ring_version != ring_version or ballot.round > ROUND_MAX:
        raise PeerError(f"member {member} proposes under {ballot}, which is not its own or out of bounds")
