"""How both clients acquire, extend and release a lock. No IO.

A lock is a key with a TTL in a `conflicts=none` bucket. It is written only if it is absent, and replaced or deleted
only if it is unchanged. Its value names the holder, so a client recognises its own unanswered write.

The *fencing token* is the hybrid logical clock time of the write that took the lock. In such a bucket, each write of a
key has a later time than all earlier ones, regardless of wall clocks. Nodes forget a deleted key only after `grace`,
when all their clocks are past it. So the tokens of a name only grow, and unused names leave nothing behind.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from datetime import timedelta
from os import getpid, urandom
from socket import gethostname
from time import monotonic
from typing import Any, Final

from quorate.base.errors import CallerError, ConditionNotMet, LockNotHeld, OutcomeUnknown, QuorateError, Unavailable
from quorate.client.policy.pauses import contention_pauses
from quorate.client.values import Got
from quorate.client.wire.commands import Key, whole_seconds
from quorate.dynamo.ring.buckets import TTL_S_MAX
from quorate.dynamo.versions.version_vectors import writes_after
from quorate.node.versions.context_tokens import decode_context

Step = float | Callable[[Any], Any]
"""One step of the lock protocol: a pause in seconds, or a call on the bucket whose result is sent back."""
Steps = Generator[Step, Any, None]

_OWN_WRITES_MAX: Final = 4
"""How often a holder retries after finding one of its own writes in the lock that it had believed to have failed."""


class Lease:
    """One client's state of one lock, and the steps that acquire, extend and release it."""

    __slots__ = ("_context", "_ends_s", "_holder", "_name", "_timeout_s", "_ttl_s", "token")

    def __init__(self, name: Key, ttl: object, timeout: float | timedelta) -> None:
        """Raises `CallerError` if `name`, `ttl` or `timeout` is invalid."""
        ttl = whole_seconds(ttl)
        if not isinstance(ttl, int) or not 1 <= ttl <= TTL_S_MAX:
            raise CallerError(f"the ttl of a lock is a whole number of seconds from 1 to {TTL_S_MAX}; got {ttl!r}")
        self._name = name
        self._ttl_s = ttl
        self._timeout_s = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
        self._holder = ""
        self._context = ""
        """The context of this client's last write of the lock."""
        self._ends_s = 0.0
        self.token = 0
        """The fencing token, or 0 while the lock is not held."""

    @property
    def seconds_left(self) -> float:
        return max(0.0, self._ends_s - monotonic()) if self.token else 0.0

    def acquire(self) -> Steps:
        """Yield the steps that take the lock. Raises `LockNotHeld` after the timeout, or the last attempt's error."""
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
        """Yield the steps that renew the lock's TTL. Raises `LockNotHeld`, `Unavailable` or `OutcomeUnknown`."""
        yield from self._if_own(lambda context: self._write(if_context=context))

    def release(self) -> Steps:
        """Yield the steps that delete the lock. Raises `LockNotHeld`, `Unavailable` or `OutcomeUnknown`."""
        yield from self._if_own(self._delete)
        self.token = 0

    def leave(self, failed: bool) -> Steps:
        """Release the lock at the end of a `with` block. `LockNotHeld` is raised only if the block has not `failed`
        itself."""
        try:
            if self.token:
                yield from self.release()
        except (Unavailable, OutcomeUnknown):
            pass  # The release has failed, so the lock will expire instead.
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
        return writes_after(decode_context(got.context).clock, decode_context(self._context).clock) == 1


def _holder_of(got: Got) -> str:
    return got.siblings[0].data.decode("utf-8", "replace") if got else "a client that has just released it"
