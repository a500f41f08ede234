"""A client's end of a Redis or HTTP connection: it sends bytes, and parses the replies."""

import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import hiredis

from quorate.base import steps
from quorate.client.wire.protocol import FULL
from quorate_testing.sim.base.loop import Timer
from quorate_testing.sim.peak.front_ends import FrontEnds, Protocol

_CONTENT_LENGTH: Final = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)
_CONNECTION_REFUSALS: Final = (FULL.encode(), b"has reached its connection limit")
"""After these replies, client libraries close the connection, and do not return it to their pool."""


class Message(NamedTuple):
    """What a client sends in one write."""

    data: bytes
    reply_count: int = 1


class Response(NamedTuple):
    status: int
    body: bytes


def pipeline(*lines: str) -> Message:
    return commands([line.split() for line in lines])


def commands(words: Sequence[Sequence[str]]) -> Message:
    return Message(b"".join([hiredis.pack_command(tuple(one)) for one in words]), len(words))  # type: ignore[arg-type]


def http_request(method: str, path: str, body: str = "", fields: str = "") -> Message:
    head = f"{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n{fields}Content-Length: {len(body)}\r\n\r\n"
    return Message((head + body).encode())


class _ResponseReader:
    """Parses HTTP responses, with the interface of `hiredis.Reader`."""

    def __init__(self) -> None:
        self._buffer = b""

    def feed(self, data: bytes) -> None:
        self._buffer += data

    def gets(self) -> object:
        head, separator, rest = self._buffer.partition(b"\r\n\r\n")
        length = int(found[1]) if (found := _CONTENT_LENGTH.search(head)) else 0
        if not separator or len(rest) < length:
            return Ellipsis
        self._buffer = rest[length:]
        return Response(int(head.split()[1]), rest[:length])


class Connection:
    """Carries one message at a time to a node that is serving."""

    def __init__(self, front_ends: FrontEnds, number: int, protocol: Protocol) -> None:
        port = front_ends.servers[number].ports[protocol]
        self.number = number
        self.is_open = True
        self.is_refused = False
        self._loop = port.host.loop
        self._reader = hiredis.Reader(notEnoughData=Ellipsis) if protocol == "redis" else _ResponseReader()
        self._replies: list[Any] = []
        self._reply_count = 0
        self._resume: Callable[[list[Any]], None] | None = None
        self._timer: Timer | None = None
        self._socket = port.connect(self._on_data, self.close)

    async def ask(self, message: Message, timeout_ms: float | None = None) -> list[Any]:
        """Return the replies. Some are missing if the connection has ended, which it also does after `timeout_ms`."""
        return await steps.Wait(partial(self._send, message, timeout_ms)) if self.is_open else []

    def close(self) -> None:
        self.is_open = False
        self._socket.hang_up()
        self._answer()

    def _send(self, message: Message, timeout_ms: float | None, resume: Callable[[list[Any]], None]) -> None:
        self._replies = []
        self._reply_count = message.reply_count
        self._resume = resume
        self._timer = None if timeout_ms is None else self._loop.after_ms(max(0.0, timeout_ms), self.close)
        self._socket.send(message.data)

    def _on_data(self, data: bytes) -> None:
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not Ellipsis:
            self._replies.append(reply)
        if any(refusal in data for refusal in _CONNECTION_REFUSALS):
            self.is_refused = True
            self.close()
        if len(self._replies) >= self._reply_count:
            self._answer()

    def _answer(self) -> None:
        resume, self._resume = self._resume, None
        if self._timer is not None:
            self._timer.cancel()
        if resume is not None:
            resume(self._replies)
