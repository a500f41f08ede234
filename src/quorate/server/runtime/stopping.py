"""Watches for the events that stop a node's process: SIGTERM, SIGINT, or the end of stdin if it is attached to its
parent.

SIGHUP stops the node if its terminal was closed. Otherwise it reloads the configuration.
"""

import asyncio
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

STDIN = 0
LINE_BYTES_MAX = 64 * 1024
"""The longest line that the node reads from its parent on stdin. The parent sends only short commands."""

log = logging.getLogger("quorate.server")


def watch_stop(
    loop: asyncio.AbstractEventLoop,
    stopping: asyncio.Event,
    attached: bool,
    on_line: Callable[[bytes], None] = lambda line: None,
    on_reload: Callable[[], None] = lambda: None,
) -> None:
    """Set `stopping` when the process is asked to stop. A second signal ends it immediately, like a crash.

    `on_line` receives the parent's lines if the node is `attached`. `on_reload` is called to reload the configuration.
    """
    rest = bytearray()
    terminal_closed = watch_terminal()

    def stop(reason: str) -> None:
        if stopping.is_set():
            log.warning("second signal: stopping immediately")
            os._exit(1)
        log.info("stopping: %s", reason)
        stopping.set()

    def on_stdin() -> None:
        read = os.read(sys.stdin.fileno(), 4096)
        if not read:
            loop.remove_reader(sys.stdin.fileno())
            if not stopping.is_set():
                stop("the parent process has exited")
            return
        rest.extend(read)
        *lines, last = rest.split(b"\n")
        # Truncate an overlong line, to bound the buffer. The parent never sends one, so it will be ignored as invalid.
        rest[:] = last[:LINE_BYTES_MAX]
        for line in lines:
            on_line(bytes(line))

    def on_hangup() -> None:
        if terminal_closed():
            stop("the terminal was closed")
        else:
            on_reload()

    loop.add_signal_handler(signal.SIGHUP, on_hangup)
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop, number.name)
    if attached:
        loop.add_reader(sys.stdin.fileno(), on_stdin)


@contextmanager
def exit_if_stuck(timeout_s: float, message: str) -> Iterator[None]:
    """Log `message` and end the process like a crash, if the block takes longer than `timeout_s`."""

    def give_up() -> None:
        log.error("%s", message)
        os._exit(1)

    timer = threading.Timer(timeout_s, give_up)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def watch_terminal() -> Callable[[], bool]:
    """Return a function that tells whether the terminal of this process has been closed since this call."""
    had_terminal = os.isatty(STDIN)
    return lambda: had_terminal and not os.isatty(STDIN)


async def wait_unless_stopped(event: asyncio.Event, stopping: asyncio.Event, timeout_s: float | None = None) -> bool:
    """Wait for `event`, and return True. Return False if the timeout expires or the process is asked to stop first."""
    waits = [asyncio.ensure_future(one.wait()) for one in (event, stopping)]
    await asyncio.wait(waits, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
    for wait in waits:
        wait.cancel()
    return event.is_set()
