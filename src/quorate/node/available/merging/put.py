"""Replicates the record of a counter or collection after a write to it.

Rejected: sending these records in the peer batches of plain puts (`dynamo.quorum.put_batches`). With 32 connections,
that saved at most 3% of the processor time of INCR and HSET. Messages to one peer already share a frame, and forwarding
the requests to their first replica costs far more: 30%.
"""

from collections.abc import Callable
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.keyspace import key_hash
from quorate.dynamo.quorum.messages import Conflict
from quorate.dynamo.quorum.put_operation import NewRecord
from quorate.dynamo.quorum.put_plan import PutPlan
from quorate.dynamo.requests import PutReply, PutResult
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.record import Record, encode_record
from quorate.dynamo.versions.version_vectors import descends
from quorate.dynamo.write_flags import FLAG_CHANGES_ELEMENTS
from quorate.net.messages import NO_PREVIOUS, PeerReply, Status
from quorate.node.available.plain.put import ExtendedPut, SecondRound, witnesses_for
from quorate.node.available.witnesses import Witnesses
from quorate.node.common.context import NodeContext
from quorate.node.common.writes.key_queues import WaitingChanges
from quorate.values.crdt.edits import edits_between
from quorate.values.pages.layout import is_paged
from quorate.values.plain.results import written_context
from quorate.values.versions.losers import without_losers

_OK: Final = int(Status.OK)
_CONFLICT: Final = int(Status.CONFLICT)
_UNCERTAIN: Final = int(Status.UNCERTAIN)


class ElementRound(SecondRound):
    """Passes the conflicts of a write to the operation that made it, which corrects the write."""

    def __init__(
        self, on_conflicts: Callable[[list[Conflict]], None], is_raced: Callable[[Conflict], bool] | None
    ) -> None:
        self.on_conflicts = on_conflicts
        """Runs the second round, in place of the reply."""
        self._is_raced: Final = is_raced
        """Returns True if a replica's conflict report means that the write must be corrected. None if each
        report does, because the coordinator has not read the key."""

    def judge(self, status: int, message: PeerReply) -> int:
        if self._is_raced is None or status not in (_CONFLICT, _UNCERTAIN):
            return status
        return _CONFLICT if isinstance(message, Conflict) and self._is_raced(message) else _OK

    def is_racing(self, put: ExtendedPut) -> bool:
        """The reported writes have arrived here since the put began, so they were on their way."""
        try:
            record = put.node.storage.records.previous(put.key).record
        except StorageError:
            return False
        return record is not None and all(descends(record.clock, one.others.clock) for one in put.conflicts)

    def awaits_pages(self, put: ExtendedPut, member: int, report: Conflict) -> bool:
        return put.node.storage.page_merges.defers(member, report, 0.0, put.key, report.held)

    def begin(self, put: ExtendedPut, body: bytes) -> None:
        self.on_conflicts(put.conflicts)


def report_missed_writes(put: ExtendedPut, second_round: ElementRound) -> None:
    """Have replicas return their records if they hold changes that `put` lacks."""
    put.flags |= FLAG_CHANGES_ELEMENTS
    put.second_round = second_round


def require_witnesses(put: ExtendedPut, requests: list[WaitingChanges], majority: int) -> None:
    """Require acknowledgements from real replicas, not fallbacks: at least `majority`, or more if one of `requests`
    removes elements and needs more (`values.crdt.removals`)."""
    for one in requests:
        found = witnesses_for(put.node, one.request, put.bucket, put.placement, put.key, one.w)
        if found is not None and (put.witnesses is None or found.needed > put.witnesses.needed):
            put.witnesses = found
    if majority > 1 and (put.witnesses is None or put.witnesses.needed < majority):
        put.witnesses = Witnesses(put.node, put.placement, put.key, majority)


def unchanged_result(key: bytes, record: Record | None) -> PutResult:
    """The result of a write that leaves `record` as it is."""
    return PutResult(written_context(record, key_hash(key)), 0)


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
) -> ExtendedPut:
    """Create the put that replicates `record`. If the local copy has `previous_digest`, a large record is sent as the
    bytes that differ from that copy."""
    storage, body = node.storage, encode_record(record)
    storage.decoded.remember(key, body, record)
    if placement.coordinates:
        storage.note_deduplication_entries(key, record)
    result = PutResult(written_context(record, key_hash(key)), len(without_losers(record.siblings)))
    put = ExtendedPut(
        node, NewRecord(bucket, placement, key, body, previous_digest), plan, w, timeout_ms, result, reply
    )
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
