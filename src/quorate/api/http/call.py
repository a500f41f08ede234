"""One request on its way through a handler, and how handlers ask the store.

The store answers through a callback; a handler waits for it in a future, one for each question. Here, unlike on the
client port, a request costs a task anyway (the HTTP library's), so that a future more does not show.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, TypeVar, TypeVarTuple

import msgspec
from aiohttp import web
from multidict import CIMultiDict

from quorate.api.http.problems import PROBLEM_TYPE, Problem, of_failure, overloaded
from quorate.api.logins import Login
from quorate.base.failure import Failure
from quorate.data.keys import Key
from quorate.data.rights import Need
from quorate.data.session import Operation, Options, Session
from quorate.node.users.users import Account

if TYPE_CHECKING:
    from quorate.api.http.connection import HttpConnection
    from quorate.api.http.listener import HttpListener

Result = TypeVar("Result")
Arguments = TypeVarTuple("Arguments")

JSON_TYPE = "application/json"
NO_ROOM = "requests of other clients take up all memory for large values; retry later"
NO_ROOM_RETRY_MS = 1_000
_encode = msgspec.json.Encoder().encode


class Call:
    """A request that was let in, with its parameters checked."""

    __slots__ = (
        "connection",
        "document",
        "login",
        "need",
        "options",
        "path",
        "request",
        "request_id",
        "server",
        "store",
    )

    def __init__(
        self,
        server: HttpListener,
        connection: HttpConnection,
        request: web.BaseRequest,
        request_id: str,
        path: dict[str, Any],
        need: Need,
        login: Login,
    ) -> None:
        self.server = server
        self.store = server.store
        self.connection = connection
        self.request = request
        self.request_id = request_id
        self.path = path
        """Parameters of the path, by name."""
        self.options: dict[str, Any] = {}
        """Those parameters of the query and the header that were given, by name."""
        self.need = need
        """The right that it asks for."""
        self.login = login
        self.document: Any = None
        """Its body, once that was read as a document."""

    @property
    def account(self) -> Account:
        """Whose rights it has."""
        return self.login.account

    @property
    def has_conditions(self) -> bool:
        """Can writes to its bucket have conditions? Only those to buckets without conflicts can."""
        return self.store.bucket_properties(self.path["bucket"]).serialised

    @property
    def key(self) -> Key:
        return self.path["bucket"], self.path["key"]

    async def perform(self, operation: Callable[[Session], Operation[Result]]) -> Result:
        """Run an operation of the data layer with this call's rights and options. Raises a `Problem` if it fails."""
        given = self.options
        options = Options(given.get("r", 0), given.get("w", 0), given.get("strict", False), given.get("timeout_ms", 0))
        session = Session(self.server.database, self.account, options)
        result: Result | Failure = await answer_of(lambda reply: session.run(operation(session), reply))
        if isinstance(result, Failure):
            raise of_failure(result)
        return result

    def hold(self, size: int) -> None:
        """Count `size` more bytes as held for this call until it ends; raises a `Problem` if there is no room."""
        if not self.connection.hold(size):
            raise overloaded(NO_ROOM, NO_ROOM_RETRY_MS)


Handler = Callable[[Call], Awaitable[web.StreamResponse]]


async def answer_of(
    operation: Callable[[*Arguments, Callable[[Result], None]], None], *arguments: *Arguments
) -> Result:
    """What `operation` hands to the callback that is its last argument."""
    future: asyncio.Future[Result] = asyncio.get_running_loop().create_future()

    def reply(result: Result) -> None:
        # The client may have gone, and the future with it.
        if not future.done():
            future.set_result(result)

    operation(*arguments, reply)
    return await future


async def ask(
    operation: Callable[[*Arguments, Callable[[Result | Failure], None]], None],
    *arguments: *Arguments,
    refused: str = "bad-request",
) -> Result:
    """What the store answers; raises the `Problem` that stands for a failure (see `problems.of_failure`)."""
    result = await answer_of(operation, *arguments)
    if isinstance(result, Failure):
        raise of_failure(result, refused)
    return result


def problem_answer(problem: Problem, request_id: str) -> web.Response:
    headers = {"Content-Type": PROBLEM_TYPE, "Cache-Control": "no-store", **problem.headers}
    response = web.Response(status=problem.status, body=problem.body(request_id), headers=headers)
    if problem.close:
        response.force_close()
    return response


def json_answer(document: Any, status: int = 200) -> web.Response:
    """An answer with the JSON of `document` (anything that msgspec encodes)."""
    return web.Response(body=_encode(document), status=status, headers=json_headers())


def json_headers() -> CIMultiDict[str]:
    return CIMultiDict({"Content-Type": JSON_TYPE, "Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"})
