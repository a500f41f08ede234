"""Settles a pop or GETDEL in an always-writable bucket that has got no answer (`node.leases.takes`).

The taker does this like a move to its client: it claims the key, removes what the notice names, and releases the key
(`node.leases.move_locks`). In between, it works out its share from the receipts. Each step can be repeated.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from quorate.base.failure import Failure
from quorate.base.keyspace import storage_key
from quorate.base.limits import TAKE_IN_DOUBT_MS_MAX
from quorate.dynamo.quorum.requests import Outcome, PutResult
from quorate.dynamo.ring.transition import StagedRing
from quorate.dynamo.versions.record import EMPTY_CONTEXT
from quorate.net.waits import Wait, pause
from quorate.node.crdt.changes import EXCHANGE, LOCK_SOURCE, RELEASE, Change
from quorate.node.leases.completions import Forgotten, Sides
from quorate.node.leases.quorum_lease import take_sides
from quorate.node.leases.takes import CompletionRecord, Take, is_known, removal_of, rivals_of, share_of
from quorate.node.requests import OriginNode, PutRequest
from quorate.node.store import TAKEN_BY_ANOTHER

if TYPE_CHECKING:
    from quorate.node.router import Router

_PAUSE_MS: Final = 20
_PAUSE_MAX_MS: Final = 500
_RECEIPT_MS: Final = 500
_TWO_PLANS_VERSIONS: Final = 6
"""Two changes of members take at least this many ring versions. The taker may have missed the replicas between them."""
_LEFT: Final = Failure("unknown", "the client has left, and the key may or may not be deleted")

HasLeft = Callable[[], bool]
"""True once the client no longer waits for its reply."""


class Notice(NamedTuple):
    """What a taker knows of its request."""

    outcomes: tuple[Outcome, ...]
    take: Take | None
    sides: Sides
    """The replicas that have granted the coordinator its turns."""


class _Undecidable(Exception):
    pass


class Doubt:
    """One request, at its taker."""

    def __init__(
        self,
        node: Router,
        request: PutRequest,
        notice: Notice,
        since_ms: float,
        ring: StagedRing,
        has_left: HasLeft,
    ) -> None:
        """`since_ms` and `ring`: when the request began."""
        assert request.origin_node is not None and notice.take is not None
        self._node = node
        self._request = request
        self._taker: OriginNode = request.origin_node
        self._outcomes = notice.outcomes
        self._since_ms = since_ms
        self._ring = ring
        self._has_left = has_left
        self._take = notice.take
        self._removal = removal_of(notice.take)
        partition = node.place(node.view.bucket(request.bucket), request.bucket, request.key)[0]
        self._key = storage_key(partition, request.bucket, request.key)
        self._sides = dict.fromkeys(notice.sides)
        """All that may have got receipts since then."""

    async def settle(self) -> PutResult | Failure | None:
        """The reply for the client. None: the outcome stays unknown."""
        ports, attempt = self._node.ports, 0
        while ports.clock.monotonic_ms() < self._since_ms + TAKE_IN_DOUBT_MS_MAX:
            if self._is_abandoned():
                return _LEFT
            attempt += 1
            token = ports.rng.below(2**53)
            try:
                claim = await self._write((Change(LOCK_SOURCE, b"", token),))
                result = await self._share(attempt) if isinstance(claim, PutResult) else None
            except (_Undecidable, Forgotten):
                await self._release(token)
                return None
            if await self._release(token) and result is not None:
                return result
            await pause(ports, min(_PAUSE_MS * attempt, _PAUSE_MAX_MS))
        return None

    async def _share(self, attempt: int) -> PutResult | Failure | None:
        """None: this attempt has failed."""
        if self._is_abandoned() or (self._removal and not await self._remove()):
            return None
        completions, placement = self._node.completions, self._node.view.placement_of(self._key)
        sides = take_sides(placement)
        self._sides.update(dict.fromkeys(sides))
        names = [change.name for change in self._removal]
        found = await completions.read(self._key, names, self._since_ms, list(self._sides), self._possible_replicas())
        if found is None:
            return None
        rivals = rivals_of(self._taker, found)
        outcomes, spans = share_of(self._request.changes, self._outcomes, self._take, rivals)
        if spans and any(one.is_vague for one in rivals):
            raise _Undecidable
        if not await completions.leave(self._key, [CompletionRecord(spans, self._taker, attempt)], sides, _RECEIPT_MS):
            return None
        return TAKEN_BY_ANOTHER if outcomes is None else PutResult(EMPTY_CONTEXT, 0, outcomes)

    def _is_abandoned(self) -> bool:
        """A GETDEL cannot be undone, so it is not completed for a client that has left. The value may then stay."""
        return self._request.changes[0].action == EXCHANGE and self._has_left()

    def _possible_replicas(self) -> tuple[int, ...]:
        """All members since the request began, if this node may have missed a ring with other replicas."""
        before, now = self._ring, self._node.view.ring
        if now.version < before.version + _TWO_PLANS_VERSIONS:
            return ()
        return (*[one.number for one in before.members], *range(before.last_number + 1, now.last_number + 1))

    async def _remove(self) -> bool:
        """True if a majority has the removal. Data that has not reached them yet would come back later."""
        result = await self._write(self._removal)
        if isinstance(result, Failure):
            return result.kind == "wrong type"  # A client has replaced the key.
        return is_known(self._take, result.context.clock)

    async def _write(self, changes: tuple[Change, ...]) -> PutResult | Failure:
        """Raises `_Undecidable` if it will never be done."""
        view = self._node.view
        if view.bucket_of(self._key).serialised or view.is_retired(self._key):
            raise _Undecidable
        result = await self._put(changes)
        if isinstance(result, Failure) and result.kind == "caller":
            raise _Undecidable
        return result

    async def _release(self, token: int) -> bool:
        """True if the claim has lasted."""
        result = await self._put((Change(RELEASE, b"", token),))
        return isinstance(result, PutResult) and bool(result.outcomes[0])

    def _put(self, changes: tuple[Change, ...]) -> Wait[PutResult | Failure]:
        request = PutRequest(self._request.bucket, self._request.key, changes=changes, origin_node=self._taker)
        return Wait(partial(self._node.put, request))
