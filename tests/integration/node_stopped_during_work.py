"""A node that is told to stop in the middle of background work, and whose disk takes a while to close the store.

    python -m tests.integration.node_stopped_during_work PART --data DIR …

It sends itself SIGTERM while the file of that name, such as `sweep.py`, reads or writes the store. If any part of the
node uses the store after it was closed, or looks at the clock as all timers do, that is written to stderr.
"""

import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

from quorate.adapters.runtime.system import SystemClock
from quorate.base.ports import Engine
from quorate.server.configuration import load_configuration
from quorate.server.process import run_node

CLOSING_S = 1.2
"""Longer than the intervals of most timers, so that they are due when the store is closed."""


class WatchedClock(SystemClock):
    """A clock that reports any code that reads it after the stop."""

    __slots__ = ("closed",)

    def __init__(self) -> None:
        self.closed = False

    def monotonic_ms(self) -> float:
        if self.closed:
            sys.stderr.write(f"used after the store was closed, by {sorted(_calling_files())}\n")
        return super().monotonic_ms()


class WatchedEngine:
    """An engine that ends the process when `part` uses it, and reports any code that uses it after the stop."""

    def __init__(self, engine: Engine, part: str, clock: WatchedClock) -> None:
        self._engine = engine
        self._part = part
        self._clock = clock

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._engine, name)
        return self._watched(name, found) if callable(found) else found

    def close(self) -> None:
        self._engine.close()
        self._clock.closed = True
        time.sleep(CLOSING_S)

    def _watched(self, name: str, method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any) -> Any:
            if self._clock.closed:
                sys.stderr.write(f"{name} was called after the store was closed\n")
            elif self._part and self._part in _calling_files():
                self._part = ""
                sys.stderr.write("stopped at work\n")
                os.kill(os.getpid(), signal.SIGTERM)
            return method(*arguments)

        return call


def _calling_files() -> set[str]:
    """The names of the files whose functions are running."""
    frame, files = sys._getframe(1), set()
    while frame.f_back is not None:
        frame = frame.f_back
        files.add(Path(frame.f_code.co_filename).name)
    return files


def main() -> int:
    part, *arguments = sys.argv[1:]
    flags = {name.removeprefix("--"): value for name, value in zip(arguments[::2], arguments[1::2], strict=True)}
    configuration = load_configuration(None, flags)
    clock = WatchedClock()

    def watch(engine: Engine) -> Engine:
        return cast(Engine, WatchedEngine(engine, part, clock))

    return run_node(configuration, attached=True, wrap_engine=watch, clock=clock)


if __name__ == "__main__":
    sys.exit(main())
