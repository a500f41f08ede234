"""Replicates the record of a counter or collection after a write to it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, cast

from quorate.base.keyspace import key_hash
from quorate.dynamo.quorum.messages import Conflict
from quorate.dynamo.quorum.put_operation import NewRecord, PutOperation
from quorate.dynamo.quorum.put_plan import PutPlan
from quorate.dynamo.requests import PutReply, PutResult
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.record import Record, encode_record
from quorate.dynamo.write_flags import FLAG_CHANGES_ELEMENTS
from quorate.net.messages import NO_PREVIOUS, PeerMessage, PeerReply, Status
from quorate.node.available.plain.put import ExtendedPut, witnesses_for
from quorate.node.available.witnesses import Witnesses
from quorate.node.common.context import NodeContext
from quorate.node.common.parts.key_queues import WaitingRequest
from quorate.storage.envelope import digest_of
from quorate.values.crdt.edits import edits_between
from quorate.values.crdt.messages import Edit, PartialWrite
from quorate.values.pages.layout import is_paged
from quorate.values.plain.results import written_context
from quorate.values.versions.losers import without_losers

_OK: Final = int(Status.OK)
_CONFLICT: Final = int(Status.CONFLICT)
_UNCERTAIN: Final = int(Status.UNCERTAIN)
_WANTS_WHOLE: Final = int(Status.WANTS_WHOLE)


class ElementPut(ExtendedPut):
    """A put that sends only the changed bytes of a large record."""

    edits: tuple[Edit, ...] = ()
    on_conflicts: Callable[[list[Conflict]], None] | None = None
    """Runs the second round, in place of the reply, if replicas report writes that the coordinator has missed."""
    is_raced: Callable[[Conflict], bool] | None = None
    """Returns True if a replica's conflict report means that the write must be corrected. Set only if the coordinator
    read the key before it wrote.
    """

    def require_witnesses(self, requests: list[WaitingRequest], majority: int) -> None:
        """Require acknowledgements from real replicas, not fallbacks: at least `majority`, or more if one of `requests`
        removes elements and needs more (`values.crdt.removals`)."""
        node, placement = self.node, self.placement
        for one in requests:
            found = witnesses_for(node, one.request, self.bucket, placement, self.key, one.w)
            if found is not None and (self.witnesses is None or found.needed > self.witnesses.needed):
                self.witnesses = found
        if majority > 1 and (self.witnesses is None or self.witnesses.needed < majority):
            self.witnesses = Witnesses(node, placement, self.key, majority)

    def report_missed_writes(self, on_conflicts: Callable[[list[Conflict]], None]) -> None:
        """Have replicas return their records if they hold changes that this put lacks."""
        self.flags |= FLAG_CHANGES_ELEMENTS
        self.on_conflicts = on_conflicts

    def _send(self) -> None:
        if self.push is not None:
            for member in self.plan.targets:
                self.node.ports.transport.send(member, self.push)
        super()._send()

    def _build_first_message(self) -> PeerMessage:
        if not self.edits:
            return self._build_write(self.timeout_ms)
        key, before, after = self.key, self.previous_digest, digest_of(self.key, self.body)
        return PartialWrite(self.id, self.timeout_ms, self.version, key, self.edits, self.flags, before, after)

    def _on_status(self, member: int, status: int, message: PeerReply) -> None:
        if self.is_raced is not None and status in (_CONFLICT, _UNCERTAIN):
            status = _CONFLICT if isinstance(message, Conflict) and self.is_raced(message) else _OK
        if status != _WANTS_WHOLE or not self.body:
            super()._on_status(member, status, message)
        elif not self.node.ports.transport.send(member, self._build_write(max(1, self._left_ms()))):
            self._on_member_lost(member)

    def _defer_for_pages(self, member: int, message: Conflict) -> bool:
        return self.node.storage.page_merges.defers(member, message, 0.0, self.key, message.held)

    def _may_repeat(self) -> bool:
        return self.on_conflicts is not None

    def _begin_second_round(self, body: bytes) -> None:
        assert self.on_conflicts is not None
        self.on_conflicts(self.conflicts)

    def _new_attempt(self, record: NewRecord, plan: PutPlan, w: int, timeout_ms: int) -> PutOperation:
        successor = cast(ElementPut, super()._new_attempt(record, plan, w, timeout_ms))
        successor.on_conflicts, successor.is_raced = self.on_conflicts, self.is_raced
        return successor


def new_element_put(
    node: NodeContext,
    bucket: BucketView,
    placement: Placement,
    plan: PutPlan,
    key: bytes,
    record: Record,
    previous_digest: int,
    w: int,
    timeout_ms: int,
    reply: PutReply,
) -> ElementPut:
    """Create the put that replicates `record`. If the local copy has `previous_digest`, a large record is sent as the
    bytes that differ from that copy."""
    storage, body = node.storage, encode_record(record)
    storage.decoded.remember(key, body, record)
    if placement.coordinates:
        storage.note_deduplication_entries(key, record)
    result = PutResult(written_context(record, key_hash(key)), len(without_losers(record.siblings)))
    put = ElementPut(node, NewRecord(bucket, placement, key, body, previous_digest), plan, w, timeout_ms, result, reply)
    if (
        previous_digest != NO_PREVIOUS
        and len(body) > node.ports.options.whole_record_bytes_max
        and not is_paged(record)
    ):
        stored = storage.records.read(key)
        if stored is not None and stored[0] == previous_digest:
            put.edits = edits_between(stored[2], body)
    if placement.far and placement.coordinates:
        put.previous_body = node.cross_region.stored_body(key)
    return put
