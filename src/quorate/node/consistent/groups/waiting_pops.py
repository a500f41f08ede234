"""Lets a blocking pop of an empty key wait briefly at the leader, so that it shares a log entry with the next push.

The leader only delays the pop's batch, and runs it again later. So retries and changes of leader need no special
handling for that batch.

The wait lasts no longer than a slow round. A node that loses power sends no notice, so a longer wait could pop elements
for clients that are gone. After the wait, the client's node watches the keys instead (`node.consistent.watches`).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from quorate.base.failure import Failure
from quorate.base.limits import POP_WAIT_MS, WAITING_POPS_MAX
from quorate.node.common.context import NodeContext
from quorate.node.common.parts.key_queues import WaitingRequest
from quorate.node.consistent.groups.key_writes import KeyWrite
from quorate.values.expiry.key_epochs import holds_values
from quorate.values.requests import Delivery

_DISCONNECTED: Final = Failure("overloaded", "the connection to the key's leader was interrupted; try again")
"""The error for a waiting pop whose sender has disconnected. It is "overloaded", because "unavailable" would make a
follower that has relayed the pop take the lead.
"""


class _WaitingPop:
    def __init__(self, batch_key: bytes, request: WaitingRequest, sender: int, keys: list[bytes]) -> None:
        self.batch_key = batch_key
        self.request = request
        self.sender = sender
        self.keys = keys


class WaitingPops:
    """Holds the blocking pops that wait at this leader for a push."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self.pops: list[_WaitingPop] = []
        """The waiting pops, oldest first. A pop never waits here for a key that an older client is already watching."""
        self._watch_due_ms: dict[bytes, float] = {}
        """The keys whose pops have just stopped waiting here, each with the time by which their clients should have
        begun to watch the key.
        """
        self._has_timer = False

    def hold(self, batch_key: bytes, request: WaitingRequest, delivery: Delivery, keys: list[bytes]) -> bool:
        """Keep a batch until one of the storage `keys` gets elements. Returns False if it must be answered now."""
        pops, watched = self.pops, self._node.storage.registers.watched
        now_ms = self._node.ports.clock.monotonic_ms()
        until_ms = request.waits_until_ms = request.waits_until_ms or now_ms + POP_WAIT_MS
        has_time = now_ms < until_ms < request.limit.ends_ms - 4 * POP_WAIT_MS
        if not (has_time and keys) or delivery.attempt or len(pops) >= WAITING_POPS_MAX:
            return False
        for key in keys:
            if key in watched or self._watch_due_ms.get(key, 0.0) > now_ms:
                return False
        request.begun, place = False, len(pops)
        while place and pops[place - 1].request.waits_until_ms > until_ms:
            place -= 1
        pops.insert(place, _WaitingPop(batch_key, request, delivery.member, keys))
        self._set_timer(now_ms)
        return True

    def oldest_pop_for(self, key: bytes) -> _WaitingPop | None:
        for pop in self.pops:
            if key in pop.keys:
                return pop
        return None

    def on_written(self, write: KeyWrite) -> None:
        """Wake a pop that waits for the written key. Call this before `Leader.write`, so that both share one entry."""
        record = write.value.record
        if self.oldest_pop_for(write.key) is not None and record is not None and holds_values(record):
            self._node.ports.scheduler.call_soon(partial(self._serve_oldest_pop, write.key))

    def on_watched(self, key: bytes) -> None:
        """Release the pops that wait for `key`, which is now watched. Their clients then watch it too, so that all are
        served in order of arrival."""
        while (pop := self.oldest_pop_for(key)) is not None:
            self._end_wait(pop)

    def on_term_ended(self) -> None:
        while self.pops:
            self._end_wait(self.pops[0])

    def on_disconnected(self, member: int) -> None:
        """Fail the waiting pops of `member`, which may have crashed, so that no elements are popped for it."""
        for pop in [pop for pop in self.pops if pop.sender == member]:
            self.pops.remove(pop)
            pop.request.answer(_DISCONNECTED)

    def _serve_oldest_pop(self, key: bytes) -> None:
        """Run the oldest waiting pop of `key`. If elements remain, that pop's write triggers the next pop."""
        pop = self.oldest_pop_for(key)
        if pop is not None:
            self.pops.remove(pop)
            self._run_again(pop)

    def _end_wait(self, pop: _WaitingPop) -> None:
        self.pops.remove(pop)
        pop.request.waits_until_ms = -1.0
        self._node.ports.scheduler.call_soon(partial(self._run_again, pop))

    def _run_again(self, pop: _WaitingPop) -> None:
        pop.request.arrived_ms = self._node.ports.clock.monotonic_ms()  # The wait does not count as latency.
        self._node.queues.resume(pop.batch_key, [pop.request])

    def _set_timer(self, now_ms: float) -> None:
        if self.pops and not self._has_timer:
            self._has_timer = True
            self._node.ports.scheduler.call_later(max(0.0, self.pops[0].request.waits_until_ms - now_ms), self._on_time)

    def _on_time(self) -> None:
        self._has_timer, now_ms = False, self._node.ports.clock.monotonic_ms()
        self._watch_due_ms = {key: due_ms for key, due_ms in self._watch_due_ms.items() if due_ms > now_ms}
        while self.pops and self.pops[0].request.waits_until_ms <= now_ms + 1:  # Timers are rounded to 1 ms.
            for key in self.pops[0].keys:
                self._watch_due_ms[key] = now_ms + POP_WAIT_MS
                self.on_watched(key)
        self._set_timer(now_ms)
