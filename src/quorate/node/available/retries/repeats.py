"""Applies a retried put or delete in an always-writable bucket only if no earlier attempt took effect.

`replica.retries.recent_operations` can rule out an earlier attempt only in this node's record, so the coordinator first
merges the other replicas' records, from every region. If it cannot reach enough of them, the outcome is unknown. The
exception is a retry within the client call that sent the first attempt: any write that the retry could undo is
concurrent with that call, so the retry is safe.

The outcome is also unknown if the key holds both an earlier attempt and members of a collection. The retry would have
to remove only the members that are older than that attempt, and cannot tell which they are.
"""

from typing import Final

from quorate.base.admission.limit import Limit
from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import key_hash, split_storage_key
from quorate.dynamo.ring.view import Placement
from quorate.dynamo.store.new_versions import PreparedPut
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Context, Record, VersionVector, encode_record
from quorate.dynamo.versions.version_vectors import descends
from quorate.net.messages import NO_PREVIOUS
from quorate.node.common.context import NodeContext
from quorate.node.common.requests.rules import rules_of
from quorate.replica.new_versions import result_of_retry
from quorate.storage.element_types import PARTIAL
from quorate.values.collections.puts import unread
from quorate.values.crdt.removals import replicas_to_overlap
from quorate.values.elements.elements import has_data_elements
from quorate.values.plain.operations import (
    AGE_ASSUMED,
    OUTCOME_FORGOTTEN,
    age_of,
    has_seen_operation,
    running_ms,
    sibling_of_earlier_attempt,
)
from quorate.values.requests import FIRST_ATTEMPT, PutRequest
from quorate.values.versions.attempts import has_ended, has_lost
from quorate.values.versions.contexts import without_unseen_rounds
from quorate.values.versions.retention import TOO_MANY_RETRIES_ERROR, has_long_ended_list, is_full, is_long
from quorate.values.versions.shared_times import lists_writes
from quorate.values.versions.write_rules import EXPIRED_KEPT_MS

CUT_OFF_TEXT: Final = (
    "an earlier attempt may have been done, and the nodes that would know cannot be reached; retry later"
)
_VERSION_NOT_HELD_TEXT: Final = "no reachable node has the version in this context; read the key again"
_CLIENT_CALL_MS_MIN: Final = 2_000
"""How long after the first attempt a retry still counts as part of the same client call. If twice the request's timeout
is longer, that applies instead.
"""


def needs_read(node: NodeContext, placement: Placement, key: bytes, request: PutRequest) -> bool:
    """True if the coordinator must read the other replicas before this put (`repeat_reads`)."""
    if not placement.coordinates:
        return False
    context = request.context
    if context is not None and (PARTIAL in context.marks or _must_hold_version(node, placement, key, context)):
        return True
    if context is not None and request.spares_collection and lacks_versions(node, key, context.clock):
        return True  # The client may have read a collection (`values.plain.flattening`).
    return is_repeat(request) or (request.read_clock is not None and lacks_versions(node, key, request.read_clock))


def lacks_versions(node: NodeContext, key: bytes, clock: VersionVector) -> bool:
    """True if this replica has not yet received all the writes that `clock` covers."""
    try:
        record = node.storage.records.previous(key).record
    except StorageError:
        return False  # No need to read more: the put will read the same record, and fail with this error.
    return not descends({} if record is None else record.clock, clock)


def needs_version(context: Context) -> bool:
    """True if the coordinator must hold the version that the client read, because `context` omits something that the
    put must keep: expired elements (`values.plain.unread`), or ids of retried writes (`values.versions.retention`)."""
    return context.since > 0 or is_long(context.ended)


def is_repeat(request: PutRequest) -> bool:
    """True if `request` is a retry of a put with an operation id."""
    return request.repeated and request.operation != 0 and request.age_ms != FIRST_ATTEMPT


def earlier_outcome(
    node: NodeContext, placement: Placement, key: bytes, found: PreviousRecord, request: PutRequest, limit: Limit
) -> PreparedPut | Failure | None:
    """Return the put's result if an earlier attempt at `request` was applied, or may have been. None means that the put
    must be applied now.
    """
    record, recent = found.record, node.storage.recent
    if placement.coordinates and recent.was_replaced(key, record, request):
        if record is None:
            return OUTCOME_FORGOTTEN
        seen = None if request.context is None else without_unseen_rounds(record, request.context)
        result = result_of_retry(unread(record, {} if seen is None else seen.clock), seen, None, key_hash(key))
        return PreparedPut(result, encode_record(record), found.marker, NO_PREVIOUS, False)
    if record is not None and _has_attempt_and_elements(record, request):
        return OUTCOME_FORGOTTEN
    if record is not None and has_lost(record, request.operation) and not _may_win_again(request):
        return OUTCOME_FORGOTTEN
    if recent.cannot_compare(key, record, (), request):
        return OUTCOME_FORGOTTEN
    if not request.repeated or has_seen_operation(record, request.operation):
        return None
    if has_long_ended_list(record):
        bucket = node.view.bucket(request.bucket)
        if is_full(record, rules_of(node, bucket, placement)):
            return Failure("unknown", TOO_MANY_RETRIES_ERROR)
    if not is_within_call(request) and _is_cut_off(node, placement, request):
        return Failure("unknown", CUT_OFF_TEXT)
    if request.forward_id:
        return None  # A busy key often lacks the proof below. The client's call is still open.
    if placement.coordinates and recent.may_be_forgotten(key, record, request, running_ms(request, limit)):
        return OUTCOME_FORGOTTEN
    return None


def missing_version_failure(
    node: NodeContext, placement: Placement, key: bytes, record: Record | None, request: PutRequest
) -> Failure | None:
    """Return a failure if the put must build on the version that its client read, and `record` lacks that version."""
    context = request.context
    if context is None or not _must_hold_version(node, placement, key, context):
        return None
    if has_seen_operation(record, request.operation) or (record and descends(record.clock, context.clock)):
        return None
    is_old = (context.time >> LOGICAL_BITS) + EXPIRED_KEPT_MS < node.ports.clock.wall_ms()
    if is_old and placement.coordinates and all(map(node.peers.usable, placement.other_read_replicas)):
        # Let the put proceed. The version that was read is old and no replica has it, so it was deleted and purged, and
        # a retry would not find it either.
        return None
    return Failure("unknown" if is_repeat(request) else "unavailable", _VERSION_NOT_HELD_TEXT)


def _must_hold_version(node: NodeContext, placement: Placement, key: bytes, context: Context) -> bool:
    return needs_version(context) or _may_miss_a_consensus_write(node, placement, key, context)


def _may_miss_a_consensus_write(node: NodeContext, placement: Placement, key: bytes, context: Context) -> bool:
    """True if the bucket may have been in `conflicts=none` mode since `context` was read, and this node is not a fully
    bootstrapped replica.

    Writes in that mode invalidate the context's counter totals, and only such a replica can detect them.
    """
    if not context.marks or PARTIAL in context.marks:
        return False
    if placement.coordinates and split_storage_key(key)[0] not in node.bootstrap.partitions:
        return False
    written_ms = (context.time >> LOGICAL_BITS) - node.ports.options.clock_skew_max_ms
    return 0 < node.rings.left_consensus_mode_ms >= written_ms


def _has_attempt_and_elements(record: Record, request: PutRequest) -> bool:
    """True if `record` holds an earlier attempt at `request`, and elements that a retry would remove."""
    if request.context is not None or not has_data_elements(record.elements) or has_ended(record, request.operation):
        return False
    return sibling_of_earlier_attempt(record, request) is not None


def _may_win_again(request: PutRequest) -> bool:
    """True if a write that lost under last-write-wins may be applied again. That is safe until the client's call
    returns, because the winning write can only be older than the call, or concurrent with it. So the retry cannot
    overwrite a write that began after the call returned."""
    return request.repeated and is_within_call(request)


def is_within_call(request: PutRequest) -> bool:
    """True if the client call that sent the first attempt at `request` has not returned yet."""
    if request.forward_id or request.age_ms == FIRST_ATTEMPT or request.age_ms >= AGE_ASSUMED:
        return True
    return age_of(request) <= max(_CLIENT_CALL_MS_MIN, 2 * request.timeout_ms)


def _is_cut_off(node: NodeContext, placement: Placement, request: PutRequest) -> bool:
    """True if unreachable nodes may have acknowledged a write that replaced an earlier attempt."""
    peers, bucket = node.peers, node.view.bucket(request.bucket)
    needed = replicas_to_overlap(len(placement.read_replicas), bucket.w, request.w or bucket.w)
    if not placement.coordinates or 1 + sum(map(peers.usable, placement.other_read_replicas)) < needed:
        return True
    return any(sum(map(peers.usable, far)) < replicas_to_overlap(len(far), bucket.w, bucket.w) for far in placement.far)


def has_replaced_writes(context: Context) -> bool:
    """True if the put that returned `context` lists writes whose retries must be recognised."""
    return lists_writes(context.ended)
