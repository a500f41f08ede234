"""Orders the transactions of one node, so that those on the same key do not force each other to retry.

These locks only save work. Correctness comes from the conditional writes of `data.transactions.attempts`.
"""

from collections import deque
from collections.abc import Callable, Sequence

from quorate.data.keys import Key


class _Waiter:
    __slots__ = ("keys_awaited", "on_granted")

    def __init__(self, granted: Callable[[None], None]) -> None:
        self.on_granted = granted
        self.keys_awaited = 0
        """How many of the transaction's keys are held by, or queued for, earlier transactions."""


class KeyLocks:
    """Locks keys within one node. A transaction joins all its keys' queues in one step, so there are no deadlocks."""

    def __init__(self) -> None:
        self._queues: dict[Key, deque[_Waiter]] = {}
        """Key → the transactions that want it, in order. The first one holds the key."""
        self._waiters_to_grant: deque[_Waiter] = deque()
        self._is_granting = False

    def acquire(self, keys: Sequence[Key], granted: Callable[[None], None]) -> None:
        """Call `granted` when all `keys` are free, possibly immediately. The keys must be distinct."""
        waiter = _Waiter(granted)
        for key in keys:
            queue = self._queues.setdefault(key, deque())
            waiter.keys_awaited += bool(queue)
            queue.append(waiter)
        if not waiter.keys_awaited:
            granted(None)

    def try_acquire(self, keys: Sequence[Key]) -> bool:
        """Take all `keys` if they are free, and otherwise none."""
        if any(key in self._queues for key in keys):
            return False
        self.acquire(keys, lambda _: None)
        return True

    def release(self, keys: Sequence[Key]) -> None:
        for key in keys:
            queue = self._queues[key]
            queue.popleft()
            if not queue:
                del self._queues[key]
                continue
            queue[0].keys_awaited -= 1
            if not queue[0].keys_awaited:
                self._waiters_to_grant.append(queue[0])
        if self._is_granting:  # Avoid recursion: a transaction may release its keys as soon as it gets them.
            return
        self._is_granting = True
        try:
            while self._waiters_to_grant:
                self._waiters_to_grant.popleft().on_granted(None)
        finally:
            self._is_granting = False
