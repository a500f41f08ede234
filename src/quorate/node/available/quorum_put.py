"""The sloppy quorum that the plain and the merging path share."""

from typing import Final

from quorate.base.errors import Overloaded
from quorate.base.failure import Failure
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.quorum.operations import Operations
from quorate.dynamo.quorum.put_plan import PutPlan
from quorate.dynamo.quorum.quorum_put import QuorumPut, failure_of
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.store.records import PreviousRecord
from quorate.metadata.placement.regions import format_region
from quorate.node.common.context import NodeContext
from quorate.values.requests import WriteEnvelope


class NodeQuorumPut(QuorumPut[Put[WriteEnvelope]]):
    """Adds rules to the paper's steps: for regions, and for a node that is cut off or reconnecting."""

    def __init__(self, operations: Operations, node: NodeContext) -> None:
        super().__init__(operations)
        self._node: Final = node
        self._view: Final = node.view

    def plan(self, bucket: BucketView, placement: Placement, w: int, strict: bool) -> PutPlan | Failure:
        """Choose the nodes that store a put. Fails if the bucket requires a region that is unreachable."""
        if bucket.accepts_alone and not strict and self._node.peers.serves_alone(bucket):
            return self._record_lone_write() or super().plan(bucket, placement, 1, strict)
        plan = super().plan(bucket, placement, w, strict)
        if bucket.accepts_alone and not strict and isinstance(plan, Failure):
            # This node may yet find that it is alone, so ask the client to retry.
            return self._reconnecting_failure(placement, w) or plan
        is_sloppy = isinstance(plan, PutPlan) and len(plan.unusable) > 1
        if is_sloppy and (failure := self._reconnecting_failure(placement, w)):
            return self.load.count_failed_put(failure)
        if bucket.every_region and isinstance(plan, PutPlan):
            for replicas in placement.far:
                if not self.peers.first_usable(replicas):
                    region = format_region(self._view.region_of[replicas[0]])
                    message = f"this bucket has w=each, and {region} cannot be reached"
                    return self.load.count_failed_put(self.peers.failure("unavailable", message, list(replicas)))
        return plan

    def _record_lone_write(self) -> Failure | None:
        try:
            self._node.storage.lone_spans.record_write()
        except Overloaded as error:
            return self.load.count_failed_put(failure_of(error))
        return None

    def _keeps_order(self, put: Put[WriteEnvelope]) -> bool:
        return put.request.place is not None

    def _reconnecting_failure(self, placement: Placement, w: int) -> Failure | None:
        """Refuse a put that would have to wait for replicas to reconnect, while its outcome is still "not done"."""
        peers = self._node.peers
        replicas = placement.read_replicas
        away = [one for one in replicas if not peers.connected(one)]
        lacking = min(w, majority(len(replicas))) - (len(replicas) - len(away))
        doubted = [one for one in away if peers.outages.doubts(one)]
        return peers.reconnecting_failure(doubted) if w > 1 and 0 < lacking <= len(doubted) else None

    def local_record(self, key: bytes, placement: Placement, plan: PutPlan) -> PreviousRecord:
        """Read the local record. The result includes the version-vector actor to reuse, or 0 for a new one.

        While this node is cut off from its peers, it writes only under new actors, from `first_actor` up. If the bucket
        was deleted in that time, the actors identify the writes to rescue (`replica.lone_spans`).
        """
        found = super().local_record(key, placement, plan)
        if found.marker < self.parts.storage.first_actor:
            return PreviousRecord(found.record, 0, found.digest)
        return found
