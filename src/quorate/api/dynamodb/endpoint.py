"""Answers HTTP requests that have the header `X-Amz-Target`.

If the cluster has a password, a request must be signed with a user's access key (`metadata.access_keys`). The key's id
cannot be guessed, and is checked before the body is read. Only the dashboard sends no signature: it uses ordinary HTTP
authentication.

If certificates name users, a request is that of its certificate's user unless it names one of Quorate's access keys.
AWS's clients always sign, so any other key is a placeholder, and its signature is ignored.

Without a password, any credentials are accepted, and so is any host name, such as that of a Compose service. The check
of host names protects against web pages (`api.http.guard`), and browsers send `Origin` with every POST. So the host
name is checked only in requests with that header.
"""

import logging
import zlib
from collections.abc import Callable, Mapping
from functools import partial
from itertools import product
from typing import Final, NamedTuple

from aiohttp import web
from multidict import CIMultiDict, MultiMapping

from quorate.api.dynamodb import service
from quorate.api.dynamodb.audited_writes import ItemAudit
from quorate.api.dynamodb.call import NO_BODY, Call, ReadResult
from quorate.api.dynamodb.decoding import DECOMPRESSION_ERROR_TYPE, decompress_body
from quorate.api.dynamodb.retries import RetryDeduplicator
from quorate.api.dynamodb.service import Reply, error_reply
from quorate.api.dynamodb.session import ClientSession
from quorate.api.dynamodb.signature import Signature, parse_signature, verify
from quorate.api.dynamodb.weights import count_requests
from quorate.api.http import call as http
from quorate.api.http.bodies import read_body, send_in_pieces
from quorate.api.http.client_names import tool_of
from quorate.api.http.connection import HttpConnection, ServerState
from quorate.api.http.problems import Problem
from quorate.api.logins import Login
from quorate.api.write_log import Writer
from quorate.base import steps
from quorate.base.failure import Failure
from quorate.base.limits import CLIENT_UNCOUNTED_BYTES
from quorate.data.failures import Failed
from quorate.data.keys import Key
from quorate.data.rights import Need
from quorate.data.session import Operation
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.errors import TableError
from quorate.data.tables.idempotency import Attempt
from quorate.data.tables.limits import REQUEST_BYTES_MAX, REQUEST_MEMORY_BYTES_MAX, RESERVED_BYTES_MAX
from quorate.data.tables.storage import encode
from quorate.data.tables.table import bucket_of
from quorate.data.tables.upkeep import TableUpkeep
from quorate.interface.reports.user_counts import UserCounts
from quorate.metadata.access_keys import access_key, is_quorate_key
from quorate.metadata.secrets import ClusterSecret
from quorate.metadata.users import User

_CONTENT_TYPE: Final = "application/x-amz-json-1.0"
_ERROR_TYPES_BY_STATUS: Final = {400: "SerializationException", 413: "RequestEntityTooLarge", 503: "ServiceUnavailable"}
"""The DynamoDB error for the status of an HTTP problem. Any other status becomes `AccessDeniedException`."""
_READ_OPERATION_SUFFIXES: Final = ("GetItem", "GetItems", "Query", "Scan", "GetRecords")
"""Suffixes of the operations that only read, and can have large replies."""
_EMPTY_SIGNATURE: Final = Signature("", "", "us-east-1", "", "")
_THROTTLED_REPLY: Final = error_reply(TableError("ThrottlingException", http.OUT_OF_MEMORY_MESSAGE))
log = logging.getLogger("quorate.dynamodb")
_OUT_OF_MEMORY_FAILURE: Final = Failure("overloaded", http.OUT_OF_MEMORY_MESSAGE, [], http.OUT_OF_MEMORY_RETRY_MS)
_TOO_LARGE_FAILURE: Final = Failure(
    "overloaded", "the request's items need too much memory; send fewer in each request"
)


class _Caller(NamedTuple):
    login: Login
    signature: Signature
    secret: str
    """The secret of the access key. It is empty if no signature has to be verified."""


class Endpoint:
    """Authenticates DynamoDB requests, runs them, and encodes their replies."""

    def __init__(self, server: ServerState) -> None:
        self._server = server
        self._catalog = Catalog(server.store)
        upkeep = TableUpkeep(server.store, server.database, self._catalog)
        self.keep_up, self.upkeep_progress = upkeep.round, upkeep.progress
        self._retries = RetryDeduplicator(server.store.refusals)
        self._users: Mapping[str, User] | None = None
        self._cluster_secrets: list[ClusterSecret] = []
        self._access_keys: dict[str, tuple[str, bytes, str]] = {}
        """Access key id → (user, salt of the password, secret). It is rebuilt when users or secrets change."""

    async def answer(
        self, connection: HttpConnection, request: web.BaseRequest, request_id: str, login: Login | None
    ) -> web.StreamResponse:
        """Answer a request that aiohttp has parsed. `login` is set for the dashboard, which does not sign requests.

        Afterwards, the caller must release the memory that the connection has reserved.
        """
        server, headers = self._server, request.headers
        try:
            caller = self._identify_caller(connection, headers, login)
            call = http.Call(server, connection, request, request_id, {}, Need.NOTHING, caller.login)
            status, body = await self._reply_to(call, caller)
        except (TableError, Problem) as error:
            connection.release()
            status, body = self._count_and_encode(_reply_for_error(error))
            response = web.Response(status=status, body=body, headers=_response_headers(request_id, body))
            response.force_close()  # The body may be unread.
            return response
        if len(body) > CLIENT_UNCOUNTED_BYTES:
            return await send_in_pieces(call, status, _response_headers(request_id, body), body)
        return web.Response(status=status, body=body, headers=_response_headers(request_id, body))

    async def _reply_to(self, call: http.Call, caller: _Caller) -> tuple[int, bytes]:
        """Return the status and body of the reply. This is a separate function so that the request and the reply's
        document are freed before the body is sent."""
        connection, headers = call.connection, call.request.headers
        try:
            body = await read_body(call, REQUEST_BYTES_MAX, may_be_compressed=True)
            caller = caller._replace(login=call.login)
            self._verify_signature(connection, caller, call.request.raw_path, headers, body)
            if "Content-Encoding" in headers:
                await http.await_callback(steps.run, self._server.database.long_steps.wait())
                body = decompress_body(headers["Content-Encoding"], body)
                call.hold(len(body))
        except Problem:
            self._retries.note_refusal(caller.login.account.name, headers)
            raise
        reply: Reply = await http.await_callback(
            steps.run, self._run_request(connection, caller, headers, body, call.request_id)
        )
        self._write_audit_log(connection, caller, headers["X-Amz-Target"], reply)
        return self._encode_and_reserve(connection, headers["X-Amz-Target"], reply)

    def answer_directly(self, connection: HttpConnection, headers: MultiMapping[str], body: bytes) -> None:
        """Answer a request that has bypassed aiohttp (`api.http.direct`)."""
        server, target = self._server, headers["X-Amz-Target"]
        request_id, began_ms = server.next_request_id(), server.clock.monotonic_ms()

        def send(reply: Reply, is_refused: bool = False) -> None:
            if not is_refused:
                self._write_audit_log(connection, caller, target, reply)
            if server.command_log.is_slow(server.clock.monotonic_ms() - began_ms):
                server.log_slow(connection, headers, began_ms, "POST", target)
            status, encoded = self._encode_and_reserve(connection, target, reply)
            fields = (
                f"Content-Type: {_CONTENT_TYPE}\r\nx-amzn-RequestId: {request_id}\r\n"
                f"Quorate-Request-Id: {request_id}\r\nx-amz-crc32: {zlib.crc32(encoded)}\r\n"
            )
            connection.send_directly(status, fields, encoded, closes=is_refused)

        try:
            caller = self._identify_caller(connection, headers)
            self._verify_signature(connection, caller, "/", headers, body)
            operation = self._run_request(connection, caller, headers, body, request_id)
        except (TableError, Problem) as error:
            send(_reply_for_error(error), is_refused=True)
        else:
            steps.run(operation, send)

    def _identify_caller(
        self, connection: HttpConnection, headers: MultiMapping[str], login: Login | None = None
    ) -> _Caller:
        """Identify the caller from the headers, before the body is read. Raises `TableError` or `Problem`."""
        server, host = self._server, headers.get("Host", "")
        server.check_certificate(connection)
        server.guard.check_origin(headers.get("Origin"), host)
        if login is not None:
            return _Caller(login, _EMPTY_SIGNATURE, "")
        authorization, is_certified = headers.get("Authorization", ""), connection.certified is not None
        signature = _EMPTY_SIGNATURE if is_certified and not authorization else parse_signature(authorization)
        login, secret = server.logins.initial, ""
        if is_certified and not is_quorate_key(signature.key_id):
            login = server.login_by_certificate(connection, headers)
        if login is None:
            login, secret = self._look_up_access_key(signature, connection)
        elif not host or "Origin" in headers:
            server.guard.check_host(host)
        return _Caller(login, signature, secret)

    def _verify_signature(
        self, connection: HttpConnection, caller: _Caller, path: str, headers: MultiMapping[str], body: bytes
    ) -> None:
        """Verify the request's signature. Raises `TableError` if it is wrong."""
        server, (login, signature, secret) = self._server, caller
        try:
            if secret:
                verify(signature, secret, path, lambda name: headers.getall(name, ()), body, server.clock.wall_ms())
        except TableError:
            server.logins.audit.login(login.account.name, connection.address, "wrong signature")
            raise

    def _run_request(
        self, connection: HttpConnection, caller: _Caller, headers: MultiMapping[str], body: bytes, request_id: str
    ) -> Operation[Reply]:
        server, (login, signature, _) = self._server, caller
        server.mark_authenticated(connection, login)
        reservation = Reservation(connection)
        session = ClientSession(server, login, reservation.add)
        session.serve(connection.presence, headers["X-Amz-Target"].endswith(_READ_OPERATION_SUFFIXES))
        counts = connection.user_counts
        counts.received_bytes += len(body)
        weight = counts.count_command()
        on_table = _first_table_sampler(counts, login, weight, len(body)) if weight else None
        write_log, tool, audit = server.logins.audit.writes, tool_of(headers), None
        if write_log.has_audited_buckets or tool is not None:
            writer = Writer(login.account, connection.address, tool)
            audit = ItemAudit(write_log, writer, headers["X-Amz-Target"].rpartition(".")[2])

        def run(attempt: Attempt | None) -> Operation[Reply]:
            call = Call(session, self._catalog, signature.region, headers.get("Host", ""), attempt, on_table, audit)
            operation = _run_catching_bugs(call, reservation, headers["X-Amz-Target"], body, request_id)
            return self._run_sampled(connection, headers, session, weight, operation) if weight else operation

        start = partial(self._retries.run_once, login.account.name, headers, body, run)
        requests = count_requests(headers["X-Amz-Target"], len(body))
        if connection.turn.try_begin(requests):
            return start()
        on_refused = partial(self._retries.note_refusal, login.account.name, headers)
        return _run_in_turn(connection, session, requests, start, on_refused)

    async def _run_sampled(
        self,
        connection: HttpConnection,
        headers: MultiMapping[str],
        session: ClientSession,
        weight: int,
        operation: Operation[Reply],
    ) -> Reply:
        used_keys: dict[Key, None] = {}
        session.adjust(used_keys=used_keys)
        reply = await operation
        self._server.note_key_client(connection, headers, session.account.name, used_keys, weight)
        return reply

    def _encode_and_reserve(self, connection: HttpConnection, target: str, reply: Reply) -> tuple[int, bytes]:
        """Encode a reply, release the request's memory, and reserve memory for the reply.

        If no memory is left, a read gets a throttling error. A write may already be done, so its connection is closed
        instead.
        """
        connection.turn.end()
        status, body = self._count_and_encode(reply)
        connection.user_counts.sent_bytes += len(body)
        connection.release()
        if len(body) <= CLIENT_UNCOUNTED_BYTES or connection.hold(len(body)):
            return status, body
        if not target.endswith(_READ_OPERATION_SUFFIXES) and type(reply.document) is not ReadResult:
            connection.give_way()
        self._server.store.count("dynamodb_refusals")
        return _THROTTLED_REPLY.status, encode(_THROTTLED_REPLY.document)

    def _count_and_encode(self, reply: Reply) -> tuple[int, bytes]:
        self._server.store.count("dynamodb_requests")
        if reply.error:
            self._server.store.count("dynamodb_refusals" if reply.status < 500 else "dynamodb_failures")
        return reply.status, b"" if reply.document is NO_BODY else encode(reply.document)

    def _look_up_access_key(self, signature: Signature, connection: HttpConnection) -> tuple[Login, str]:
        """The user and the secret of the access key that the signature names. Raises `TableError`."""
        logins = self._server.logins
        if logins.users is not self._users or logins.cluster_secrets != self._cluster_secrets:
            self._users, self._cluster_secrets, self._access_keys = logins.users, logins.cluster_secrets, {}
            for name, user in logins.users.items():
                for password, cluster in product(user.passwords, self._cluster_secrets):
                    key = access_key(password, cluster)
                    self._access_keys[key.id] = (name, password.salt, key.secret)
        name, salt, secret = self._access_keys.get(signature.key_id, ("", b"", ""))
        login = logins.login_with(name, salt)
        if login is None:
            logins.audit.login("", connection.address, "unknown access key")
            advice = "`quorate user access-key NAME` shows the key of a user"
            raise TableError(
                "UnrecognizedClientException", f"The security token included in the request is invalid. {advice}"
            )
        return login, secret

    def _write_audit_log(self, connection: HttpConnection, caller: _Caller, target: str, reply: Reply) -> None:
        operation, audit, user = service.OPERATIONS.get(target), self._server.logins.audit, caller.login.account.name
        if reply.error == service.ACCESS_DENIED:
            audit.denied(user, connection.address, f"{target} {reply.table}")
        elif operation is not None and operation.is_audited:
            audit.action(user, connection.address, f"{target} {reply.table}", reply.error or "ok")


def _response_headers(request_id: str, body: bytes) -> CIMultiDict[str]:
    crc32 = str(zlib.crc32(body))
    return CIMultiDict({"Content-Type": _CONTENT_TYPE, "x-amzn-RequestId": request_id, "x-amz-crc32": crc32})


def _first_table_sampler(counts: UserCounts, login: Login, weight: int, size_bytes: int) -> Callable[[str, bool], None]:
    is_sampled = False

    def sample(table: str, is_write: bool) -> None:
        nonlocal is_sampled
        bucket = bucket_of(table)
        if not is_sampled and (login.account.writes(bucket) if is_write else login.account.reads(bucket)):
            is_sampled = True
            counts.add_sample(weight, size_bytes, bucket, is_write)

    return sample


def _reply_for_error(error: TableError | Problem) -> Reply:
    if isinstance(error, TableError):
        return error_reply(error, 500 if error.kind == DECOMPRESSION_ERROR_TYPE else 400)
    return error_reply(
        TableError(_ERROR_TYPES_BY_STATUS.get(error.status, service.ACCESS_DENIED), error.detail), error.status
    )


async def _run_in_turn(
    connection: HttpConnection,
    session: ClientSession,
    weight: int,
    start: Callable[[], Operation[Reply]],
    on_refused: Callable[[], None],
) -> Reply:
    failure = await steps.Wait[Failure | None](partial(connection.turn.wait, weight, 0))
    if failure is not None:
        on_refused()
        return error_reply(TableError("ThrottlingException", failure.message))
    session.renew_rights()
    return await start()


async def _run_catching_bugs(call: Call, reservation: Reservation, target: str, body: bytes, request_id: str) -> Reply:
    """Run the operation, and turn an unexpected exception into a 500, so that the client always gets a reply."""
    try:
        reply = await service.respond(call, target, body)
    except Exception:
        log.exception(
            "internal error while answering a DynamoDB request; this is a bug", extra={"request_id": request_id}
        )
        reply = error_reply(TableError("InternalServerError", "internal error. The node's log has details"), 500)
    reservation.has_ended = True
    return reply


class Reservation:
    """The memory that one request has reserved. Its connection releases it when the reply is ready."""

    __slots__ = ("_connection", "_reserved_bytes", "has_ended")

    def __init__(self, connection: HttpConnection) -> None:
        self._connection = connection
        self._reserved_bytes = 0
        self.has_ended = False

    def add(self, size: int) -> None:
        """Reserve `size` more bytes, or release them if it is negative. Raises `Failed` if there is no room."""
        if self.has_ended:
            return
        total = self._reserved_bytes + size
        if total > REQUEST_MEMORY_BYTES_MAX:
            raise Failed(_TOO_LARGE_FAILURE)
        if not self._connection.hold(min(total, RESERVED_BYTES_MAX) - min(self._reserved_bytes, RESERVED_BYTES_MAX)):
            raise Failed(_OUT_OF_MEMORY_FAILURE)
        self._reserved_bytes = total
