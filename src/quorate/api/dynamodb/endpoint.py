"""Answers HTTP requests that have the header `X-Amz-Target`, and runs the upkeep of tables.

A cluster without a password accepts any credentials, but like the other routes only under its own host names. With a
password, a request must be signed with a user's access key (`core.access_keys`). The key's id cannot be guessed, and is
checked before the body is read.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Mapping
from functools import partial
from itertools import product
from typing import TYPE_CHECKING, Final

from aiohttp import web

from quorate.api.dynamodb import service
from quorate.api.dynamodb.call import Call
from quorate.api.dynamodb.retries import Retries
from quorate.api.dynamodb.service import Reply, error_reply
from quorate.api.dynamodb.signature import Signature, signature_in, verify
from quorate.api.http import call as http
from quorate.api.http.bodies import read_body
from quorate.api.http.connection import HttpConnection
from quorate.api.http.problems import Problem
from quorate.api.logins import Login
from quorate.core import steps
from quorate.core.access_keys import access_key
from quorate.core.ring.secrets import ClusterSecret
from quorate.core.tables.errors import TableError
from quorate.core.tables.limits import REQUEST_BYTES_MAX
from quorate.core.users import User
from quorate.data.rights import Need
from quorate.data.session import Session
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.storage import encode
from quorate.data.tables.upkeep import Upkeep

if TYPE_CHECKING:
    from quorate.api.http.listener import HttpListener

_CONTENT_TYPE: Final = "application/x-amz-json-1.0"
_PROBLEMS: Final = {400: "SerializationException", 413: "RequestEntityTooLarge", 503: "ServiceUnavailable"}
"""By status. The others deny access."""
log = logging.getLogger("quorate.dynamodb")


class _ClientSession(Session):
    call: http.Call

    def renew_rights(self) -> None:
        self.account = self.call.server.logins.rights_of(self.call.login)

    @property
    def connected(self) -> bool:
        return self.call.connection.transport is not None


class Endpoint:
    def __init__(self, server: HttpListener) -> None:
        self._server = server
        self._catalog = Catalog(server.store)
        self._upkeep = Upkeep(server.store, server.database, self._catalog)
        self._retries = Retries()
        self._keeps_up = False
        self._users: Mapping[str, User] | None = None
        self._secrets: list[ClusterSecret] = []
        self._keys: dict[str, tuple[str, bytes, str]] = {}
        """Id of an access key → (user, salt of the password, secret), for `_users` and `_secrets`."""

    def keep_up(self) -> None:
        """Begin a round of background work, unless one is running."""
        if not self._keeps_up:
            self._keeps_up = True
            steps.run(self._round(), lambda _: None)

    async def _round(self) -> None:
        try:
            await self._upkeep.round()
        except Exception:
            log.exception("the upkeep of tables has failed; this is a bug")
        self._keeps_up = False

    async def answer(self, connection: HttpConnection, request: web.BaseRequest, request_id: str) -> web.Response:
        is_refused = True
        try:
            reply, is_refused = await self._reply(connection, request, request_id), False
        except TableError as error:
            reply = error_reply(error)
        except Problem as problem:
            reply = error_reply(
                TableError(_PROBLEMS.get(problem.status, service.ACCESS_DENIED), problem.detail), problem.status
            )
        self._server.store.count("dynamodb_requests")
        if reply.error:
            self._server.store.count("dynamodb_refusals" if reply.status < 500 else "dynamodb_failures")
        body = encode(reply.document)
        headers = {"Content-Type": _CONTENT_TYPE, "x-amzn-RequestId": request_id, "x-amz-crc32": str(zlib.crc32(body))}
        response = web.Response(status=reply.status, body=body, headers=headers)
        if is_refused:
            response.force_close()  # The body may be unread.
        return response

    async def _reply(self, connection: HttpConnection, request: web.BaseRequest, request_id: str) -> Reply:
        server, headers = self._server, request.headers
        host, target = headers.get("Host", ""), headers["X-Amz-Target"]
        server.check_certificate(connection)
        server.guard.check_origin(headers.get("Origin"), host)
        signature = signature_in(headers.get("Authorization", ""))
        login, secret = server.logins.initial, ""
        if login is None:
            login, secret = self._login(signature, connection)
        else:
            server.guard.check_host(host)
        call = http.Call(server, connection, request, request_id, {}, Need.NOTHING, login)
        try:
            body = await read_body(call, REQUEST_BYTES_MAX)
            if secret:
                self._verify(signature, secret, call, body)
            server.welcome(connection, call.login)
            session = _ClientSession(server.database, call.account)
            session.call = call
            run = partial(_guarded, Call(session, self._catalog, signature.region, host), target, body, request_id)
            reply: Reply = await http.answer_of(steps.run, self._retries.once(call.account.name, headers, body, run))
        finally:
            server.release(call)
        self._audit(call, target, reply)
        return reply

    def _login(self, signature: Signature, connection: HttpConnection) -> tuple[Login, str]:
        """Whose key the request names, and that key's secret."""
        logins = self._server.logins
        if logins.users is not self._users or logins.cluster_secrets != self._secrets:
            self._users, self._secrets, self._keys = logins.users, logins.cluster_secrets, {}
            for name, user in logins.users.items():
                for password, cluster in product(user.passwords, self._secrets):
                    key = access_key(password, cluster)
                    self._keys[key.id] = (name, password.salt, key.secret)
        name, salt, secret = self._keys.get(signature.key_id, ("", b"", ""))
        login = logins.login_with(name, salt)
        if login is None:
            logins.audit.login("", connection.address, "unknown access key")
            advice = "`quorate user access-key NAME` shows the key of a user"
            raise TableError(
                "UnrecognizedClientException", f"The security token included in the request is invalid. {advice}"
            )
        return login, secret

    def _verify(self, signature: Signature, secret: str, call: http.Call, body: bytes) -> None:
        headers, now_ms = call.request.headers, self._server.clock.wall_ms()
        try:
            verify(signature, secret, call.request.raw_path, lambda name: headers.getall(name, ()), body, now_ms)
        except TableError:
            self._server.logins.audit.login(call.account.name, call.connection.address, "wrong signature")
            raise

    def _audit(self, call: http.Call, target: str, reply: Reply) -> None:
        operation, audit = service.OPERATIONS.get(target), self._server.logins.audit
        if reply.error == service.ACCESS_DENIED:
            audit.denied(call.account.name, call.connection.address, f"{target} {reply.table}")
        elif operation is not None and operation.is_audited:
            audit.action(call.account.name, call.connection.address, f"{target} {reply.table}", reply.error or "ok")


async def _guarded(call: Call, target: str, body: bytes, request_id: str) -> Reply:
    """A bug must not leave the client without a reply."""
    try:
        return await service.respond(call, target, body)
    except Exception:
        log.exception(
            "internal error while answering a DynamoDB request; this is a bug", extra={"request_id": request_id}
        )
        return error_reply(TableError("InternalServerError", "internal error. The node's log has details"), 500)
