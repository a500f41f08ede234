"""Makes the paper's coordinator and its peer batches use this package's extended get and put operations."""

from typing import Final

from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.quorum.jobs import AnyPut
from quorate.dynamo.quorum.operations import Operations
from quorate.dynamo.quorum.put_operation import NewRecord, PutOperation
from quorate.dynamo.quorum.put_plan import PutPlan
from quorate.dynamo.quorum.request_outcomes import RequestOutcomes
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.record import Record
from quorate.node.available.plain.put import ExtendedPut
from quorate.node.available.plain.replacing import REPLACING_ROUND
from quorate.node.common.context import NodeContext
from quorate.node.common.requests.get import ExtendedGet, result_of, without_expired_in_context
from quorate.replica.retries.deduplication import attempts_in_doubt


class PlainOperations(Operations):
    """Creates the get and put operations of always-writable buckets."""

    def __init__(self, node: NodeContext) -> None:
        # Restart through the router, because the bucket may have been converted and need another path.
        super().__init__(node.parts, node.get, node.route_put)
        self._node: Final = node

    def new_get(
        self,
        bucket: BucketView,
        placement: Placement,
        key: bytes,
        r: int,
        timeout_ms: int,
        outcomes: RequestOutcomes | None,
    ) -> GetOperation:
        return ExtendedGet(self._node, bucket, placement, key, r, timeout_ms, outcomes)

    def new_put(
        self, put: AnyPut, record: NewRecord, plan: PutPlan, result: PutResult, outcomes: RequestOutcomes | None
    ) -> PutOperation:
        operation = ExtendedPut(self._node, record, plan, put.w, put.timeout_ms, result, put.reply, outcomes)
        operation.limits = [put.limit]
        operation.second_round = REPLACING_ROUND
        return operation

    def must_resolve(self, bucket: BucketView, record: Record) -> bool:
        """True if the record's siblings must be reduced to one, or may include a late retry."""
        return super().must_resolve(bucket, record) or bool(attempts_in_doubt(record))

    def batched_result(self, key: bytes, record: Record | None, is_one_value: bool, now_ms: int) -> GetResult:
        result = result_of(record, key, now_ms, False)
        if is_one_value and result.siblings:  # The usual case: nothing has expired.
            return result
        return without_expired_in_context(self._node, key, record, result, now_ms)
