"""Runs one operation, from the bytes of its request to the status and document of its reply. It does no network IO."""

from typing import Final, NamedTuple

from quorate.api.dynamodb import batches, items, queries, statements, streams, tables, transactions
from quorate.api.dynamodb.call import Call, Document, Operation
from quorate.api.dynamodb.decoding import decode_large_request, decode_small_request
from quorate.api.dynamodb.definitions import ADVICE_BY_OPERATION
from quorate.api.dynamodb.echoed_options import recovery_advice
from quorate.base.admission.limit import ABANDONED
from quorate.base.errors import Forbidden
from quorate.base.failure import Failure
from quorate.data.run_command import outcome_of
from quorate.data.tables.errors import TableError
from quorate.data.tables.limits import LONG_JSON_BYTES

OPERATIONS: Final[dict[str, Operation]] = {
    **{
        f"DynamoDB_20120810.{name}": operation
        for module in (items, batches, queries, statements, transactions, tables)
        for name, operation in module.OPERATIONS.items()
    },
    **{f"DynamoDBStreams_20120810.{name}": operation for name, operation in streams.OPERATIONS.items()},
}
"""All operations, by the value of the `X-Amz-Target` header."""
ACCESS_DENIED: Final = "AccessDeniedException"

_NAMESPACES_BY_ERROR: Final = {
    "ValidationException": "com.amazon.coral.validate",
    **dict.fromkeys(
        (
            ACCESS_DENIED,
            "IncompleteSignatureException",
            "InvalidSignatureException",
            "MissingAuthenticationTokenException",
            "SerializationException",
            "UnknownOperationException",
            "UnrecognizedClientException",
        ),
        "com.amazon.coral.service",
    ),
}
_ERRORS_WITH_CAPITALIZED_MESSAGE: Final = (
    "TransactionCanceledException",
    "IdempotentParameterMismatchException",
    "SerializationException",
)
_ERRORS_BY_FAILURE_KIND: Final = {
    "unknown": (500, "InternalServerError"),
    "overloaded": (400, "ThrottlingException"),
    "caller": (400, "ValidationException"),
    "wrong type": (400, "ValidationException"),
}


class Reply(NamedTuple):
    """The HTTP status and JSON document with which an operation answers."""

    status: int
    document: Document
    error: str = ""
    """The type of the error, or "" after a success."""
    table: str = ""
    """The table that the request names, for the audit log."""


def error_reply(error: TableError, status: int = 400) -> Reply:
    kind = f"{_NAMESPACES_BY_ERROR.get(error.kind, 'com.amazonaws.dynamodb.v20120810')}#{error.kind}"
    message = "Message" if error.kind in _ERRORS_WITH_CAPITALIZED_MESSAGE else "message"
    return Reply(status, {"__type": kind, message: str(error), **error.fields}, error.kind)


async def respond(call: Call, target: str, body: bytes) -> Reply:
    """Run the operation named `target`, and turn a failure of the store into a DynamoDB error."""
    outcome = await outcome_of(call.session, _decode_and_run(call, target, body))
    if isinstance(outcome, Failure):
        if outcome.kind == "caller" and call.session.is_write_abandoned():
            outcome = ABANDONED  # The client's retry may be waiting for this reply, and must be able to try again.
        status, kind = _ERRORS_BY_FAILURE_KIND.get(outcome.kind, (503, "ServiceUnavailable"))
        return error_reply(TableError(kind, outcome.message), status)
    return outcome


async def _decode_and_run(call: Call, target: str, body: bytes) -> Reply:
    request: Document = {}
    try:
        operation = _find_operation(call, target, body)
        if len(body) <= LONG_JSON_BYTES:
            request = decode_small_request(operation.shape, target, body)
        else:
            request = await decode_large_request(call.session, operation.shape, target, body)
        return Reply(200, await operation.run(call, request), "", request.get("TableName", ""))
    except TableError as error:
        is_older = target in OPERATIONS and OPERATIONS[target].has_older_wording
        reply = error_reply(TableError(error.kind, error.older_wording, **error.fields) if is_older else error)
    except Forbidden as error:
        reply = error_reply(TableError(ACCESS_DENIED, str(error)))
    return Reply(reply.status, reply.document, reply.error, request.get("TableName", ""))


def _find_operation(call: Call, target: str, body: bytes) -> Operation:
    operation = OPERATIONS.get(target)
    if operation is None:
        general = next((advice for part, advice in ADVICE_BY_OPERATION.items() if part in target), "")
        advice = recovery_advice(call, target.rpartition(".")[2], body) or general
        advice = advice and f". {advice}"
        raise TableError(
            "UnknownOperationException", f"The operation {target[:128]} is not supported by Quorate{advice}"
        )
    return operation
