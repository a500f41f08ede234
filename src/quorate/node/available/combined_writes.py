"""Combines the waiting SETs or DELs of a hot key into one, on the node that forwards them.

If a replica falls silent, every write in flight to it is repeated, and leaves its id in the key's record for minutes
(`node.available.retries.forwarded`). So a node forwards only a few writes of a key at a time, and the others wait.

Say `SET k 1`, `SET k 2` and `SET k 3` wait. None has been answered, so they may take effect in any order. Only the last
is sent. Its reply completes the other two, as if it had replaced them before any read. Of several DELs, the one that is
sent counts as the first, and the others find no key. A connection never has two such writes of a key in progress
(`api.resp.traffic.pipeline`), so its order stays.

Invariants:
- The write that is sent keeps its own limit, so it creates no version after its own client has given up.
- The client of a replaced SET gets a context that covers nothing, because it has not seen the stored value.
- A write with an operation id is never combined: the replicas must store that id to recognise its retries.

Rejected: `node.common.writes.key_queues`. Behind one silent replica, its requests would time out without trying
another.
"""

from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base.admission.limit import Limit
from quorate.base.failure import Failure
from quorate.base.limits import CHANGES_WAITING_MAX
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.requests import PutReply, PutResult
from quorate.dynamo.versions.record import Context
from quorate.node.available.retries.forwarded import may_repeat
from quorate.node.common.context import NodeContext
from quorate.values.requests import WriteEnvelope, WriteRequest

IN_FLIGHT_MAX: Final = 4
"""How many equal writes of a key are forwarded before the next waits. So a few clients never wait for each other."""
WAIT_MS_MAX: Final = 50
"""After this long, the waiting writes are sent although none in flight has been answered."""

# An *overwrite* is what an unconditional write does to its whole key. Only writes with the same one are combined.
SET: Final = 0
SET_UNLESS_COLLECTION: Final = 1
"""A put with `spares_collection`."""
PLAIN_DELETE: Final = 2
COUNTING_DELETE: Final = 3
"""A DEL, whose reply says whether the key existed."""


class _Window:
    """The writes of one key that can be combined. They wait only while `in_flight` is full."""

    __slots__ = ("in_flight", "name", "overwrite", "waiting")

    def __init__(self, name: object, overwrite: int) -> None:
        self.name: Final = name
        self.overwrite: Final = overwrite
        self.in_flight: Final[list[Limit]] = []
        """The limits of the forwarded writes, oldest first."""
        self.waiting: list[Put[WriteRequest]] = []


class CombinedWrites:
    def __init__(self, node: NodeContext) -> None:
        self._node: Final = node
        self._windows: Final[dict[object, _Window]] = {}

    def delays(self, put: Put[WriteRequest], overwrite: int) -> bool:
        """Take an admitted write that is about to be forwarded. Its path names the `overwrite`, such as `SET`. Returns
        True if it waits, and is answered or routed again later."""
        request = put.request
        if put.is_routed or not _may_combine(request):
            return False
        name: object = (put.key, overwrite, put.w, request.strict)
        window = self._windows.get(name)
        if window is None:
            window = self._windows[name] = _Window(name, overwrite)
        if len(window.in_flight) < IN_FLIGHT_MAX:
            window.in_flight.append(put.limit)
            put.reply = partial(self._on_result, window, put.limit, put.reply)
            return False
        waiting = window.waiting
        waiting.append(put)
        if len(waiting) == 1:
            self._node.ports.scheduler.call_later(WAIT_MS_MAX, partial(self._stop_waiting, window, waiting))
        elif len(waiting) == CHANGES_WAITING_MAX:
            self._stop_waiting(window, waiting)
        return True

    def _on_result(self, window: _Window, limit: Limit, reply: PutReply, result: PutResult | Failure) -> None:
        if limit in window.in_flight:
            window.in_flight.remove(limit)
            if not window.in_flight:
                del self._windows[window.name]
            elif window.waiting:
                self._send_waiting(window)
        reply(result)

    def _stop_waiting(self, window: _Window, waiting: list[Put[WriteRequest]]) -> None:
        """Send the `waiting` writes in place of the oldest write in flight, unless they have been sent."""
        if window.waiting is waiting:
            del window.in_flight[0]
            self._send_waiting(window)

    def _send_waiting(self, window: _Window) -> None:
        others = window.waiting
        window.waiting = []
        last = others.pop()
        self._node.route_put(last.request, partial(self._answer_all, window.overwrite, last, others), last.limit)

    def _answer_all(
        self, overwrite: int, sent: Put[WriteRequest], others: list[Put[WriteRequest]], result: PutResult | Failure
    ) -> None:
        """Answer the write that was `sent`, and the `others` that it stands for."""
        node = self._node
        if isinstance(result, PutResult):
            node.ports.count("writes_combined", len(others))
            shared = _result_of_others(overwrite, result)
            for put in others:
                put.reply(shared)
        elif result.kind == "caller" or sent.limit.is_abandoned():
            # The cause lies with that write alone. The others have not left this node, so they can start again.
            for put in others:
                node.route_put(put.request, put.reply, put.limit)
        else:
            for put in others:
                put.reply(node.load.count_failed_put(result))
        sent.reply(result)


def _may_combine(request: WriteEnvelope) -> bool:
    """True for a first attempt without an id or a deadline."""
    return not (request.forward_id or request.timeout_ms) and may_repeat(request)


def _result_of_others(overwrite: int, result: PutResult) -> PutResult:
    if overwrite in (PLAIN_DELETE, COUNTING_DELETE):
        return replace(result, outcomes=(0,) * len(result.outcomes))
    return replace(result, context=Context({}, result.context.time, result.context.key_hash))
