"""How the smallest node (`dynamo.node`) puts the steps of a put together.

The server calls the same steps in the same order, with others between them (`node.available.plain.path`).
"""

from quorate.base.errors import CallerError, Overloaded, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import key_hash
from quorate.dynamo.quorum.get_batches import GetBatches
from quorate.dynamo.quorum.jobs import Get, Put
from quorate.dynamo.quorum.operations import Operations
from quorate.dynamo.quorum.quorum_put import QuorumPut, failure_of, limit_size
from quorate.dynamo.quorum.routing import Routing
from quorate.dynamo.requests import PlainPutRequest, PutResult
from quorate.dynamo.store.new_versions import NewVersions, PreparedPut, limit_siblings, refuse_foreign_context
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.draft import Draft
from quorate.dynamo.versions.record import TOMBSTONE, VALUE, Context, encode_record
from quorate.dynamo.versions.version_vectors import join


class Coordinator(Routing[Put[PlainPutRequest]]):
    """Coordinates the gets and puts that `Routing` assigns to this node."""

    def __init__(self, operations: Operations) -> None:
        super().__init__(operations)
        self._get_batches = GetBatches(operations)
        self._quorum: QuorumPut[Put[PlainPutRequest]] = QuorumPut(operations)

    def _coordinate_get(self, get: Get) -> None:
        if not self._get_batches.take(get):
            super()._coordinate_get(get)

    def _has_context(self, put: Put[PlainPutRequest]) -> bool:
        return put.request.context is not None

    def coordinate_put(self, put: Put[PlainPutRequest]) -> None:
        """Choose the nodes that get the put, add its version to the local record, and replicate that record."""
        bucket = put.bucket
        plan = self._quorum.plan(bucket, put.placement, put.w, bucket.is_strict(put.placement) or put.request.strict)
        if isinstance(plan, Failure):
            put.reply(plan)
            return
        versions = self.parts.storage.versions
        now_ms = self.ports.clock.wall_ms()
        try:
            found = self._quorum.local_record(put.key, put.placement, plan)
            made = apply_put(versions, put.key, found, put.request, bucket.ttl_ms, bucket.last_write_wins, now_ms)
            limit_size(found.record, made.body)
        except (CallerError, Overloaded, StorageError) as error:
            self.refuse(put, failure_of(error))
            return
        self._quorum.replicate(put, plan, found, made, bucket.flags)


def apply_put(
    versions: NewVersions,
    key: bytes,
    found: PreviousRecord,
    request: PlainPutRequest,
    bucket_ttl_ms: int,
    last_write_wins: bool,
    now_ms: int,
) -> PreparedPut:
    """Turn `request` into the input of `NewVersions.put`, and its output into a reply."""
    seen = request.context
    if seen is not None:
        refuse_foreign_context(seen, key_hash(key))
    if last_write_wins and seen is not None and found.record is not None:
        seen = Context(join(found.record.clock, seen.clock), seen.time)
    if request.delete:
        draft = Draft(b"", request.content_type, TOMBSTONE, 0)
    else:
        ttl_ms = bucket_ttl_ms if request.ttl_ms < 0 else request.ttl_ms
        draft = Draft(request.value, request.content_type, VALUE, now_ms + ttl_ms if ttl_ms else 0)

    made = versions.put(found, seen, draft, now_ms)

    limit_siblings(found.record, made.record)
    own = made.sibling
    clock = made.record.clock if seen is None else {**seen.clock, own.actor: own.counter}
    result = PutResult(Context(clock, own.time, key_hash(key)), len(made.record.siblings))
    replaces_all = seen is None or last_write_wins
    return PreparedPut(result, encode_record(made.record), made.marker, made.previous_digest, replaces_all)
