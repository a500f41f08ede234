"""Locks of the synchronous client."""

from __future__ import annotations

from quorate.client import asynchronous_locks as aio
from quorate.client.blocking import Blocking, blocking


class Lock(Blocking[aio.Lock]):
    acquire = blocking(aio.Lock.acquire)
    extend = blocking(aio.Lock.extend)
    release = blocking(aio.Lock.release)
    __exit__ = blocking(aio.Lock.__aexit__)

    def __enter__(self) -> Lock:
        self.acquire()
        return self

    @property
    def token(self) -> int:
        return self._inner.token

    @property
    def seconds_left(self) -> float:
        return self._inner.seconds_left
