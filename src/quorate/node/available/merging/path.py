"""The *merging path*: handles writes of counters and collections in always-writable buckets.

All nodes send a key's writes to its first usable replica, even a slow or busy one, which applies them in order.
Two coordinators would keep missing each other's writes, which leaves replies unknown (`values.crdt.claims`).
"""

from collections.abc import Callable
from typing import Final, TypeGuard

from quorate.base.failure import NOW_ALWAYS_WRITABLE_ERROR, Failure
from quorate.dynamo.quorum.forward import ForwardOperation, reachable_replicas
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.quorum.operations import Operations
from quorate.dynamo.requests import GetRequest
from quorate.net.waits import run
from quorate.node.available.combined_writes import COUNTING_DELETE, CombinedWrites
from quorate.node.available.leases.move_locks import first_region_extra_ms, needs_one_coordinator
from quorate.node.available.leases.service import Leases
from quorate.node.available.merging.key_transactions import KeyTransactions
from quorate.node.available.merging.operation import ElementOperation
from quorate.node.available.merging.sender_digests import with_sender_digest
from quorate.node.available.plain.put import are_out_of_reach, too_few_replicas_failure, witnesses_for
from quorate.node.available.retries.forwarded import RepeatAfterSilence, may_repeat
from quorate.node.common.requests.admission import Admission
from quorate.node.common.requests.forward import RepeatById
from quorate.node.common.requests.path import Path
from quorate.node.common.writes.key_queues import WaitingChanges, WaitingRequest
from quorate.values.crdt.removals import is_targeted
from quorate.values.elements.changes import DELETE
from quorate.values.leased_writes import takes_data
from quorate.values.request_parts import uses_hold
from quorate.values.requests import ChangeElements, FetchAndHold, MergingWrite, WriteEnvelope


class MergingPath(Path[Put[MergingWrite]]):
    """Queues each key's writes at one replica."""

    def __init__(self, operations: Operations, admission: Admission, leases: Leases) -> None:
        super().__init__(operations, admission)
        self.leases: Final = leases
        self._key_transactions: Final = KeyTransactions(self, leases)
        self._combined: Final = CombinedWrites(self.node)

    def _admit(self, put: Put[MergingWrite], refusal: Failure | None) -> bool:
        is_new = not put.limit.ends_ms
        if not self.admission.admit(put, refusal, False):
            return False
        if not put.is_routed:
            request, reply = put.request, put.reply
            if is_new and put.placement.first_sides and not request.timeout_ms:
                put.timeout_ms += first_region_extra_ms(self.node, request, put.placement)
                put.limit.last_for(put.timeout_ms)
            if type(request) is not FetchAndHold and takes_data(request.changes):
                request, reply = self.leases.pending_takes.open(request, reply, put.limit)
            put.request, put.reply = request, self.leases.locks.with_lock_retries(request, put.limit, reply)
        return True

    def _is_good_coordinator(self, put: Put[MergingWrite]) -> bool:
        return self._is_first_replica(put) or (put.request.is_requeue and self._may_store(put))

    def _is_first_replica(self, put: Put[MergingWrite]) -> bool:
        if not super()._is_good_coordinator(put):
            return False
        own, replicas = self.ports.number, self.peers.demoted_last(put.placement.read_replicas)
        if put.is_routed or replicas[0] == own:
            return True
        if needs_one_coordinator(put.request):
            return next((one for one in replicas if one == own or self.peers.usable(one)), 0) == own
        return self.peers.in_steady_order(replicas)[:1] == [own]

    def _forward_put(self, put: Put[MergingWrite]) -> None:
        request = put.request
        if type(request) is ChangeElements and request.is_requeue and not put.is_routed:
            run(self.leases.requeuer.put(put.key, request), put.reply)
        elif not (_is_del(request) and self._combined.delays(put, COUNTING_DELETE)):
            super()._forward_put(put)

    def _new_forward(self, put: Put[MergingWrite]) -> ForwardOperation:
        if type(put.request) is ChangeElements:
            put.request = with_sender_digest(self.leases.grantor, put, put.request)
        request, others = put.request, self.peers.demoted_last(put.placement.other_read_replicas)
        replicas = list(others) if needs_one_coordinator(request) else self.peers.in_steady_order(others)
        targets = reachable_replicas(self.peers, replicas, put.bucket.strict or request.strict)
        policy: RepeatById
        if type(request) is ChangeElements and _replaces_key(request) and may_repeat(request):
            policy = RepeatAfterSilence(self.node, put, request)
        elif request.origin_node is not None and type(request) is not FetchAndHold and takes_data(request.changes):
            policy = _TakeRepeatPolicy(put, self.leases)
        else:
            policy = RepeatById(put)
        policy.leaves_busy_target = False
        forward = ForwardOperation(self.parts, put, targets, policy)
        if put.placement.first_sides:
            forward.patience_ms += first_region_extra_ms(self.node, request, put.placement)
        return forward

    def coordinate_put(self, put: Put[MergingWrite]) -> None:
        node, request, placement = self.node, put.request, put.placement
        # This check precedes that of locks. A refused write moves on to other fallbacks, which do not have its lock.
        if not uses_hold(request):
            witnesses = witnesses_for(node, request, put.bucket, placement, put.key, put.w)
            if are_out_of_reach(node, witnesses, placement) and not is_targeted(request.changes):
                put.reply(too_few_replicas_failure(node, placement))
                return
        if not self.leases.locks.admit(put):
            return
        if uses_hold(request):
            self._key_transactions.submit(put, request)
        elif placement.first_sides and takes_data(request.changes):
            self.leases.first_region.submit(put.key, request, put.w, put.limit, put.reply)
        else:
            node.queues.submit(put.key, request, put.w, put.limit, put.reply)

    def serve_queued(self, key: bytes, requests: list[WaitingRequest], done: Callable[[bytes], None]) -> None:
        """Apply the waiting writes together. Those that were queued while the bucket had `conflicts=none` fail."""
        if uses_hold(requests[0].request):  # It is served alone.
            self._key_transactions.serve(key, requests[0], done)
            return
        writes = [one for one in requests if _is_merging_write(one)]
        for one in requests:
            if one not in writes:
                failed = (
                    self.load.count_failed_get if isinstance(one.request, GetRequest) else self.load.count_failed_put
                )
                one.answer(failed(Failure("unavailable", NOW_ALWAYS_WRITABLE_ERROR)))
        if writes:
            ElementOperation(self, self.leases, key, writes, done).advance()
        else:
            done(key)


class _TakeRepeatPolicy(RepeatById):
    """The forwarding policy of a pop or GETDEL. It gives up on a coordinator that has stopped responding, because this
    node can learn the outcome from the replicas (`in_doubt`)."""

    def __init__(self, put: Put[WriteEnvelope], leases: Leases) -> None:
        super().__init__(put)
        self._leases: Final = leases

    def abandon(self, target: int, request: WriteEnvelope) -> bool:
        if not self._leases.pending_takes.can_resolve(request):
            return False
        # Suspect the coordinator, so that the requests that resolve the outcome go to another replica.
        node, why = self._leases.node, "it has stopped responding during a pop or GETDEL"
        node.peers.detector.suspect(target, node.ports.clock.monotonic_ms(), why)
        return True


def _is_del(request: MergingWrite) -> bool:
    """True for an unconditional delete of the whole key."""
    if type(request) is not ChangeElements or request.changes != DELETE:
        return False
    return request.context is None and not request.condition


def _replaces_key(request: ChangeElements) -> bool:
    """True for a DEL, and for a SET that the plain path has given an id and passed on."""
    return request.changes == DELETE or request.forward_id != 0


def _is_merging_write(one: WaitingRequest) -> TypeGuard[WaitingChanges]:
    request = one.request
    return type(request) is ChangeElements and request.delivery is None and not request.condition
