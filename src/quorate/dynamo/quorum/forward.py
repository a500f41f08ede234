"""Requests for partitions that this node does not hold: handed to a replica, which coordinates them.

A forward is never forwarded again, and the target is the only coordinator. All puts of a key go to the same replica
while it can be used, so that those of one pipeline take effect in their order. A get may be handed to another replica
whenever the first does not answer. A put may be only if it certainly did not arrive, or if it carries an operation id
or a delivery (`node.consensus.completions`), so that a second coordination is recognised as the same write.

Each target has a third of the time, and the time that its answer and those of its replicas may be under way.

The last third of a put's time belongs to this node itself: replicas that are connected and silent, as all are in the
first second of a partition, must not use it up. Whoever coordinates then, a write that may have arrived somewhere never
ends as "not done". A get has no such way out: a fallback that holds nothing proves nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, ClassVar

import msgspec

from quorate.base.errors import PeerError
from quorate.base.failure import Failure
from quorate.dynamo.quorum.messages import ForwardGet, ForwardReply
from quorate.dynamo.quorum.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.ring.view import Placement
from quorate.node.leases.move_locks import first_region_ms, needs_one_coordinator
from quorate.node.requests import FIRST_ATTEMPT, ForwardPut, PutRequest
from quorate.node.transactions.protocol import RESERVE, is_ordinary

if TYPE_CHECKING:
    from quorate.node.router import Router


class ForwardOperation:
    """One client request in the hands of another node."""

    __slots__ = (
        "as_fallback",
        "attempt_ms",
        "blamed",
        "candidates",
        "coordinator",
        "doubt",
        "id",
        "may_have_arrived",
        "patience_ms",
        "placement",
        "replicas_only",
        "reply",
        "request",
        "sent_ms",
        "started_ms",
        "target",
        "timeout_ms",
        "version",
    )

    reply_kinds: ClassVar[tuple[type, ...]] = (ForwardReply,)

    def __init__(
        self,
        coordinator: Router,
        placement: Placement,
        request: GetRequest | PutRequest,
        timeout_ms: int,
        reply: Callable[[Any], None],
        as_fallback: Callable[[Any, int, Callable[[Any], None]], None],
        replicas_only: bool,
    ) -> None:
        """With `replicas_only` replicas that are suspected are asked if there are no others; else `as_fallback` is
        called."""
        self.coordinator = coordinator
        self.version = coordinator.view.version
        self.as_fallback = as_fallback
        self.replicas_only = replicas_only
        self.placement = placement
        self.request = request
        self.timeout_ms = timeout_ms
        self.reply = reply
        # A replica itself hands it on while it is fenced, or being filled: never to itself.
        waited_for = placement.others
        if not isinstance(request, PutRequest):
            candidates = coordinator.peers.nearest_first(placement.others, coordinator.peers.requests.next_turn())
        else:
            is_fixed = bool(request.changes) and needs_one_coordinator(request)
            candidates = list(placement.others) if is_fixed else coordinator.peers.in_order(placement.others)
            if coordinator.view.bucket(request.bucket).every_region:
                waited_for = placement.all_replicas
        self.candidates = [member for member in candidates if coordinator.peers.usable(member)]
        if replicas_only and not self.candidates:
            self.candidates = candidates
        self.started_ms = coordinator.ports.clock.monotonic_ms()
        self.patience_ms = coordinator.peers.patience_ms(waited_for)
        """For how long the target may wait for the farthest replica."""
        if placement.first_sides and isinstance(request, PutRequest):
            self.patience_ms += first_region_ms(coordinator, request, placement)
        self.attempt_ms = timeout_ms / 3
        """How long one target has."""
        self.sent_ms = self.started_ms
        self.blamed = False
        self.target = 0
        self.may_have_arrived = False
        self.doubt = ""
        """Why a target has reported an unknown outcome. Empty: none has."""
        self.id = 0

    def start(self) -> None:
        coordinator = self.coordinator
        coordinator.load.in_flight += 1
        coordinator.load.retries.earn()
        self.attempt_ms += self.patience_ms + coordinator.peers.patience_ms(self.candidates[:1])
        self.id = coordinator.peers.requests.open(self, min(self.attempt_ms, self.timeout_ms))
        self._next_target()

    def on_reply(self, member: int, message: ForwardReply) -> None:
        if member != self.target:
            return
        coordinator = self.coordinator
        result = message.result
        is_done = type(result) is (GetResult if type(self.request) is GetRequest else PutResult)
        if not is_done and type(result) is not Failure:
            raise PeerError(f"the answer to a {type(self.request).__name__} was a {type(result).__name__}")
        if self.patience_ms or self.placement.spans_regions or self._waits_for_turn():
            coordinator.peers.detector.on_result(member)
        else:
            coordinator.peers.detector.on_answer(member, coordinator.ports.clock.monotonic_ms() - self.sent_ms)
        if is_done:
            self._finish(result)
            return
        if isinstance(result, Failure) and result.kind == "stale":
            # It did nothing, and goes by a newer ring, in which others coordinate.
            if self._may_be_repeated():
                coordinator.rings.when_newer(self.version, self._begin_again)
            else:
                self._give_up()
            return
        if isinstance(result, Failure) and result.kind == "unknown" and self._has_delivery():
            # The target may be stopping, or cut off from the other replicas, or the bucket's kind has changed.
            self.doubt = result.message
            self._in_doubt()
            self._retry_or_give_up(result)
            return
        if isinstance(result, Failure) and result.kind != "unknown":
            # This target did nothing. Another one may still, and one that fell silent may already have. What one
            # sheds must not fall on all the others as well, beyond the budget.
            if self.candidates and (
                result.kind == "unavailable" or (result.kind == "overloaded" and coordinator.load.retries.take())
            ):
                self._next_target()
                return
            if self.may_have_arrived and isinstance(self.request, PutRequest):
                self._give_up()
                return
        self._finish(result)

    def on_disconnected(self, member: int) -> None:
        if member == self.target:
            self._in_doubt()
            self._retry_or_give_up()

    def owed(self) -> Iterable[tuple[int, float]]:
        if self.placement.spans_regions or self._waits_for_turn():
            return ()
        return ((self.target, self.sent_ms + self.patience_ms),)

    def on_silent(self, member: int) -> None:
        """A get is handed to another replica at once; a put, which may be under way there, when its time has come."""
        if member != self.target or not isinstance(self.request, GetRequest) or not self.candidates:
            return
        if self.candidates[0] not in self.coordinator.peers.detector.silent and self.coordinator.load.retries.take():
            self._next_target()

    def on_time(self) -> None:
        self._in_doubt()
        coordinator = self.coordinator
        now_ms = coordinator.ports.clock.monotonic_ms()
        if not self.blamed and not self._waits_for_turn():
            self.blamed = True
            coordinator.peers.detector.on_timeout(self.target, now_ms - self.sent_ms, now_ms)
        remaining_ms = self._remaining_ms()
        last_third = remaining_ms < 1.5 * self.attempt_ms
        takes_over = (last_third and self._may_be_taken_over()) or self._is_next_proposer()
        if self._is_settled_here():
            # The steps that settle it must go to another replica.
            coordinator.peers.detector.suspect(self.target, now_ms, "it has stopped responding during a pop or GETDEL")
            self._give_up()
        elif remaining_ms <= 0 or (takes_over and self._may_retry()):
            self._give_up()
        elif self._may_be_repeated() and self.candidates and self._may_retry():
            self.coordinator.peers.requests.remind(self.id, min(self.attempt_ms, remaining_ms))
            self._next_target()
        else:
            self.coordinator.peers.requests.remind(self.id, remaining_ms if last_third else self.attempt_ms)

    def _is_settled_here(self) -> bool:
        """True for a pop or GETDEL whose target has stopped, if this node can go on without it (`origin_nodes`)."""
        request, origin_nodes = self.request, self.coordinator.origin_nodes
        return type(request) is PutRequest and origin_nodes.can_settle(request) and self._has_stopped()

    def _has_stopped(self) -> bool:
        detector = self.coordinator.peers.detector
        return self.target in detector.silent or self.target in detector.suspects

    def _waits_for_turn(self) -> bool:
        """Then a late answer is no fault of the target. If the node avoided it, the turn's end would go elsewhere."""
        request = self.request
        step = request.step if type(request) is PutRequest else None
        return step is not None and step.action == RESERVE

    def _may_retry(self) -> bool:
        """The budget protects replicas that are slow. A target that has stopped responding does no work twice."""
        has_stopped = self._has_stopped()
        if self._has_delivery() and self.placement.spans_regions and not has_stopped:
            return False  # Its round across regions may just be slow. A second proposer would outbid it, and both fail.
        return (has_stopped and self._has_delivery()) or self.coordinator.load.retries.take()

    def _has_delivery(self) -> bool:
        """A commit is not repeated here: an intent or a turn can refuse it before its receipt is read."""
        request = self.request
        return isinstance(request, PutRequest) and request.delivery is not None and is_ordinary(request.step)

    def _is_next_proposer(self) -> bool:
        """True if the other nodes will send their repeats here. Two proposers would outbid each other."""
        coordinator, request = self.coordinator, self.request
        if (
            not (self._has_delivery() and self.placement.coordinates and self.candidates)
            or coordinator.read_only_mode.reason
        ):
            return False
        partition = coordinator.place(coordinator.view.bucket(request.bucket), request.bucket, request.key)[0]
        own = coordinator.ports.number
        first = next((member for member in self.placement.replicas if member in (own, self.candidates[0])), 0)
        return first == own and partition not in coordinator.bootstrap.partitions

    def _in_doubt(self) -> None:
        """The target may be doing it, or have done it: whoever does it from now on repeats it."""
        self.may_have_arrived = True
        request = self.request
        if isinstance(request, PutRequest) and request.delivery is not None:
            delivery = msgspec.structs.replace(request.delivery, attempt=request.delivery.attempt + 1)
            self.request = msgspec.structs.replace(request, delivery=delivery)
        elif isinstance(request, PutRequest):
            age_ms = request.age_ms if request.repeated and request.age_ms != FIRST_ATTEMPT else 0
            self.request = msgspec.structs.replace(request, repeated=True, age_ms=age_ms)

    def _remaining_ms(self) -> float:
        return self.timeout_ms - (self.coordinator.ports.clock.monotonic_ms() - self.started_ms)

    def _may_be_repeated(self) -> bool:
        if isinstance(self.request, GetRequest) or not self.may_have_arrived:
            return True
        return self.request.operation != 0 or self._has_delivery()

    def _may_be_taken_over(self) -> bool:
        """May this node coordinate the request, although a replica may be doing so?"""
        if self._has_delivery():
            return self.placement.coordinates
        return isinstance(self.request, PutRequest) and self.request.operation != 0 and not self.replicas_only

    def _retry_or_give_up(self, failure: Failure | None = None) -> None:
        if self._may_be_repeated() and self.candidates and not self._is_next_proposer():
            self._next_target()
        elif failure is None or self._may_be_taken_over():
            self._give_up()
        else:
            self._finish(failure)

    def _next_target(self) -> None:
        coordinator = self.coordinator
        remaining_ms = max(1, int(self._remaining_ms()))
        version = self.version
        while self.candidates:
            self.target = self.candidates.pop(0)
            request = self.request
            message = (
                ForwardPut(self.id, remaining_ms, version, request)
                if isinstance(request, PutRequest)
                else ForwardGet(self.id, remaining_ms, version, request)
            )
            if coordinator.ports.transport.send(self.target, message):
                self.sent_ms = coordinator.ports.clock.monotonic_ms()
                self.blamed = False
                coordinator.ports.count("forwards")
                return
        self._give_up()

    def _give_up(self) -> None:
        coordinator = self.coordinator
        remaining_ms = int(self._remaining_ms())
        if remaining_ms > 0 and (not self.may_have_arrived or self._may_be_taken_over()):
            # Nothing has happened, or doing it twice is harmless: this node coordinates it as a fallback.
            self._close()
            coordinator.ports.count("forwards_taken_over", int(self.may_have_arrived))
            self.as_fallback(self.request, remaining_ms, self._or_unknown if self.may_have_arrived else self.reply)
            return
        replicas = list(self.placement.replicas)
        if isinstance(self.request, PutRequest) and self.may_have_arrived:
            target = coordinator.peers.names([self.target])[0]
            failure = coordinator.peers.failure(
                "unknown", self.doubt or f"the write was handed to {target}, which did not answer", []
            )
        else:
            failure = coordinator.peers.failure("unavailable", "no replica of this key could be reached", replicas)
        failed = coordinator.load.get_failed if isinstance(self.request, GetRequest) else coordinator.load.put_failed
        self._finish(failed(failure))

    def _begin_again(self) -> None:
        """Place the request anew, under the newer ring."""
        coordinator = self.coordinator
        left_ms = int(self._remaining_ms())
        if self.id not in coordinator.peers.requests.pending or left_ms <= 0:
            return
        self._close()
        coordinator.ports.count("requests_begun_again")
        reply = self._or_unknown if self.may_have_arrived else self.reply
        request = msgspec.structs.replace(self.request, timeout_ms=left_ms)
        if isinstance(request, GetRequest):
            coordinator.get(request, reply)
        else:
            is_always_writable = not coordinator.view.bucket(request.bucket).serialised
            if request.delivery is not None and not request.delivery.attempt and is_always_writable:
                request = msgspec.structs.replace(request, delivery=None)
            if request.age_ms >= 0:
                request = msgspec.structs.replace(request, age_ms=request.age_ms + self.timeout_ms - left_ms)
            coordinator.put(request, reply)

    def _or_unknown(self, result: Any) -> None:
        """Reply with the result of a later attempt. If that has failed, an earlier one may still have succeeded."""
        if isinstance(result, Failure) and result.kind != "unknown":
            text = f"the first attempt may have been done, and a later one failed: {result.message}"
            result = Failure("unknown", text, result.missing)
        self.reply(result)

    def _finish(self, result: Any) -> None:
        self._close()
        self.reply(result)

    def _close(self) -> None:
        self.coordinator.load.in_flight -= 1
        self.coordinator.peers.requests.close(self.id)
