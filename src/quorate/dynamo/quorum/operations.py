"""Creates the operations that run single gets and puts, for the coordinator and for its peer batches."""

from collections.abc import Callable
from typing import Any, Final

from quorate.base.admission.limit import Limit
from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.get_operation import GetOperation, live_result
from quorate.dynamo.quorum.jobs import AnyPut
from quorate.dynamo.quorum.put_operation import NewRecord, PutOperation
from quorate.dynamo.quorum.put_plan import PutPlan
from quorate.dynamo.quorum.request_outcomes import RequestOutcomes
from quorate.dynamo.requests import GetReply, GetRequest, GetResult, PutReply, PutResult
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.record import Record


class Operations:
    """Creates `GetOperation`s and `PutOperation`s. The server uses a subclass that also handles collections and
    TTLs."""

    def __init__(
        self,
        parts: Parts,
        restart_get: Callable[[GetRequest, GetReply, Limit], None],
        restart_put: Callable[[Any, PutReply, Limit], None],
    ) -> None:
        """`restart_get` and `restart_put` serve a request again from the beginning, after a change of the ring."""
        self.parts: Final = parts
        self.restart_get = restart_get
        self.restart_put = restart_put

    def new_get(
        self,
        bucket: BucketView,
        placement: Placement,
        key: bytes,
        r: int,
        timeout_ms: int,
        outcomes: RequestOutcomes | None,
    ) -> GetOperation:
        """Create the operation for a get. If the get began in a batch, `outcomes` has its timings so far."""
        return GetOperation(self.parts, self.restart_get, bucket, placement, key, r, timeout_ms, outcomes)

    def new_put(
        self, put: AnyPut, record: NewRecord, plan: PutPlan, result: PutResult, outcomes: RequestOutcomes | None
    ) -> PutOperation:
        return PutOperation(self.parts, record, plan, put.w, put.timeout_ms, result, put.reply, outcomes)

    def must_resolve(self, bucket: BucketView, record: Record) -> bool:
        """True if a get must choose among the siblings of `record` instead of returning all. Such a get is not
        batched."""
        return bucket.reads_latest_only

    def batched_result(self, key: bytes, record: Record | None, is_one_value: bool, now_ms: int) -> GetResult:
        """The result of a batched get. `is_one_value` is True if `record` has exactly one sibling, and holds no
        collection or counter."""
        return live_result(key, record, now_ms)
