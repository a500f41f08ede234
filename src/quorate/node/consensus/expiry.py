"""Changes the TTL of a `conflicts=none` key by translating an `ExpiryRequest` into an ordinary write."""

from __future__ import annotations

from collections.abc import Callable

from quorate.base.failure import Failure
from quorate.dynamo.quorum.requests import PutReply, PutResult
from quorate.node.crdt.changes import ALWAYS, ASSIGN, GET_AND_EXPIRE, IF_PRESENT, Change
from quorate.node.crdt.elements import EXPIRY
from quorate.node.requests import PutRequest
from quorate.node.store import ExpiryRequest, ExpiryResult


def change_register_expiry(
    put: Callable[[PutRequest, PutReply], None],
    request: ExpiryRequest,
    timeout_ms: int,
    reply: Callable[[ExpiryResult | Failure], None],
) -> None:
    def on_changed(result: PutResult | Failure) -> None:
        if isinstance(result, Failure):
            reply(result)
            return
        before = result.before
        assert before is not None, "a TTL change returns the previous value"
        reply(ExpiryResult(before.siblings, before.collection, result.done))

    # GETEX must return the value even when retried. Only a conditional write stores the value for its retries.
    action, condition = (GET_AND_EXPIRE, IF_PRESENT) if request.strings_only else (ASSIGN, ALWAYS)
    changes = (Change(action, EXPIRY, request.expiry_ms, request.conditions),)
    put(
        PutRequest(request.bucket, request.key, timeout_ms=timeout_ms, changes=changes, condition=condition), on_changed
    )
