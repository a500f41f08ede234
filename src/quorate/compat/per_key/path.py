"""Brings the writes of a key to its first usable replica, the proposer."""

from __future__ import annotations

from collections.abc import Callable

from quorate.base.keyspace import split_storage_key
from quorate.compat.per_key.proposer import RegisterOperation
from quorate.dynamo.quorum.forward import ForwardOperation
from quorate.dynamo.quorum.jobs import Get, Put
from quorate.dynamo.quorum.requests import GetReply, GetRequest
from quorate.node.consensus.path import ConsensusPath, RegisterForward
from quorate.node.crdt.key_queues import WaitingRequest


class PerKeyPath(ConsensusPath):
    def read_at_proposer(self, key: bytes, timeout_ms: int, is_forwarded: bool, reply: GetReply) -> None:
        _, name, own_key = split_storage_key(key)
        get = Get(self.view.bucket(name), GetRequest(name, own_key), reply)
        if is_forwarded or self.peers.in_order(get.placement.read_replicas)[:1] == [self.ports.number]:
            self.node.queues.do(key, get.request, get.r, timeout_ms, reply)
        else:
            get.timeout_ms = timeout_ms
            self._forward_get(get)

    def _start(self, key: bytes, requests: list[WaitingRequest], done: Callable[[bytes], None]) -> None:
        RegisterOperation(self.node, self.live_buckets, self.lock_table, key, requests, done).start()

    def _new_forward(self, put: Put) -> ForwardOperation:
        self._number(put)
        return _ProposerForward(self.node, self.leases, put)


class _ProposerForward(RegisterForward):
    def _may_try_next(self) -> bool:
        return super()._may_try_next() and not self._is_next_proposer()

    def _may_take_over(self) -> bool:
        return self.job.placement.coordinates if self._is_numbered else super()._may_take_over()

    def _should_take_over(self, is_last_third: bool) -> bool:
        return super()._should_take_over(is_last_third) or self._is_next_proposer()

    def _is_next_proposer(self) -> bool:
        """True if this node is next in line as the key's proposer. Forwarding elsewhere would then create a rival."""
        node, placement = self.node, self.job.placement
        if not (self._is_numbered and placement.coordinates and self.candidates) or node.read_only_mode.reason:
            return False
        own = node.ports.number
        first = next((member for member in placement.read_replicas if member in (own, self.candidates[0])), 0)
        return first == own and self.job.partition not in node.bootstrap.partitions
