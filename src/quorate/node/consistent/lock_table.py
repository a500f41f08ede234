"""Makes a key's requests wait at its leader, for the key's lock or for an *intent*, a transaction's pending write.

Without locks, the transactions nearest to a key would win every race. So a transaction that has lost a race takes a
*ticket*, a priority number, and locks its keys as it reads them. Other writers wait until it has written, or its lease
ends. A lower ticket is older, and takes the lock away from a transaction with a higher ticket, so there are no
deadlocks. An ordinary write that is about to time out breaks the lock instead. That would starve a long script, so a
script's locks are *firm*: they last until the script ends. An ordinary write is then refused, and its sender retries
it.

Locks live only in memory. Losing one can cause a retry, but never a wrong result.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from quorate.base.failure import Code, Failure
from quorate.base.limits import CHANGES_WAITING_MAX, FIRM_LOCK_MS, INTENT_PATIENCE_MS, INTENT_WAIT_MS_MAX
from quorate.dynamo.requests import GetRequest
from quorate.node.common.context import NodeContext
from quorate.node.common.writes.key_queues import WaitingRequest
from quorate.values.request_parts import is_ordinary, is_transactional, step_of
from quorate.values.step_types import Apply, Check, Commit, Discard, Guard, LockedWrite, Prepare, Release, Reserve, Step
from quorate.values.transactions.intents import DONE, REFUSED

_CHECK_INTERVAL_MS: Final = 250
_TOO_MANY_WAITERS: Final = Failure(
    "overloaded", "too many requests are waiting for a transaction on this key; try again later", [], 100
)
_KEY_HELD_FAILURE: Final = Failure(
    "overloaded", "not done: a long script or transaction holds the key; repeat the command", [], 50, code=Code.KEY_HELD
)
_FIRM_LOCK_POLL_MS: Final = 100
_BACKUP_RUNNING_FAILURE: Final = Failure(
    "overloaded", "transactions on several keys are paused until a backup has started; try again", [], 100
)


class _KeyLock(NamedTuple):
    """A transaction's lock on one key, and the requests that wait for it."""

    ticket: int
    waiting: list[WaitingRequest]
    since_ms: float
    """When the key was first locked. This and `waiting` stay the same when an older ticket takes over the lock."""
    is_firm: bool = False
    """True for a script's lock, which waiting writes do not break."""


class LockTable:
    """Decides which of a key's queued requests may run, and keeps the others until the lock or intent is gone."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._locks: dict[bytes, _KeyLock] = {}
        self.blocked: dict[bytes, list[WaitingRequest]] = {}
        """Storage key → the requests that found an intent. They run again when the intent is resolved."""
        self.on_blocked: list[Callable[[bytes], None]] = []

    def admit(self, key: bytes, requests: list[WaitingRequest]) -> list[WaitingRequest]:
        """Return the requests that the leader may run now, in order. The others are answered or made to wait."""
        if len(requests) == 1 and key not in self._locks and not is_transactional(requests[0].request):
            return requests
        first: list[WaitingRequest] = []
        others: list[WaitingRequest] = []
        left = deque(requests)
        while left:
            one = left.popleft()
            step = step_of(one.request)
            if not one.answered and (not is_transactional(one.request) or self._passes_backup_freeze(one, step)):
                if type(step) in (Apply, Discard):
                    first.append(one)
                elif self._passes_lock(key, one, step, left):
                    others.append(one)
        # An intent is being resolved, so run the requests that it blocked. They skip the lock, or they could starve.
        if first:
            first += [one for one in self.blocked.pop(key, ()) if not one.answered]
        for one in first + others:
            one.begun = True
        return first + others

    def block(self, key: bytes, one: WaitingRequest) -> None:
        """Make a request that found an intent wait until the intent is applied or discarded."""
        self._add_waiter(one, self.blocked.setdefault(key, []))
        for listener in self.on_blocked:
            listener(key)

    def is_locked_by_other(self, key: bytes, ticket: int) -> bool:
        """True if the key is locked by a transaction with a ticket other than `ticket`."""
        return key in self._locks and self._locks[key].ticket != ticket

    def release(self, keys: list[bytes], ticket: int) -> None:
        """Release the ticket's locks. The waiting requests run in the next iteration of the event loop."""
        for key in keys if self._locks else ():
            if key in self._locks and self._locks[key].ticket == ticket:
                self._node.ports.scheduler.call_soon(partial(self._node.queues.resume, key, self._unlock_key(key)))

    def wait_deadline_ms(self, write: WaitingRequest, since_ms: float) -> float:
        """The time at which `write` stops waiting for the transaction that has held the key since `since_ms`.

        That is shortly before `write` would time out, but late enough to give a new transaction time to finish.
        """
        timeout_ms = self._node.parts.time_limits.limit_ms(write.request.timeout_ms)
        least_ms = min(since_ms, write.limit.ends_ms - timeout_ms) + INTENT_PATIENCE_MS
        return max(least_ms, write.limit.ends_ms - min(INTENT_PATIENCE_MS, timeout_ms // 2))

    def _passes_backup_freeze(self, one: WaitingRequest, step: Step | None) -> bool:
        """True if a transaction's request may run. Otherwise a backup has paused them, and `one` gets a failure."""
        if self._node.storage.consensus_records.frozen and type(step) not in (Check, Reserve, Release, LockedWrite):
            one.answer(_BACKUP_RUNNING_FAILURE)
        return not one.answered

    def _passes_lock(self, key: bytes, one: WaitingRequest, step: Step | None, left: deque[WaitingRequest]) -> bool:
        """True if the key's lock lets `one` run now. If `one` unlocks the key, the waiting requests are added to
        `left`."""
        lock = self._locks.get(key)
        is_own = lock is not None and step is not None and lock.ticket == _ticket_of(one)
        if step is None or type(step) is Reserve or (type(step) is LockedWrite and not is_own):
            if type(step) is Reserve and (lock is None or step.ticket <= lock.ticket):
                last = lock or _KeyLock(0, [], self._node.ports.clock.monotonic_ms())
                self._lock_key(
                    key, _KeyLock(step.ticket, last.waiting, last.since_ms, step.lease_ms >= FIRM_LOCK_MS), step
                )
            elif lock is not None and type(one.request) is not GetRequest:
                self._add_waiter(one, lock.waiting)
                if is_ordinary(one.request):
                    self._schedule_wait_timeout(key, one, lock)
                return False
            return True
        if type(step) not in (Prepare, Guard, Commit, LockedWrite, Release):
            return True
        # A script's (*firm*) lock stays after its intent is written, because another write could otherwise abort the
        # intent.
        if lock is not None and is_own and not (lock.is_firm and type(step) in (Prepare, Guard)):
            left.extendleft(reversed(self._unlock_key(key)))
        if type(step) is Release or not (is_own or lock is None):
            one.answer(DONE if type(step) is Release else REFUSED)
            return False
        return True

    def _lock_key(self, key: bytes, lock: _KeyLock, step: Reserve) -> None:
        """Lock the key for `step.lease_ms`. Once `INTENT_WAIT_MS_MAX` has passed, the lock ends early if its holder is
        disconnected."""
        scheduler = self._node.ports.scheduler

        def wait(left_ms: int, most_ms: int) -> None:
            scheduler.call_later(min(left_ms, most_ms), lambda: look(left_ms - most_ms))

        def look(left_ms: int) -> None:
            if self._locks.get(key) is not lock:
                return
            if left_ms > 0 and self._node.peers.connected(step.member):
                wait(left_ms, _CHECK_INTERVAL_MS)
            else:
                self._node.queues.resume(key, self._unlock_key(key))

        self._locks[key] = lock
        wait(step.lease_ms, INTENT_WAIT_MS_MAX)

    def _schedule_wait_timeout(self, key: bytes, write: WaitingRequest, met: _KeyLock) -> None:
        def look() -> None:
            lock = self._locks.get(key)
            if lock is None or lock.waiting is not met.waiting or write.answered:
                return
            if lock.is_firm:
                write.answer(_KEY_HELD_FAILURE)
            else:
                self._node.queues.resume(key, self._unlock_key(key))

        ports = self._node.ports
        wait_ms = self.wait_deadline_ms(write, met.since_ms) - ports.clock.monotonic_ms()
        ports.scheduler.call_later(_FIRM_LOCK_POLL_MS if met.is_firm else max(0.0, wait_ms), look)

    def _unlock_key(self, key: bytes) -> list[WaitingRequest]:
        """Release the key's lock, and return the waiting requests: plain writes first, then by ascending ticket."""
        return sorted(self._locks.pop(key).waiting, key=_ticket_of)

    def _add_waiter(self, one: WaitingRequest, waiting: list[WaitingRequest]) -> None:
        if len(waiting) >= CHANGES_WAITING_MAX:
            waiting[:] = [other for other in waiting if not other.answered]
        if len(waiting) >= CHANGES_WAITING_MAX:
            one.answer(_TOO_MANY_WAITERS)
        elif not one.answered:
            one.hold()
            waiting.append(one)


def _ticket_of(one: WaitingRequest) -> int:
    step = step_of(one.request)
    return step.ticket if isinstance(step, (Reserve, LockedWrite, Release, Prepare, Guard, Commit)) else 0
