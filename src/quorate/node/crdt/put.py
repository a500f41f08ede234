"""Replicates the record of a counter or collection after a write of its elements."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.dynamo.quorum.messages import Conflict
from quorate.dynamo.quorum.put_operation import NewRecord
from quorate.dynamo.quorum.put_plan import PutPlan
from quorate.dynamo.quorum.requests import PutReply, PutResult
from quorate.net.messages import PeerMessage, PeerReply, Status
from quorate.node.context import NodeContext
from quorate.node.crdt.early_results import Forwarder
from quorate.node.crdt.messages import Edit, PartialWrite
from quorate.node.plain.put import ExtendedPut
from quorate.storage.envelope import digest_of

_OK: Final = int(Status.OK)
_ANSWERED: Final = int(Status.ANSWERED)
_CONFLICT: Final = int(Status.CONFLICT)
_UNCERTAIN: Final = int(Status.UNCERTAIN)
_WANTS_WHOLE: Final = int(Status.WANTS_WHOLE)


class ElementPut(ExtendedPut):
    """Sends only the changed bytes of a large record, and may send the result along with it (`early_results`)."""

    def __init__(
        self,
        node: NodeContext,
        record: NewRecord,
        plan: PutPlan,
        w: int,
        timeout_ms: int,
        result: PutResult,
        reply: PutReply,
    ) -> None:
        super().__init__(node, record, plan, w, timeout_ms, result, reply)
        self.edits: tuple[Edit, ...] = ()
        self.on_contested: Callable[[list[Conflict]], None] | None = None
        """Runs the second round, in place of the reply, if replicas report writes that the coordinator has missed."""
        self.is_raced: Callable[[Conflict], bool] | None = None
        """Set if the write has followed a read. It selects the conflicts that still count."""
        self._early: tuple[Forwarder, PutResult] | None = None
        self._may_be_answered = False
        """True while the forwarding node may have replied to its client."""

    def answers_early(self, forwarder: Forwarder, result: PutResult) -> None:
        """Send `result` with the record, if the copies here and at `forwarder` are all that the put waits for."""
        is_plain = (
            self.witnesses is None and self.joint is None and not (self.uncertain_copies or self._regions_awaited)
        )
        is_stored_first = self.plan.own_replica == self.node.ports.number and not self.bucket.synced
        is_last = self.needed == 2 and forwarder.member in self.plan.direct and not self.element_coordinator
        if is_plain and is_stored_first and is_last:
            self._early = (forwarder, result)

    def _send(self) -> None:
        if self.push is not None:
            for member in self.plan.targets:
                self.node.ports.transport.send(member, self.push)
        if self._early is not None and self._early[0].send_early(self.id, self._early[1]):
            self._may_be_answered, self.element_coordinator = True, self._early[0].member
        super()._send()

    def _first_message(self) -> PeerMessage:
        if not self.edits:
            return self._write_message(self.timeout_ms)
        key, before, after = self.key, self.previous_digest, digest_of(self.key, self.body)
        return PartialWrite(self.id, self.timeout_ms, self.version, key, self.edits, self.flags, before, after)

    def _on_status(self, member: int, status: int, message: PeerReply) -> None:
        if self._early is not None and member == self._early[0].member:
            status = self._on_forwarder(self._early[0], status)
        if self.is_raced is not None and status in (_CONFLICT, _UNCERTAIN):
            status = _CONFLICT if isinstance(message, Conflict) and self.is_raced(message) else _OK
        if status != _WANTS_WHOLE or not self.body:
            super()._on_status(member, status, message)
        elif not self.node.ports.transport.send(member, self._write_message(max(1, self._left_ms()))):
            self._on_lost(member)

    def _on_forwarder(self, forwarder: Forwarder, status: int) -> int:
        """Note whether the forwarding node has used its early result. Returns the status that its reply counts as."""
        if status == _ANSWERED:
            forwarder.has_result = True
            self.conflicts.clear()  # As if those replies had come after the quorum.
            return _OK
        if status in (_OK, _CONFLICT, _UNCERTAIN):
            self._may_be_answered = False
        return status

    def _defers(self, member: int, message: Conflict) -> bool:
        return self.node.storage.pages.defers(member, message, 0.0, self.key, message.held)

    def _may_repeat(self) -> bool:
        return self.on_contested is not None and not self._may_be_answered

    def _begin_second_round(self, body: bytes, left_ms: int) -> None:
        assert self.on_contested is not None
        self.on_contested(self.conflicts)

    def _same_kind(self, record: NewRecord, plan: PutPlan, w: int, timeout_ms: int) -> ExtendedPut:
        successor = ElementPut(self.node, record, plan, w, timeout_ms, self.result, self.reply)
        successor.on_contested, successor.is_raced = self.on_contested, self.is_raced
        successor._may_be_answered = self._may_be_answered
        return successor
