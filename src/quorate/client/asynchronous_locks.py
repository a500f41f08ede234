"""Locks of the asynchronous client.

A lock is a key with a TTL. It is written only if it is absent, and replaced or deleted only if it is unchanged. Its
value names the holder, so a client recognises its own unanswered write.

The *fencing token* is the hybrid logical clock time of the write that took the lock. A conditional write has a later
time than all earlier writes of its key, regardless of wall clocks. Nodes forget a deleted key only after the `grace`
period, when all their clocks are past its last write. So the tokens of a name only grow, and unused names leave nothing
behind.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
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

_OWN_CONFLICT_RETRIES_MAX: Final = 4
"""How many times a holder retries if its write conflicts with one of its own earlier writes that seemed to fail."""


class Lock:
    """A lock that one client holds at a time. Made by `Bucket.lock`.

    `with bucket.lock("report", ttl=10) as lock:` acquires and releases it. The asynchronous client needs `async with`.

    The lock expires `ttl` seconds after it was taken or extended, so that a holder that crashes does not block the
    others forever. Therefore **it cannot promise that its holder is alone**: if the process is suspended for longer, by
    its machine or a long garbage collection, it goes on working after another client has taken the lock, and notices
    nothing.

    The fencing `token` closes this gap. It is a 64-bit integer that grows each time that the lock is taken. Send it
    with each write to what the lock protects, store it there, and refuse a write whose token is smaller than the stored
    one.

    An object holds the lock once, and is not for several tasks or threads at a time.
    """

    def __init__(
        self, bucket: Any, sleep: Callable[[float], Awaitable[None]], name: Key, ttl: object, timeout: float | timedelta
    ) -> None:
        """`bucket` must have no codec. Raises `CallerError` if `ttl` is invalid."""
        ttl = whole_seconds(ttl)
        if not isinstance(ttl, int) or not 1 <= ttl <= TTL_S_MAX:
            raise CallerError(f"the ttl of a lock must be a whole number of seconds from 1 to {TTL_S_MAX}; got {ttl!r}")
        self._bucket = bucket
        self._sleep = sleep
        self._name = name
        self._ttl_s = ttl
        self._timeout_s = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
        self._holder_id = ""
        self._context = ""
        """The context of this client's last write of the lock."""
        self._expires_s = 0.0
        self._token = 0

    def __repr__(self) -> str:
        return f"<Lock {self._name!r} in {self._bucket!r}, token {self._token}>"

    @property
    def token(self) -> int:
        """The fencing token; 0 if the lock is not held."""
        return self._token

    @property
    def seconds_left(self) -> float:
        """The time until the lock expires, by the clock of this process, which may be suspended at any moment."""
        return max(0.0, self._expires_s - monotonic()) if self._token else 0.0

    async def acquire(self) -> int:
        """Wait for the lock, and take it; gives the fencing token.

        Raises `LockNotHeld` if other clients hold it until the timeout, and `Unavailable` or `OutcomeUnknown` if the
        nodes do not answer. In the last case, and if the task is cancelled, the lock may be taken; it then expires.
        """
        if self._token:
            raise CallerError("this object already holds the lock: release it, or create another lock object")
        self._holder_id = f"{gethostname()}, process {getpid()}, {urandom(8).hex()}"
        pauses = contention_pauses((monotonic() + self._timeout_s) * 1000)
        condition: dict[str, Any] = {"if_absent": True}
        failure: QuorateError
        while True:
            try:
                await self._write_lock(**condition)
                token = _time_of_context(self._context)
                if token and monotonic() < self._expires_s:
                    self._token = token
                    return token
                condition = {"if_context": self._context}
                failure = LockNotHeld(f"it took longer than {self._ttl_s} s to take the lock: choose a longer ttl")
            except ConditionNotMet as error:
                condition = (
                    {"if_context": error.got.context}
                    if self._is_held_by_this_client(error.got)
                    else {"if_absent": True}
                )
                failure = LockNotHeld(f"the lock {self._name!r} is held by {_holder_of(error.got)}")
            except (Unavailable, OutcomeUnknown) as error:
                failure = error
            pause_ms = pauses.next_ms(monotonic() * 1000)
            if not pause_ms:
                raise failure
            await self._sleep(pause_ms / 1000)

    async def extend(self) -> None:
        """Hold the lock for `ttl` seconds from now. Raises `LockNotHeld` if it has expired and was taken since."""
        await self._change_if_held(lambda context: self._write_lock(if_context=context))

    async def release(self) -> None:
        """Let others take the lock. Raises `LockNotHeld` if it has expired and was taken since: theirs stays."""
        await self._change_if_held(lambda context: self._bucket.delete(self._name, if_context=context))
        self._token = 0

    async def __aenter__(self) -> Lock:
        await self.acquire()
        return self

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        try:
            if self._token:
                await self.release()
        except Unavailable, OutcomeUnknown:
            pass  # Releasing the lock has failed, so it will expire instead.
        except LockNotHeld:
            if error is None:  # Do not hide the block's own error.
                raise
        finally:
            self._token = 0

    async def _write_lock(self, **condition: Any) -> None:
        began_s = monotonic()
        self._context = await self._bucket.put(self._name, self._holder_id, ttl=self._ttl_s, **condition)
        self._expires_s = began_s + self._ttl_s

    async def _change_if_held(self, change: Callable[[str], Awaitable[object]]) -> None:
        """Call `change` with the lock's context. Raises `LockNotHeld` if another client has taken the lock."""
        if not self._token:
            raise CallerError("the lock is not held: acquire it first")
        for _ in range(_OWN_CONFLICT_RETRIES_MAX):
            try:
                await change(self._context)
                return
            except ConditionNotMet as error:
                if not (self._is_held_by_this_client(error.got) or await self._has_only_expired(error.got)):
                    break
                self._context = error.got.context
        self._token = 0
        raise LockNotHeld(f"the lock {self._name!r} has expired, and another client has taken it since")

    def _is_held_by_this_client(self, got: Got) -> bool:
        return _holder_of(got) == self._holder_id

    async def _has_only_expired(self, got: Got) -> bool:
        """True if the lock's expiry is the only write since this client's last one, so no other client has held it."""
        if got or not got.context or monotonic() < self._expires_s:
            return False
        count = _count_writes_between(self._context, got.context)
        if not count:
            return not _count_writes_between(got.context, self._context)  # The nodes may have forgotten the key.
        # Only in a `conflicts=none` bucket is an expiry always a write. Elsewhere, one write may be another holder's.
        return count == 1 and (await self._bucket.properties())["conflicts"] == "none"


# The decoder of contexts is imported late: it needs a dozen modules, which a program without locks should not load.


def _time_of_context(context: str) -> int:
    from quorate.values.versions.context_tokens import decode_context  # noqa: PLC0415

    return decode_context(context).time


def _count_writes_between(earlier: str, later: str) -> int:
    from quorate.dynamo.versions.version_vectors import writes_after  # noqa: PLC0415
    from quorate.values.versions.context_tokens import decode_context  # noqa: PLC0415

    return writes_after(decode_context(later).clock, decode_context(earlier).clock)


def _holder_of(got: Got) -> str:
    return got.siblings[-1].data.decode("utf-8", "replace") if got else "a client that has just released it"
