"""Does the work of several requests for one always-writable key with fewer requests, so that they share a sync.

The requests take effect in their order, and each gets the result that it would have got alone. None has been answered,
so all may take effect at one instant, and no other client needs to see the states between them. These are joined:

| requests | what is sent |
|---|---|
| Changes of one kind, such as HSET and HINCRBY, or APPENDs | One put with all the changes. |
| A SET, and then GETs, EXPIREs and more SETs | The last SET. |
| An EXPIRE, and then such changes and more EXPIREs | The first EXPIRE, the changes, and the last EXPIRE. |
| Gets | The first. |

Rejected: sending the requests side by side. A retry or another coordinator could reorder them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, NamedTuple, cast

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.feature_level import LEVEL_0_17
from quorate.base.limits import CHANGES_PER_STEP_MAX
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.versions.record_types import EMPTY_CONTEXT, Sibling
from quorate.interface.store import ExpiryRequest, ExpiryResult
from quorate.values.elements.changes import ADD, ASSIGN, PATCH, RAISE, patch, patch_in
from quorate.values.elements.elements import EXPIRY
from quorate.values.requests import PutRequest

Request = GetRequest | PutRequest | ExpiryRequest
Result = GetResult | PutResult | ExpiryResult | Failure

_LASTING_MS: Final = 500
"""An EXPIRE is skipped only if it leaves the key at least this long to live."""


class Joiner(NamedTuple):
    send: Callable[[Request], Awaitable[Any]]
    """Sends one request to the store, and returns its final result."""
    now_ms: int
    level: int
    bytes_max: int
    """The most that a joined put may carry."""

    async def run_first(self, requests: Sequence[Request]) -> list[Result]:
        """Run as many of the first requests as can be joined, but at least one. Returns their results."""
        first = requests[0]
        if type(first) is GetRequest:
            return [await self.send(first)] * _count_while(requests, lambda request: request == first)
        if _is_set(first):
            return await self._run_sets(requests[: _count_while(requests, self._may_follow_set)])
        if self._is_lasting_expiry(first):
            return await self._run_expiries(requests[: self._count_changes(requests, True)])
        puts = requests[: max(1, self._count_changes(requests, False))]
        return await self._run_changes(cast("Sequence[PutRequest]", puts))

    def _is_lasting_expiry(self, request: Request) -> bool:
        if type(request) is not ExpiryRequest or request.strings_only or request.conditions:
            return False
        return request.expiry_ms > self.now_ms + _LASTING_MS

    def _may_follow_set(self, request: Request) -> bool:
        return type(request) is GetRequest or _is_set(request) or self._is_lasting_expiry(request)

    async def _run_sets(self, requests: Sequence[Request]) -> list[Result]:
        """Send the last SET, and answer the requests before it as if each SET had been stored."""
        last = max(place for place, request in enumerate(requests) if _is_set(request))
        written: PutResult | Failure = await self.send(requests[last])
        if isinstance(written, Failure):
            if written.kind == "caller" and last:  # Nothing was written, and the error may be that of the last alone.
                return [await self.send(requests[0])]
            return [written] * (last + 1)
        results: list[Result] = []
        siblings: list[Sibling] = []
        for request in requests[: last + 1]:
            if type(request) is PutRequest:
                siblings = [Sibling(0, 0, 0, request.value)]
                results.append(written)
            else:
                is_get = type(request) is GetRequest
                results.append(GetResult(EMPTY_CONTEXT, siblings) if is_get else ExpiryResult(siblings))
        return results

    def _count_changes(self, requests: Sequence[Request], skips_expiries: bool) -> int:
        """Count the first requests whose changes fit in one put."""
        kinds: set[object] = set()
        count = size_bytes = 0
        for place, request in enumerate(requests):
            if skips_expiries and self._is_lasting_expiry(request):
                continue
            if type(request) is not PutRequest or not request.changes:
                return place
            kinds |= self._kinds_of(request)
            count += len(request.changes)
            size_bytes += sum(len(one.name) + _size_of(one.value) for one in request.changes)
            if len(kinds) > 1 or None in kinds or count > CHANGES_PER_STEP_MAX or size_bytes > self.bytes_max:
                return place
        return len(requests)

    def _kinds_of(self, request: PutRequest) -> set[object]:
        """Return a value that is equal for changes that may share a put, or None for those that may not. The first
        change of a put decides its type check, its lease and its quorum, so all must agree in those."""
        first = request.changes[0]
        if first.action == PATCH:
            return {PATCH if patch_in(first).offset < 0 else None}
        # An older coordinator corrects a RAISE that has missed a write only if it is alone in its put.
        actions = (ADD, ASSIGN, RAISE) if self.level >= LEVEL_0_17 else (ADD, ASSIGN)
        return {
            (one.name[:1], one.conditions) if one.action in actions and one.name != EXPIRY else None
            for one in request.changes
        }

    async def _run_changes(self, requests: Sequence[PutRequest]) -> list[Result]:
        if len(requests) == 1:
            return [await self.send(requests[0])]
        is_append = requests[0].changes[0].action == PATCH
        result = await self.send(_join_appends(requests) if is_append else _join_changes(requests))
        if isinstance(result, PutResult):
            return _split_lengths(requests, result) if is_append else _split_outcomes(requests, result)
        if result.kind == "caller":  # Nothing was applied, but the error may be that of only one, as an overflow is.
            return await self._run_changes(requests[: len(requests) // 2])
        return [result] * len(requests)

    async def _run_expiries(self, requests: Sequence[Request]) -> list[Result]:
        """Once the first EXPIRE has found the key, those before the last would find it too, and be replaced."""
        found: ExpiryResult | Failure = await self.send(requests[0])
        last = _last_expiry_in(requests)
        if not last or isinstance(found, Failure) or not (found.siblings or found.collection):
            return [found]
        puts = [request for request in requests[:last] if type(request) is PutRequest]
        written = await self._run_changes(puts) if puts else []
        if len(written) < len(puts):  # One of them will be refused, so stop after those that are done.
            places = [place for place, request in enumerate(requests) if type(request) is PutRequest]
            requests = requests[: places[len(written)]]
            last = _last_expiry_in(requests)
        else:
            requests = requests[: last + 1]
        final = await self.send(requests[last]) if last else found
        skipped = final if isinstance(final, Failure) else found
        left = iter(written)
        results = [next(left) if type(request) is PutRequest else skipped for request in requests]
        results[0], results[last] = found, final
        return results


def _last_expiry_in(requests: Sequence[Request]) -> int:
    return max(place for place, request in enumerate(requests) if type(request) is ExpiryRequest)


def _count_while(requests: Sequence[Request], test: Callable[[Request], bool]) -> int:
    return next((place for place, request in enumerate(requests) if not test(request)), len(requests))


def _is_set(request: Request) -> bool:
    """True for a put that replaces whatever the key holds with a value that has not expired."""
    if type(request) is not PutRequest:
        return False
    return not (request.changes or request.delete or request.condition or request.expiry_ms or request.keeps_expiry)


def _size_of(value: object) -> int:
    return len(value) if isinstance(value, bytes) else 0


def _join_changes(requests: Sequence[PutRequest]) -> PutRequest:
    return replace(requests[0], changes=tuple([change for request in requests for change in request.changes]))


def _split_outcomes(requests: Sequence[PutRequest], result: PutResult) -> list[Result]:
    results: list[Result] = []
    end = 0
    for request in requests:
        begin, end = end, end + len(request.changes)
        results.append(replace(result, outcomes=result.outcomes[begin:end]))
    return results


def _join_appends(requests: Sequence[PutRequest]) -> PutRequest:
    patches = [patch_in(request.changes[0]) for request in requests]
    return replace(requests[0], changes=patch(-1, b"".join([one.part for one in patches]), patches[0].bytes_max))


def _split_lengths(requests: Sequence[PutRequest], result: PutResult) -> list[Result]:
    results: list[Result] = []
    length = cast(int, result.outcomes[0])
    for request in reversed(requests):
        results.append(replace(result, outcomes=(length, None)))
        length -= len(patch_in(request.changes[0]).part)
    return results[::-1]
