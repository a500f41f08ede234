"""Brings the gets and writes of `conflicts=none` keys to their group's leader.

Any node takes any request. A follower relays what it is sent to its leader. If the leader is gone, silent or refuses,
the voter that is waiting for it takes over. The client's node may repeat a write there
(`values.registers.completions`).

A get needs no leader if a majority stores the same record, and none of them has a later one in its tail.

A get with r=n makes the leader load the key, whatever it has stored. A restore uses that for a record that has missed a
voter: the leader appends a restored record to the tail when it first reads it, so every later leader knows it too.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.base.failure import Code, Failure
from quorate.base.keyspace import split_storage_key
from quorate.dynamo.quorum.forward import ForwardOperation
from quorate.dynamo.quorum.jobs import Get, Put
from quorate.dynamo.quorum.jobs import Job as Request
from quorate.dynamo.requests import GetReply, GetRequest, PutReply
from quorate.dynamo.ring.view import Placement
from quorate.node.available.leases.service import Leases
from quorate.node.common.buckets.live_buckets import LiveBuckets
from quorate.node.common.buckets.lone_writes import LoneWrites
from quorate.node.common.context import NodeContext
from quorate.node.common.parts.key_queues import WaitingRequest
from quorate.node.common.requests.path import request_of
from quorate.node.consistent.groups.executor import Job, lacking_majority
from quorate.node.consistent.groups.follower import UNCONFIRMED_GET, UNCONFIRMED_PUT
from quorate.node.consistent.groups.service import Groups
from quorate.node.consistent.path import ConsensusPath, RegisterForward
from quorate.values.requests import PutRequest


class GroupPath(ConsensusPath):
    def __init__(self, node: NodeContext, live_buckets: LiveBuckets, lone_writes: LoneWrites, leases: Leases) -> None:
        super().__init__(node, live_buckets, lone_writes, leases)
        self.groups: Final = Groups(self.node, self.live_buckets, self.lock_table)

    def _start(self, key: bytes, requests: list[WaitingRequest], done: Callable[[bytes], None]) -> None:
        self.groups.serve(Job(key, requests, done))

    def _targets(self, request: Request) -> tuple[list[int], bool]:
        """The voters to ask, and whether this node takes over if the first one fails."""
        groups, own = self.groups, self.ports.number
        voters = groups.voters_of(request.placement)
        others = [voter for voter in groups.route(voters) if voter != own]
        is_full = isinstance(request, Put) and self._is_read_only_for(request)
        may_lead = request.placement.coordinates and groups.takes_part() and not is_full
        return (others[:1] if may_lead else others), may_lead

    def _is_for_others(self, request: Request) -> bool:
        """True if this voter cannot lead, and another node has sent the request. That node then tries the next one."""
        return request.is_forwarded and request.placement.coordinates and not self._targets(request)[1]

    # --- gets ---

    def _coordinate_get(self, get: Get) -> None:
        if (
            get.is_forwarded
            or get.placement.sides
            or self.node.storage.tails.has_key(get.key)
            or get.request.r == get.bucket.n
        ):
            self._read_at_leader(get)
        else:
            super()._coordinate_get(get)

    def _forward_get(self, get: Get) -> None:
        targets, may_lead = self._targets(get)
        if self._is_for_others(get):
            get.reply(self._cannot_serve(get))
        else:
            _GetForward(self, get, targets, may_lead).start(self._get_as_fallback, self.restart_get)

    def read_at_proposer(self, key: bytes, timeout_ms: int, is_forwarded: bool, reply: GetReply) -> None:
        _, name, own_key = split_storage_key(key)
        get = Get(self.view.bucket(name), GetRequest(name, own_key), reply)
        get.timeout_ms = max(1, timeout_ms)
        self._read_at_leader(get)

    def _read_at_leader(self, get: Get) -> None:
        if self.groups.leads(get.placement, get.key, get.is_forwarded):
            self._queue_get(get)
        else:
            self._forward_get(get)

    def _get_as_fallback(self, get: Get) -> None:
        if self.groups.take_over(get.placement):
            self._queue_get(get)
        else:
            get.reply(self.load.get_failed(self._unreachable(get.placement)))

    def _queue_get(self, get: Get) -> None:
        if get.request.r == get.bucket.n:
            self.groups.loads.load([get.key], get.timeout_ms, partial(self._on_loaded, get, self.view.version))
        else:
            self.node.queues.do(get.key, get.request, get.r, get.timeout_ms, get.reply)

    def _on_loaded(self, get: Get, version: int, missing: list[int]) -> None:
        if missing and self.view.version == version:  # Under a new ring, the leader loads every key anyway.
            get.reply(self.load.get_failed(self._unreachable(get.placement)))
        else:
            self.node.queues.do(get.key, get.request, get.r, get.timeout_ms, get.reply)

    def _unreachable(self, placement: Placement) -> Failure:
        missing = [voter for voter in placement.read_replicas if not self.peers.usable(voter)]
        return Failure("unavailable", lacking_majority(self.node, missing), self.peers.names(missing))

    # --- writes ---

    def _is_good_coordinator(self, put: Put) -> bool:
        return not self._is_read_only_for(put) and self.groups.leads(put.placement, put.key, put.is_forwarded)

    def _forward_put(self, put: Put) -> None:
        if self._is_for_others(put):
            put.reply(self._cannot_serve(put))
            return
        # Only one node may repeat a write, or an attempt could outlive the refusal of a later one.
        delivery = request_of(put).delivery
        is_relayed = delivery is not None and (put.is_forwarded or delivery.member != self.ports.number)
        self._number(put)
        forward = _PutForward(self, put, *self._targets(put), is_relayed)
        forward.start(self._put_as_fallback, self._relay_again if is_relayed else self.restart_put)

    def _relay_again(self, request: PutRequest, reply: PutReply) -> None:
        self.node.put(request, reply, request.timeout_ms)

    def _put_as_fallback(self, put: Put) -> None:
        if put.placement.coordinates and self._is_read_only_for(put):
            super()._put_as_fallback(put)
        elif self.groups.take_over(put.placement):
            self.coordinate_put(put)
        else:
            self.refuse(put, self._unreachable(put.placement))


def _is_leaders_fault(failure: Failure) -> bool:
    return failure.kind == "unavailable" and failure.code is not Code.BUCKET_REPLACED


class _PutForward(RegisterForward):
    def __init__(self, path: GroupPath, put: Put, targets: list[int], may_lead: bool, is_relayed: bool) -> None:
        super().__init__(path.node, path.leases, put)
        self._is_numbered = self._is_numbered and not is_relayed
        self.candidates, self._may_lead = targets, may_lead
        self._groups = path.groups
        self._leads_for_sender = may_lead and is_relayed
        """True if this node takes over from a silent leader, and leaves it to the sender to repeat the write."""

    def _on_failure(self, failure: Failure) -> None:
        if failure is UNCONFIRMED_PUT:
            self._note_attempt()
            self._restart()
        elif self._may_lead and _is_leaders_fault(failure):
            self._give_up()
        else:
            super()._on_failure(failure)

    def _may_take_over(self) -> bool:
        return self._may_lead and self._may_be_repeated()

    def _should_take_over(self, is_last_third: bool) -> bool:
        return (self._leads_for_sender or self._may_take_over()) and (is_last_third or self._has_target_stopped())

    def _may_retry(self) -> bool:
        return self._leads_for_sender or super()._may_retry()

    def _give_up(self) -> None:
        if self._leads_for_sender and self.may_have_arrived:
            self._groups.take_over(self.job.placement)
        super()._give_up()


class _GetForward(ForwardOperation):
    def __init__(self, path: GroupPath, get: Get, targets: list[int], may_lead: bool) -> None:
        super().__init__(path.parts, get, targets, False)
        self._may_lead = may_lead

    def _on_failure(self, failure: Failure) -> None:
        if failure is UNCONFIRMED_GET:
            self._restart()
        elif self._may_lead and _is_leaders_fault(failure):
            self._give_up()
        else:
            super()._on_failure(failure)

    def _may_take_over(self) -> bool:
        return self._may_lead

    def _should_take_over(self, is_last_third: bool) -> bool:
        detector = self.parts.peers.detector
        return self._may_lead and (is_last_third or self.target in detector.silent or self.target in detector.suspects)

    def _reply_to_repeat(self) -> Callable[[Any], None]:
        return self.reply  # An earlier attempt at a get leaves nothing unknown.
