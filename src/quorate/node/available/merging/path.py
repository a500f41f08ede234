"""The *merging path*: handles writes of counters and collections in always-writable buckets.

All nodes send a key's writes to its first usable replica, which applies them in order. Two coordinators would keep
missing each other's writes, and nearly every write would need a correction (`values.crdt.missed_writes`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.base.failure import WITH_CONFLICTS, Failure
from quorate.dynamo.quorum.forward import ForwardOperation
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.requests import GetRequest
from quorate.node.available.leases.move_locks import first_region_ms, needs_one_coordinator
from quorate.node.available.leases.service import Leases
from quorate.node.available.merging.operation import ElementOperation
from quorate.node.available.plain.put import are_out_of_reach, lacks_replica, witnesses_for
from quorate.node.common.buckets.live_buckets import LiveBuckets
from quorate.node.common.buckets.lone_writes import LoneWrites
from quorate.node.common.context import NodeContext
from quorate.node.common.parts.key_queues import WaitingRequest
from quorate.node.common.requests.forward import RetryingForward
from quorate.node.common.requests.path import Path, is_for_register, request_of
from quorate.values.crdt.removals import is_targeted
from quorate.values.leased_writes import takes_data
from quorate.values.requests import PutRequest


class OrderedForward(RetryingForward):
    """Forwards a write to the replica that orders the writes of its key."""

    def __init__(self, node: NodeContext, leases: Leases, put: Put) -> None:
        request, others = request_of(put), put.placement.other_read_replicas
        is_fixed = bool(request.changes) and needs_one_coordinator(request)
        super().__init__(node, put, list(others) if is_fixed else node.peers.in_order(others))
        self._origin_nodes = leases.origin_nodes
        if put.placement.first_sides:
            self.patience_ms += first_region_ms(node, request, put.placement)

    def _on_late_target(self) -> None:
        """Stop waiting for an unresponsive coordinator, if the request is a pop or GETDEL whose outcome this node can
        get from the other replicas (`node.available.leases.in_doubt`)."""
        if self._origin_nodes.can_resolve(self.request) and self._has_target_stopped():
            now_ms = self.node.ports.clock.monotonic_ms()
            # Suspect the coordinator, so that the requests that resolve the outcome go to another replica.
            self.node.peers.detector.suspect(self.target, now_ms, "it has stopped responding during a pop or GETDEL")
            self._give_up()
        else:
            super()._on_late_target()

    def _has_target_stopped(self) -> bool:
        detector = self.node.peers.detector
        return self.target in detector.silent or self.target in detector.suspects


class OrderedPath(Path):
    """The base class for writes that one replica queues by key: those of this module, and those of `conflicts=none`
    buckets."""

    def __init__(self, node: NodeContext, live_buckets: LiveBuckets, lone_writes: LoneWrites, leases: Leases) -> None:
        super().__init__(node, live_buckets, lone_writes, leases.requeuer)
        self.leases: Final = leases

    def _on_changes_from_client(self, put: Put) -> None:
        node, request, reply = self.node, request_of(put), put.reply
        if not request.timeout_ms:
            put.timeout_ms += first_region_ms(node, request, put.placement)
        if takes_data(request.changes):
            request, reply = self.leases.origin_nodes.open(request, reply, put.timeout_ms)
        put.request, put.reply = request, self.leases.locks.following_up(request, put.timeout_ms, reply)

    def _is_good_coordinator(self, put: Put) -> bool:
        if not super()._is_good_coordinator(put):
            return False
        own, replicas = self.ports.number, put.placement.read_replicas
        if put.is_forwarded or replicas[0] == own:
            return True
        if needs_one_coordinator(request_of(put)):
            return next((one for one in replicas if one == own or self.peers.usable(one)), 0) == own
        return self.peers.in_order(replicas)[:1] == [own]

    def _new_forward(self, put: Put) -> ForwardOperation:
        return OrderedForward(self.node, self.leases, put)

    def _passes_move_locks(self, put: Put, request: PutRequest) -> bool:
        """True if the write can proceed. False if `node.available.leases.move_locks` handles it instead, because the
        write locks or unlocks the key for a command such as RENAME, or must wait for that lock."""
        locks = self.leases.locks
        if locks.intercepts(put.key, request, put.w, put.timeout_ms, put.reply):
            return False
        if request.lock_token:
            put.reply = locks.holding(put.key, put.timeout_ms, put.reply)
        return True


class MergingPath(OrderedPath):
    def coordinate_put(self, put: Put) -> None:
        node, request, placement = self.node, request_of(put), put.placement
        if not self._passes_move_locks(put, request):
            return
        witnesses = witnesses_for(node, request, put.bucket, placement, put.key, put.w)
        if are_out_of_reach(node, witnesses, placement) and not is_targeted(request.changes):
            put.reply(lacks_replica(node, placement))
        elif placement.first_sides and takes_data(request.changes):
            self.leases.first_region.do(put.key, request, put.w, put.timeout_ms, put.reply)
        else:
            node.queues.do(put.key, request, put.w, put.timeout_ms, put.reply)

    def serve_queued(self, key: bytes, requests: list[WaitingRequest], done: Callable[[bytes], None]) -> None:
        """Apply the waiting writes together. Those that were queued while the bucket had `conflicts=none` fail."""
        writes = [one for one in requests if _merges(one.request)]
        for one in requests:
            if one not in writes:
                failed = self.load.get_failed if isinstance(one.request, GetRequest) else self.load.put_failed
                one.answer(failed(Failure("unavailable", WITH_CONFLICTS)))
        if writes:
            ElementOperation(self, self.leases, key, writes, done).advance()
        else:
            done(key)


def _merges(request: GetRequest | PutRequest) -> bool:
    if not isinstance(request, PutRequest) or is_for_register(request):
        return False
    return bool(request.changes) and not request.condition
