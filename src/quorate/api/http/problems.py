"""Error responses, as `application/problem+json` (RFC 9457).

`type` names the error for programs, `detail` gives people the cause and the next step, and `instance` is the request's
id.

`outcome` is "unknown" only with the status 504. A write is reported as "not done" only if it can never take effect.
"""

import math
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final

import msgspec

from quorate.api.http.documents import SiblingDocument
from quorate.base.failure import Code, Failure
from quorate.base.reply_codes import word_in, word_of

PROBLEM_TYPE: Final = "application/problem+json"
TYPE_PREFIX: Final = "urn:quorate:problem:"

DETAIL_LENGTH_MAX: Final = 1_024

PROBLEMS: Final[dict[str, tuple[int, str]]] = {
    "bad-request": (400, "The request is malformed"),
    "no-compare-and-set": (400, "This write does not support the condition"),
    "authentication-required": (401, "A password is required"),
    "certificate-required": (401, "A client certificate is required"),
    "forbidden": (403, "The user lacks the required right"),
    "foreign-origin": (403, "Cross-origin changes are not allowed"),
    "not-found": (404, "Not found"),
    "method-not-allowed": (405, "Method not allowed"),
    "refused": (409, "The cluster's state does not allow this"),
    "wrong-type": (409, "The key holds a value of another type"),
    "condition-not-met": (412, "The condition of the write is not met"),
    "too-large": (413, "The body is too large"),
    "target-too-long": (414, "The path and query are too long"),
    "unsupported-media-type": (415, "Unsupported media type"),
    "range-not-satisfiable": (416, "The range is outside the value"),
    "misdirected": (421, "Unknown host name"),
    "too-many-logins": (429, "Too many failed logins"),
    "head-too-large": (431, "The request's headers are too large"),
    "internal": (500, "Internal error"),
    "not-implemented": (501, "Unsupported transfer coding"),
    "unavailable": (503, "Not done: too few replicas can be reached, or a restore is unfinished"),
    "overloaded": (503, "Not done: the node is overloaded"),
    "outcome-unknown": (504, "Outcome unknown: the request may have been done"),
    "bucket-full": (507, "Not done: the bucket is full"),
}
"""The status and title of each kind of problem."""


class ProblemDocument(msgspec.Struct, frozen=True, omit_defaults=True, rename={"kind": "type"}):
    """An error, in the format of RFC 9457."""

    kind: str
    """What went wrong, for programs: `urn:quorate:problem:…`."""
    title: str
    status: int
    detail: str
    """The cause, and what to do next."""
    instance: str
    """The request's id."""
    outcome: str = ""
    """`not done` if the request can never take effect, and `unknown` if a write may have been done."""
    code: str = ""
    """A fixed word for the cause, if it is more exact than `type`, such as `sibling-limit`."""
    missing: list[str] = []
    """Names of replicas that did not answer."""
    retry_after_ms: int = 0
    context: str = ""
    """The context of the key's current value or tombstone. A put with this context replaces it."""
    siblings: list[SiblingDocument] = []
    """What the key holds, if the condition of a write is not met."""
    unmet: list[int] = []
    """The indexes of a transaction's conditions that do not hold."""


class Problem(Exception):
    """A handler raises this to send an error. `kind` is a key of `PROBLEMS`, and `members` are further fields of the
    document."""

    def __init__(
        self,
        kind: str,
        detail: str,
        headers: Mapping[str, str] | None = None,
        close: bool = False,
        **members: Any,
    ) -> None:
        super().__init__(detail)
        self.kind = kind
        self.status, self.title = PROBLEMS[kind]
        self.detail = detail
        self.headers = dict(headers or {})
        self.close = close
        """True if the connection must be closed, because the rest of the request is not read."""
        self.members = members

    def body(self, request_id: str) -> bytes:
        """Encode the problem as JSON. The detail is truncated, because it can quote the request."""
        detail = self.detail.encode(errors="replace").decode()[:DETAIL_LENGTH_MAX]
        document = ProblemDocument(TYPE_PREFIX + self.kind, self.title, self.status, detail, request_id, **self.members)
        return msgspec.json.encode(document)


def problem_of_failure(failure: Failure, caller: str = "bad-request") -> Problem:
    """Translate a `Failure` of the store into a `Problem`. `caller` is the problem's kind if the caller is at fault."""
    problem = _problem_of_kind(failure, caller)
    problem.members["code"] = word_of(failure.code) or word_in(failure.message)
    return problem


def _problem_of_kind(failure: Failure, caller: str) -> Problem:
    missing = list(failure.missing)
    if failure.code is Code.BUCKET_FULL:
        return Problem("bucket-full", failure.message, outcome="not done")
    match failure.kind:
        case "caller":
            return Problem("forbidden" if failure.code is Code.FORBIDDEN else caller, failure.message)
        case "wrong type":
            return Problem("wrong-type", failure.message)
        case "unavailable" | "stale":
            return Problem("unavailable", failure.message, {"Retry-After": "1"}, outcome="not done", missing=missing)
        case "overloaded":
            return overloaded(failure.message, failure.retry_after_ms, missing)
        case "unknown":
            return Problem("outcome-unknown", failure.message, outcome="unknown", missing=missing)


def overloaded(message: str, retry_after_ms: int, missing: list[str] | None = None) -> Problem:
    """The problem for a request that the node has shed before doing anything."""
    after_s = max(1, math.ceil(retry_after_ms / 1000))
    return Problem(
        "overloaded",
        message,
        {"Retry-After": str(after_s)},
        outcome="not done",
        missing=missing or [],
        retry_after_ms=retry_after_ms,
    )


def encode_raw_response(problem: Problem, request_id: str) -> bytes:
    """Encode a whole HTTP response, for a connection that is refused before aiohttp has parsed a request."""
    body = problem.body(request_id)
    fields = {
        "Content-Type": PROBLEM_TYPE,
        "Content-Length": str(len(body)),
        "Connection": "close",
        "Quorate-Request-Id": request_id,
        **problem.headers,
    }
    head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    return f"HTTP/1.1 {problem.status} {HTTPStatus(problem.status).phrase}\r\n{head}\r\n".encode() + body
