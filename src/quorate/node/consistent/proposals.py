"""Builds the next value to propose for a `conflicts=none` key: runs the requests, and encodes the record."""

from typing import Final

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.limits import RECORD_BYTES_MAX
from quorate.dynamo.requests import GetRequest
from quorate.dynamo.ring.view import BucketView
from quorate.dynamo.versions.record import Actor, Record
from quorate.metadata.view import NodeView
from quorate.node.common.context import NodeContext
from quorate.node.common.writes.key_queues import WaitingRequest
from quorate.replica.new_versions import NodeVersions
from quorate.values.consensus.next_values import ConsensusValue, Result
from quorate.values.consensus.record_types import Ballot, ConsensusRecord
from quorate.values.consensus.records import encode_consensus_record, trace_of
from quorate.values.plain.operations import OUTCOME_FORGOTTEN, running_ms
from quorate.values.request_parts import is_transactional, step_of
from quorate.values.requests import Delivery, FetchAndHold, PutRequest, WriteRequest
from quorate.values.transactions import intents
from quorate.values.transactions.intents import Blocked
from quorate.values.transactions.protocol import needs_commit_records
from quorate.values.transactions.traces import trace_left_by
from quorate.values.versions.contexts import time_of

_CONVERTING_FAILURE: Final = Failure(
    "unavailable", "transactions on several keys are unavailable while the bucket's conflicts setting is changing"
)
TOO_LARGE: Final = f"the key would hold more than {RECORD_BYTES_MAX} bytes; use several keys"


def is_too_large(body: bytes, value: ConsensusValue) -> bool:
    """True if the encoded record exceeds the size limit. The limit is three times as high while the record also holds a
    transaction's pending write.
    """
    return len(body) > RECORD_BYTES_MAX * (1 if value.pending is None else 3)


class OwnEvents:
    """Chooses the actor (version-vector id) and timestamp of each new version that this node proposes for a key.

    `marker` shows which actors this node may reuse (`dynamo.versions.actor`). Store it with the new record.
    """

    __slots__ = ("_new_versions", "marker", "minted")

    def __init__(self, new_versions: NodeVersions, marker: int) -> None:
        self._new_versions = new_versions
        self.minted: Actor = 0
        """The actor to use next, if one was created while a large write was computed in advance; otherwise 0."""
        self.marker = marker

    def next(self, record: Record | None) -> tuple[Actor, int]:
        """Return the actor and time of the version after `record`. Raises `Overloaded` if no new actor is available."""
        actor, self.marker = self._new_versions.actor_of(record, self.marker, self.minted)
        self.minted = 0
        return actor, self._new_versions.time_after(time_of(record))


def apply_request(value: ConsensusValue, request: GetRequest | WriteRequest) -> Result | Blocked:
    """Apply one request or transaction step to `value`. Returns `Blocked` if an open transaction holds the key."""
    if value.pending is None and not is_transactional(request) and type(request) is not FetchAndHold:
        return value.apply(request)
    return intents.apply(value, request)


def apply_once(
    node: NodeContext, ring_version: int, bucket: BucketView, key: bytes, value: ConsensusValue, one: WaitingRequest
) -> Result | Blocked:
    """Apply one request. If it may be a retry of a write whose id the key no longer lists, fail it as "unknown"."""
    request = one.request
    if type(request) is GetRequest:
        return apply_request(value, request)
    if request.delivery is not None and may_have_dropped_completion(node.view, ring_version, request.delivery):
        return OUTCOME_FORGOTTEN
    if bucket.converting and needs_commit_records(step_of(request)):
        return _CONVERTING_FAILURE
    if type(request) is not PutRequest or not request.operation or request.operation in value.refused:
        return apply_request(value, request)
    recent, listed = node.storage.recent, value.operations
    if recent.consensus_key_may_have_forgotten(key, value.record, listed, request, running_ms(request, one.limit)):
        return OUTCOME_FORGOTTEN
    if request.operation in listed and recent.has_proposed(key, request):
        request = replace(request, repeated=True)  # This is a retry, although an HTTP client may not mark it as one.
    elif recent.cannot_compare(key, value.record, listed, request):
        return OUTCOME_FORGOTTEN
    result = apply_request(value, request)
    if value.record is not None:
        recent.note_consensus_write(key, listed, value.record, value.operations)
    return result


def may_have_dropped_completion(view: NodeView, ring_version: int, delivery: Delivery) -> bool:
    # The sender is not in this node's ring. If it has left, the replies stored for its retries
    # (`values.consensus.completions`) are gone.
    if delivery.member not in view.names:
        return delivery.attempt > 0 or ring_version > delivery.ring_version
    # The replies stored for retries are also lost if the bucket leaves `conflicts=none` and returns. That takes at
    # least two ring versions.
    if not delivery.attempt or ring_version <= delivery.ring_version + 1:
        return False
    return view.left_consensus_version > delivery.ring_version or view.serving_version > delivery.ring_version + 1


def encoded(
    view: NodeView,
    key: bytes,
    base: Record | None,
    value: ConsensusValue,
    record: Record,
    ballot: Ballot,
    trace: int = 0,
) -> tuple[ConsensusRecord, bytes]:
    """Encode `record`, the successor of `base`. The new record's flags show whether a multi-key transaction has ever
    written the key (`values.transactions.traces`)."""
    pending, senders = value.pending, value.senders(view.names)
    trace |= trace_of(base)
    if pending is not None:
        trace |= trace_left_by(pending, key)
    operations, refused = value.operations, value.refused
    body = encode_consensus_record(record, ballot, operations, refused, senders, pending, trace)
    clock, siblings = record.clock, record.siblings
    return ConsensusRecord(clock, siblings, record.elements, ballot, operations, refused, senders, pending, trace), body
