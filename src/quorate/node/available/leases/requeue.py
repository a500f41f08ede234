"""Puts popped members back if their client did not receive them. Used by a node that cannot store the key itself.

That node is outside the bucket's regions, is not a replica of the key in a `strict` bucket, or has a failed disk. It
must not forward the write: a retry could arrive after another client's pop, and so deliver a member twice.

Instead it builds a record in memory, under a new actor, and sends that to the replicas
(`node.common.regions.cross_region`). Receiving the same record again has no effect, even after a pop. The record gets
the timestamp and TTL that the key had when it was last read.
"""

from typing import Final

from msgspec.structs import replace

from quorate.base import limits
from quorate.base.errors import Overloaded
from quorate.base.failure import Failure
from quorate.dynamo.requests import PutResult
from quorate.dynamo.versions.record import EMPTY_CONTEXT, encode_record
from quorate.net.waits import pause
from quorate.node.common.context import NodeContext
from quorate.values.crdt.writes import ElementWrite
from quorate.values.elements.elements import EXPIRY
from quorate.values.requests import ChangeElements
from quorate.values.versions.write_rules import WriteRules

_MEMBERS_PER_RECORD_MAX: Final = 1_000
"""The most members in one record. A larger one would hold up the event loop."""
_ATTEMPT_TIMEOUT_MS: Final = 2_000
_RETRY_MS: Final = 200
_NOT_STORED_FAILURE: Final = Failure("unknown", "the write was not confirmed by a majority of the key's replicas")


class Requeuer:
    """Sends requeued members to their replicas, and retries until a majority has them."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._requeues_in_flight = 0

    async def put(self, key: bytes, request: ChangeElements) -> PutResult | Failure:
        """Put back the members in `request.changes`, whose last entry may set the TTL. The result carries no outcomes
        for the individual changes."""
        changes, clock = request.changes, self._node.ports.clock
        began_ms, ttl_ms = clock.monotonic_ms(), self._node.view.bucket_of(key).ttl_ms
        if ttl_ms and not request.expiry_ms:  # Compute the expiry once, so that all records of this write share it.
            request = replace(request, expiry_ms=clock.wall_ms() + ttl_ms)
        members, ttl = (changes[:-1], changes[-1:]) if changes[-1].name == EXPIRY else (changes, ())
        kept = self._node.storage.hints.keys_resent_from_memory
        # Block the purge of the key's tombstones, or a retry could bring back members that were popped since.
        kept[key] += 1
        self._requeues_in_flight += 1
        try:
            for at in range(0, len(members), _MEMBERS_PER_RECORD_MAX):
                part = replace(request, changes=members[at : at + _MEMBERS_PER_RECORD_MAX] + ttl)
                if not await self._put_part(key, part, began_ms):
                    return _NOT_STORED_FAILURE
        finally:
            self._requeues_in_flight -= 1
            kept[key] -= 1
            if not kept[key]:
                del kept[key]
        return PutResult(EMPTY_CONTEXT, 0)

    async def _put_part(self, key: bytes, request: ChangeElements, began_ms: float) -> bool:
        view, body = self._node.view, b""
        while view.serves and not (view.bucket_of(key).uses_consensus or view.is_retired(key)):
            body = body or self._encode_record(request)
            placement = view.placement_of(key)
            if body and await self._send_to_majority(key, body, placement.other_read_replicas):
                for write_replicas in placement.far:  # If this fails, anti-entropy delivers the record.
                    await self._send_to_majority(key, body, write_replicas)
                return True
            if not self._has_time_left(began_ms):
                break
            await pause(self._node.ports, _RETRY_MS)
        return False

    def _has_time_left(self, began_ms: float) -> bool:
        """True if a requeue may still be retried. The time limit is `REQUEUE_MS_MAX` while too many are in flight."""
        most_ms = (
            limits.REQUEUE_MS_MAX
            if self._requeues_in_flight > limits.ABANDONED_POPS_MAX
            else limits.ABANDONED_POP_MS_MAX
        )
        return self._node.ports.clock.monotonic_ms() - began_ms < most_ms

    def _encode_record(self, request: ChangeElements) -> bytes:
        """Encode the members as a record by a new actor. Empty if the node cannot create an actor yet."""
        node = self._node
        try:
            actor = node.storage.epochs.mint()
        except Overloaded:
            return b""
        time = (request.context or EMPTY_CONTEXT).time + 1
        write = ElementWrite(None, actor, time, node.ports.clock.wall_ms(), WriteRules())
        write.apply(request.changes)
        if not write.event.own:
            write.event.expiry_ms, write.event.restarts_ttl = request.expiry_ms, False
        return encode_record(write.result())

    async def _send_to_majority(self, key: bytes, body: bytes, write_replicas: tuple[int, ...]) -> bool:
        node = self._node
        timeout_ms = _ATTEMPT_TIMEOUT_MS + int(2 * node.peers.patience_ms(write_replicas))
        return await node.cross_region.store_on_majority(key, body, write_replicas, timeout_ms)
