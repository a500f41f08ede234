"""Locks of the asynchronous client. `policy.leases` has the protocol.

`synchronous_locks` is generated from this module: run `make client` after a change.
"""

from __future__ import annotations

import asyncio
from typing import Any

from quorate.base.errors import QuorateError
from quorate.client.policy.leases import Lease, Steps


class Lock:
    """A lock that one client holds at a time. Made by `Bucket.lock`.

    `async with bucket.lock("report", ttl=10) as lock:` acquires and releases it.

    The lock expires `ttl` seconds after it was taken or extended, so that a holder that crashes does not block
    the others for ever. Therefore **it cannot promise that its holder is alone**: if the process is suspended for
    longer, by its machine or a long garbage collection, it goes on working after another client has taken the lock, and
    notices nothing.

    The fencing `token` closes this gap. It is a 64-bit integer that grows each time that the lock is taken. Send it
    with each write to what the lock protects, store it there, and refuse a write whose token is smaller than the stored
    one.

    An object holds the lock once, and is not for several tasks at a time.
    """

    __slots__ = ("_bucket", "_lease")

    def __init__(self, bucket: Any, lease: Lease) -> None:
        """Create a lock in `bucket`, which must have no codec."""
        self._bucket = bucket
        self._lease = lease

    @property
    def token(self) -> int:
        """The fencing token; 0 if the lock is not held."""
        return self._lease.token

    @property
    def seconds_left(self) -> float:
        """The time until the lock expires, by this process's clock. The process may be suspended at any moment after
        that."""
        return self._lease.seconds_left

    async def acquire(self) -> int:
        """Wait for the lock, and take it; gives the fencing token.

        Raises `LockNotHeld` if other clients hold it until the timeout, `CallerError` in an always-writable bucket, and
        `Unavailable` or `OutcomeUnknown` if the nodes do not answer. In the last case, and if the task is cancelled,
        the lock may be taken; it then expires.
        """
        await self._do(self._lease.acquire())
        return self._lease.token

    async def extend(self) -> None:
        """Hold the lock for `ttl` seconds from now. Raises `LockNotHeld` if it has expired and was taken since."""
        await self._do(self._lease.extend())

    async def release(self) -> None:
        """Let others take the lock. Raises `LockNotHeld` if it has expired and was taken since: theirs stays."""
        await self._do(self._lease.release())

    async def __aenter__(self) -> Lock:
        await self.acquire()
        return self

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        await self._do(self._lease.leave(failed=error is not None))

    async def _do(self, steps: Steps) -> None:
        result, failure = None, None
        while True:
            try:
                step = steps.send(result) if failure is None else steps.throw(failure)
            except StopIteration:
                return
            result, failure = None, None
            try:
                if isinstance(step, float):
                    await asyncio.sleep(step)
                else:
                    result = await step(self._bucket)
            except QuorateError as error:
                failure = error
