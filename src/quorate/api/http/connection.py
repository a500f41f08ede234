"""One client's HTTP connection: the library's protocol object, with the limits of the client port.

The library parses and answers one request after the other. What it does not bound is bounded here:

- the head of a request, request line and fields together, before it is complete (the library bounds each field);
- the time that a head, a body, or the reading of an answer may take: a half-sent request, or an answer that is not
  read, must go on by `COMMAND_PROGRESS_BYTES_MIN` in each `COMMAND_TIMEOUT_MS` (slow loris);
- the time until a client has authenticated, if it has to.

As on the client port no connection has a timer; the server looks at all of them now and then (`overdue`). A client that
is too slow is cut off without an answer: it would not be reading one.

The usual requests of DynamoDB's clients bypass the library (`direct`).

`_waiter` and `_messages` are the library's own. That a connection is between two requests (it waits, and nothing is
queued) cannot be learned otherwise; a test holds us to what they mean.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Any

from aiohttp import web
from aiohttp.http_exceptions import LineTooLong

from quorate.api.http import direct
from quorate.api.http.heads import head_too_large
from quorate.api.http.problems import PROBLEM_TYPE, Problem, raw_answer
from quorate.api.logins import Login
from quorate.base import limits

if TYPE_CHECKING:
    from quorate.api.http.listener import HttpListener

_END_OF_HEAD = b"\r\n\r\n"
_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
log = logging.getLogger("quorate.http")


class HttpConnection(web.RequestHandler):
    """The protocol object of one client."""

    __slots__ = (
        "_body_since_ms",
        "_connected_ms",
        "_direct_head",
        "_has_had_request",
        "_head_since_ms",
        "_head_tail",
        "_is_answering",
        "_is_closing",
        "_progress_bytes",
        "_received_ms",
        "_request_bytes",
        "_server",
        "_unsent_bytes",
        "_untaken",
        "_writing_since_ms",
        "address",
        "head_bytes",
        "login",
    )

    def __init__(self, server: HttpListener, **options: Any) -> None:
        super().__init__(server, **options)
        self._server = server
        self.login: Login | None = None
        """Of the latest request that was let in."""
        self.address = ""
        self.head_bytes = 0
        """Of a request whose head is not complete."""
        self._head_tail = b""
        self._connected_ms = self._received_ms = server.now_ms
        self._head_since_ms = 0.0
        self._body_since_ms: float | None = None
        self._writing_since_ms: float | None = None
        self._progress_bytes = 0
        self._untaken: bytes | None = b""
        """What has arrived, and belongs to no `direct` request yet. None: the library has the connection."""
        self._direct_head: direct.Head | None = None
        """Of the request in `_untaken`, while its body is arriving."""
        self._is_answering = self._is_closing = False
        self._has_had_request = False
        """Until the library gets one, its task may not have started, and so has no `_waiter`."""
        self._request_bytes = self._unsent_bytes = 0
        """What counts in the clients' memory: for the running request, and for a direct reply that has not left."""

    # From the loop.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        assert self.transport is not None
        peer = transport.get_extra_info("peername")
        self.address = f"{peer[0]}:{peer[1]}" if isinstance(peer, tuple) else ""
        self.transport.set_write_buffer_limits(limits.HTTP_PIECE_BYTES // 2)
        if not self._server.admit(self):
            self._end_with(Problem("overloaded", "this node's connection limit is reached", {"Retry-After": "1"}))

    def connection_lost(self, exc: BaseException | None) -> None:
        self._server.forget(self)
        self._count(self._request_bytes, 0)
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        self._received_ms = self._server.now_ms
        self._progress_bytes += len(data)
        if self._untaken is None:
            self._pass_on(data)
            return
        self._untaken += data
        if not self._is_answering:
            self._take(self._untaken)
        elif self.transport is not None:
            self.transport.pause_reading()

    def _take(self, data: bytes) -> None:
        """Answer the request in `data` directly, or wait for its body, or hand the connection to the library."""
        head = self._direct_head or direct.head_of(data)
        endpoint = head and self._server.dynamodb()
        if head is None or endpoint is None or len(data) > head.total_size or self._writing_since_ms is not None:
            self._untaken = self._direct_head = self._body_since_ms = None
            self._pass_on(data)
        elif len(data) < head.total_size:
            if self._direct_head is None:
                self._direct_head, self._body_since_ms, self._progress_bytes = head, self._received_ms, 0
        else:
            self._untaken, self._direct_head, self._body_since_ms, self._is_answering = b"", None, None, True
            endpoint.answer_directly(self, head.headers, data[head.size :])

    def send_directly(self, status: int, fields: str, body: bytes, closes: bool) -> None:
        """End the request that `answer_directly` was given. What it holds counts until the reply has left."""
        transport, server = self.transport, self._server
        if transport is None:
            self.release()
            return
        closes = closes or self._is_closing or server.closing
        transport.write(direct.response(status, fields, body, server.clock.wall_ms(), closes))
        if self._request_bytes:
            self._count(0, 0 if self._writing_since_ms is None else self._request_bytes)
        self._is_answering = False
        if closes:
            self.force_close()
        elif self._untaken:  # The client does not wait for replies.
            data, self._untaken = self._untaken, None
            transport.resume_reading()
            self._pass_on(data)

    def close(self) -> None:
        self._is_closing = True
        super().close()

    def _pass_on(self, data: bytes) -> None:
        if not self.between_requests():
            super().data_received(data)
            return
        if not self.head_bytes:
            self._head_since_ms = self._received_ms
            self._progress_bytes = len(data)
        room = limits.HTTP_HEAD_BYTES_MAX - self.head_bytes
        self.head_bytes += len(data)
        # What is too long is not even parsed. The mark of the head's end may have come in two parts.
        if len(data) > room and _END_OF_HEAD not in self._head_tail + data[: max(room, 0)]:
            self._end_with(head_too_large())
            return
        self._head_tail = (self._head_tail + data[-3:])[-3:]
        super().data_received(data)
        if self._messages:
            self._has_had_request = True
            self.head_bytes = 0
            self._head_tail = b""

    def pause_writing(self) -> None:
        super().pause_writing()
        self._writing_since_ms = self._server.now_ms

    def resume_writing(self) -> None:
        super().resume_writing()
        self._writing_since_ms = None
        if self._unsent_bytes:
            self._count(self._request_bytes, 0)

    # From the library.

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """The answer to what could not be parsed. Our own handlers let no exception out."""
        if isinstance(exc, ConnectionError):
            # The client has gone; nobody reads this.
            problem = Problem("bad-request", "the connection was lost")
        elif isinstance(exc, LineTooLong) or (message or "").startswith("Too many headers"):
            problem = head_too_large()
        elif status == 400:
            reason = (message or "").partition("\n")[0].rstrip(":")
            problem = Problem("bad-request", f"not a valid HTTP request: {reason[:200]}")
        else:
            log.error("a request could not be answered; this is a bug", exc_info=exc)
            problem = Problem("internal", "internal error. The node's log has details under this request's id")
        request_id = self._server.next_request_id()
        headers = {"Content-Type": PROBLEM_TYPE, "Quorate-Request-Id": request_id}
        response = web.Response(status=problem.status, body=problem.body(request_id), headers=headers)
        response.force_close()
        return response

    # For bodies, and the server.

    def between_requests(self) -> bool:
        """Does this connection wait for a request, or for the rest of one's head?"""
        waits = self._waiter is not None or not self._has_had_request
        return waits and not (self._messages or self._is_answering or self._direct_head)

    def hold(self, size: int) -> bool:
        """Count `size` more bytes (or fewer, if negative) for the running request. False: there is no room for them."""
        before = self._request_bytes
        if self._count(before + size, self._unsent_bytes):
            return True
        self._count(before, self._unsent_bytes)
        self._server.store.count("http_sheds")
        return False

    def release(self) -> None:
        """The running request holds nothing any more."""
        if self._request_bytes:
            self._count(0, self._unsent_bytes)

    def _count(self, request_bytes: int, unsent_bytes: int) -> bool:
        self._server.held_bytes += request_bytes + unsent_bytes - self._request_bytes - self._unsent_bytes
        self._request_bytes, self._unsent_bytes = request_bytes, unsent_bytes
        return self._server.memory.hold(self, request_bytes + unsent_bytes)

    @property
    def encrypted(self) -> bool:
        return self.transport is not None and self.transport.get_extra_info("sslcontext") is not None

    def write_continue(self) -> None:
        """Let a client send its body that asked whether it may."""
        if self.transport is not None:
            self.transport.write(_CONTINUE)

    def body_begins(self) -> None:
        self._body_since_ms = self._server.now_ms

    def body_ends(self) -> None:
        self._body_since_ms = None

    def overdue(self, now_ms: float) -> bool:
        """Has this client used up one of its time limits? (Monotonic milliseconds.)"""
        timeouts = self._server.timeouts
        if self._writing_since_ms is not None:
            return now_ms - self._writing_since_ms > timeouts.request_ms
        if self._body_since_ms is not None:
            if now_ms - self._body_since_ms <= timeouts.request_ms:
                return False
            stopped = self._progress_bytes < limits.COMMAND_PROGRESS_BYTES_MIN
            self._body_since_ms = now_ms
            self._progress_bytes = 0
            return stopped
        if not self.between_requests():
            return False
        if self.login is None and now_ms - self._connected_ms > timeouts.authentication_ms:
            return True
        if self.head_bytes:
            return now_ms - self._head_since_ms > timeouts.request_ms
        return now_ms - self._received_ms > timeouts.idle_ms

    def give_way(self) -> None:
        """Close immediately: the memory is needed."""
        self._server.store.count("clients_closed_for_memory")
        self.abort()

    def abort(self) -> None:
        """Close at once; what has not left is lost."""
        transport = self.transport
        self.force_close()
        if transport is not None:
            transport.abort()

    def _end_with(self, problem: Problem) -> None:
        if self.transport is not None:
            self.transport.write(raw_answer(problem, self._server.next_request_id()))
        self.force_close()
