"""A client of DynamoDB's API that retries as AWS's clients do, each time at any node.

It does no IO itself, so the simulator and a test on real processes share it.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple, Protocol

from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.transactions.dialogue import Answer, Table

Document = dict[str, Any]

ATTEMPTS_MAX: Final = 4
RETRYABLE_ERRORS: Final = ("InternalServerError", "ServiceUnavailable", "ThrottlingException")
_STREAM_OPERATIONS: Final = ("DescribeStream", "GetShardIterator", "GetRecords")


class FeedPage(NamedTuple):
    """One page of a change feed."""

    values: list[tuple[bytes, list[bytes]]]
    """Each key, with the values of its siblings."""
    cursor: str
    """The cursor of the next page. Empty if the reader's cursor was too old, so the reader must start again."""
    more: bool


class Link(Protocol):
    """The transport of an `Sdk`. Each call goes to a random node, and returns None if it fails or times out."""

    async def post(self, rng: SeededRng, headers: Mapping[str, str], request: Document) -> Document | None: ...

    async def changes(self, rng: SeededRng, bucket: bytes, cursor: str, limit: int) -> FeedPage | None: ...

    async def pause(self, delay_ms: float) -> None: ...


class Sdk:
    """A DynamoDB client that retries temporary errors."""

    def __init__(self, link: Link, table: Table) -> None:
        self._link = link
        self._table = table

    async def call(self, rng: SeededRng, operation: str, request: Document, expected: str = "") -> Answer:
        """Send a request with retries. A permanent error other than `expected` is a violation. A failed answer's
        value is the error's type.
        """
        target = f"DynamoDB{'Streams' * (operation in _STREAM_OPERATIONS)}_20120810.{operation}"
        headers = {"X-Amz-Target": target, "amz-sdk-invocation-id": str(next(self._table.numbers))}
        answer = Answer(FAILED)
        for attempt in range(1, ATTEMPTS_MAX + 1):
            reply = await self._link.post(rng, headers | {"amz-sdk-request": f"attempt={attempt}"}, request)
            error = RETRYABLE_ERRORS[0] if reply is None else reply.get("__type", "").rpartition("#")[2]
            if not error:
                answer = Answer(OK, reply)
                break
            answer = Answer(UNKNOWN if error == RETRYABLE_ERRORS[0] else answer.outcome, error)
            if error not in RETRYABLE_ERRORS:
                if error != expected:
                    self._table.report_violation("reply", f"{operation} {request} → {reply}")
                break
            self._table.count("retries")
            await self._link.pause(rng.uniform(0, 25 * 2**attempt))
        self._table.count(f"{operation} {answer.outcome}")
        return answer

    async def items(self, rng: SeededRng, operation: str, request: Document) -> list[Document] | None:
        """Return the items of all pages of a query or scan."""
        found: list[Document] = []
        while (page := await self.call(rng, operation, request)).ok:
            found += page.value["Items"]
            if "LastEvaluatedKey" not in page.value:
                return found
            request = request | {"ExclusiveStartKey": page.value["LastEvaluatedKey"]}
        return None
