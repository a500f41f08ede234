"""The request as a handler sees it, and helpers to call the store and to build responses.

The store replies through callbacks, and a handler awaits each reply with a future. aiohttp already creates a task for
every request, so a future adds little. A direct request needs neither (`direct_run`).
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeVarTuple

import msgspec
from aiohttp import web

from quorate.api.http.connection import HttpConnection, ServerState
from quorate.api.http.direct import DirectRequest
from quorate.api.http.guard import login_problem
from quorate.api.http.problems import PROBLEM_TYPE, Problem, overloaded, problem_of_failure
from quorate.api.logins import WRONG_PASSWORD, Login
from quorate.base import steps
from quorate.base.admission.fair_queue import weight_of
from quorate.base.errors import Forbidden
from quorate.base.failure import Failure
from quorate.base.keyspace import TOKEN_BUCKET
from quorate.data.keys import Key
from quorate.data.rights import Need, require
from quorate.data.run_command import outcome_of
from quorate.data.session import Operation, Session
from quorate.data.session_settings import DEFAULTS, Options
from quorate.data.tables.internal_keys import check_plain_write
from quorate.interface.store import Store
from quorate.metadata.table_names import refuse_reply_key
from quorate.metadata.users import Account

Arguments = TypeVarTuple("Arguments")
type Request = DirectRequest | web.BaseRequest

JSON_TYPE = "application/json"
ALONE_HEADER = "Quorate-Alone"
OUT_OF_MEMORY_MESSAGE = "other clients are using all of this node's memory for large values; retry later"
OUT_OF_MEMORY_RETRY_MS = 1_000


class Call:
    """An authenticated request, with its validated parameters."""

    def __init__(
        self,
        server: ServerState,
        connection: HttpConnection,
        request: Request,
        request_id: str,
        path: dict[str, Any],
        need: Need,
        login: Login,
    ) -> None:
        self.server = server
        self.connection = connection
        self.request = request
        self.request_id = request_id
        self.path = path
        """The parameters in the path, by name."""
        self.need = need
        """The right that the route requires."""
        self.login = login
        self.options: dict[str, Any] = {}
        """The query parameters and headers that the request has sent, by name."""
        self.document: Any = None
        """The decoded body, once `read_document` has read it. The audit log quotes it."""
        self.is_repeat = False
        """True if the request gets the stored response of an earlier attempt."""
        self.was_alone = False
        """True if the response must have `ALONE_HEADER`."""
        self.needs_turn = False
        """True while a request that uses data has yet to `take_turn`."""
        self.used_keys: dict[Key, None] | None = None
        """Collects the keys of a sampled request."""

    @property
    def aiohttp_request(self) -> web.BaseRequest:
        """The request, for a route that is not under a key's path, and so is never direct."""
        assert not isinstance(self.request, DirectRequest)
        return self.request

    @property
    def store(self) -> Store:
        return self.server.store

    @property
    def account(self) -> Account:
        """The user whose rights apply to the request."""
        return self.login.account

    @property
    def uses_consensus(self) -> bool:
        """True if the request's bucket has `conflicts=none`."""
        return self.store.bucket_properties(self.path["bucket"]).uses_consensus

    @property
    def key(self) -> Key:
        """The bucket and key in the request's path."""
        return self.path["bucket"], self.path["key"]

    def has_arrived(self) -> bool:
        """True if the whole body has arrived."""
        return isinstance(self.request, DirectRequest) or self.request.content.is_eof()

    def received_bytes(self) -> int:
        """How much of the body has arrived."""
        request = self.request
        if isinstance(request, DirectRequest):
            return request.content_length
        return request.content.total_bytes if request.body_exists else 0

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

    def check_named_key(self) -> None:
        """Raise `CallerError` if the key in the path or query holds stored replies."""
        bucket: bytes = self.path.get("bucket", b"")
        if bucket.startswith(TOKEN_BUCKET):
            refuse_reply_key(bucket, self.path.get("key") or self.options.get("key", b""))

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

    async def perform[Result](self, operation: Callable[[Session], Operation[Result]]) -> Result:
        """Run an operation of the data layer with this call's rights and options. Raises a `Problem` if it fails."""
        session = Session(self.server.database, self.account, self._session_options())
        if self.options.get("local"):
            session.adjust(local_reader=self.store.local_reader)
        if self.used_keys is not None:
            session.adjust(used_keys=self.used_keys)
        session.serve(self.connection.presence, self.request.method in ("GET", "HEAD"))
        outcome = outcome_of(session, operation(session))
        result: Result | Failure
        if isinstance(self.request, DirectRequest):
            result = await outcome
        else:
            result = await await_callback(steps.run, outcome)
        if isinstance(result, Failure):
            raise problem_of_failure(result)
        self.was_alone |= session.was_alone
        return result

    def _session_options(self) -> Options:
        given = self.options
        if not given:
            return DEFAULTS
        return Options(given.get("r", 0), given.get("w", 0), given.get("strict", False), given.get("timeout_ms", 0))

    async def take_turn(self) -> None:
        """Wait for a busy node, once the whole request has arrived. Raises `Problem` if the request cannot start."""
        turn = self.connection.turn
        weight = 1 + weight_of(self.received_bytes())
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


class ShortResponse:
    """A response that is sent in one piece. It costs less than aiohttp's, so the most frequent requests use it."""

    def __init__(self, status: int, headers: dict[str, str], body: bytes = b"") -> None:
        self.status = status
        self.headers = headers
        self.body = body


type Response = ShortResponse | web.StreamResponse
Handler = Callable[[Call], Awaitable[Response]]


async def await_callback[*Arguments, Result](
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


def problem_response(problem: Problem, request_id: str) -> web.Response:
    headers = {"Content-Type": PROBLEM_TYPE, "Cache-Control": "no-store", **problem.headers}
    response = web.Response(status=problem.status, body=problem.body(request_id), headers=headers)
    if problem.close:
        response.force_close()
    return response


def json_response(document: Any, status: int = 200) -> web.Response:
    headers = {"Content-Type": JSON_TYPE, "Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}
    return web.Response(body=msgspec.json.encode(document), status=status, headers=headers)
