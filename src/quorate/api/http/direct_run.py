"""Runs the coroutine that answers a direct request (`direct`), and sends its response.

A task and a future would cost as much as parsing the request, and two more iterations of the event loop. So the
coroutine starts immediately, and awaits the store as the data layer does (`base.steps`). For a rarer wait, such as for
a busy node or a slow reader, it awaits a future as any handler does. Without a task, it cannot use `asyncio.timeout`.
"""

import logging
from collections.abc import Coroutine
from typing import Any, Final

from aiohttp import web

from quorate.api.http.call import Response, ShortResponse
from quorate.api.http.connection import HttpConnection
from quorate.api.http.direct import encode_fields
from quorate.base.steps import Wait

log = logging.getLogger("quorate.http")


class DirectRun:
    """One running request. It loops instead of recursing, so waits that end immediately use no stack."""

    def __init__(self, connection: HttpConnection, coroutine: Coroutine[Any, Any, Response]) -> None:
        self._connection: Final = connection
        self._coroutine: Final = coroutine
        self._results: Final[list[object]] = []
        """The result of the current wait, once it has one."""
        self._is_suspended = True
        """False while the coroutine runs, and once it has ended."""

    def start(self) -> None:
        self._resume(None)

    def _resume(self, result: object) -> None:
        self._results.append(result)
        if not self._is_suspended:
            return
        self._is_suspended = False
        try:
            response = self._advance()
            if response is None:
                self._is_suspended = True
            else:
                self._send(response)
        except ConnectionError:
            self._connection.force_close()
        except Exception:
            log.exception("a request could not be answered; this is a bug")
            self._connection.force_close()

    def _advance(self) -> Response | None:
        """Run the coroutine until it must wait. Returns its response if it has ended."""
        try:
            while self._results:
                awaited = self._coroutine.send(self._results.pop())
                try:
                    if type(awaited) is Wait:
                        awaited.start(self._resume)
                    else:
                        awaited.add_done_callback(self._on_future_done)
                except Exception as error:
                    self._coroutine.throw(error)  # It ends with a 500.
                    raise
        except StopIteration as end:
            response: Response = end.value
            return response
        return None

    def _on_future_done(self, future: object) -> None:
        self._resume(None)

    def _send(self, response: Response) -> None:
        connection = self._connection
        if isinstance(response, ShortResponse):
            connection.send_directly(response.status, encode_fields(response.headers), response.body, False)
        elif isinstance(response, web.Response):
            body, fields = response.body or b"", encode_fields(dict(response.headers))
            assert isinstance(body, bytes)
            connection.send_directly(response.status, fields, body, response.keep_alive is False)
        else:  # `bodies.send_in_pieces` has sent it.
            connection.finish_directly(b"", response.keep_alive is False)
