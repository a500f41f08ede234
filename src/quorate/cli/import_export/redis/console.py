"""The terminal of an import from Redis: its progress line, and the events that end it."""

import io
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from math import inf
from typing import Final, TextIO

import click

from quorate.base.plain_text import printable_line

_LOG_INTERVAL_S: Final = 10.0
_DUPLICATE_SIGNAL_S: Final = 0.1
"""Signals within this time count as one. A wrapper such as `timeout` signals both its child and its process group."""


class Console:
    """Shows the progress: in one line of a terminal, or else in a new line now and then."""

    def __init__(self) -> None:
        self.is_following = False
        """If true, the first signal finishes the move, and only the second aborts it."""
        self.is_finishing = False
        self._signalled_s = inf
        self._is_terminal = sys.stderr.isatty()
        self._shown_s = -inf
        self._has_confirmed = False

    def on_signal(self, *_: object) -> None:
        if not self.is_following or time.monotonic() - self._signalled_s > _DUPLICATE_SIGNAL_S:
            raise KeyboardInterrupt
        self._signalled_s = time.monotonic()
        self.is_finishing = True

    def on_closed_output(self) -> None:
        self.is_finishing = True

    def show(self, status: str) -> None:
        if self.is_finishing and not self._has_confirmed:
            self._has_confirmed = True
            self.say("finishing the move. To abort it, press Ctrl-C again")
        if time.monotonic() - self._shown_s >= (0.2 if self._is_terminal else _LOG_INTERVAL_S):
            self._shown_s = time.monotonic()
            self.clear()
            click.echo(status, nl=not self._is_terminal, err=True)

    def say(self, text: str) -> None:
        self.clear()
        click.echo(printable_line(text), err=True)
        self._shown_s = -inf

    def clear(self) -> None:
        if self._is_terminal:
            click.echo("\r\x1b[K", nl=False, err=True)


class _Output(io.TextIOBase):
    """Writes to `stream`. Once that fails, as after the end of tee, it calls `on_closed` and discards the text."""

    def __init__(self, stream: TextIO, on_closed: Callable[[], None]) -> None:
        self._stream = stream
        self._on_closed = on_closed

    def isatty(self) -> bool:
        return self._stream.isatty()

    def write(self, text: str) -> int:
        try:
            self._stream.write(text)
            self._stream.flush()
        except OSError:
            self._on_closed()
            with open(os.devnull, "wb") as nowhere:  # noqa: PTH123 - Python flushes the stream again at its exit.
                os.dup2(nowhere.fileno(), self._stream.fileno())
        return len(text)


@contextmanager
def open_console() -> Iterator[Console]:
    """Treat SIGTERM and SIGHUP as Ctrl-C, and let no output fail."""
    console = Console()
    with ExitStack() as stack:
        stack.enter_context(redirect_stdout(_Output(sys.stdout, console.on_closed_output)))
        stack.enter_context(redirect_stderr(_Output(sys.stderr, console.on_closed_output)))
        if threading.current_thread() is threading.main_thread():
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # nohup ignores it.
                    stack.callback(signal.signal, number, signal.signal(number, console.on_signal))
        yield console
