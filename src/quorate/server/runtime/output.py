"""Writes a node's log lines and events without ever blocking the node.

A paused terminal, a stalled journal or a parent that does not read would block `write`, and with it all requests. So
output that does not fit is dropped and counted.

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
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from quorate.base.plain_text import printable
from quorate.server.configuration import NodeConfiguration

STDOUT, STDERR = 1, 2
REQUEST_ID_ATTRIBUTE = "request_id"
"""The attribute of a log record that names the request (see `extra` in `logging`)."""

FIELDS = "fields"
"""The attribute of a log record that holds extra fields for the JSON format."""


class LineWriter:
    """Writes whole lines to a file descriptor; never waits for a pipe, a socket or a terminal."""

    def __init__(self, descriptor: int) -> None:
        self._unwritten = b""
        self.dropped = 0
        """The number of lines that were dropped, and not yet reported, because the output was blocked."""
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

    def write(self, line: bytes) -> None:
        """Write `line` and a newline. If the output is blocked, drop the whole line."""
        if self._unwritten and not self._write_remainder():
            self.dropped += 1
            return
        if self.dropped:
            self._unwritten = b"(%d lines were dropped because the output was not being read)\n" % self.dropped
            self.dropped = 0
        self._unwritten += line + b"\n"
        self._write_remainder()

    def _write_remainder(self) -> bool:
        """Write the unsent rest of the previous line, and return True if all of it is now written."""
        while self._unwritten:
            try:
                self._unwritten = self._unwritten[self._send(self._unwritten) :]
            except BlockingIOError:
                return False
            except OSError:  # The reader is gone. The node continues without output.
                self._unwritten = b""
        return True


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
        self._lines = LineWriter(STDERR)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self._lines.write(self._format_line(record).encode(errors="backslashreplace"))
        except Exception:  # A failure to log must never fail a request.
            self.handleError(record)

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
