"""The receiving end of `forward`: it checks a request that a peer has handed over, and has it coordinated here."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

from quorate.base.errors import CallerError, PeerError
from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name, check_bucket_name, check_key
from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.jobs import partition_of
from quorate.dynamo.quorum.messages import ForwardGet, ForwardReply

FORWARDS_SEEN_MAX: Final = 65_536
"""How many forwarded writes are remembered to detect duplicates. Fewer arrive within one request's time limit."""


class ForwardTarget:
    """Passes each valid forwarded request to `serve(member, id, request, remaining_ms)`, which must send the reply."""

    def __init__(self, parts: Parts, serve: Callable[[int, int, Any, int], None]) -> None:
        self._parts = parts
        self._serve = serve
        self._seen: OrderedDict[tuple[int, int], bool] = OrderedDict()

    def on_forward(self, member: int, message: Any, age_ms: float) -> None:
        parts, request = self._parts, message.request
        remaining_ms = int(message.remaining_ms - age_ms)
        if remaining_ms <= 0:
            parts.ports.count("expired_requests_dropped")
            return
        if message.ring_version != parts.view.version:
            if parts.rings.admits(member, message, age_ms) is None:
                return
            bucket = parts.view.bucket(request.bucket)
            if not bucket.placements[partition_of(bucket, request.bucket, request.key)].coordinates:
                parts.ports.transport.send(member, ForwardReply(message.id, Failure("stale", "the ring has moved on")))
                return
        if type(message) is not ForwardGet and not self._is_new(member, message.id):
            # Drop a duplicate write. If the original was refused, running the duplicate would apply a write that the
            # client knows as failed.
            parts.ports.count("forwards_repeated")
            return
        try:
            check_bucket_name(bucket_name(request.bucket))
            check_key(request.key)
        except CallerError as error:
            raise PeerError(f"a peer forwarded a bad request: {error}") from error
        self._serve(member, message.id, request, remaining_ms)

    def _is_new(self, member: int, number: int) -> bool:
        """Remember the forwarded write with the id `number`. Returns False if it is a duplicate of a recent one."""
        seen = self._seen
        if (member, number) in seen:
            return False
        seen[(member, number)] = True
        if len(seen) > FORWARDS_SEEN_MAX:
            seen.popitem(last=False)  # Evict the oldest. This is O(1) in an OrderedDict, unlike in a plain dict.
        return True
