"""Routes the gets and writes of `conflicts=none` keys to their group's leader.

Any node accepts any request, and a follower relays it to the leader. If the leader is down, silent or refuses, the
voter that is waiting for its answer takes over. The client's node may then safely resend a write to the new leader
(`values.consensus.completions`).

A get needs no leader if a majority stores the same record, and none of them has a later one in its tail.
At the leader, gets share their rounds (`leased_gets`).

A get with r=n makes the leader read the key from a majority, even if it has its own record. A restore sends such a get
when its record has not reached every voter. The leader appends a restored record to the tail when it first reads it, so
every later leader has that record too.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from quorate.base.admission.limit import Limit
from quorate.base.failure import NOW_CONFLICTS_NONE_ERROR, Failure
from quorate.dynamo.quorum.forward import ForwardOperation
from quorate.dynamo.quorum.jobs import Get, Put
from quorate.dynamo.quorum.jobs import Job as Request
from quorate.dynamo.quorum.operations import Operations
from quorate.dynamo.requests import GetRequest, PutReply, PutResult
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.interface.store import ExpiryRequest, ExpiryResult
from quorate.node.common.peers.pressure import RESENT_BYTES_MAX
from quorate.node.common.requests.admission import Admission
from quorate.node.common.requests.path import Path
from quorate.node.common.writes.key_queues import WaitingRequest
from quorate.node.consistent.groups.executor import Job, no_majority_text
from quorate.node.consistent.groups.get import ConsensusGet
from quorate.node.consistent.groups.leased_gets import LeaderGets
from quorate.node.consistent.groups.repeat_policies import GetRepeatPolicy, LeaderChallenge, WriteRepeatPolicy
from quorate.node.consistent.groups.resends import ResentWrite
from quorate.node.consistent.groups.service import Groups
from quorate.node.consistent.lock_table import LockTable
from quorate.values.consensus.completions import ForwardedWrites
from quorate.values.elements.changes import ALWAYS, ASSIGN, GET_AND_EXPIRE, IF_PRESENT, Change
from quorate.values.elements.elements import EXPIRY
from quorate.values.request_parts import changes_of, is_ordinary, step_of
from quorate.values.requests import ExpiryByConsensus, WriteRequest
from quorate.values.transactions.protocol import is_repeatable, may_wait

_LEADER_BUSY_FAILURE: Final = Failure("overloaded", "the leader of the key's replicas is busy; try again")


class KeyLocks(Protocol):
    """The key locks of commands such as RENAME. They matter here because such a command may have begun while its bucket
    was still always writable."""

    def with_lock_retries(self, request: WriteRequest, limit: Limit, reply: PutReply) -> PutReply: ...

    def admit(self, put: Put[WriteRequest]) -> bool: ...


class GroupPath(Path[Put[WriteRequest]]):
    """Queues each key's requests at the leader of its group."""

    def __init__(self, operations: Operations, admission: Admission, locks: KeyLocks) -> None:
        super().__init__(operations, admission)
        self._locks: Final = locks
        self._ask_leader: Callable[[Get], None] = self._read_at_leader  # Bound once, to save an allocation per get.
        self.lock_table: Final = LockTable(self.node)
        self.deliveries: Final = ForwardedWrites(self.ports.number)
        self.groups: Final = Groups(self.node, self.live_buckets, self.lock_table)
        self._leader_gets: Final = LeaderGets(self.node, self.groups)

    def serve_queued(self, key: bytes, requests: list[WaitingRequest], done: Callable[[bytes], None]) -> None:
        """Propose the key's waiting requests together, except those that must wait for a transaction's lock."""
        others: list[WaitingRequest] = []
        for one in requests:
            if type(one.request) is not GetRequest and one.request.origin_node is not None:
                # The sender prepared this pop while the bucket was still always writable. The bucket now has
                # `conflicts=none`, so refuse the pop.
                one.answer(self.load.count_failed_put(Failure("unavailable", NOW_CONFLICTS_NONE_ERROR)))
            else:
                others.append(one)
        admitted = self.lock_table.admit(key, others)
        if admitted:
            self.groups.serve(Job(key, admitted, done))
        else:
            done(key)

    def _targets(self, request: Request) -> tuple[list[int], bool]:
        """Return the voters to forward the request to, and whether this node takes the lead if the first fails."""
        groups, own = self.groups, self.ports.number
        voters = groups.voters_of(request.placement)
        is_full = isinstance(request, Put) and self._is_read_only_for(request)
        if request.placement.coordinates and groups.takes_part() and not is_full:
            return groups.first_other_voter(voters), True
        return [voter for voter in groups.route(voters) if voter != own], False

    def _must_refuse_forward(self, request: Request) -> bool:
        """True if this voter should refuse a forwarded request because it cannot lead. The sender tries another
        voter."""
        return request.is_routed and request.placement.coordinates and not self._targets(request)[1]

    # --- gets ---

    def get(self, get: Get) -> None:
        get.r = max(get.r, get.bucket.r)  # Always ask a majority: fewer replicas could miss the last write.
        super().get(get)

    def new_get(self, bucket: BucketView, placement: Placement, key: bytes, r: int, timeout_ms: int) -> ConsensusGet:
        return ConsensusGet(self.node, self._ask_leader, bucket, placement, key, r, timeout_ms)

    def _coordinate_get(self, get: Get) -> None:
        if not get.request.r and self._leader_gets.serve(get):
            return
        if (
            (not get.request.r and self._leader_gets.should_lead(get))
            or get.is_routed
            or get.placement.sides
            or self.node.storage.tails.has_key(get.key)
            or self.node.storage.tails.grants.may_serve_replaced_keys()
            or get.key in self.node.queues.waiting
            or get.request.r == get.bucket.n
        ):
            self._read_at_leader(get)
        else:
            operation = self.new_get(get.bucket, get.placement, get.key, get.r, get.timeout_ms)
            operation.is_internal = get.request.is_internal
            operation.may_extend = not get.request.timeout_ms
            operation.start(get.reply)

    def _forward_get(self, get: Get) -> None:
        targets, may_lead = self._targets(get)
        if self._must_refuse_forward(get):
            get.reply(self._cannot_serve_failure(get))
        else:
            challenge = LeaderChallenge(
                self.groups, get.placement, targets[0] if targets and may_lead else 0, get.limit
            )
            forward = ForwardOperation(self.parts, get, targets, GetRepeatPolicy(challenge, may_lead))
            forward.start(partial(self._on_forwarded_get_unserved, challenge), self.restart_get)

    def _read_at_leader(self, get: Get) -> None:
        if self.groups.leads(get.placement, get.key, get.is_routed):
            self._queue_get(get)
        else:
            self._forward_get(get)

    def _on_forwarded_get_unserved(self, challenge: LeaderChallenge, get: Get) -> None:
        if challenge.replace_target():
            self._queue_get(get)
        else:
            get.reply(
                self.load.count_failed_get(
                    _LEADER_BUSY_FAILURE
                    if challenge.is_target_only_busy()
                    else self._unreachable_failure(get.placement)
                )
            )

    def _queue_get(self, get: Get) -> None:
        if get.request.r == get.bucket.n:
            self.groups.loads.load([get.key], get.timeout_ms, partial(self._on_loaded, get, self.view.version))
        else:
            self.node.queues.submit(get.key, get.request, get.r, get.limit, get.reply)

    def _on_loaded(self, get: Get, version: int, missing: list[int]) -> None:
        if missing and self.view.version == version:  # Under a new ring, the leader loads every key anyway.
            get.reply(self.load.count_failed_get(self._unreachable_failure(get.placement)))
        else:
            self.node.queues.submit(get.key, get.request, get.r, get.limit, get.reply)

    def _unreachable_failure(self, placement: Placement) -> Failure:
        missing = [voter for voter in placement.read_replicas if not self.peers.usable(voter)]
        return self.peers.failure("unavailable", no_majority_text(self.node, missing), missing)

    # --- writes ---

    def _admit(self, put: Put[WriteRequest], refusal: Failure | None) -> bool:
        if not self.admission.admit(put, refusal, False):
            return False
        request = put.request
        if not put.is_routed and changes_of(request):
            put.reply = self._locks.with_lock_retries(request, put.limit, put.reply)
        return True

    def coordinate_put(self, put: Put[WriteRequest]) -> None:
        request = put.request
        if not changes_of(request) or self._locks.admit(put):
            self.node.queues.submit(put.key, request, put.w, put.limit, put.reply)

    def _is_good_coordinator(self, put: Put[WriteRequest]) -> bool:
        return not self._is_read_only_for(put) and self.groups.leads(put.placement, put.key, put.is_routed)

    def _forward_put(self, put: Put[WriteRequest]) -> None:
        if self._must_refuse_forward(put):
            put.reply(self._cannot_serve_failure(put))
            return
        # Only the client's node may resend a write. Otherwise an earlier attempt could still take effect after a later
        # one was refused.
        delivery = put.request.delivery
        is_relayed = delivery is not None and (put.is_routed or delivery.member != self.ports.number)
        self._assign_sequence_number(put)
        targets, may_lead = self._targets(put)
        challenge = LeaderChallenge(self.groups, put.placement, targets[0] if targets and may_lead else 0, put.limit)
        if is_relayed and delivery is not None and delivery.attempt and challenge.on_repeated():
            self._take_lead_or_fail_put(challenge, put)
            return
        step = step_of(put.request)
        policy = WriteRepeatPolicy(
            self.view, challenge, put, may_lead, is_relayed, may_resend=is_repeatable(step), may_wait=may_wait(step)
        )
        forward = ForwardOperation(self.parts, put, targets, policy)
        forward.start(partial(self._take_lead_or_fail_put, challenge), self.restart_put)

    def _assign_sequence_number(self, put: Put[WriteRequest]) -> None:
        """Give a write a sequence number, by which the leader recognises a retry (`completions`). The steps of
        transactions need none."""
        node, request = self.node, put.request
        if not request.operation and request.delivery is None and is_ordinary(request):
            put.request, put.reply = self.deliveries.open(
                request, put.reply, node.storage.epochs.born, node.view.version
            )
            if put.limit.may_extend and put.size_bytes <= RESENT_BYTES_MAX:
                put.reply = ResentWrite(node, put.request, put.reply, put.limit).on_result

    def _take_lead_or_fail_put(self, challenge: LeaderChallenge, put: Put[WriteRequest]) -> None:
        if put.placement.coordinates and self._is_read_only_for(put):
            self._put_as_fallback(put)
        elif challenge.replace_target():
            self.coordinate_put(put)
        else:
            self.refuse(
                put,
                _LEADER_BUSY_FAILURE if challenge.is_target_only_busy() else self._unreachable_failure(put.placement),
            )


def change_consensus_expiry(
    put: Callable[[ExpiryByConsensus, PutReply], None],
    request: ExpiryRequest,
    reply: Callable[[ExpiryResult | Failure], None],
) -> None:
    """Change the TTL of a `conflicts=none` key by an ordinary write."""

    def on_changed(result: PutResult | Failure) -> None:
        if isinstance(result, Failure):
            reply(result)
            return
        before = result.before
        assert before is not None, "a TTL change returns the previous value"
        reply(ExpiryResult(before.siblings, before.collection, result.done))

    # GETEX must return the value even when retried. Only a conditional write stores the value for its retries.
    action, condition = (GET_AND_EXPIRE, IF_PRESENT) if request.strings_only else (ASSIGN, ALWAYS)
    changes = (Change(action, EXPIRY, request.expiry_ms, request.conditions),)
    put(
        ExpiryByConsensus(
            request.bucket,
            request.key,
            changes,
            timeout_ms=request.timeout_ms,
            condition=condition,
            publication=request.publication,
        ),
        on_changed,
    )
