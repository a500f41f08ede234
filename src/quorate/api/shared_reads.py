"""Lets equal long reads share their passes over the data.

A read that arrives during a pass cannot use it, because the pass may have missed a write that its client has seen. So
it waits, and shares the next pass with all that have waited. A hundred overlapping KEYS thus take two passes.

A pass runs in the session of the oldest reader. If that reader's client leaves, the next one starts again.
"""

from collections.abc import Awaitable, Callable, Hashable
from typing import Any, Final, cast

from quorate.base import steps
from quorate.base.errors import CallerError
from quorate.base.ports import Cancellable, Scheduler
from quorate.data.failures import Abandoned, Failed
from quorate.data.session import Session

_CHECK_MS: Final = 125
"""How often a waiting reader checks that its client is still there."""


class _Reader:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._sleep: tuple[Cancellable, Callable[[None], None]] | None = None
        self.is_served = False
        self.outcome: Any = None

    def sleep(self, resume: Callable[[None], None]) -> None:
        self._sleep = self._scheduler.call_later(_CHECK_MS, self.wake), resume

    def wake(self) -> None:
        if self._sleep is not None:
            timer, resume = self._sleep
            self._sleep = None
            timer.cancel()
            self._scheduler.call_soon(lambda: resume(None))


def _rights_of(session: Session) -> tuple[bytes, ...]:
    session.renew_rights()
    return tuple(session.account.rights(False))


class SharedReads:
    """The queues of equal reads on one node. The limits on clients and on their commands bound them."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._queues: dict[Hashable, dict[_Reader, None]] = {}

    async def run[T](self, session: Session, name: Hashable, read: Callable[[], Awaitable[T]]) -> T:
        """Return the result of `read`, or of another read with the same `name` and rights. Do not modify it."""
        rights = _rights_of(session)
        key = (name, session.account.name, rights)
        reader = _Reader(self._scheduler)
        queue = self._queues.setdefault(key, {})
        queue[reader] = None
        try:
            while not reader.is_served and next(iter(queue)) is not reader:
                await steps.Wait(reader.sleep)
                if not session.connected or session.is_abandoned():
                    raise Abandoned
            if not reader.is_served or _rights_of(session) != rights:
                await self._run_pass(session, rights, reader, list(queue), read)
        except Exception:  # Not `finally`, which would also run when a stopped node is freed.
            self._leave(key, reader)
            raise
        self._leave(key, reader)
        if isinstance(reader.outcome, Exception):
            raise reader.outcome
        return cast(T, reader.outcome)

    async def _run_pass(
        self,
        session: Session,
        rights: tuple[bytes, ...],
        reader: _Reader,
        waiting: list[_Reader],
        read: Callable[[], Awaitable[object]],
    ) -> None:
        try:
            reader.outcome = await read()
        except (Failed, CallerError) as error:
            reader.outcome = error
        if not isinstance(reader.outcome, Abandoned) and session.connected and _rights_of(session) == rights:
            for other in waiting:
                other.is_served = True
                other.outcome = reader.outcome

    def _leave(self, key: Hashable, reader: _Reader) -> None:
        """Wake only the next reader, so that large replies are sent in separate iterations of the event loop."""
        queue = self._queues[key]
        del queue[reader]
        if queue:
            next(iter(queue)).wake()
        else:
            del self._queues[key]
