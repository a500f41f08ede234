"""The entry point for every get, put and change of a TTL, from clients or peers. It chooses one of three *paths*.

A bucket is either always writable, as in the Dynamo paper, or has `conflicts=none` and orders writes by consensus.

| path | serves | module |
|---|---|---|
| plain | gets and `PutRequest` in always-writable buckets | `node.available.plain.path` |
| merging | `ChangeElements`, `FetchAndHold` and `CommitHeld` there | `node.available.merging.path` |
| group | everything in `conflicts=none` buckets, and transactions | `node.consistent.groups.path` |

`values.requests` has the kinds of write. Each path extends the paper's `Routing`, and passes writes through the same
`Admission`, which refuses a kind that the bucket cannot serve.
A change of a TTL becomes an `ExpiryByConsensus`, or else runs in `node.available.expiry.operation`.

Each bucket epoch is stored under its own name. So the router first rewrites the request to use the name of the
live one (`node.common.buckets.live_buckets`).
"""

from collections.abc import Awaitable, Callable
from functools import partial

from msgspec.structs import replace

from quorate.base.admission.limit import CLIENT, GaveUp, Limit
from quorate.base.node_ports import Ports
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.load import Load
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.quorum.jobs import Get, Put
from quorate.dynamo.requests import GetReply, GetRequest, PutReply
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.interface.store import ExpiryRequest, own_quorum_failure
from quorate.metadata.current_ring import CurrentRing
from quorate.metadata.restores import RESTORING
from quorate.metadata.view import NodeView
from quorate.node.available.expiry.operation import ExpiryOperation, ExpiryReply
from quorate.node.available.leases.service import Leases
from quorate.node.available.merging.path import MergingPath
from quorate.node.available.multi_puts.service import MultiPutService
from quorate.node.available.plain.operations import PlainOperations
from quorate.node.available.plain.path import PlainPath
from quorate.node.available.plain.replacing import PlainPut
from quorate.node.cold_requests import ColdRequests
from quorate.node.common.buckets.live_buckets import LiveBuckets
from quorate.node.common.buckets.lone_writes import LoneWrites
from quorate.node.common.context import NodeContext
from quorate.node.common.peers.node_peers import NodePeers
from quorate.node.common.peers.pressure import may_outlast_limit
from quorate.node.common.requests.admission import Admission, needs_consensus_failure
from quorate.node.common.requests.lone_replies import check_put_reply, mark_expiry_reply
from quorate.node.common.writes.key_queues import KeyQueues, WaitingRequest
from quorate.node.consistent.groups.path import GroupPath, change_consensus_expiry
from quorate.node.consistent.local_reads import LocalReads
from quorate.replica.storage import NodeStorage
from quorate.values.request_parts import uses_hold, value_bytes_of
from quorate.values.requests import (
    ChangeElements,
    FetchAndHold,
    Inquiry,
    PutRequest,
    RunPrograms,
    TransactionStep,
    TransactionWrite,
    WriteRequest,
)


class Router(NodeContext):
    """Implements the entry points of `NodeContext`."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: NodeView,
        peers: NodePeers,
        load: Load,
        rings: CurrentRing,
        storage: NodeStorage,
    ) -> None:
        super().__init__(ports, read_only_mode, view, peers, load, rings, storage)
        self.queues = KeyQueues(self.parts, self._serve_queued)
        self.leases = Leases(self)
        self.multi_puts = MultiPutService(self)
        self.live_buckets = LiveBuckets(self)
        self.lone_writes = LoneWrites(self)
        operations, admission = PlainOperations(self), Admission(self, self.live_buckets, self.lone_writes)
        self._plain_path = PlainPath(operations, admission)
        self.quorum_put = self._plain_path.quorum
        self._merging_path = MergingPath(operations, admission, self.leases)
        self.group_path = GroupPath(operations, admission, self.leases.locks)
        self.coordinator = self._plain_path
        self._cold_reads = storage.cold_reads
        self.cold_requests = ColdRequests(self)
        self.local_reader = LocalReads(self, self.live_buckets, self.cold_requests.parks_local_read)

    def get(self, request: GetRequest, reply: GetReply, limit: Limit | None = None) -> None:
        if limit is None:
            if self._cold_reads.is_on and self.cold_requests.parks(request, reply, self.get):
                return
            if self.view.loading is not None and self.view.is_loading(request.bucket):
                reply(RESTORING)
                return
            limit = Limit(self.ports.clock)
            traffic = self.load.traffic
            traffic.countdown -= 1
            if traffic.countdown <= 0:
                traffic.sample(request.bucket, request.key, False)
        if self.view.has_bucket_epochs:
            request = self.live_buckets.direct_get_to_live_epoch(request)
        bucket = self.view.bucket(request.bucket)
        get = Get(bucket, request, reply, limit)
        if bucket.is_limited:
            self.key_uses.note(get.key)
        if bucket.uses_consensus:
            self.group_path.get(get)
        else:
            self._plain_path.get(get)

    def put(self, request: WriteRequest, reply: PutReply, gave_up: GaveUp | None = None) -> None:
        if type(request) is not RunPrograms:  # Its sender has sampled the keys of its programs.
            traffic = self.load.traffic
            traffic.countdown -= 1
            if traffic.countdown <= 0:
                traffic.sample(request.bucket, request.key, True)
        limit = Limit(self.ports.clock, CLIENT, 0, gave_up)
        limit.may_extend = may_outlast_limit(request)
        if self._cold_reads.is_on:
            self.route_put(request, reply, limit)
        else:
            self._choose_path(request, reply, limit, False)

    def route_put(self, request: WriteRequest, reply: PutReply, limit: Limit, caught_up: bool = False) -> None:
        if self.ports.clock.is_in_doubt():
            self.ports.clock.after_doubt(partial(self.route_put, request, reply, limit, caught_up))
            return
        if limit.is_in_doubt():
            self.peers.late_writes.ask_sender(limit, partial(self.route_put, request, reply, limit, caught_up))
            return
        may_be_cold = self._cold_reads.is_on and limit.origin == CLIENT and not caught_up
        if may_be_cold and self.cold_requests.parks(request, reply, partial(self.route_put, limit=limit)):
            return
        if limit.may_write(self.pressure):
            self._choose_path(request, reply, limit, caught_up)
        else:
            reply(self.load.count_failed_put(limit.failure()))

    def _choose_path(self, request: WriteRequest, reply: PutReply, limit: Limit, caught_up: bool) -> None:
        if self.view.has_bucket_epochs:
            live = self.live_buckets.direct_put_to_live_epoch(request, reply, limit)
            if live is None:
                return
            request, reply = live
        bucket = self.view.bucket(request.bucket)
        if bucket.uses_consensus:
            self.group_path.put(Put(bucket, request, reply, limit, value_bytes_of(request)))
            return
        if bucket.accepts_alone:
            if request.w > 1 and self.peers.serves_alone(bucket):
                reply(self.load.count_failed_put(own_quorum_failure("w", request.w)))
                return
            if limit.origin == CLIENT:
                reply = partial(check_put_reply, self, request.w, reply)
        match request:
            case PutRequest():
                self._plain_path.put(PlainPut(bucket, request, reply, limit, caught_up))
            case ChangeElements() | FetchAndHold():
                self._merging_path.put(Put(bucket, request, reply, limit))
            case TransactionStep() | TransactionWrite() | RunPrograms() | Inquiry():
                self.group_path.put(Put(bucket, request, reply, limit))  # Its admission refuses them.

    def pause_leaders(self, members: list[int]) -> Awaitable[None]:
        return self.group_path.groups.pause.everywhere(members)

    def change_expiry(self, request: ExpiryRequest, reply: ExpiryReply, gave_up: GaveUp | None = None) -> None:
        limit = Limit(self.ports.clock, CLIENT, 0, gave_up)
        limit.may_extend = not request.timeout_ms
        self.route_expiry(request, reply, limit)

    def route_expiry(self, request: ExpiryRequest, reply: ExpiryReply, limit: Limit) -> None:
        if self.ports.clock.is_in_doubt():
            self.ports.clock.after_doubt(partial(self.route_expiry, request, reply, limit))
            return
        if limit.is_in_doubt():
            self.peers.late_writes.ask_sender(limit, partial(self.route_expiry, request, reply, limit))
            return
        if self._cold_reads.is_on and self.cold_requests.parks(request, reply, partial(self.route_expiry, limit=limit)):
            return
        if self.view.has_bucket_epochs:
            request = replace(request, bucket=self.live_buckets.live_name(request.bucket))
        bucket = self.view.bucket(request.bucket)
        if bucket.accepts_alone:
            reply = partial(mark_expiry_reply, self, self.ports.clock.monotonic_ms(), reply)
        refusal = self._plain_path.refusal("w", bucket.w, bucket.n_max)
        refusal = refusal or self.gate.expiry_refusal(bucket, request)
        if request.conditions and not bucket.uses_consensus:
            refusal = refusal or needs_consensus_failure(request.bucket)
        limit.start(self.parts.time_limits.limit_ms(request.timeout_ms))
        if refusal is None and not limit.may_write(self.pressure):
            refusal = limit.failure()
        if refusal is not None:
            reply(self.load.count_failed_put(refusal))
        elif bucket.uses_consensus:
            change_consensus_expiry(partial(self.route_put, limit=limit.branch(CLIENT), caught_up=True), request, reply)
        else:
            ExpiryOperation(self, self.leases.grantor, request, limit, reply).start()

    def new_get(self, bucket: BucketView, placement: Placement, key: bytes, r: int, timeout_ms: int) -> GetOperation:
        return (self.group_path if bucket.uses_consensus else self._plain_path).new_get(
            bucket, placement, key, r, timeout_ms
        )

    def _serve_queued(self, key: bytes, requests: list[WaitingRequest], done: Callable[[bytes], None]) -> None:
        """Serve a key's queued requests. Choose the path anew, as the bucket's `conflicts` may have changed since."""
        first = requests[0].request
        # If its bucket has changed to `conflicts=none` meanwhile, the merging path refuses a hold.
        if self.view.bucket_of(key).uses_consensus and not uses_hold(first):
            self.group_path.serve_queued(key, requests, done)
        else:
            self._merging_path.serve_queued(key, requests, done)
