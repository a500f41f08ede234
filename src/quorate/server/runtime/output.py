"""Writes a node's log lines and events without ever blocking the node.

A paused terminal, a stalled journal or a parent that does not read would block `write`, and with it all requests. So
output that does not fit waits in a backlog of up to `BACKLOG_BYTES_MAX`. Further lines are dropped and counted.

Events go to stdout as JSON lines: {"event": "ready", …}. `quorate up` and tests wait for them. Log lines go to stderr
with time, level, node and message. With `--log-format json` they are JSON lines, which include the request id if there
is one.
"""

import json
import logging
import os
import socket
import stat
import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, ClassVar

from quorate.base.limits import KIB, MIB
from quorate.base.plain_text import printable
from quorate.server.configuration import NodeConfiguration

STDOUT, STDERR = 1, 2
REQUEST_ID_ATTRIBUTE = "request_id"
"""The attribute of a log record that names the request (see `extra` in `logging`)."""

FIELDS = "fields"
"""The attribute of a log record that holds extra fields for the JSON format."""
IS_FREQUENT = "is_frequent"
"""The attribute of a log record that any request may cause. A thread writes these, because a file can block too."""

BACKLOG_BYTES_MAX = 4 * MIB
RETRY_S = 0.005
_PIECE_BYTES = 64 * KIB
_EXIT_WAIT_S = 1.0


def _describe_drops(count: int) -> str:
    return f"{count} lines of this log have been dropped so far, because it is full or is read too slowly"


class LineWriter:
    """Writes whole lines to a file descriptor; never waits for a pipe, a socket or a terminal.

    One thread may `append` while another calls `flush`. `notice` returns the line that reports the dropped ones.
    """

    dropped_in_process: ClassVar[int] = 0

    def __init__(self, descriptor: int, notice: Callable[[int], str] = _describe_drops) -> None:
        self._notice = notice
        self._lines: deque[bytes] = deque()
        self._appended_bytes = self._taken_bytes = 0
        self._unwritten = b""
        self._unwritten_lines = 0
        self.dropped = self._reported = 0
        self._send: Callable[[bytes], int] = partial(os.write, descriptor)
        with suppress(OSError):  # Ignore a descriptor that is already closed.
            self._stop_blocking(descriptor)

    def _stop_blocking(self, descriptor: int) -> None:
        """Make writes non-blocking, if possible without changing the mode of a terminal or socket that others share."""
        mode = os.fstat(descriptor).st_mode
        if stat.S_ISSOCK(mode):
            own = socket.socket(fileno=os.dup(descriptor))
            weakref.finalize(self, own.close).atexit = False
            self._send = lambda data: own.send(data, socket.MSG_DONTWAIT)
        elif os.isatty(descriptor):
            try:
                terminal = os.open(os.ttyname(descriptor), os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
            # The terminal cannot be reopened, because it belongs to another user or to a container's host.
            except OSError:
                os.set_blocking(descriptor, False)
            else:
                weakref.finalize(self, os.close, terminal).atexit = False
                self._send = partial(os.write, terminal)
        elif stat.S_ISFIFO(mode):
            os.set_blocking(descriptor, False)

    @property
    def has_backlog(self) -> bool:
        return bool(self._unwritten or self._lines)

    def write(self, line: bytes) -> None:
        """Write `line` and a newline, or keep them for a later `flush`."""
        self.append(line)
        self.flush()

    def append(self, line: bytes) -> None:
        if self._appended_bytes - self._taken_bytes > BACKLOG_BYTES_MAX:
            self._count_dropped(1)
        else:
            self._appended_bytes += len(line)
            self._lines.append(line)

    def flush(self) -> None:
        """Write as much of the backlog as the output takes."""
        while self.has_backlog:
            self._unwritten = self._unwritten or self._take_lines()
            try:
                self._unwritten = self._unwritten[self._send(self._unwritten) :]
            except BlockingIOError:
                return
            except OSError as error:  # The reader is gone, or the disk is full. The node continues without output.
                self._count_dropped(0 if isinstance(error, ConnectionError) else self._unwritten_lines)
                self._unwritten = b""

    def _take_lines(self) -> bytes:
        lines, size_bytes = [], 0
        while self._lines and size_bytes < _PIECE_BYTES:
            lines.append(self._lines.popleft())
            size_bytes += len(lines[-1])
        self._taken_bytes += size_bytes
        self._unwritten_lines = len(lines)
        if self._reported < self.dropped:
            self._reported = self.dropped
            lines.insert(0, self._notice(self._reported).encode())
        return b"\n".join(lines) + b"\n"

    def _count_dropped(self, count: int) -> None:
        self.dropped += count
        LineWriter.dropped_in_process += count


class EventWriter:
    """Writes the node's events to stdout, one JSON object a line."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._lines = LineWriter(STDOUT)

    def emit(self, event: str, **fields: Any) -> None:
        self._lines.write(json.dumps({"event": event, "name": self._name, **fields}).encode())


class LogHandler(logging.Handler):
    def __init__(self, name: str, as_json: bool = False) -> None:
        super().__init__()
        self._name = name
        self._format_line = self._format_json_line if as_json else self._format_text_line
        self._prefix = f"{name}  " if name else ""
        self._lines = LineWriter(STDERR, self._format_drops)
        self._is_thread_writing = False

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self._lines.append(self._format_line(record).encode(errors="backslashreplace"))
            if self._is_thread_writing:
                return
            if not getattr(record, IS_FREQUENT, False):
                self._lines.flush()
            if self._lines.has_backlog:
                threading.Thread(target=self._write_backlog, name="log").start()
                self._is_thread_writing = True
        except Exception:  # A failure to log must never fail a request.
            self.handleError(record)

    def _write_backlog(self) -> None:
        """Run in a thread until no line waits. A process that ends waits for it, but only for `_EXIT_WAIT_S`."""
        assert self.lock is not None
        until_s = time.monotonic() + _EXIT_WAIT_S
        while True:
            self._lines.flush()
            time.sleep(RETRY_S)
            if threading.main_thread().is_alive():
                until_s = time.monotonic() + _EXIT_WAIT_S
            with self.lock:  # `emit` holds it too.
                if not self._lines.has_backlog or time.monotonic() > until_s:
                    self._is_thread_writing = False
                    return

    def _format_drops(self, count: int) -> str:
        return self._format_line(logging.LogRecord("quorate", logging.WARNING, "", 0, _describe_drops(count), (), None))

    def _format_text_line(self, record: logging.LogRecord) -> str:
        moment = time.strftime("%H:%M:%S", time.gmtime(record.created))
        text = record.getMessage().replace("\n", " ")
        request_id = getattr(record, REQUEST_ID_ATTRIBUTE, "")
        if request_id:
            text += f" (request {request_id})"
        if record.exc_info:
            text += "\n" + logging.Formatter().formatException(record.exc_info)
        return f"{moment}.{int(record.msecs):03d}Z {record.levelname.lower():7} {self._prefix}{printable(text)}"

    def _format_json_line(self, record: logging.LogRecord) -> str:
        moment = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
        fields = {
            "time": f"{moment}.{int(record.msecs):03d}Z",
            "level": record.levelname.lower(),
            "node": self._name,
            "logger": record.name,
            "message": record.getMessage(),
        }
        fields |= getattr(record, FIELDS, {})
        if request_id := getattr(record, REQUEST_ID_ATTRIBUTE, ""):
            fields["request_id"] = request_id
        if record.exc_info:
            fields["exception"] = logging.Formatter().formatException(record.exc_info)
        return json.dumps(fields)


def configure_node_log(configuration: NodeConfiguration, name: str, attached: bool) -> None:
    """Send the log to stderr under the node's `name`. If `attached`, text lines omit the name: the parent adds it."""
    as_json = configuration.log_format == "json"
    handler = LogHandler(name if as_json or not attached else "", as_json)
    logging.raiseExceptions = False
    logging.basicConfig(level=configuration.log_level.upper(), handlers=[handler], force=True)
    sys.stderr.flush()
