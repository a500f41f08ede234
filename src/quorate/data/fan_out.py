"""Runs an operation on each of many keys, with bounded concurrency. The keys do not change atomically."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from quorate.base import steps
from quorate.base.admission.fan_out_window import FanOutWindow
from quorate.base.errors import CallerError
from quorate.base.limits import BULK_READ_KEYS_MAX, FAN_OUT_READ_BYTES_MAX, FAN_OUT_REQUESTS_MAX
from quorate.data.keys import Key
from quorate.data.rights import Need, require
from quorate.data.session import Failed, Operation, Session, size_of, stop_if_abandoned
from quorate.dynamo.requests import GetResult

_BULK_KEYS_MIN: Final = 8
"""Fewer keys would share few messages, and one that is being written would cost a second round trip."""
_OPERATIONS_PER_STEP: Final = 256
"""After starting this many operations, let other requests run. Reads of local keys finish without waiting, and would
otherwise block the event loop."""


async def for_each[Item, T](
    session: Session,
    items: Sequence[Item],
    operation: Callable[[Item], Operation[T]],
    window: FanOutWindow | None = None,
) -> list[T]:
    """Run `operation` on each item, and return the results in order.

    After a failure, it starts no more operations, waits for those in flight, and raises. An operation that is one get
    or put can use a `window`, and must then add the bytes of its value to it.
    """
    if len(items) <= 1:
        return [await operation(item) for item in items]
    fan_out = _FanOut(session, items, operation, window)
    await steps.Wait(fan_out.start)
    if not fan_out.errors:
        return fan_out.results
    if not session.progress:
        session.progress = f"only {fan_out.succeeded_count} of {len(items)} keys are known to be done"
    unknown = [error for error in fan_out.errors if isinstance(error, Failed) and error.failure.kind == "unknown"]
    raise (unknown or fan_out.errors)[0]


def new_window(session: Session) -> FanOutWindow:
    return FanOutWindow(session.database.clock, session.database.store.pressure)


async def read_each[T](
    session: Session,
    keys: Sequence[Key],
    read: Callable[[Key], Operation[GetResult]],
    take: Callable[[Key, GetResult], T],
    window: FanOutWindow | None = None,
) -> list[T]:
    """Call `read` for each key, in a window. Returns what `take` makes of each value."""
    if window is None and len(keys) > FAN_OUT_REQUESTS_MAX:
        window = new_window(session)

    async def read_one(key: Key) -> T:
        found = await read(key)
        if window is not None:
            window.add_bytes(size_of(found))
        return take(key, found)

    return await for_each(session, keys, read_one, window)


async def get_each(session: Session, keys: Sequence[Key], take: Callable[[Key, GetResult], None]) -> None:
    """Get each of these distinct keys, and pass it to `take`. Many `conflicts=none` keys share their messages."""
    if not _may_read_in_bulk(session, keys):
        await read_each(session, keys, session.get, take)
        return
    for begin in range(0, len(keys), BULK_READ_KEYS_MAX):
        if begin:
            await session.pause()
        some = keys[begin : begin + BULK_READ_KEYS_MAX]
        decided = await get_decided(session, some)
        for key, found in decided.items():
            take(key, found)
        await read_each(session, [key for key in some if key not in decided], session.get, take)


async def get_decided(session: Session, keys: Sequence[Key]) -> dict[Key, GetResult]:
    """Return those of up to `BULK_READ_KEYS_MAX` distinct keys that one message to each node can read."""
    if not _may_read_in_bulk(session, keys):
        return {}
    for bucket in dict(keys):
        require(session.account, Need.READ, bucket)
    return await session.store.transactions().read_decided(keys, session.settings.reads_internally)


def _may_read_in_bulk(session: Session, keys: Sequence[Key]) -> bool:
    asks_voters = session.workspace is None and session.settings.local_reader is None
    return len(keys) >= _BULK_KEYS_MIN and asks_voters and session.is_consensus_key(keys[0])


class _FanOut:
    """Tracks the running and finished operations of one `for_each`."""

    def __init__(
        self,
        session: Session,
        items: Sequence[Any],
        operation: Callable[[Any], Operation[Any]],
        window: FanOutWindow | None,
    ) -> None:
        self._window = window
        self._session = session
        self._memory = session.database.memory
        may_wait = session.workspace is None or not (session.in_script or session.workspace.at_leader)
        self._scheduler = session.database.scheduler if may_wait else None
        self._items = items
        self._operation = operation
        self._started_count = 0
        self._is_starting = False
        self.results: list[Any] = [None] * len(items)
        self.succeeded_count = 0
        self.errors: list[Exception] = []

    def start(self, done: Callable[[None], None]) -> None:
        """Start as many operations as the concurrency limit allows. An operation that finishes immediately calls this
        again. That nested call returns early, to avoid deep recursion."""
        if self._is_starting:
            return
        self._is_starting = True
        self._start_some(done)

    def _start_some(self, done: Callable[[None], None]) -> None:
        step_ends = self._started_count + _OPERATIONS_PER_STEP
        while (
            self._started_count < len(self._items)
            and not self.errors
            and self._count_in_flight() < self._in_flight_max()
        ):
            if self._started_count == step_ends and self._scheduler is not None:
                self._scheduler.call_soon(partial(self._start_some, done))
                return
            self._started_count += 1
            steps.run(self._run_operation(self._started_count - 1), lambda _: self.start(done))
        self._is_starting = False
        if not self._count_in_flight():
            done(None)

    def _count_in_flight(self) -> int:
        return self._started_count - self.succeeded_count - len(self.errors)

    def _in_flight_max(self) -> int:
        """Return the bound on concurrent operations, which drops to one while large values are being read."""
        if self._memory.reading_bytes >= FAN_OUT_READ_BYTES_MAX:
            return 1
        return FAN_OUT_REQUESTS_MAX if self._window is None else self._window.size

    async def _run_operation(self, index: int) -> None:
        try:
            if index and not index % _OPERATIONS_PER_STEP:
                stop_if_abandoned(self._session)
            self.results[index] = await self._operation(self._items[index])
            self.succeeded_count += 1
            if self._window is not None:
                self._window.on_ended(1)
        except (Failed, CallerError) as error:
            self.errors.append(error)
