"""Decides which node coordinates a client's get or put (SOSP 2007, §4.5).

A replica of the key coordinates. Any other node forwards the request to a replica. A replica forwards a put too, if it
cannot serve it because it is read-only or bootstrapping. If no replica is reachable, a healthy member coordinates as a
fallback (§4.6), so w=1 needs only that node. A *strict* request fails instead: only replicas count towards its quorum.

Of the fallbacks, the first usable one coordinates all puts of a key. Two coordinators would keep missing each other's
writes.

Bad arguments, overload and too few reachable nodes are detected before any write, so those failures mean "not done".

A partition is *held back* while this node's copy, restored from an old state, may contain deleted values.
"""

from itertools import islice, takewhile
from typing import Final

from quorate.base.admission.limit import PEER
from quorate.base.failure import Failure
from quorate.dynamo.quorum.forward import ForwardOperation, reachable_replicas
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.quorum.jobs import AnyPut, Get, Job
from quorate.dynamo.quorum.operations import Operations
from quorate.dynamo.quorum.repeat_policy import RepeatPolicy
from quorate.dynamo.ring.view import BucketView, Placement

OUTDATED_DATA_ERROR: Final = (
    "this node's data may be outdated, and is being compared with the other replicas; use another node"
)
STILL_JOINING_ERROR: Final = (
    "no replica of the key can be reached, and this node does not have the data yet; use another node"
)
LEFT: Final = "this node has left the cluster, and cannot reach any replica; use another node"
"""The error of a node that has left the cluster, and cannot forward a request."""
_FALLBACKS_TRIED_MAX: Final = 2
"""The second stands in for a first one that is read-only. Each further one would delay every refused write."""


class Routing[P: AnyPut]:
    """Refuses a request, forwards it, or accepts it as a replica or a fallback. A subclass defines `coordinate_put`."""

    def __init__(self, operations: Operations) -> None:
        parts = operations.parts
        self.parts: Final = parts
        self.ports: Final = parts.ports
        self.view: Final = parts.view
        self.peers: Final = parts.peers
        self.load: Final = parts.load
        self.restart_get = operations.restart_get
        self.restart_put = operations.restart_put
        self._operations: Final = operations

    # --- Gets ---

    def get(self, get: Get) -> None:
        """Read a key from r replicas. This node coordinates if it is a replica, and otherwise forwards the get to
        one."""
        if get.r > get.bucket.n and get.limit.ends_ms:  # It was admitted before n was lowered.
            get.r = get.bucket.n
        refusal = self.refusal("r", get.r, get.bucket.n)
        if refusal is not None:
            get.reply(self.load.count_failed_get(refusal))
            return
        get.timeout_ms = get.limit.start(self.parts.time_limits.limit_ms(get.request.timeout_ms))
        if get.placement.coordinates:
            self._coordinate_get(get)
        else:
            self._forward_get(get)

    def new_get(self, bucket: BucketView, placement: Placement, key: bytes, r: int, timeout_ms: int) -> GetOperation:
        return self._operations.new_get(bucket, placement, key, r, timeout_ms, None)

    def _coordinate_get(self, get: Get) -> None:
        operation = self.new_get(get.bucket, get.placement, get.key, get.r, get.timeout_ms)
        operation.may_wait = not get.is_routed
        operation.may_extend = not get.request.timeout_ms
        operation.start(get.reply)

    def _forward_get(self, get: Get) -> None:
        if get.is_routed:
            get.reply(self._cannot_serve_failure(get))
            return
        replicas = self.peers.nearest_first(get.placement.other_read_replicas, self.peers.requests.next_rotation())
        forward = ForwardOperation(
            self.parts, get, reachable_replicas(self.peers, replicas, True), RepeatPolicy(is_put=False)
        )
        forward.start(self._get_as_fallback, self.restart_get)

    def _get_as_fallback(self, get: Get) -> None:
        """Serve a get for which no replica can be reached, from the hints that the fallbacks hold."""
        placement = get.placement
        if get.bucket.strict or not self.view.is_member:
            why = "no replica of this key can be reached. Check `quorate status`"
            get.reply(self.load.count_failed_get(self.peers.failure("unavailable", why, list(placement.read_replicas))))
            return
        # This node's own empty answer counts towards r. If it cannot hold hints for the key (say, it is in another
        # region), that answer means nothing, so require one more.
        r = get.r if placement.may_act_as_fallback else get.r + 1
        operation = self.new_get(get.bucket, placement, get.key, r, get.timeout_ms)
        operation.may_extend = not get.request.timeout_ms
        operation.start(get.reply)

    # --- Puts ---

    def put(self, put: P) -> None:
        """Write a new version to w nodes. This node coordinates if it is a replica, and otherwise forwards the put."""
        refusal = self.refusal("w", put.w, put.bucket.n_max)
        limit = self.ports.options.value_bytes_max
        if refusal is None and put.size_bytes > limit:
            refusal = Failure(
                "caller",
                f"the value has {put.size_bytes} bytes; the limit is {limit}. Store a smaller value, or raise "
                "value_bytes_max",
            )
        if not self._admit(put, refusal):
            return
        if self._is_good_coordinator(put) and not self._is_read_only_for(put):
            self._count_write(put)
            self.coordinate_put(put)
        else:
            self._forward_put(put)

    def coordinate_put(self, put: P) -> None:
        """Carry out a put that this node has accepted, and reply to it."""
        raise NotImplementedError

    def _admit(self, put: P, refusal: Failure | None) -> bool:
        """Set the time limit of `put`, or reply with `refusal` if there is one. Returns True if the put proceeds."""
        if refusal is not None:
            self.refuse(put, refusal)
            return False
        hops = 1 if put.placement.coordinates else 2
        put.timeout_ms = put.limit.start(self.parts.time_limits.limit_ms(put.request.timeout_ms, put.size_bytes, hops))
        return True

    def _count_write(self, put: P) -> None:
        """Add the put to the statistics of traffic by partition and key."""
        request = put.request
        self.load.traffic.note_write(put.partition, request.bucket, request.key, put.size_bytes, False)

    def refuse(self, put: P, failure: Failure) -> None:
        put.reply(self.load.count_failed_put(failure))

    def _is_good_coordinator(self, put: P) -> bool:
        """True if this node is a replica of the key, and is not still bootstrapping data that the put needs."""
        bootstrap = self.parts.bootstrap
        if put.partition not in bootstrap.partitions:
            return put.placement.coordinates
        needs_stored_versions = not (put.is_routed or self._has_context(put))
        return put.placement.coordinates and not needs_stored_versions and put.partition not in bootstrap.held_back

    def _has_context(self, put: P) -> bool:
        """True if the put names the versions that it replaces."""
        raise NotImplementedError

    def _is_read_only_for(self, put: P) -> bool:
        return bool(self.parts.read_only_mode.no_growth_reason)

    def _forward_put(self, put: P) -> None:
        if not put.is_routed:
            forward = self._new_forward(put)
            if not forward.candidates and self._has_only_fallbacks(put):
                forward.candidates = self._earlier_fallbacks(put)
                forward.is_own_turn_next = True
            forward.start(self._put_as_fallback, self.restart_put)
        elif put.limit.origin == PEER and self._has_only_fallbacks(put):
            self._put_as_fallback(put)
        else:
            put.reply(self._cannot_serve_failure(put))

    def _has_only_fallbacks(self, put: P) -> bool:
        """True if this node reaches no replica of the key, and fallbacks may serve `put`."""
        placement = put.placement
        if placement.coordinates or put.request.strict or put.bucket.is_strict(placement):
            return False
        return placement.may_act_as_fallback and not any(map(self.peers.usable, placement.read_replicas))

    def _earlier_fallbacks(self, put: P) -> list[int]:
        """The usable fallbacks that precede this node. One that reaches a replica refuses the write, as does 0.17.0."""
        own = self.ports.number
        earlier = takewhile(lambda one: one != own, put.placement.fallbacks)
        return list(islice(filter(self.peers.usable, earlier), _FALLBACKS_TRIED_MAX))

    def _new_forward(self, put: P) -> ForwardOperation:
        # Always prefer the same replica, so that a client's pipelined puts take effect in the order they were sent.
        replicas = self.peers.in_order(put.placement.other_read_replicas)
        targets = reachable_replicas(self.peers, replicas, put.bucket.strict or put.request.strict)
        return ForwardOperation(self.parts, put, targets, self._repeat_policy(put))

    def _repeat_policy(self, put: P) -> RepeatPolicy:
        return RepeatPolicy(is_put=True)

    def _cannot_serve_failure(self, job: Job) -> Failure:
        """The failure for a forwarded request that this node cannot coordinate. A request is never forwarded twice."""
        why = "it is not a replica of the key"
        if job.placement.coordinates:
            why = self.parts.read_only_mode.no_growth_reason or OUTDATED_DATA_ERROR
        name = self.peers.names([self.ports.number])[0]
        return Failure("unavailable", f"the request was forwarded to {name}, which cannot serve it: {why}")

    def _put_as_fallback(self, put: P) -> None:
        """Coordinate a put that no replica has accepted, if this node may act as a fallback."""
        refusal = self._refusal_as_fallback(put)
        if refusal is None:
            self.coordinate_put(put)
        else:
            self.refuse(put, refusal)

    def _refusal_as_fallback(self, put: P) -> Failure | None:
        if self._is_read_only_for(put):
            why = (
                "no other replica accepted the write, and this node is read-only: "
                f"{self.parts.read_only_mode.no_growth_reason}"
            )
            return self.peers.failure("unavailable", why, [])
        if not put.placement.may_act_as_fallback:
            return Failure("unavailable", STILL_JOINING_ERROR if self.view.is_member else LEFT)
        if put.partition in self.parts.bootstrap.held_back:
            return Failure("unavailable", OUTDATED_DATA_ERROR)
        return None

    # --- Limits ---

    def refusal(self, name: str, quorum: int, n: int) -> Failure | None:
        """Return a failure if the request's r or w (`name`) is invalid, or this node cannot take another request."""
        if not 1 <= quorum <= n:
            return Failure("caller", f"{name}={quorum} is not possible in this bucket: it must be from 1 to n={n}")
        if not self.view.serves:
            return Failure("unavailable", self.parts.rings.why_not_serving)
        options = self.ports.options
        load = self.load
        if (
            load.in_flight >= options.in_flight_requests_max
            or len(self.peers.requests.pending) >= options.in_flight_requests_max
            or load.in_flight_bytes >= options.in_flight_bytes_max
        ):
            self.ports.count("requests_shed")
            return Failure("overloaded", "too many requests in flight on this node; try again later", [], 100)
        return None
