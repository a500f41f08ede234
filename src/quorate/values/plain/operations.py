"""Checks a put's operation id against a record, to recognise a client's retry."""

from math import inf
from typing import Final

from msgspec.structs import replace

from quorate.base.admission.limit import Limit
from quorate.base.errors import CallerError
from quorate.base.failure import Code, Failure
from quorate.base.limits import REQUEST_TIMEOUT_DEFAULT_MS, REQUEST_TIMEOUT_MAX_MS
from quorate.base.time_limits import default_limit_ms
from quorate.dynamo.versions.record_types import TOMBSTONE, Record, Sibling
from quorate.values.requests import AGE_MAX_MS, AGE_UNKNOWN, PutRequest, WriteEnvelope
from quorate.values.versions.attempts import has_ended, has_operation
from quorate.values.versions.losers import is_loser, without_losers

ID_REUSED_ERROR: Final = (
    "this operation id was already used for a different write of this key. Use a new id for each write, and reuse an "
    "id only for a retry"
)
ALREADY_REPLACED_ERROR: Final = (
    "a write with this operation id was already done, and has since been replaced or deleted. Use a new id for each "
    "write"
)
OUTCOME_FORGOTTEN_ERROR: Final = (
    "an earlier attempt may have been done, and the key has changed too much since to tell; read the key"
)
OUTCOME_FORGOTTEN: Final = Failure("unknown", OUTCOME_FORGOTTEN_ERROR, code=Code.UNTRACEABLE)

AGE_ASSUMED: Final = AGE_MAX_MS + AGE_MAX_MS // 2
"""The placeholder `age_ms` for a retry from a release 2 client, which sends no age. It exceeds all real ages.

Such a retry is treated as recent, instead of as having an unknown age. That release's importer flags every row as a
retry, so it could otherwise never overwrite a key that was written twice before the node started.
"""


def age_of(request: WriteEnvelope) -> float:
    """The longest time that can have passed since the client first sent the retried `request`, in milliseconds."""
    if request.age_ms >= AGE_ASSUMED:
        return REQUEST_TIMEOUT_MAX_MS
    return inf if request.age_ms == AGE_UNKNOWN else request.age_ms


def running_ms(request: PutRequest, limit: Limit) -> float:
    """How long ago this attempt at `request` reached the cluster, apart from what its `age_ms` already includes."""
    if not request.repeated:
        return 0.0  # Only a retry's age matters.
    return limit.waited_ms() + (_implied_ms(request, limit.granted_ms) if limit.granted_ms else 0)


def with_forwarded_age(request: PutRequest, limit: Limit, remaining_ms: int) -> PutRequest:
    """Return the retry to forward. Its `age_ms` includes any wait that the target cannot infer from `remaining_ms`."""
    hidden_ms = int(running_ms(request, limit)) - _implied_ms(request, remaining_ms)
    if hidden_ms <= 0 or not 0 <= request.age_ms < AGE_MAX_MS:
        return request
    return replace(request, age_ms=min(request.age_ms + hidden_ms, AGE_MAX_MS))


def _implied_ms(request: PutRequest, remaining_ms: int) -> int:
    """The time that a forwarded request has used up, unless its sender has given it more than the usual limit."""
    usual_ms = request.timeout_ms or default_limit_ms(REQUEST_TIMEOUT_DEFAULT_MS, 0.0, len(request.value))
    return max(0, usual_ms - remaining_ms)


def has_seen_operation(record: Record | None, operation: int) -> bool:
    """True if `record` holds the write with this id, or lists it as replaced."""
    return record is not None and (has_operation(record, operation) is not None or has_ended(record, operation))


def sibling_of_earlier_attempt(record: Record, request: PutRequest) -> Sibling | None:
    """The sibling that an earlier attempt at `request` wrote. Raises `CallerError` if another write has used its id."""
    done = has_operation(record, request.operation)
    if done is not None and (
        (done.kind == TOMBSTONE) != request.delete
        or done.value != request.value
        or done.content_type != request.content_type
    ):
        raise CallerError(ID_REUSED_ERROR)
    return done


def is_only_sibling(done: Sibling, record: Record) -> bool:
    """True if `done`, which an earlier attempt wrote, is the record's only current sibling. A retry of that put then
    has nothing more to replace."""
    return len(record.siblings) == 1 or (len(without_losers(record.siblings)) == 1 and not is_loser(done))
