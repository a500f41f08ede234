"""The base class of the three coordinators (*paths*). `node.router` chooses one of them for each request."""

from functools import partial
from typing import Final

from quorate.base.failure import Failure
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.quorum.operations import Operations
from quorate.dynamo.quorum.routing import Routing
from quorate.metadata.placement.regions import format_region
from quorate.node.common.buckets.live_buckets import BUCKET_REPLACED
from quorate.node.common.peers.pressure import RECHECK_MS
from quorate.node.common.requests.admission import Admission
from quorate.values.request_parts import changes_of, data_write_of, is_ordinary, may_grow, value_bytes_of
from quorate.values.requests import FetchAndHold, WriteRequest


class Path[P: Put[WriteRequest]](Routing[P]):
    """Extends the paper's routing to handle several regions, and a disk that is nearly full."""

    def __init__(self, operations: Operations, admission: Admission) -> None:
        super().__init__(operations)
        self.admission: Final = admission
        self.node: Final = admission.node
        self.live_buckets: Final = admission.live_buckets

    def _count_write(self, put: P) -> None:
        request = put.request
        merges = type(request) is FetchAndHold or bool(changes_of(request))
        self.load.traffic.note_write(put.partition, request.bucket, request.key, put.size_bytes, merges)

    def _has_context(self, put: P) -> bool:
        write = data_write_of(put.request)
        return write is not None and write.context is not None

    def _may_store(self, put: P) -> bool:
        """True if this node may coordinate a write of an always-writable bucket, as a replica or as a fallback."""
        bucket, placement = put.bucket, put.placement
        if put.partition in self.node.bootstrap.held_back:
            return False
        return placement.coordinates or (placement.may_act_as_fallback and not bucket.is_strict(placement))

    def _is_read_only_for(self, put: P) -> bool:
        """True if the node's read-only mode forbids `put`. With a nearly full disk, the node still accepts removals,
        and writes that finish a transaction, a pop (LPOP) or a move (RENAME)."""
        if not super()._is_read_only_for(put):
            return False
        request = put.request
        if self.node.read_only_mode.reason:
            return True
        if request.lock_token or not may_grow(request):
            return False
        return bool(changes_of(request) or value_bytes_of(request)) or is_ordinary(request)

    def _has_only_fallbacks(self, put: P) -> bool:
        return put.request.origin_node is None and super()._has_only_fallbacks(put)

    def _refusal_as_fallback(self, put: P) -> Failure | None:
        """Return the failure for `put` if this node cannot coordinate it as a fallback, and otherwise None."""
        placement, view = put.placement, self.node.view
        if view.is_member and not placement.may_act_as_fallback and not self._is_read_only_for(put):
            own = view.region or ""
            regions = dict.fromkeys([view.region_of.get(number, own) for number in placement.read_replicas])
            if own not in regions:
                names = " and ".join(map(format_region, regions))
                why = f"this key is stored in {names}, where no replica can be reached. Check `quorate status`"
                return self.peers.failure("unavailable", why, list(placement.read_replicas))
        refusal = super()._refusal_as_fallback(put)
        if refusal is None and not put.bucket.uses_consensus and self.live_buckets.has_ended(put.request.bucket):
            return BUCKET_REPLACED
        return refusal

    def _forward_put(self, put: P) -> None:
        if not put.is_routed and self.load.ms_since_long_stall() < RECHECK_MS and put.limit.may_extend:
            # First notice the connections that peers have closed. A put sent on one would have an unknown outcome.
            self.ports.scheduler.call_later(RECHECK_MS, partial(self.restart_put, put.request, put.reply, put.limit))
        else:
            super()._forward_put(put)
