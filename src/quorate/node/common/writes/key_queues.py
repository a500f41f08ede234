"""Serialises a key's writes at its coordinator, for counters, collections and `conflicts=none` buckets.

At most one operation runs for a key. Requests that arrive during it wait, and the next operation serves them together.
"""

from collections.abc import Callable, Iterable
from typing import Any, ClassVar, Final, Generic, TypeVar

from quorate.base.admission.limit import Limit
from quorate.base.failure import Failure
from quorate.base.limits import CHANGES_WAITING_MAX
from quorate.base.time_parts import Part
from quorate.dynamo.parts import Parts
from quorate.dynamo.requests import GetRequest
from quorate.node.common.peers.pressure import RECHECK_MS, NodePressure
from quorate.values.elements.changes import ASSIGN, CLEAR, EXCHANGE, PATCH, Changes, adopts_tree, is_long
from quorate.values.leased_writes import takes_data
from quorate.values.request_parts import changes_of, uses_hold
from quorate.values.requests import ChangeElements, WriteRequest

_STRING_EDITS_MAX: Final = 32
"""The most APPENDs and SETRANGEs in one operation. Each copies the whole string, and blocks the event loop."""
_QUEUE_FULL_TEXT: Final = "too many writes are queued for this key; try again later"
_TIMED_OUT_QUEUED_TEXT: Final = (
    "the request timed out behind other requests for the same key, whose replicas are busy or not responding"
)
_UNACKNOWLEDGED_TEXT: Final = "the write was sent but not acknowledged in time, so it may or may not take effect"


R_co = TypeVar("R_co", bound=GetRequest | WriteRequest, covariant=True, default=GetRequest | WriteRequest)


class WaitingRequest(Generic[R_co]):
    """A request in a key's queue, and its outcome. A request that has to wait gets its own timer."""

    reply_kinds: ClassVar[tuple[type, ...]] = ()

    def __init__(self, parts: Parts, request: R_co, w: int, limit: Limit, reply: Callable[[Any], None]) -> None:
        self._parts = parts
        self.request: Final = request
        self.w = w
        self.arrived_ms = parts.ports.clock.monotonic_ms()
        self.limit = limit
        self.reply = reply
        self.outcome: Any = ()
        self.begun = False
        """True once an operation has started on this request, so that a timeout leaves its outcome unknown."""
        self.waits = 0
        """For a command or script that runs at a group's leader: how many times it has waited for its keys
        (`node.consistent.groups.programs`).
        """
        self.has_first_region_lease = False
        """True if this node holds the key's cross-region lease for this request
        (`node.available.leases.first_region`)."""
        self.answered = False
        self._timer_id = 0

    def wait(self, timeout_ms: int) -> None:
        """Start the timer that fails this request after `timeout_ms`."""
        self._timer_id = self._parts.peers.requests.open(self, timeout_ms)

    def hold(self) -> None:
        """Mark the request as not begun, and start its timer, so that it can wait outside the queue."""
        self.begun = False
        if not self._timer_id and not self.answered:  # Only `answer` removes the timer.
            self.wait(max(1, self.limit.left_ms()))

    def answer(self, result: Any) -> None:
        """Send the reply, unless the request has already timed out."""
        if not self.answered:
            self.answered = True
            if self._timer_id:
                self._parts.peers.requests.close(self._timer_id)
                self._parts.ports.waits.note(Part.QUEUE, self.arrived_ms)
            self.reply(result)

    def may_await_outcome(self) -> bool:
        """True if this write should wait for its acknowledgements although its time is up."""
        return self.limit.may_wait(NodePressure(self._parts))

    def refuse_if_abandoned(self) -> None:
        """End a request that has stored nothing, if its client has given up."""
        if not self.answered and self.limit.is_abandoned():
            self.answer(self._parts.load.count_failed_put(self.limit.failure()))

    def on_time(self) -> None:
        load = self._parts.load
        if isinstance(self.request, GetRequest):
            self.answer(load.count_failed_get(Failure("unavailable", _TIMED_OUT_QUEUED_TEXT)))
        elif self.begun and self.may_await_outcome():
            self._parts.peers.requests.close(self._timer_id)
            self.wait(RECHECK_MS)
        else:
            failure = (
                Failure("unknown", _UNACKNOWLEDGED_TEXT)
                if self.begun
                else Failure("unavailable", _TIMED_OUT_QUEUED_TEXT)
            )
            self.answer(load.count_failed_put(failure))

    def on_disconnected(self, member: int) -> None:
        pass

    def owed(self) -> Iterable[tuple[int, float]]:
        """Return nothing, because a queued request awaits no answer from any member."""
        return ()

    def on_silent(self, member: int) -> None:
        pass


type WaitingChanges = WaitingRequest[ChangeElements]


class KeyQueues:
    """Runs one operation at a time for each key, and queues the requests that arrive during it."""

    def __init__(
        self,
        parts: Parts,
        begin: Callable[[bytes, list[WaitingRequest], Callable[[bytes], None]], None],
    ) -> None:
        """`begin(key, requests, done)` serves the requests, and calls `done(key)` once all are answered."""
        self._parts = parts
        self._begin_operation = begin
        self.waiting: dict[bytes, list[WaitingRequest]] = {}
        """For each storage key with a running operation, the requests that wait for it to end."""

    def submit(
        self,
        key: bytes,
        request: GetRequest | WriteRequest,
        w: int,
        limit: Limit,
        reply: Callable[[Any], None],
        has_first_region_lease: bool = False,
    ) -> None:
        """Serve the request now, or queue it if an operation is running for its key."""
        one = WaitingRequest(self._parts, request, w, limit, reply)
        one.has_first_region_lease = has_first_region_lease
        waiting = self.waiting.get(key)
        if waiting is None:
            self.waiting[key] = []
            self._begin_operation(key, [one], self._start_next_operation)
        elif len(waiting) < CHANGES_WAITING_MAX:
            waiting.append(one)
            one.wait(max(1, limit.left_ms()))
        else:
            reply(self._parts.load.count_failed_put(Failure("overloaded", _QUEUE_FULL_TEXT, [], 100)))

    def resume(self, key: bytes, requests: list[WaitingRequest]) -> None:
        """Put requests back at the front of the queue, after they have waited outside it (`WaitingRequest.hold`)."""
        is_idle = key not in self.waiting
        self.waiting.setdefault(key, [])[:0] = requests
        if is_idle:
            self._start_next_operation(key)

    def _start_next_operation(self, key: bytes) -> None:
        """Start the next operation for `key`, because the previous one has ended."""
        self._fail_overdue(self.waiting[key])
        waiting = [one for one in self.waiting[key] if not one.answered]
        if not waiting:
            del self.waiting[key]
            return
        count = _count_combinable_requests(waiting)
        waiting, self.waiting[key] = waiting[:count], waiting[count:]
        for one in waiting:
            one.begun = True
        self._begin_operation(key, waiting, self._start_next_operation)

    def _fail_overdue(self, waiting: list[WaitingRequest]) -> None:
        """Fail the requests that are late or abandoned. After a process pause, their timers may not have fired yet."""
        if waiting:
            now_ms = self._parts.ports.clock.monotonic_ms()
            for one in [one for one in waiting if one.limit.ends_ms < now_ms and not one.answered]:
                one.on_time()
            for one in waiting.copy():
                one.refuse_if_abandoned()


def _count_combinable_requests(waiting: list[WaitingRequest]) -> int:
    """How many requests from the front of the queue one operation can serve.

    A very large write runs alone, and so do a hold and a check of whether a failed pop took effect. In one operation,
    no ordinary write may precede a GETDEL, because GETDEL must return a value that is already stored
    (`values.crdt.takes`). A write that replaces a whole collection must be the operation's last. An import may send the
    rest of that collection in later writes, and these recognise the collection by the operation's timestamp. Only its
    equals may follow a write with a `forward_id`, because another write could drop the version that stores the id.
    """
    patches = count = 0
    has_others = False
    named: Changes | None = None
    for place, one in enumerate(waiting):
        request = one.request
        if uses_hold(request):
            return max(1, place)
        if type(request) is not GetRequest and (changes := changes_of(request)):
            if named is not None and changes != named:
                return place
            named = changes if request.forward_id else named
            patches += int(changes[0].action == PATCH)
            count += len(changes)
            if adopts_tree(changes) or is_long(changes) or patches > _STRING_EDITS_MAX or count > CHANGES_WAITING_MAX:
                return max(1, place)
            if request.origin_node is None:
                has_others = True
            elif not takes_data(changes) or (has_others and changes[0].action == EXCHANGE):
                return max(1, place)
            if len(changes) > 1 and changes[0].action == CLEAR and changes[1].action == ASSIGN:
                return place + 1
    return len(waiting)
