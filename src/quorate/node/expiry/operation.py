"""Changes a key's TTL: read R replicas, change the expiry in the merged record, and write that to W replicas.

This creates no version, so a put between the read and the write survives on every replica. It needs no actor either, so
any node in one of the key's regions can do it. The node holds the key's *lease*, a timed lock, so that a concurrent
RENAME or other move of the key either copies the new TTL or has finished.

A counter or collection (a key with *elements*) instead gets its TTL through a write at its coordinator.

Rejected: putting the value again with another expiry, which overwrites concurrent puts; letting each replica apply the
change, because a lagging replica would apply it to another value.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import storage_key
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.quorum.put_operation import NewRecord, PutOperation
from quorate.dynamo.quorum.put_plan import plan_put, plan_record
from quorate.dynamo.quorum.requests import GetResult, PutResult
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.record import Record, decode_record, encode_record
from quorate.net.messages import NO_PREVIOUS
from quorate.node.context import NodeContext
from quorate.node.crdt.changes import GET_AND_EXPIRE, IF_KEY_PRESENT, SWAP_EXPIRY, Change
from quorate.node.crdt.elements import EXPIRY, has_names
from quorate.node.expiry.forward import ExpiryForward
from quorate.node.expiry.strings import change_expiry
from quorate.node.leases.lease_table import EXPIRE
from quorate.node.leases.quorum_lease import OVERTAKEN, Grantor, QuorumLease
from quorate.node.plain.put import ExtendedPut, lacks_replica
from quorate.node.requests import PutRequest
from quorate.node.store import ExpiryRequest, ExpiryResult
from quorate.node.versions.contexts import context_of
from quorate.node.versions.losers import without_losers

ExpiryReply = Callable[[ExpiryResult | Failure], None]

TOO_LATE: Final = "the ring changed while the TTL was being changed, and no time was left to begin again"


class ExpiryOperation:
    """One change of a TTL. Its read and its write are separate requests that share the timeout."""

    def __init__(
        self, node: NodeContext, grantor: Grantor, request: ExpiryRequest, timeout_ms: int, reply: ExpiryReply
    ) -> None:
        self._node = node
        self._grantor = grantor
        self._request = request
        self._ends_ms = node.ports.clock.monotonic_ms() + timeout_ms
        self._on_result = reply
        self._lease: QuorumLease | None = None
        self._result = ExpiryResult([])

    def start(self) -> None:
        node, request = self._node, self._request
        bucket = node.view.bucket(request.bucket)
        partition, placement = node.place(bucket, request.bucket, request.key)
        key = storage_key(partition, request.bucket, request.key)
        self._release()
        if node.view.is_retired(key):
            node.change_expiry(replace(request, timeout_ms=self._left_ms()), self._reply)
            return
        if node.view.is_near(placement.read_replicas[0]):
            self._lease = QuorumLease(self._grantor, key, EXPIRE)
            self._lease.acquire(self._left_ms(), lambda: self._read(key))
        else:
            ExpiryForward(node, request, placement.read_replicas, self._reply).start(self._left_ms())

    def _read(self, key: bytes) -> None:
        node, lease = self._node, self._lease
        if lease is not None and lease.refusal is not None:
            self._reply(node.load.put_failed(lease.refusal))
            return
        bucket = node.view.bucket_of(key)
        # While this request waited for the lease, the bucket was deleted, replaced or changed to `conflicts=none`.
        # Route the request again.
        if bucket.serialised or node.view.is_retired(key):
            self._release()
            node.change_expiry(replace(self._request, timeout_ms=self._left_ms()), self._on_result)
            return
        placement = bucket.placement_of(key)
        r = bucket.properties.r_before_write
        # If this node is not a replica, its own answer comes only from hints. Require one more answer, unless it stands
        # in for an unreachable replica.
        r += not (placement.coordinates or _stands_in(node, bucket, placement, r))
        if lease is not None and lease.agreed_digest(r) != NO_PREVIOUS:
            r = 1
        get = node.new_get(bucket, placement, key, r, self._left_ms())
        get.needed_for_absence = min(r, bucket.properties.r_before_write)
        get.start(lambda result: self._on_read(get, bucket, placement, result))

    def _on_read(
        self, get: GetOperation, bucket: BucketView, placement: Placement, result: GetResult | Failure
    ) -> None:
        node = self._node
        if isinstance(result, Failure):
            self._reply(result)
            return
        if not result.found:
            self._reply(ExpiryResult([]))
            return
        if self._request.strings_only and result.collection is not None:
            self._reply(ExpiryResult([], result.collection))
            return
        if not get.merged or node.view.version != get.version:
            # The ring has changed since the read, and the key may have other replicas now. Start again if time is left.
            if self._left_ms() > 1:
                self.start()
            else:
                self._reply(node.load.put_failed(Failure("unavailable", TOO_LATE)))
            return
        record = decode_record(get.merged)
        self._result = ExpiryResult(result.siblings, result.collection)
        if all(one in get.incomplete for one in get.answers) and self._needs_replica(record):
            self._reply(lacks_replica(node, placement))
        elif has_names(record.elements):
            self._change_elements()
        else:
            self._change_strings(get.key, bucket, placement, record)

    def _needs_replica(self, record: Record) -> bool:
        """True if the change deletes the key, or lets a string expire, which could uncover an older one."""
        expiry_ms = self._request.expiry_ms
        return expiry_ms > 0 and (not has_names(record.elements) or expiry_ms <= self._node.ports.clock.wall_ms())

    def _change_strings(self, key: bytes, bucket: BucketView, placement: Placement, record: Record) -> None:
        now_ms = self._node.ports.clock.wall_ms()
        changed = change_expiry(record, self._request.expiry_ms, now_ms, bucket.ttl_ms > 0)
        if changed is record:
            self._reply(self._result)
            return
        put_result = PutResult(context_of(changed), len(without_losers(changed.siblings)))
        self._write(bucket, placement, key, encode_record(changed), put_result)

    def _change_elements(self) -> None:
        """Change the TTL of a key with elements, through a write of the element `EXPIRY`."""
        request = self._request
        self._release()  # The key's coordinator takes its own lease for this write.
        action = GET_AND_EXPIRE if request.strings_only else SWAP_EXPIRY
        change = Change(action, EXPIRY, request.expiry_ms, IF_KEY_PRESENT)

        def on_changed(result: PutResult | Failure) -> None:
            if isinstance(result, Failure):
                self._reply(result)
            elif result.outcomes == (None,):  # The key no longer exists.
                self._reply(ExpiryResult([]))
            else:
                self._reply(_as_found(self._result, result))

        put = PutRequest(request.bucket, request.key, changes=(change,), timeout_ms=self._left_ms())
        self._node.put(put, on_changed)

    def _write(self, bucket: BucketView, placement: Placement, key: bytes, body: bytes, result: PutResult) -> None:
        node = self._node
        may_store = not node.read_only_mode.reason and int.from_bytes(key[:2], "big") not in node.bootstrap.held_back
        kept = may_store and placement.stores
        as_hint = may_store and not kept and _stands_in(node, bucket, placement, bucket.w)
        strict = bucket.is_strict(placement)
        plan = plan_put(node.peers, placement, strict) if as_hint else plan_record(node.peers, placement, strict, kept)
        lacking = plan.lacks(bucket.needed(bucket.w, placement))
        if lacking > 0:
            message = f"a change of the TTL needs {bucket.w} nodes and {bucket.w - lacking} can be reached"
            self._reply(node.load.put_failed(node.peers.failure("unavailable", message, plan.unusable)))
            return
        operation = ExtendedPut(
            node,
            NewRecord(bucket, placement, key, body, NO_PREVIOUS),
            plan,
            bucket.w,
            self._left_ms(),
            result,
            self._on_written,
        )
        if as_hint:
            operation.start(0, NO_PREVIOUS)
            return
        if not kept:
            operation.on_written(True)
            operation.on_committed(False)
            return
        try:
            node.storage.records.merge(key, body, bucket.last_write_wins, False, _written, operation)
            node.storage.commits.wait(bucket.synced, _committed, operation)
        except StorageError as error:
            operation.refuse(Failure("unavailable", f"this node's disk failed: {error}"))

    def _on_written(self, result: PutResult | Failure) -> None:
        if isinstance(result, Failure) or self._lease is None:
            self._reply(result if isinstance(result, Failure) else self._result)
        else:
            self._lease.end(self._left_ms(), lambda lasted: self._reply(self._result if lasted else OVERTAKEN))

    def _reply(self, result: ExpiryResult | Failure) -> None:
        self._release()
        self._on_result(result)

    def _release(self) -> None:
        if self._lease is not None:
            self._lease.release()

    def _left_ms(self) -> int:
        return max(1, int(self._ends_ms - self._node.ports.clock.monotonic_ms()))


def _stands_in(node: NodeContext, bucket: BucketView, placement: Placement, quorum: int) -> bool:
    """True if this node acts as a fallback, because fewer than `quorum` replicas can be reached."""
    is_allowed = placement.may_act_as_fallback and not bucket.is_strict(placement)
    return is_allowed and sum(map(node.peers.usable, placement.read_replicas)) < quorum


def _as_found(read: ExpiryResult, written: PutResult) -> ExpiryResult:
    """The result of the read, updated with the value or expiry that the following write found in the key."""
    if written.before is not None:  # The bucket has changed to `conflicts=none` since the read.
        return ExpiryResult(written.before.siblings, written.before.collection)
    (found,) = written.outcomes
    if isinstance(found, bytes):
        return ExpiryResult([*read.siblings[:-1], replace(read.siblings[-1], value=found)])
    collection = None if read.collection is None else replace(read.collection, expiry_ms=found)
    return ExpiryResult([replace(one, expiry_ms=found) for one in read.siblings], collection)


def _written(operation: PutOperation, written: bool) -> None:
    operation.on_written(written)


def _committed(operation: PutOperation, durable: bool) -> None:
    operation.on_committed(durable)
