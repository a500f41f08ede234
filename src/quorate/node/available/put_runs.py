"""Makes the puts of a *run* visible in order, although none waits for the sync of the one before it.

The keys of a run share a slot, and so their replicas. A coordinator accepts a put only if it has sent the one before
it, over the same connections. A connection keeps its messages in order. So a reader that gets a put from another node
proves that two replicas hold all earlier puts, and every read asks one of those two.

Any other put is refused with `OUT_OF_ORDER`: if the one before it was refused or delayed, or went to another
coordinator, and if a read can miss two replicas, as with n=5. Its sender then waits for the earlier replies.

Invariants:
- A put that a later one of its run has replaced has no second round, which could write it again over that one. It gets
  the later put's reply, whose own second round replaces the same versions.
- A forwarded put is repeated at another replica only after those before it have succeeded.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.base.admission.limit import Limit
from quorate.base.failure import Failure
from quorate.base.ports import Scheduler
from quorate.dynamo.quorum.jobs import AnyPut
from quorate.dynamo.quorum.put_plan import PutPlan
from quorate.dynamo.requests import PutReply, PutResult
from quorate.node.common.context import NodeContext
from quorate.values.put_runs import RunPlace

_RUNS_MAX: Final = 1_024
"""How many runs a node remembers. The next put of a forgotten one waits for the earlier replies."""
_SURE_COPIES: Final = 2
"""The coordinator, and the other replica that takes part in a read."""


class Outcome:
    """Whether a forwarded put, and all before it in its run, have succeeded."""

    def __init__(self, scheduler: Scheduler, is_done: bool | None = None) -> None:
        self._scheduler: Final = scheduler
        self._is_done = is_done
        self._waiter: Callable[[bool], None] | None = None

    def when_known(self, then: Callable[[bool], None]) -> None:
        if self._is_done is None:
            self._waiter = then
        else:
            then(self._is_done)

    def settle(self, is_done: bool) -> None:
        self._is_done = is_done
        if self._waiter is not None:
            self._scheduler.call_soon(partial(self._waiter, is_done))
            self._waiter = None


class _Unanswered:
    """A run's latest put of one key. `replies` also has those of the puts that it has replaced."""

    def __init__(self, limit: Limit, replies: list[PutReply]) -> None:
        self.limit: Final = limit
        self.replies: Final = replies


class PutRuns:
    """The runs that this node coordinates or forwards."""

    def __init__(self, node: NodeContext) -> None:
        self._node: Final = node
        self._expected_by_run: Final[dict[int, object]] = {}
        self._unanswered: Final[dict[tuple[int, bytes], _Unanswered]] = {}
        self._replaced: Final[set[Limit]] = set()
        """The replaced puts that are still running. All rounds of a put share its limit."""
        self._forwarded: Final[dict[RunPlace, Outcome]] = {}

    # --- At the coordinator ---

    def is_next(self, put: AnyPut, place: RunPlace, plan: PutPlan) -> bool:
        """True if `put` will follow the put before it to every replica."""
        return self._expected_by_run.get(place.run) == self._route_of(put, place.index, plan)

    def take_reply(self, put: AnyPut, place: RunPlace) -> None:
        """Let `put`, which is about to be stored, answer for the earlier puts of its run and key."""
        name = (place.run, put.key)
        earlier = self._unanswered.get(name)
        replies = [] if earlier is None else earlier.replies
        if earlier is not None:
            self._replaced.add(earlier.limit)
        replies.append(put.reply)
        self._unanswered[name] = _Unanswered(put.limit, replies)
        put.reply = partial(self._answer, name, put.limit)

    def on_sent(self, put: AnyPut, place: RunPlace, plan: PutPlan) -> None:
        """Let the next put of the run follow `put`, whose record is queued for the replicas."""
        bucket = put.bucket
        may_miss_sure_copies = bucket.r + _SURE_COPIES <= bucket.n < bucket.r + bucket.w
        if put.placement.coordinates and not put.placement.sides and not may_miss_sure_copies:
            self._expected_by_run[place.run] = self._route_of(put, place.index + 1, plan)
            if len(self._expected_by_run) > _RUNS_MAX:
                del self._expected_by_run[next(iter(self._expected_by_run))]

    def is_replaced(self, put: AnyPut) -> bool:
        return put.limit in self._replaced

    def _route_of(self, put: AnyPut, index: int, plan: PutPlan) -> object:
        node = self._node
        return (index, put.request.bucket, plan.direct, node.view.version, node.peers.contact_changed_ms)

    def _answer(self, name: tuple[int, bytes], limit: Limit, result: PutResult | Failure) -> None:
        if limit in self._replaced:
            self._replaced.remove(limit)
            return
        for reply in self._unanswered.pop(name).replies:
            reply(result)

    # --- At the node that forwards ---

    def track_forward(self, put: AnyPut, place: RunPlace) -> Outcome:
        """Record how `put` ends, and return the outcome of the puts before it."""
        scheduler = self._node.ports.scheduler
        earlier = self._forwarded.pop(RunPlace(place.run, place.index - 1), None) or Outcome(scheduler, not place.index)
        own = self._forwarded[place] = Outcome(scheduler)
        if len(self._forwarded) > _RUNS_MAX:
            del self._forwarded[next(iter(self._forwarded))]
        put.reply = partial(_settle_and_reply, earlier, own, put.reply)
        return earlier


def _settle_and_reply(earlier: Outcome, own: Outcome, reply: PutReply, result: PutResult | Failure) -> None:
    if isinstance(result, PutResult):
        earlier.when_known(own.settle)
    else:
        own.settle(False)
    reply(result)
