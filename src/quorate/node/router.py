"""The coordinator: checks a client's request, and coordinates it or hands it to a node that can (SOSP 2007, §4.5).

Any of a partition's replicas coordinates; any other node forwards, and coordinates as a fallback if no replica can be
reached, so that a write with W=1 succeeds as long as one node does (§4.6). What can be refused is refused before
anything is done: bad arguments, too much in flight, too few nodes within reach.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from quorate.base.errors import CallerError, Overloaded, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name, split_storage_key, storage_key
from quorate.base.limits import (
    BYTES_PER_MS_MIN,
    RECORD_BYTES_MAX,
    REQUEST_TIMEOUT_DEFAULT_MS,
    REQUEST_TIMEOUT_MAX_MS,
)
from quorate.base.node_ports import Ports
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.quorum.forward import ForwardOperation
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.quorum.load import Load
from quorate.dynamo.quorum.messages import FLAG_KEEPS_ELEMENTS, FLAG_REPLACES_ALL
from quorate.dynamo.quorum.put_operation import WITHOUT_CONFLICTS, PutOperation
from quorate.dynamo.quorum.put_plan import PutPlan, plan_put
from quorate.dynamo.quorum.requests import GetReply, GetRequest, PutReply, PutResult
from quorate.dynamo.repair.bootstrap import Bootstrap
from quorate.dynamo.ring.buckets import needs_serialised
from quorate.dynamo.ring.view import BucketView, ClusterView, Placement
from quorate.dynamo.versions.record import Context, Record, decode_record, encode_record
from quorate.dynamo.versions.records import Previous
from quorate.net.messages import NO_PREVIOUS
from quorate.net.waits import run
from quorate.node.batches.batch_replica import BatchReplica
from quorate.node.batches.get_batches import GetBatches
from quorate.node.batches.put_batches import BatchedPut, PutBatches
from quorate.node.buckets.conversion_rules import revives_elements, settled
from quorate.node.buckets.live_buckets import RETIRED, LiveBuckets
from quorate.node.buckets.lone_writes import LoneWrites
from quorate.node.consensus.deliveries import Deliveries
from quorate.node.consensus.expiry import change_register_expiry
from quorate.node.consensus.proposer import RegisterOperation
from quorate.node.context import NodeContext
from quorate.node.crdt.changes import ASSIGN, CLEAR, EXCHANGE, IF_KEY_PRESENT, Change, adds_data, long_write_ms
from quorate.node.crdt.elements import EXPIRY, has_names
from quorate.node.crdt.key_queues import KeyQueues, WaitingRequest
from quorate.node.crdt.operation import ElementOperation
from quorate.node.crdt.removals import NEEDS_REPLICA, needs_replica
from quorate.node.crdt.rules import rules_of
from quorate.node.expiry.operation import ExpiryOperation, ExpiryReply
from quorate.node.leases.completions import Completions
from quorate.node.leases.first_region import FirstRegion, FirstRegionSession
from quorate.node.leases.lease_table import takes_data
from quorate.node.leases.move_locks import MoveLocks, first_region_ms, needs_one_coordinator
from quorate.node.leases.origin_nodes import OriginNodes
from quorate.node.leases.quorum_lease import Grantor
from quorate.node.leases.requeue import Requeuer
from quorate.node.membership.current_ring import CurrentRing
from quorate.node.membership.regions import shown_region
from quorate.node.pages.replica.incremental_writes import select
from quorate.node.pages.replica.paged_puts import PagedPuts
from quorate.node.pages.selections import LongSelection
from quorate.node.regions.messages import FarWrite
from quorate.node.requests import PutRequest
from quorate.node.retries import ended_retries, repeat_reads, repeats
from quorate.node.retries.retention import has_long_list
from quorate.node.storage import NodeStorage
from quorate.node.store import ExpiryRequest
from quorate.node.tombstones.witnesses import Witnesses, witnesses_of
from quorate.node.transactions.lock_table import LockTable
from quorate.node.transactions.protocol import is_ordinary
from quorate.node.versions.new_versions import FirstRound
from quorate.node.versions.write_rules import HEALTHY

HELD_BACK: Final = "this node's copy is an old one and is compared with the others first; ask another node"
JOINING: Final = "no replica of the key can be reached, and this node does not have the data yet; ask another node"
WITH_CONFLICTS: Final = "the bucket has just become always writable"
LEFT: Final = "this node has left the cluster, and no replica can be reached from it; ask another node"

_WOULD_REVIVE: Final = (
    "the bucket's conflicts are changing, and one more sibling would bring back expired data of this key; retry later"
)


def _nothing_done(error: CallerError | Overloaded | StorageError) -> Failure:
    """What becomes of a put that could not even be made here."""
    if isinstance(error, CallerError):
        return Failure("caller", str(error))
    if isinstance(error, Overloaded):
        return Failure("overloaded", str(error), [], error.retry_after_ms)
    return Failure("unavailable", f"this node's disk failed: {error}")


def _changes_elements(request: GetRequest | PutRequest) -> bool:
    """Is it one of those that wait for each other in a bucket with conflicts?"""
    if not isinstance(request, PutRequest) or _is_for_register(request):
        return False
    return bool(request.changes) and not request.condition


def _is_for_register(request: PutRequest) -> bool:
    """True if it was made for a `conflicts=none` bucket, which may have become always writable since."""
    if request.delivery is not None or request.step is not None:
        return True
    changes = request.changes  # `ExpiryOperation` changes a lifetime only if the key is present.
    return len(changes) == 1 and changes[0].name == EXPIRY and not changes[0].conditions & IF_KEY_PRESENT


def _size_of(changes: tuple[Change, ...]) -> int:
    return sum([len(change.value) for change in changes if isinstance(change.value, bytes)])


def _may_lack_parts(request: PutRequest) -> bool:
    """True if its context is of a key with elements, or with many retries."""
    context = request.context
    return context is not None and (bool(context.marks) or repeats.needs_version(context))


def _holds_elements(record: Record | None) -> bool:
    """True if `record` holds a counter or a collection."""
    return record is not None and has_names(record.elements)


def _spares_expired(request: PutRequest) -> bool:
    return request.context is not None and bool(request.context.since or request.context.unread)


def _is_plain(request: PutRequest) -> bool:
    """True if `request` does no more than SET or DEL."""
    return request.context is None and not request.operation and not request.content_type


def _as_changes(request: PutRequest, now_ms: int, timeout_ms: int) -> PutRequest:
    """A put or delete that replaces everything, as changes of elements. So it comes before or after each increment, at
    the node that counts; and an increment after it does not bring back those before it."""
    changes = [Change(CLEAR, b"")]
    if not request.delete:
        changes.append(Change(EXCHANGE, b"", request.value))
        if request.ttl_ms >= 0 or request.expiry_ms:
            changes.append(Change(ASSIGN, EXPIRY, request.lifetime(0, now_ms)[1]))
    return PutRequest(
        request.bucket,
        request.key,
        w=request.w,
        timeout_ms=timeout_ms,
        strict=request.strict,
        changes=tuple(changes),
    )


def _refuse_growth(record: Record | None, body: bytes) -> None:
    """Raise `CallerError` for a put that makes `record`, which is too large already or would be, grow to `body`.

    What makes it smaller is always taken, or nobody could settle what several nodes have made together.
    """
    if record is None or len(body) > len(encode_record(record)):
        raise CallerError(
            f"the concurrent values of this key would have {len(body)} bytes together, and {RECORD_BYTES_MAX} is the"
            " limit; get the key, merge its values, and put the result with the context of that get"
        )


def _converted(body: bytes, now_ms: int) -> bytes:
    """The record of a put during a conversion, which may have passed its key already.

    Raises `Overloaded` if expired elements would return with it. Only the merge of all replicas may drop those.
    """
    record = settled(decode_record(body), "siblings", now_ms)
    if revives_elements(record, now_ms):
        raise Overloaded(_WOULD_REVIVE, 1_000)
    return encode_record(record)


def _written(operation: PutOperation, written: bool) -> None:
    operation.on_written(written)


def _committed(operation: PutOperation, durable: bool) -> None:
    operation.on_committed(durable)


def _written_and_committed(operation: PutOperation, durable: bool) -> None:
    operation.on_written(durable)
    operation.on_committed(durable)


class Router(NodeContext):
    """Gets and puts of clients, whether they came directly or were forwarded by another node."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: ClusterView,
        peers: Peers,
        load: Load,
        rings: CurrentRing,
        storage: NodeStorage,
        bootstrap: Bootstrap,
    ) -> None:
        super().__init__(ports, read_only_mode, view, peers, load, rings, storage, bootstrap)
        self.queues = KeyQueues(self, self._begin_queued)
        self.lock_table = LockTable(self)
        self._paged_puts = PagedPuts(storage)
        self.deliveries = Deliveries(ports.number)
        peers.dispatch.register({FarWrite: self.cross_region.on_far_write})
        self._get_batches, self._put_batches = GetBatches(self), PutBatches(self)
        peers.dispatch.register(
            BatchReplica(ports, read_only_mode, view, peers.dispatch, storage, bootstrap).handlers()
        )
        self.turns = Grantor(self)
        self.first_turns: dict[bytes, FirstRegionSession] = {}
        """The turns that this node holds in the first region, by key."""
        self.completions = Completions(self)
        self.claims = MoveLocks(self)
        self.takes = FirstRegion(self)
        self.origin_nodes = OriginNodes(self)
        self._requeuer = Requeuer(self)
        self.live_buckets = LiveBuckets(self)
        self.lone_writes = LoneWrites(self)
        self.on_second_round: Callable[[bytes, bytes, Context], None] | None = None
        """For checks: called with the arguments of `begin_second_round`."""

    def get(self, request: GetRequest, reply: GetReply, remaining_ms: int = 0) -> None:
        """Coordinate or forward a get. `remaining_ms` is set (above 0) if another node forwarded it."""
        traffic = self.load.traffic
        if not remaining_ms:  # The node that a client has asked counts the request.
            traffic.countdown -= 1
            if traffic.countdown <= 0:
                traffic.sample(request.bucket, request.key, False)
        if self.view.has_bucket_epochs:
            request = self.live_buckets.of_get(request)
        name, own_key = request.bucket, request.key
        bucket = self.view.bucket(name)
        r = request.r or bucket.r
        refusal = self._refusal("r", r, bucket.n)
        timeout_ms = remaining_ms or self._timeout_ms(request.timeout_ms)
        if refusal is not None:
            reply(self.load.get_failed(refusal))
            return
        if bucket.serialised and r < bucket.r:
            r = bucket.r  # Fewer may have missed the last write.
        partition, placement = self.place(bucket, name, own_key)
        if placement.coordinates:
            key = storage_key(partition, name, own_key)
            if bucket.serialised and (placement.sides or key in self.queues.waiting):
                self.settle(key, timeout_ms, bool(remaining_ms), reply)
                return
            if self._get_batches.take(bucket, placement, key, r, timeout_ms, reply):
                return
            get = GetOperation(self, bucket, placement, key, r, timeout_ms)
            get.forwarded = remaining_ms > 0
            get.start(reply)
        else:
            self._forward_get(request, reply, bucket, placement, partition, r, timeout_ms, remaining_ms)

    def settle(self, key: bytes, timeout_ms: int, forwarded: bool, reply: GetReply) -> None:
        """Read a register on which the replicas do not agree: a write of it is under way, or was interrupted. The node
        that writes it does this, if it can be reached."""
        _, name, own_key = split_storage_key(key)
        bucket = self.view.bucket(name)
        partition, placement = self.place(bucket, name, own_key)
        request = GetRequest(name, own_key)
        if forwarded or self.peers.in_order(placement.replicas)[:1] == [self.ports.number]:
            self.queues.do(key, request, bucket.r, timeout_ms, reply)
        else:
            self._forward_get(request, reply, bucket, placement, partition, bucket.r, timeout_ms, 0)

    def _begin_queued(self, key: bytes, requests: list[WaitingRequest], done: Callable[[bytes], None]) -> None:
        if self.view.bucket_of(key).serialised:
            admitted = self.lock_table.admit(key, self._without_takers(requests))
            if admitted:
                RegisterOperation(self, key, admitted, done).start()
            else:
                done(key)
            return
        changes = [one for one in requests if _changes_elements(one.request)]
        for one in requests:
            if one not in changes:
                failed = self.load.get_failed if isinstance(one.request, GetRequest) else self.load.put_failed
                one.answer(failed(Failure("unavailable", WITH_CONFLICTS)))
        if changes:
            ElementOperation(self, key, changes, done).start()
        else:
            done(key)

    def _without_takers(self, requests: list[WaitingRequest]) -> list[WaitingRequest]:
        """Refuse pops that began in an always-writable bucket. A register would send their takers no notice."""
        others: list[WaitingRequest] = []
        for one in requests:
            if type(one.request) is PutRequest and one.request.origin_node is not None:
                one.answer(self.load.put_failed(Failure("unavailable", WITHOUT_CONFLICTS)))
            else:
                others.append(one)
        return others

    def _forward_get(
        self,
        request: GetRequest,
        reply: GetReply,
        bucket: BucketView,
        placement: Placement,
        partition: int,
        r: int,
        timeout_ms: int,
        remaining_ms: int,
    ) -> None:
        # Apart from `get`, which would otherwise make this closure for every request.
        key = storage_key(partition, request.bucket, request.key)

        def coordinate(request: GetRequest, left_ms: int, reply: GetReply) -> None:
            if bucket.strict or not self.view.is_member:
                # What a fallback holds, or does not hold, is no answer here.
                replicas = list(placement.replicas)
                why = "no replica of this key could be reached"
                reply(self.load.get_failed(self.peers.failure("unavailable", why, replicas)))
            else:
                # A node that never takes this key's writes, such as one in another region, must not count towards r.
                needed = r + (not placement.may_act_as_fallback)
                GetOperation(self, bucket, placement, key, needed, left_ms).start(reply)

        self._forward(placement, request, timeout_ms, reply, remaining_ms, coordinate, True)

    def put(self, request: PutRequest, reply: PutReply, remaining_ms: int = 0, caught_up: bool = False) -> None:
        """Coordinate or forward a put or delete. `remaining_ms` is set (above 0) if another node forwarded it.

        Changes of elements go to the first replica that can be used, which does those of one key together, one after
        the other. Two coordinators would each need a second round for nearly every change. A DEL of something else is
        often one of many, and is done here.

        `caught_up`: this node has read the other replicas for it (`repeats.needs_read`).
        """
        traffic = self.load.traffic
        if not remaining_ms:  # The node that a client has asked counts the request.
            traffic.countdown -= 1
            if traffic.countdown <= 0:
                traffic.sample(request.bucket, request.key, True)
        if not self.view.has_bucket_epochs:
            self._put(request, reply, remaining_ms, caught_up)
        elif (live := self.live_buckets.of_put(request, reply, remaining_ms)) is not None:
            self._put(live[0], live[1], remaining_ms, caught_up)

    def _put(self, request: PutRequest, reply: PutReply, remaining_ms: int, caught_up: bool) -> None:
        name, key, changes = request.bucket, request.key, request.changes
        bucket = self.view.bucket(name)
        w = request.w or bucket.w
        refusal = self._refusal("w", w, bucket.n_max)
        if self.write_holds.until_ms:
            if refusal is None and not remaining_ms and self.write_holds.delays(self.put, request, reply):
                return
            refusal = refusal or self.write_holds.refusal(request.bucket)
        if bucket.read_only:
            refusal = refusal or self.live_buckets.read_only_refusal(request.bucket, request)
        w = max(w, bucket.w) if bucket.converting else w
        if refusal is None and len(request.value) > self.ports.options.value_bytes_max:
            limit = self.ports.options.value_bytes_max
            refusal = Failure("caller", f"the value has {len(request.value)} bytes; the limit is {limit}")
        if request.condition and not bucket.serialised and self.view.serves:
            # The node that has forwarded it still knew the bucket as `conflicts=none`.
            why = WITH_CONFLICTS if remaining_ms else needs_serialised(request.bucket)
            refusal = Failure("unavailable" if remaining_ms else "caller", why)
        elif not bucket.serialised and _is_for_register(request):
            refusal = Failure("unavailable", WITH_CONFLICTS)
        if refusal is not None:
            reply(self.load.put_failed(refusal))
            return
        size_bytes = _size_of(changes) if changes else len(request.value)
        timeout_ms = remaining_ms or self._timeout_ms(request.timeout_ms, size_bytes, len(changes), request)
        may_be_lone = w == 1 and bool(self.view.other_numbers) and not bucket.serialised
        if may_be_lone and self.lone_writes.delays(request, reply, remaining_ms > 0, caught_up, timeout_ms):
            return
        partition, placement = self.place(bucket, name, key)
        if changes and not remaining_ms:
            timeout_ms += 0 if request.timeout_ms else first_region_ms(self, request, placement)
            request, reply = (
                self.origin_nodes.open(request, reply, timeout_ms) if takes_data(changes) else (request, reply)
            )
            reply = self.claims.following_up(request, timeout_ms, reply)
        # Where its copy is being filled, others know better what a put overwrites that does not say so itself.
        elsewhere = partition in self.bootstrap.partitions and (
            partition in self.bootstrap.held_back or (request.context is None and not remaining_ms)
        )
        in_turn = bool(changes) or bucket.serialised
        if in_turn and not (remaining_ms or elsewhere) and placement.replicas[0] != self.ports.number:
            elsewhere = self._is_for_another(request, placement)
        is_here = placement.coordinates and not elsewhere
        is_here = is_here or (request.is_requeue and self._may_store(bucket, placement, partition))
        if is_here and not (self.read_only_mode.no_growth and self._is_fenced_for(request)):
            self.load.traffic.note_write(partition, name, key, size_bytes, bool(changes))
            self._coordinate_put(request, reply, bucket, placement, partition, w, timeout_ms, None, caught_up)
        else:
            self._forward_put(request, reply, bucket, placement, partition, w, timeout_ms, remaining_ms)

    def _is_fenced_for(self, request: PutRequest) -> bool:
        """A nearly full node still coordinates removals, the end of a transaction, the return of popped data, and a
        write whose claim it has granted."""
        if self.read_only_mode.reason:
            return True
        if not self.read_only_mode.no_growth or request.delete or request.is_requeue or request.lock_token:
            return False
        if request.changes:
            return any(map(adds_data, request.changes))
        return bool(request.value) or is_ordinary(request.step)

    def _may_store(self, bucket: BucketView, placement: Placement, partition: int) -> bool:
        """True if this node may coordinate a write of an always-writable bucket, as a replica or as a fallback."""
        if bucket.serialised or partition in self.bootstrap.held_back:
            return False
        return placement.coordinates or (placement.may_act_as_fallback and not bucket.is_strict(placement))

    def _is_for_another(self, request: PutRequest, placement: Placement) -> bool:
        """True if another replica puts the writes of this key in order."""
        own = self.ports.number
        if needs_one_coordinator(request):
            return next((one for one in placement.replicas if one == own or self.peers.usable(one)), 0) != own
        return self.peers.in_order(placement.replicas)[:1] != [own]

    def change_expiry(self, request: ExpiryRequest, reply: ExpiryReply) -> None:
        """Change when the values of a key expire."""
        if self.view.has_bucket_epochs:
            request = replace(request, bucket=self.view.bucket_epochs.live(bucket_name(request.bucket)))
        bucket = self.view.bucket(request.bucket)
        refusal = self._refusal("w", bucket.w, bucket.n_max) or self.write_holds.refusal(request.bucket)
        if bucket.read_only:
            refusal = refusal or self.live_buckets.read_only_refusal(request.bucket, None)
        if refusal is not None:
            reply(self.load.put_failed(refusal))
            return
        timeout_ms = self._timeout_ms(request.timeout_ms)
        if bucket.serialised:
            change_register_expiry(self.put, request, timeout_ms, reply)
        elif request.conditions:
            reply(self.load.put_failed(Failure("caller", needs_serialised(request.bucket))))
        else:
            ExpiryOperation(self, request, timeout_ms, reply).start()

    def _forward_put(
        self,
        request: PutRequest,
        reply: PutReply,
        bucket: BucketView,
        placement: Placement,
        partition: int,
        w: int,
        timeout_ms: int,
        remaining_ms: int,
    ) -> None:
        if request.is_requeue and not (remaining_ms or bucket.serialised):
            run(self._requeuer.put(storage_key(partition, request.bucket, request.key), request), reply)
            return

        def coordinate(request: PutRequest, left_ms: int, reply: PutReply) -> None:
            if self._is_fenced_for(request):
                why = f"no other replica took the write, and this node is fenced: {self.read_only_mode.no_growth}"
                reply(self.load.put_failed(Failure("unavailable", why)))
            elif not placement.may_act_as_fallback:
                reply(self.load.put_failed(self._cannot_keep(placement)))
            elif partition in self.bootstrap.held_back:
                reply(self.load.put_failed(Failure("unavailable", HELD_BACK)))
            elif not bucket.serialised and self.live_buckets.has_ended(request.bucket):
                reply(self.load.put_failed(Failure("unavailable", RETIRED)))
            else:
                self._coordinate_put(request, reply, bucket, placement, partition, w, left_ms)

        is_unnamed = bucket.serialised and not request.operation and request.delivery is None
        is_step = not is_ordinary(request.step)  # Its sender finds out the outcome.
        if is_unnamed and not is_step and not remaining_ms:
            request, reply = self.deliveries.open(request, reply, self.storage.epochs.born, self.view.version)
        strict = bucket.strict or request.strict
        self._forward(placement, request, timeout_ms, reply, remaining_ms, coordinate, strict)

    def _cannot_keep(self, placement: Placement) -> Failure:
        """Why this node does not take a write itself, although no replica can be reached."""
        own, region_of = self.view.region or "", self.view.region_of
        regions = dict.fromkeys([region_of.get(number, own) for number in placement.replicas])
        if not self.view.is_member or own in regions:
            return Failure("unavailable", JOINING if self.view.is_member else LEFT)
        why = f"this key is stored in {' and '.join(map(shown_region, regions))}, and no replica there can be reached"
        return self.peers.failure("unavailable", why, list(placement.replicas))

    def _coordinate_put(
        self,
        request: PutRequest,
        reply: PutReply,
        bucket: BucketView,
        placement: Placement,
        partition: int,
        w: int,
        timeout_ms: int,
        first: FirstRound | None = None,
        caught_up: bool = False,
    ) -> None:
        key, changes = storage_key(partition, request.bucket, request.key), request.changes
        if changes and self.claims.intercepts(key, request, w, timeout_ms, reply):
            return
        if changes and request.lock_token:
            reply = self.claims.holding(key, timeout_ms, reply)
        witnesses = None
        if changes or request.delete or request.ttl_ms > 0 or request.expiry_ms:
            witnesses = self.witnesses(request, bucket, placement, key, w)
        if witnesses is not None and not (placement.coordinates and witnesses.may_suffice(self)):
            reply(self.lacks_replica(placement))
        elif changes and placement.first_sides and self._needs_first_region(changes, bucket):
            self.takes.do(key, request, w, timeout_ms, reply)
        elif changes or bucket.serialised:
            self.queues.do(key, request, w, timeout_ms, reply)
        elif (
            (request.repeated or _may_lack_parts(request))
            and not caught_up
            and repeats.needs_read(self, placement, key, request)
        ):
            then = partial(self._put_caught_up, request, reply)
            repeat_reads.catch_up(self, bucket, placement, key, request, timeout_ms, then)
        elif (
            (first is not None or request.repeated)
            and not caught_up
            and (question := ended_retries.question_before(self, placement, key, request, first))
        ):
            go_on = partial(self._coordinate_put, request, reply, bucket, placement, partition, w)
            ended_retries.unless_ended(self, question, timeout_ms, reply, partial(go_on, first=first, caught_up=True))
        else:
            self._put_value(request, reply, bucket, placement, key, w, timeout_ms, first, witnesses)

    def _needs_first_region(self, changes: tuple[Change, ...], bucket: BucketView) -> bool:
        return takes_data(changes) and not bucket.serialised

    def _put_value(
        self,
        request: PutRequest,
        reply: PutReply,
        bucket: BucketView,
        placement: Placement,
        key: bytes,
        w: int,
        timeout_ms: int,
        first: FirstRound | None,
        witnesses: Witnesses | None,
    ) -> None:
        """Write a value or a tombstone in an always-writable bucket."""
        strict = bucket.is_strict(placement) or request.strict
        plan = self.plan(bucket, placement, w, strict)
        if not isinstance(plan, PutPlan):
            reply(plan)
            return
        try:
            found = self.held(key, placement, plan)
            if first is None and _holds_elements(found[0]) and _is_plain(request):
                self.put(_as_changes(request, self.ports.clock.wall_ms(), timeout_ms), reply)
                return
            earlier = repeats.judge(self, placement, key, found, request, timeout_ms) if request.operation else None
            if earlier is None and first is None and request.context is not None:
                earlier = repeats.lacks_version(self, placement, key, found[0], request)
            if earlier is not None and isinstance(earlier, Failure):
                reply(self.load.put_failed(earlier))
                return
            needs_rules = _spares_expired(request) or has_long_list(found[0])
            rules = rules_of(self, bucket, placement) if needs_rules else HEALTHY
            result, body, marker, previous_digest, replaces_all = earlier or self._paged_puts.coordinate(
                key, found, request, bucket.ttl_ms, bucket.last_write_wins, first, rules
            )
            if len(body) > RECORD_BYTES_MAX and first is None:
                _refuse_growth(found[0], body)
            if bucket.converting and not replaces_all and not bucket.shows_one:
                body = _converted(body, self.ports.clock.wall_ms())
        except (CallerError, Overloaded, StorageError) as error:
            self._on_put_not_made(error, request, reply, timeout_ms, None if first is None else (key, first, w))
            return
        put = BatchedPut(bucket, placement, plan, key, body, result, timeout_ms, strict, reply)
        put.previous_digest = previous_digest
        if replaces_all:
            put.flags |= FLAG_REPLACES_ALL if request.context is None else FLAG_REPLACES_ALL | FLAG_KEEPS_ELEMENTS
        if request.operation and placement.coordinates:
            self.storage.records.recent.note(key, request.operation, request.value, request.delete)
        self._start_put(put, w, marker, found, witnesses if replaces_all else None)

    def _start_put(self, put: BatchedPut, w: int, marker: int, found: Previous, witnesses: Witnesses | None) -> None:
        """Store and send the new record: in a batch, or with an operation of its own."""
        uncertain = bool(put.flags & FLAG_REPLACES_ALL) and self.bootstrap.may_lack_writes(put.key)
        replaces_elements = _holds_elements(found[0])
        if put.result.context.ended and put.placement.coordinates:
            self.storage.endings.note(put.key, found[0], decode_record(put.body))
        if witnesses is None and not uncertain and not replaces_elements and self._put_batches.takes(put):
            self._put_batches.add(put, w, marker, found[2])
            return
        home = 0 if put.placement.coordinates else put.plan.replicas_without_fallback.pop(0)
        operation = put.operation(self, w, home or self.ports.number, None)
        operation.uncertain_copies, operation.witnesses = int(uncertain), witnesses
        operation.element_coordinator = self.element_coordinator(put.placement) if replaces_elements else 0
        self.store_and_send(operation, home, marker, found[2])

    def element_coordinator(self, placement: Placement) -> int:
        """The other replica that may change elements without reading first; 0: there is none."""
        first = self.peers.in_order(placement.replicas)[:1]
        return first[0] if first and first[0] != self.ports.number else 0

    def _on_put_not_made(
        self,
        error: CallerError | Overloaded | StorageError,
        request: PutRequest,
        reply: PutReply,
        timeout_ms: int,
        second: tuple[bytes, FirstRound, int] | None,
    ) -> None:
        """`second`: for a second round, the storage key, the first round and w."""
        if not isinstance(error, LongSelection):
            reply(self.load.put_failed(_nothing_done(error)))
            return
        clock = self.ports.clock
        ends_ms = clock.monotonic_ms() + timeout_ms

        def again(failure: Failure | None) -> None:
            left_ms = max(1, int(ends_ms - clock.monotonic_ms()))
            if second is None or failure is not None:
                self._put_caught_up(request, reply, failure or left_ms)
            else:
                key, (body, told, reset), w = second
                self.begin_second_round(key, body, told, w, left_ms, request.strict, reply, reset)

        select(self, error, ends_ms, again)

    def _put_caught_up(self, request: PutRequest, reply: PutReply, left_ms: int | Failure) -> None:
        if isinstance(left_ms, Failure):
            reply(self.load.put_failed(left_ms))
        else:
            self.put(request, reply, left_ms, True)

    def waited_ms(self, request: PutRequest, left_ms: int) -> int:
        """How much of the time limit of `request` has passed."""
        return max(0, self._timeout_ms(request.timeout_ms, len(request.value), 0, request) - left_ms)

    def witnesses(
        self, request: PutRequest, bucket: BucketView, placement: Placement, key: bytes, w: int
    ) -> Witnesses | None:
        """The replicas that must store `request`, or None if any `w` nodes are enough."""
        if bucket.serialised or not needs_replica(
            request, bucket.last_write_wins, self.view.names, placement.all_replicas
        ):
            return None
        return witnesses_of(self, request, bucket, placement, key, w)

    def lacks_replica(self, placement: Placement) -> Failure:
        """The refusal of a removal that too few replicas would see."""
        return self.load.put_failed(self.peers.failure("unavailable", NEEDS_REPLICA, list(placement.others)))

    def plan(self, bucket: BucketView, placement: Placement, w: int, strict: bool) -> PutPlan | Failure:
        """Which nodes store a write that this one coordinates, or why there are too few."""
        plan = plan_put(self.peers, placement, strict)
        lacking = plan.lacks(bucket.needed(w, placement)) if placement.sides else w - plan.copies[0]
        if lacking > 0 or (strict and not placement.coordinates):
            message = f"the write needs {w} nodes and {w - lacking} can be reached"
            return self.load.put_failed(self.peers.failure("unavailable", message, plan.unusable))
        if bucket.every_region:
            for write_replicas in placement.far:
                if not self.peers.first_usable(write_replicas):
                    region = shown_region(self.view.region_of[write_replicas[0]])
                    message = f"this bucket has w=each, and {region} cannot be reached"
                    return self.load.put_failed(self.peers.failure("unavailable", message, list(write_replicas)))
        return plan

    def held(self, key: bytes, placement: Placement, plan: PutPlan) -> Previous:
        """What a write builds on: this node's record, or what a fallback keeps of the key. Raises `StorageError`."""
        if placement.coordinates:
            found = self.storage.records.previous(key)
        else:
            record, marker = self.storage.hints.held(placement.write_replicas, key, plan.replicas_without_fallback[0])
            found = (record, marker, NO_PREVIOUS)
        first_actor = self.storage.first_actor
        return (found[0], 0, found[2]) if first_actor and found[1] < first_actor else found

    def store_and_send(self, operation: PutOperation, home: int, marker: int, replaced: int) -> None:
        """Store the record here, for `home` if this node is a fallback, and have it sent to the others."""
        synced = operation.bucket.synced
        if home:
            self._keep_as_fallback(operation, home, marker, synced)
        elif synced:
            # The others may have it before it is synced here: a lost machine raises the epoch floor anyway.
            self.storage.records.write(operation.key, operation.body, marker, False, _written, operation, replaced)
            self.storage.commits.wait(True, _committed, operation)
        else:
            done = _written_and_committed
            self.storage.records.write(operation.key, operation.body, marker, False, done, operation, replaced)

    def begin_second_round(
        self,
        key: bytes,
        body: bytes,
        told: Context,
        w: int,
        timeout_ms: int,
        strict: bool,
        reply: PutReply,
        reset: Record | None = None,
    ) -> None:
        """Begin the second round of a put (`dynamo.quorum.second_round`)."""
        partition, name, own_key = split_storage_key(key)
        bucket = self.view.bucket(name)

        def or_unknown(result: PutResult | Failure) -> None:
            if isinstance(result, Failure) and result.kind != "unknown":
                text = f"the write is stored, and may not have replaced what was there: {result.message}"
                result = Failure("unknown", text, result.missing)
            reply(result)

        if partition in self.bootstrap.held_back:
            or_unknown(self.load.put_failed(Failure("unavailable", HELD_BACK)))
            return
        if bucket.serialised:
            or_unknown(self.load.put_failed(Failure("unavailable", WITHOUT_CONFLICTS)))
            return
        if self.view.is_retired(key):
            or_unknown(self.load.put_failed(Failure("unavailable", RETIRED)))
            return
        self.ports.count("puts_in_two_rounds")
        if self.on_second_round is not None:
            self.on_second_round(key, body, told)
        request = PutRequest(name, own_key, strict=strict)
        placement = bucket.placements[partition]
        self._coordinate_put(request, or_unknown, bucket, placement, partition, w, timeout_ms, (body, told, reset))

    def _keep_as_fallback(self, operation: PutOperation, home: int, marker: int, synced: bool) -> None:
        """Commit a put that this node coordinates without being a replica: its own copy is a hint for `home`."""
        key, body, flags = operation.key, operation.body, operation.flags
        try:
            if synced:
                # As above. A sync may take longer than the put has time; by then it must have left.
                self.storage.hints.keep(home, key, body, flags, marker, _written, operation, synced=False)
                self.storage.commits.wait(True, _committed, operation)
            else:
                self.storage.hints.keep(home, key, body, flags, marker, _written_and_committed, operation)
        except Overloaded as error:
            operation.refuse(Failure("overloaded", str(error), [], error.retry_after_ms))
        except StorageError:
            operation.on_written(False)

    def _forward(
        self,
        placement: Placement,
        request: GetRequest | PutRequest,
        timeout_ms: int,
        reply: Callable[[Any], None],
        remaining_ms: int,
        as_fallback: Callable[[Any, int, Callable[[Any], None]], None],
        replicas_only: bool,
    ) -> None:
        if remaining_ms:
            why = "it holds no replica of the key"
            if placement.coordinates:
                why = self.read_only_mode.no_growth or HELD_BACK
            reply(Failure("unavailable", f"the node that the request was handed to cannot serve it: {why}"))
            return
        ForwardOperation(self, placement, request, timeout_ms, reply, as_fallback, replicas_only).start()

    def _timeout_ms(self, asked_ms: int, size_bytes: int = 0, changes: int = 0, put: PutRequest | None = None) -> int:
        """The client's time limit, or else this node's, which is longer for a large write."""
        default_ms = self.ports.options.request_timeout_ms
        if default_ms > REQUEST_TIMEOUT_DEFAULT_MS and put is not None and put.operation:
            # Other nodes derive the age of a repeat from the time that is left, so all must assume the same limit.
            default_ms = REQUEST_TIMEOUT_DEFAULT_MS
        default_ms += size_bytes // BYTES_PER_MS_MIN
        if changes:
            default_ms = long_write_ms(default_ms, changes)
        return min(asked_ms or default_ms, REQUEST_TIMEOUT_MAX_MS)

    def _refusal(self, name: str, replicas: int, n: int) -> Failure | None:
        if not 1 <= replicas <= n:
            return Failure("caller", f"{name}={replicas} is not possible in this bucket: it must be from 1 to n={n}")
        if not self.view.serves:
            return Failure("unavailable", self.rings.why_not_serving)
        options = self.ports.options
        if (
            self.load.in_flight >= self.load.concurrency.limit
            or len(self.peers.requests.pending) >= options.in_flight_requests_max
            or self.load.in_flight_bytes >= options.in_flight_bytes_max
        ):
            self.ports.count("requests_shed")
            return Failure("overloaded", "too many requests in flight on this node", [], 100)
        return None
