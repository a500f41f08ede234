"""The request as a handler sees it, and helpers to call the store and to build responses.

The store replies through callbacks, and a handler awaits each reply with a future. aiohttp already creates a task for
every request, so a future adds little.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, TypeVar, TypeVarTuple

import msgspec
from aiohttp import web

from quorate.api.http.connection import HttpConnection, ServerState
from quorate.api.http.guard import login_problem
from quorate.api.http.problems import PROBLEM_TYPE, Problem, overloaded, problem_of_failure
from quorate.api.logins import WRONG_PASSWORD, Login
from quorate.base.admission.fair_queue import weight_of
from quorate.base.errors import Forbidden
from quorate.base.failure import Failure
from quorate.data.keys import Key
from quorate.data.rights import Need, require
from quorate.data.session import Operation, Options, Session
from quorate.data.tables.internal_keys import check_plain_write
from quorate.interface.store import Store
from quorate.metadata.users import Account

Result = TypeVar("Result")
Arguments = TypeVarTuple("Arguments")

JSON_TYPE = "application/json"
OUT_OF_MEMORY_MESSAGE = "other clients are using all of this node's memory for large values; retry later"
OUT_OF_MEMORY_RETRY_MS = 1_000


@dataclass(slots=True, eq=False)
class Call:
    """An authenticated request, with its validated parameters."""

    server: ServerState
    connection: HttpConnection
    request: web.BaseRequest
    request_id: str
    path: dict[str, Any]
    """The parameters in the path, by name."""
    need: Need
    """The right that the route requires."""
    login: Login
    options: dict[str, Any] = field(default_factory=dict)
    """The query parameters and headers that the request has sent, by name."""
    document: Any = None
    """The decoded body, once `read_document` has read it. The audit log quotes it."""
    needs_turn: bool = False
    """True while a request that uses data has yet to `take_turn`."""

    @property
    def store(self) -> Store:
        return self.server.store

    @property
    def account(self) -> Account:
        """The user whose rights apply to the request."""
        return self.login.account

    @property
    def supports_conditions(self) -> bool:
        """True if the request's bucket supports conditional writes, which needs `conflicts=none`."""
        return self.store.bucket_properties(self.path["bucket"]).serialised

    @property
    def key(self) -> Key:
        """The bucket and key in the request's path."""
        return self.path["bucket"], self.path["key"]

    def has_client_left(self) -> bool:
        return not self.connection.presence.may_read

    def check_right(self, need: Need, bucket: bytes, action: str = "") -> None:
        """Raise `Problem` if the user lacks a right to a bucket. The denial is logged under `action`, or by default
        under the request's method and path."""
        try:
            require(self.account, need, bucket)
        except Forbidden as error:
            action = action or f"{self.request.method} {self.request.raw_path.partition('?')[0]}"
            self.server.logins.audit.denied(self.account.name, self.connection.address, action)
            raise Problem("forbidden", str(error)) from None

    def check_written_key(self, key: Key | None = None) -> None:
        """Raise `CallerError` if the request writes an internal key. By default, that is the key in its path."""
        if key or (self.need is Need.WRITE and "key" in self.path):
            check_plain_write(self.store, key or self.key, self.request.method == "DELETE")

    def recheck_rights(self) -> None:
        """Raise `Problem` if the user was deleted, or has lost the right to this request, since it began."""
        login = self.server.logins.renewed(self.login)
        if login is None:
            self.server.logins.audit.login(self.account.name, self.connection.address, WRONG_PASSWORD.message)
            raise login_problem(WRONG_PASSWORD)
        self.login = login
        self.check_right(self.need, self.path.get("bucket", b""))

    async def perform(self, operation: Callable[[Session], Operation[Result]]) -> Result:
        """Run an operation of the data layer with this call's rights and options. Raises a `Problem` if it fails."""
        given = self.options
        options = Options(given.get("r", 0), given.get("w", 0), given.get("strict", False), given.get("timeout_ms", 0))
        session = Session(self.server.database, self.account, options)
        if given.get("local"):
            session.local_reader = self.store.local_reader
        session.serve(self.connection.presence, self.request.method in ("GET", "HEAD"))
        result: Result | Failure = await await_callback(lambda reply: session.run(operation(session), reply))
        if isinstance(result, Failure):
            raise problem_of_failure(result)
        return result

    async def take_turn(self) -> None:
        """Wait for a busy node, once the whole request has arrived. Raises `Problem` if the request cannot start."""
        turn = self.connection.turn
        weight = 1 + weight_of(self.request.content.total_bytes if self.request.body_exists else 0)
        self.needs_turn = False
        if turn.try_begin(weight):
            return
        limit_ms = self.options.get("timeout_ms", 0)
        failure = await await_callback(turn.wait, weight, limit_ms)
        if failure is not None:
            raise problem_of_failure(failure)
        if limit_ms:
            self.options["timeout_ms"] = max(1, limit_ms - int(turn.waited_ms))
        self.recheck_rights()

    def hold(self, size: int) -> None:
        """Charge `size` more bytes to the clients' memory budget until the request ends. Raises `Problem` if the budget
        is exhausted."""
        if not self.connection.hold(size):
            raise overloaded(OUT_OF_MEMORY_MESSAGE, OUT_OF_MEMORY_RETRY_MS)


Handler = Callable[[Call], Awaitable[web.StreamResponse]]


async def await_callback(
    operation: Callable[[*Arguments, Callable[[Result], None]], None], *arguments: *Arguments
) -> Result:
    """Call `operation` with a callback as its last argument, and return the result that the callback receives."""
    future: asyncio.Future[Result] = asyncio.get_running_loop().create_future()

    def reply(result: Result) -> None:
        # The future is cancelled if the client has disconnected.
        if not future.done():
            future.set_result(result)

    operation(*arguments, reply)
    return await future


async def await_or_raise(
    operation: Callable[[*Arguments, Callable[[Result | Failure], None]], None],
    *arguments: *Arguments,
    refused: str = "bad-request",
) -> Result:
    """Like `await_callback`, but a `Failure` is raised as a `Problem`. `refused` is the problem's kind if the caller is
    at fault."""
    result = await await_callback(operation, *arguments)
    if isinstance(result, Failure):
        raise problem_of_failure(result, refused)
    return result


def problem_response(problem: Problem, request_id: str) -> web.Response:
    headers = {"Content-Type": PROBLEM_TYPE, "Cache-Control": "no-store", **problem.headers}
    response = web.Response(status=problem.status, body=problem.body(request_id), headers=headers)
    if problem.close:
        response.force_close()
    return response


def json_response(document: Any, status: int = 200) -> web.Response:
    headers = {"Content-Type": JSON_TYPE, "Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}
    return web.Response(body=msgspec.json.encode(document), status=status, headers=headers)
