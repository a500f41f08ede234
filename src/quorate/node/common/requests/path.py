"""The base class of the three coordinators (*paths*) among which `node.router` chooses.

A bucket is either *always writable*, as in the Dynamo paper, or has `conflicts=none`: its writes go through consensus,
and its keys are called *registers*. An operator can convert a bucket while requests are in flight.
"""

from __future__ import annotations

from typing import Final, cast

from quorate.base.failure import WITH_CONFLICTS, Failure
from quorate.dynamo.quorum.coordinator import Coordinator
from quorate.dynamo.quorum.forward import ForwardOperation
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.quorum.put_plan import PutPlan
from quorate.dynamo.ring.buckets import needs_serialised
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.store.records import Previous
from quorate.metadata.placement.regions import shown_region
from quorate.net.waits import run
from quorate.node.available.leases.requeue import Requeuer
from quorate.node.available.plain.operations import PlainOperations
from quorate.node.common.buckets.live_buckets import RETIRED, LiveBuckets
from quorate.node.common.buckets.lone_writes import LoneWrites
from quorate.node.common.context import NodeContext
from quorate.node.common.requests.forward import RetryingForward
from quorate.values.elements.changes import IF_KEY_PRESENT, adds_data
from quorate.values.elements.elements import EXPIRY
from quorate.values.requests import PutRequest
from quorate.values.transactions.protocol import is_ordinary


def request_of(put: Put) -> PutRequest:
    """The request of `put`. The cast is safe, because a full node creates only `PutRequest`s."""
    return cast(PutRequest, put.request)


def is_for_register(request: PutRequest) -> bool:
    """True if `request` was made for a `conflicts=none` bucket, which may have become always writable since."""
    if request.delivery is not None or request.step is not None:
        return True
    # A TTL change made for an always-writable bucket always has `IF_KEY_PRESENT`. One without it was made for a
    # register.
    changes = request.changes
    return len(changes) == 1 and changes[0].name == EXPIRY and not changes[0].conditions & IF_KEY_PRESENT


class Path(Coordinator):
    """Extends the paper's coordinator with read-only buckets, nearly full disks and regions. It also routes the writes
    that undo a pop whose reply never reached the client."""

    def __init__(
        self, node: NodeContext, live_buckets: LiveBuckets, lone_writes: LoneWrites, requeuer: Requeuer
    ) -> None:
        super().__init__(PlainOperations(node))
        self.node: Final = node
        self.live_buckets: Final = live_buckets
        self._lone_writes: Final = lone_writes
        self._requeuer: Final = requeuer

    def _refuse_unchecked(self, put: Put, failure: Failure) -> None:
        knows_kind = self.view.serves and not put.bucket.serialised
        self.refuse(put, (self._refusal_of_kind(put, request_of(put)) if knows_kind else None) or failure)

    def _route(self, put: Put, size_bytes: int) -> None:
        request, bucket = request_of(put), put.bucket
        refusal = None if bucket.serialised else self._refusal_of_kind(put, request)
        if refusal is not None:
            self.refuse(put, refusal)
            return
        if (self.node.write_holds.until_ms or bucket.read_only) and self._is_held_up(put, request):
            return
        if bucket.converting:
            put.w = max(put.w, bucket.w)
        changes = request.changes
        if changes:
            size_bytes = sum([len(change.value) for change in changes if isinstance(change.value, bytes)])
        put.timeout_ms = put.timeout_ms or self.node.put_limit_ms(request, size_bytes, len(changes))
        may_be_lone = put.w == 1 and bool(self.view.other_numbers) and not bucket.serialised
        if may_be_lone and self._lone_writes.delays(
            request, put.reply, put.is_forwarded, self._has_caught_up(put), put.timeout_ms
        ):
            return
        if changes and not put.is_forwarded:
            self._on_changes_from_client(put)
        is_here = self._is_good_coordinator(put) or (request.is_requeue and self._may_store(put))
        if is_here and not self._is_read_only_for(put):
            self.load.traffic.note_write(put.partition, request.bucket, request.key, size_bytes, bool(changes))
            self.coordinate_put(put)
        elif request.is_requeue and not (put.is_forwarded or bucket.serialised):
            run(self._requeuer.put(put.key, request_of(put)), put.reply)
        else:
            self._forward_put(put)

    def _has_caught_up(self, put: Put) -> bool:
        return False

    def _on_changes_from_client(self, put: Put) -> None:
        """A hook for writes to a counter or collection. It runs on the client's node, before forwarding."""

    def _is_held_up(self, put: Put, request: PutRequest) -> bool:
        """Delay or refuse `put` during a restore, while the disk lags, or in a read-only bucket. True if it did so."""
        holds, refusal = self.node.write_holds, None
        if holds.until_ms:
            if not put.is_forwarded and holds.delays(self.restart_put, request, put.reply):
                return True
            refusal = holds.refusal(request.bucket)
        if put.bucket.read_only:
            refusal = refusal or self.live_buckets.read_only_refusal(request.bucket, request)
        if refusal is not None:
            self.refuse(put, refusal)
        return refusal is not None

    def _refusal_of_kind(self, put: Put, request: PutRequest) -> Failure | None:
        """The failure for a write that needs `conflicts=none` but has reached an always-writable bucket; else None."""
        if request.condition and not put.is_forwarded:
            return Failure("caller", needs_serialised(request.bucket))
        if request.condition or is_for_register(request):
            return Failure("unavailable", WITH_CONFLICTS)
        return None

    def _may_store(self, put: Put) -> bool:
        """True if this node may coordinate a write of an always-writable bucket, as a replica or as a fallback."""
        bucket, placement = put.bucket, put.placement
        if bucket.serialised or put.partition in self.node.bootstrap.held_back:
            return False
        return placement.coordinates or (placement.may_act_as_fallback and not bucket.is_strict(placement))

    def _is_read_only_for(self, put: Put) -> bool:
        """True if the node's read-only mode forbids `put`. With a nearly full disk, the node still accepts removals,
        and writes that finish a transaction, a pop (LPOP) or a move (RENAME)."""
        mode = self.node.read_only_mode
        if not mode.no_growth:
            return False
        request = request_of(put)
        if mode.reason:
            return True
        if request.delete or request.is_requeue or request.lock_token:
            return False
        if request.changes:
            return any(map(adds_data, request.changes))
        return bool(request.value) or is_ordinary(request.step)

    def _new_forward(self, put: Put) -> ForwardOperation:
        return RetryingForward(self.node, put, self.peers.in_order(put.placement.other_read_replicas))

    def _refusal_as_fallback(self, put: Put) -> Failure | None:
        placement, view = put.placement, self.node.view
        if view.is_member and not placement.may_act_as_fallback and not self._is_read_only_for(put):
            own = view.region or ""
            regions = dict.fromkeys([view.region_of.get(number, own) for number in placement.read_replicas])
            if own not in regions:
                names = " and ".join(map(shown_region, regions))
                why = f"this key is stored in {names}, and no replica there can be reached"
                return self.peers.failure("unavailable", why, list(placement.read_replicas))
        refusal = super()._refusal_as_fallback(put)
        if refusal is None and not put.bucket.serialised and self.live_buckets.has_ended(put.request.bucket):
            return Failure("unavailable", RETIRED)
        return refusal

    def plan(self, bucket: BucketView, placement: Placement, w: int, strict: bool) -> PutPlan | Failure:
        plan = super().plan(bucket, placement, w, strict)
        if bucket.every_region and isinstance(plan, PutPlan):
            for replicas in placement.far:
                if not self.peers.first_usable(replicas):
                    region = shown_region(self.node.view.region_of[replicas[0]])
                    message = f"this bucket has w=each, and {region} cannot be reached"
                    return self.load.put_failed(self.peers.failure("unavailable", message, list(replicas)))
        return plan

    def local_record(self, key: bytes, placement: Placement, plan: PutPlan) -> Previous:
        """Read the local record. The result includes the version-vector actor to reuse, or 0 for a new one.

        A node that is cut off from its peers reuses no actor below `first_actor`. It can then recognise these writes
        later, if the bucket was deleted meanwhile (`replica.lone_spans`).
        """
        found, first_actor = super().local_record(key, placement, plan), self.node.storage.first_actor
        return (found[0], 0, found[2]) if first_actor and found[1] < first_actor else found
