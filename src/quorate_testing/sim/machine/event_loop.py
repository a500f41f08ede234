"""An asyncio event loop on a simulated process, so that aiohttp's tasks and timers run in virtual time."""

import asyncio
from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import Any, cast

from quorate.base.ports import Clock
from quorate_testing.sim.base.loop import Process


class _ProcessLoop:
    """The part of `asyncio.AbstractEventLoop` that futures, tasks and timeouts use."""

    def __init__(self, process: Process, clock: Clock) -> None:
        self._process = process
        self._clock = clock

    def time(self) -> float:
        return self._clock.monotonic_ms() / 1000

    def call_soon(self, callback: Callable[..., object], *arguments: object, context: Context | None = None) -> object:
        return self.call_later(0, callback, *arguments, context=context)

    def call_at(
        self, when_s: float, callback: Callable[..., object], *arguments: object, context: Context | None = None
    ) -> object:
        return self.call_later(when_s - self.time(), callback, *arguments, context=context)

    def call_later(
        self, delay_s: float, callback: Callable[..., object], *arguments: object, context: Context | None = None
    ) -> object:
        call = partial(callback, *arguments) if context is None else partial(context.run, callback, *arguments)
        return self._process.call_later(1000 * delay_s, partial(self._run, call))

    def _run(self, call: Callable[[], object]) -> None:
        run_in(cast(asyncio.AbstractEventLoop, self), call)

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=cast(asyncio.AbstractEventLoop, self))

    def create_task(self, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        return asyncio.Task(coroutine, loop=cast(asyncio.AbstractEventLoop, self), **options)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Ignore the garbage collector's reports of the tasks that a killed process has left."""

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return not self._process.alive


def event_loop_of(process: Process, clock: Clock) -> asyncio.AbstractEventLoop:
    return cast(asyncio.AbstractEventLoop, _ProcessLoop(process, clock))


def run_in[T](loop: asyncio.AbstractEventLoop, call: Callable[[], T]) -> T:
    """Return `call()`, with `loop` as asyncio's running loop."""
    before = asyncio._get_running_loop()
    asyncio._set_running_loop(loop)
    try:
        return call()
    finally:
        asyncio._set_running_loop(before)
