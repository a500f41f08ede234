"""How both clients acquire, extend and release a lock. No IO.

A lock is a key with a lifetime in a `conflicts=none` bucket. It is written only if it is absent, and replaced or
deleted only if it is unchanged. Its value names the holder, so a client recognises its own unanswered write, and
operators can see the holder.

The *fencing token* is the HLC time of the write that took the lock. In a register, each write has a later time than all
writes before it, including deletes and expired values, regardless of wall clocks. Nodes forget a deleted or expired key
after `grace`, a day by default, when all their clocks are past it. So the tokens of a name only grow, and unused names
leave nothing behind.

Rejected: a counter in the value, which would have to stay for ever for each name; waking up waiters with a message,
which can be lost, so they would have to poll anyway.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from os import getpid, urandom
from socket import gethostname
from time import monotonic
from typing import Any, Final

from quorate.base.errors import CallerError, ConditionNotMet, LockNotHeld, OutcomeUnknown, QuorateError, Unavailable
from quorate.client.policy.pauses import contention_pauses
from quorate.client.values import Got
from quorate.client.wire.commands import Key
from quorate.dynamo.ring.buckets import TTL_S_MAX
from quorate.dynamo.versions.context import decode_context
from quorate.dynamo.versions.version_vectors import writes_since

Step = float | Callable[[Any], Any]
"""A pause in seconds, or a call on the bucket, whose result or error comes back."""
Steps = Generator[Step, Any, None]

_OWN_WRITES_MAX: Final = 4
"""So many writes of its own, which it believed to have failed, a holder may find in the lock one after the other."""


class Lease:
    """One client's hold on a lock, if it has one."""

    __slots__ = ("_context", "_ends_s", "_holder", "_name", "_timeout_s", "_ttl_s", "token")

    def __init__(self, name: Key, ttl: int, timeout: float) -> None:
        """Raises `CallerError`."""
        if not isinstance(ttl, int) or not 1 <= ttl <= TTL_S_MAX:
            raise CallerError(f"the ttl of a lock is a whole number of seconds from 1 to {TTL_S_MAX}; got {ttl!r}")
        self._name = name
        self._ttl_s = ttl
        self._timeout_s = timeout
        self._holder = ""
        self._context = ""
        """Of the last write of this client."""
        self._ends_s = 0.0
        self.token = 0
        """0: the lock is not held."""

    @property
    def seconds_left(self) -> float:
        return max(0.0, self._ends_s - monotonic()) if self.token else 0.0

    def acquire(self) -> Steps:
        """Raises `LockNotHeld`, or what the last attempt did."""
        if self.token:
            raise CallerError("this object holds the lock already: release it, or make another object for the lock")
        self._holder = f"{gethostname()}, process {getpid()}, {urandom(8).hex()}"
        pauses = contention_pauses((monotonic() + self._timeout_s) * 1000)
        condition: dict[str, Any] = {"if_absent": True}
        failure: QuorateError
        while True:
            try:
                yield from self._write(**condition)
                token = decode_context(self._context).time
                if token and monotonic() < self._ends_s:
                    self.token = token
                    return
                condition = {"if_context": self._context}
                failure = LockNotHeld(f"it took longer than {self._ttl_s} s to take the lock: choose a longer ttl")
            except ConditionNotMet as error:
                condition = {"if_context": error.got.context} if self._is_own(error.got) else {"if_absent": True}
                failure = LockNotHeld(f"the lock {self._name!r} is held by {_holder_of(error.got)}")
            except (Unavailable, OutcomeUnknown) as error:
                failure = error
            pause_ms = pauses.next_ms(monotonic() * 1000)
            if not pause_ms:
                raise failure
            yield pause_ms / 1000

    def extend(self) -> Steps:
        """Raises `LockNotHeld`, `Unavailable` or `OutcomeUnknown`."""
        yield from self._if_own(lambda context: self._write(if_context=context))

    def release(self) -> Steps:
        """Raises as `extend`."""
        yield from self._if_own(self._delete)
        self.token = 0

    def leave(self, failed: bool) -> Steps:
        """Release the lock after a block, which has `failed` or not. Raises `LockNotHeld` if it has not."""
        try:
            if self.token:
                yield from self.release()
        except (Unavailable, OutcomeUnknown):
            pass  # It expires.
        except LockNotHeld:
            if not failed:
                raise
        finally:
            self.token = 0

    def _write(self, **condition: Any) -> Steps:
        began_s = monotonic()
        self._context = yield lambda bucket: bucket.put(self._name, self._holder, ttl=self._ttl_s, **condition)
        self._ends_s = began_s + self._ttl_s

    def _delete(self, context: str) -> Steps:
        yield lambda bucket: bucket.delete(self._name, if_context=context)

    def _if_own(self, change: Callable[[str], Steps]) -> Steps:
        """Change the lock unless another client has taken it."""
        if not self.token:
            raise CallerError("the lock is not held: acquire it first")
        for _ in range(_OWN_WRITES_MAX):
            try:
                yield from change(self._context)
                return
            except ConditionNotMet as error:
                if not (self._is_own(error.got) or self._has_only_expired(error.got)):
                    break
                self._context = error.got.context
        self.token = 0
        raise LockNotHeld(f"the lock {self._name!r} has expired, and another client has taken it since")

    def _is_own(self, got: Got) -> bool:
        return _holder_of(got) == self._holder

    def _has_only_expired(self, got: Got) -> bool:
        """True if the lock's expiry is the only write since this client's last one, so no other client has held it."""
        if got or not got.context or monotonic() < self._ends_s:
            return False
        return writes_since(decode_context(self._context).clock, decode_context(got.context).clock) == 1


def _holder_of(got: Got) -> str:
    return got.siblings[0].data.decode("utf-8", "replace") if got else "a client that has just released it"
