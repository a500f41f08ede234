"""KV.GET, KV.PUT and KV.DEL: Dynamo's interface, with contexts and siblings.

    KV.GET key [R n] [TIMEOUT ms] [LIFETIMES] [LOCAL]  -> [context, [[value, content-type, written, expires] ...]]
    KV.PUT key value [TTL s | PXAT unix-ms] [TYPE content-type [IMPLIED]] [the options of KV.DEL]  -> context
    KV.DEL key [CTX c] [W n] [OP id] [STRICT] [TIMEOUT ms] [IF condition]                          -> context

A context is an opaque token for one key. A write with a context replaces the versions that its client has read, and a
write without one replaces all. The empty context replaces none, so its value becomes a sibling. A put with a
context keeps the TTL, unless it names one.

A JSON object or array replaces a collection only with a `TYPE` that the user has chosen. `IMPLIED` marks one that a
client library has derived from the value (`values.plain.flattening`).

KV.GET lists the oldest sibling first. Its times are Unix milliseconds, and `expires` is 0 for never. With `LIFETIMES`,
each row has one more element: 1 if the value uses the bucket's `ttl`, and otherwise 0. That element is optional because
released clients expect an exact number of elements. `LOCAL` reads a `conflicts=none` key from a copy in the node's
region, which may be old.

`IF ABSENT`, `IF PRESENT` and `IF context` make a write conditional. In a `conflicts=none` bucket, `CTX` means `IF
context`. The empty context means `ABSENT`. If the condition fails, the reply is that of KV.GET, so the client can retry
without another read.
"""

from collections.abc import Callable
from typing import Any, Final, cast

from msgspec.structs import replace

from quorate.api.arguments import Convert, content_type, hash_operation_id, integer_option
from quorate.api.resp import replies
from quorate.api.resp.bucket_refusals import ERROR_PREFIXES_BY_MEDIA_TYPE, is_table_description
from quorate.api.resp.call import announce_put, with_publication
from quorate.api.resp.command import READ, USUAL_ARGUMENTS_MAX, WRITE, direct_command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import NO_LIMIT, flag, parse_options, parse_time_limit
from quorate.api.resp.overload_retries import FastPathSession, PendingRead, PendingWrite
from quorate.api.resp.replies import bulk_header
from quorate.api.resp.traits import has_option
from quorate.base.byte_scans import is_object_or_array
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import stored_bucket
from quorate.base.limits import REPLICAS_MAX
from quorate.base.ranges import COUNT_MAX
from quorate.base.reply_codes import ReplyCode
from quorate.data import paged_reads
from quorate.data.keys import Key, condition_for, condition_of_context
from quorate.data.run_command import run_command
from quorate.data.session_settings import Options
from quorate.data.tables.protection import context_of_kept_description
from quorate.data.ttls import TTL_MS_MAX, expiring_at, inherits_ttl, uses_bucket_ttl, with_seen_expiry
from quorate.data.typed import conditional_puts, typed_puts, typed_reads
from quorate.data.typed.json_check import check_json
from quorate.data.typed.typed_values import is_typed, siblings_of
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.versions.record import Context, Sibling
from quorate.interface.store import own_quorum_failure
from quorate.values.elements.changes import ALWAYS, IF_ABSENT, IF_PRESENT
from quorate.values.plain.operations import AGE_ASSUMED
from quorate.values.requests import AGE_MAX_MS, AGE_UNKNOWN, PutRequest
from quorate.values.versions.context_tokens import context_token, decode_context, reply_token


class PendingKvGet(PendingRead):
    """The pending reply of a KV.GET."""

    special_encoder: Callable[[GetResult], bytes] | None = None

    def on_result(self, result: GetResult | Failure) -> None:
        if isinstance(result, GetResult) and result.collection is not None and result.collection.is_paged:
            session = FastPathSession(self)
            run_command(
                session,
                typed_reads.as_typed_value(session, (self.request.bucket, self.request.key), result),
                self.on_whole,
            )
        else:
            self.on_whole(result)

    def on_whole(self, result: GetResult | Failure) -> None:
        if not isinstance(result, GetResult):
            self.fill(replies.failure(result))
        elif result.is_alone and self.request.r > 1:
            self.fill(replies.failure(own_quorum_failure("r", self.request.r)))
        else:
            encode = self.special_encoder
            self.fill(encode_get_reply(result) if encode is None else encode(result))


def _encode_with_lifetimes(result: GetResult) -> bytes:
    rows = [
        [one.value, one.content_type.encode(), one.time >> 16, one.expiry_ms, int(uses_bucket_ttl(one))]
        for one in siblings_of(result)
    ]
    return replies.encode([reply_token(result.context, result.is_alone), rows], False)


class PendingKvPut(PendingWrite):
    """The pending reply of a KV.PUT or KV.DEL."""

    def on_result(self, result: PutResult | Failure) -> None:
        # A put of a collection runs in a session, which publishes the keyspace events itself.
        if self.connection.announces and type(self.request) is PutRequest and not is_typed(self.request.content_type):
            announce_put(self, self.request, result)
        self.on_announced(result)

    def on_announced(self, result: PutResult | Failure) -> None:
        if not isinstance(result, PutResult):
            self.fill(encode_put_failure(result))
        elif result.done or result.before is None:
            self.fill(replies.bulk(reply_token(result.context, result.is_alone)))
        elif paged_reads.size_in_pages(result.before):
            session = FastPathSession(self)
            key = (self.request.bucket, self.request.key)
            run_command(session, typed_reads.with_whole_before(session, key, result), self.on_announced)
        else:
            self.fill(encode_get_reply(result.before))

    def on_kept_description(self, kept: Context | Failure | None) -> None:
        if kept is None:
            connection = cast(RespConnection, self.connection)
            connection.store.put(self.request, self.on_first_attempt, connection.gave_up)
        elif isinstance(kept, Failure):
            self.fill(replies.failure(kept))
        else:
            self.fill(replies.bulk(context_token(kept)))


def encode_put_failure(failure: Failure) -> bytes:
    """Encode the failure of a put. Unlike in Redis's commands, WRONGTYPE has a message that names the next step."""
    return replies.error("WRONGTYPE", failure.message) if failure.kind == "wrong type" else replies.failure(failure)


def encode_get_reply(result: GetResult) -> bytes:
    token = reply_token(result.context, result.is_alone)
    siblings = result.siblings or siblings_of(result)
    if len(siblings) == 1:
        return b"*2\r\n%b%b\r\n*1\r\n%b" % (bulk_header(token), token, _encode_sibling(siblings[0]))
    body = b"".join([_encode_sibling(sibling) for sibling in siblings])
    return b"*2\r\n%b%b\r\n*%d\r\n%b" % (bulk_header(token), token, len(siblings), body)


def _encode_sibling(sibling: Sibling) -> bytes:
    value = sibling.value
    content_type = sibling.content_type.encode()
    return b"*4\r\n%b%b\r\n%b%b\r\n:%d\r\n:%d\r\n" % (
        bulk_header(value),
        value,
        bulk_header(content_type),
        content_type,
        sibling.time >> 16,
        sibling.expiry_ms,
    )


def kv_get(connection: RespConnection, arguments: list[bytes]) -> None:
    bucket, key = connection.state.key(arguments[1])
    if len(arguments) == 2:
        request = GetRequest(bucket, key)
    else:
        options = parse_options(arguments, 2, _GET_OPTIONS)
        limit = options.get(b"TIMEOUT", NO_LIMIT)
        if b"STAGED" in options:
            if not _check_staged_allowed(connection):
                return
            bucket = stored_bucket(bucket, options[b"STAGED"])
        request = GetRequest(bucket, key, options.get(b"R", 0), connection.flow.time_left(limit))
        if b"LOCAL" in options:
            _start_local_get(connection, request, b"LIFETIMES" in options)
            return
        if b"LIFETIMES" in options:
            _start_get(connection, request, _encode_with_lifetimes)
            return
    _start_get(connection, request, None)


def _start_get(connection: RespConnection, request: GetRequest, encoder: Callable[[GetResult], bytes] | None) -> None:
    pending = PendingKvGet(connection, connection.state.resp3)
    pending.special_encoder = encoder
    pending.request = request
    connection.pipeline.pending.append(pending)
    connection.store.get(request, pending.on_first_attempt)


def _start_local_get(connection: RespConnection, request: GetRequest, has_lifetimes: bool) -> None:
    pending = PendingKvGet(connection, connection.state.resp3)
    pending.special_encoder = _encode_with_lifetimes if has_lifetimes else None
    pending.request = request
    connection.pipeline.pending.append(pending)
    session = FastPathSession(pending, options=Options(request.r, timeout_ms=request.timeout_ms))
    session.adjust(local_reader=connection.store.local_reader)
    run_command(session, session.get((request.bucket, request.key)), pending.on_result)


def kv_put(connection: RespConnection, arguments: list[bytes]) -> None:
    bucket, key = connection.state.key(arguments[1])
    value = arguments[2]
    if len(value) > connection.server.value_bytes_max:
        kind = parse_options(arguments, 3, _PUT_OPTIONS).get(b"TYPE", "")
        if not is_typed(kind):  # The parser has already checked the size of a collection.
            connection.server.database.check_value(value)
    has_chosen_type = False
    if len(arguments) == 3:
        request = PutRequest(bucket, key, value)
    # Fast path for the Python client's plain put.
    elif len(arguments) == 7 and arguments[3] == b"OP" and arguments[5] == b"TIMEOUT":
        operation = hash_operation_id(arguments[4])
        limit = parse_time_limit(arguments[6])
        request = PutRequest(bucket, key, value, operation=operation, timeout_ms=connection.flow.time_left(limit))
        if limit[2] is not None:
            request = _mark_as_retry(connection, request, limit[0], limit[2])
    else:
        options = parse_options(arguments, 3, _PUT_OPTIONS)
        if b"STAGED" in options:
            if not _check_staged_allowed(connection):
                return
            bucket = stored_bucket(bucket, options[b"STAGED"])
        request = _parse_write_request(connection, bucket, key, value, False, options)
        if request.content_type and is_typed(request.content_type):
            _put_typed(connection, request)
            return
        if request.content_type and b"IMPORT" not in options:
            check_json(value, request.content_type)
        # With IF, an import renews the stream in the description that it has just read.
        if is_table_description(connection.server.store, bucket, key) and b"IF" not in options:
            _put_description(connection, request)
            return
        has_chosen_type = b"TYPE" in options and b"IMPLIED" not in options
    if not has_chosen_type and is_object_or_array(value):
        request = replace(request, spares_collection=True)
    start_put(connection, request)


def with_exact_expiry(request: PutRequest, options: dict[bytes, Any], now_ms: int) -> PutRequest:
    """Apply the option PXAT to `request`. Raises `CallerError`."""
    if b"TTL" in options:
        raise CallerError("syntax error: options TTL and PXAT cannot be combined")
    return expiring_at(request, options[b"PXAT"], now_ms)


def _needs_key_transaction(connection: RespConnection, request: PutRequest) -> bool:
    return bool(request.condition) and not connection.store.bucket_properties(request.bucket).uses_consensus


def _put_in_key_transaction(connection: RespConnection, request: PutRequest) -> None:
    pending = PendingKvPut(connection, connection.state.resp3)
    pending.request = request
    connection.pipeline.pending.append(pending)
    pending.hold(len(request.value))
    session = FastPathSession(pending, options=Options(0, request.w, request.strict, request.timeout_ms))
    run_command(session, conditional_puts.put(session, request), pending.on_announced)


def _put_typed(connection: RespConnection, request: PutRequest) -> None:
    if _needs_key_transaction(connection, request):
        _put_in_key_transaction(connection, request)
        return
    pending = PendingKvPut(connection, connection.state.resp3)
    pending.request = request
    connection.pipeline.pending.append(pending)
    pending.hold(len(request.value))
    session = FastPathSession(pending)
    run_command(session, typed_puts.put(session, request), pending.on_result)


def _put_description(connection: RespConnection, request: PutRequest) -> None:
    """Skip the put of a table's description if the table exists, so that an import into it goes on."""
    pending = PendingKvPut(connection, connection.state.resp3)
    pending.request = request
    connection.pipeline.pending.append(pending)
    pending.hold(len(request.value))
    session = FastPathSession(pending)
    run_command(
        session, context_of_kept_description(session, request.bucket, request.value), pending.on_kept_description
    )


def kv_del(connection: RespConnection, arguments: list[bytes]) -> None:
    bucket, key = connection.state.key(arguments[1])
    start_put(
        connection, _parse_write_request(connection, bucket, key, b"", True, parse_options(arguments, 2, _DEL_OPTIONS))
    )


def _parse_write_request(
    connection: RespConnection, bucket: bytes, key: bytes, value: bytes, delete: bool, options: dict[bytes, Any]
) -> PutRequest:
    """Build the request of a KV.PUT or KV.DEL with options. Raises `CallerError`."""
    limit = options.get(b"TIMEOUT", NO_LIMIT)
    condition, context = _parse_condition(connection, bucket, options)
    if b"W" in options:
        connection.state.own_writes().note_quorum(options[b"W"])
    ttl_ms, has_exact_expiry = options.get(b"TTL", -1), b"PXAT" in options
    request = PutRequest(
        bucket,
        key,
        value,
        options.get(b"TYPE", ""),
        context,
        w=options.get(b"W", 0),
        ttl_ms=ttl_ms,
        operation=options.get(b"OP", 0),
        timeout_ms=connection.flow.time_left(limit),
        delete=delete,
        strict=b"STRICT" in options,
        condition=condition,
        inherits_expiry=not (delete or has_exact_expiry) and inherits_ttl(context, ttl_ms),
    )
    if has_exact_expiry:
        request = with_exact_expiry(request, options, connection.server.clock.wall_ms())
    elif context is not None:
        request = with_seen_expiry(request, connection.server.clock)
    return request if limit[2] is None else _mark_as_retry(connection, request, limit[0], limit[2])


def _check_staged_allowed(connection: RespConnection) -> bool:
    """True if the user may use the option STAGED, which only admins may. Otherwise this also replies with an error."""
    account = connection.state.account
    if not account.everything:
        connection.server.logins.audit.denied(account.name, connection.state.address, "staged")
        text = f"user '{account.name}' is no admin, and STAGED is for admins"
        connection.reply(replies.error("NOPERM", text, ReplyCode.NOT_ADMIN))
    return bool(account.everything)


def _mark_as_retry(connection: RespConnection, request: PutRequest, limit_ms: int, age_ms: int) -> PutRequest:
    """Mark `request` as a retry. `age_ms` and `limit_ms` are its age and time limit when the client sent it."""
    if age_ms == AGE_UNKNOWN and not _is_conditional(connection, request):
        age_ms = AGE_ASSUMED
    elif age_ms >= 0:
        age_ms = min(age_ms + limit_ms - request.timeout_ms, AGE_MAX_MS)
    return replace(request, repeated=True, age_ms=age_ms)


def _is_conditional(connection: RespConnection, request: PutRequest) -> bool:
    if request.context is not None and request.context.clock:
        return connection.store.bucket_properties(request.bucket).uses_consensus
    return bool(request.condition)


def start_put(connection: RespConnection, request: PutRequest) -> None:
    """Send a put to the store, and reply with the new context."""
    if request.condition and _needs_key_transaction(connection, request):
        _put_in_key_transaction(connection, request)
        return
    size = len(request.value)
    connection.pipeline.held_bytes += size
    if connection.announces:
        request = with_publication(connection, request)
    pending = PendingKvPut(connection, connection.state.resp3, size)
    pending.request = request
    connection.pipeline.pending.append(pending)
    connection.store.put(request, pending.on_first_attempt, connection.gave_up)


def _parse_condition(
    connection: RespConnection, bucket: bytes, options: dict[bytes, Any]
) -> tuple[int, Context | None]:
    """Return the condition and the context that the options IF and CTX give a write. Raises `CallerError`."""
    text: bytes | None = options.get(b"IF")
    if text is None:
        seen: Context | None = options.get(b"CTX")
        return (ALWAYS if seen is None else condition_of_context(connection.store, bucket, seen)), seen
    if b"CTX" in options:
        raise CallerError("give either CTX or IF, not both: IF already selects the versions to replace")
    name = text.upper()
    if name in (b"ABSENT", b"PRESENT"):
        return IF_ABSENT if name == b"ABSENT" else IF_PRESENT, None
    try:
        context = decode_context(text)
    except CallerError as error:
        raise CallerError(f"expected ABSENT, PRESENT or a context after IF: {error}") from None
    return condition_for(context), context


def _parse_ttl_ms(text: bytes) -> int:
    return int(_parse_ttl_s(text)) * 1000


_parse_ttl_s: Final = integer_option("TTL (seconds)", 0, TTL_MS_MAX // 1000)

_STAGED_OPTION: Final[dict[bytes, Convert]] = {b"STAGED": integer_option("STAGED", 1, COUNT_MAX)}
_GET_OPTIONS: Final[dict[bytes, Convert]] = {
    **_STAGED_OPTION,
    b"R": integer_option("R", 1, REPLICAS_MAX),
    b"TIMEOUT": parse_time_limit,
    b"LIFETIMES": flag,
    b"LOCAL": flag,
}
_WRITE_OPTIONS: Final[dict[bytes, Convert]] = {
    b"CTX": decode_context,
    b"W": integer_option("W", 1, REPLICAS_MAX),
    b"OP": hash_operation_id,
    b"STRICT": flag,
    b"TIMEOUT": parse_time_limit,
    b"IF": bytes,
}
# `quorate import` adds IMPORT to delete the item of a table (`api.resp.bucket_refusals`).
_DEL_OPTIONS: Final[dict[bytes, Convert]] = {**_WRITE_OPTIONS, b"IMPORT": flag}
PXAT_OPTION: Final[dict[bytes, Convert]] = {b"PXAT": integer_option("PXAT (Unix milliseconds)", 1, COUNT_MAX)}
_PUT_OPTIONS: Final[dict[bytes, Convert]] = {
    **_WRITE_OPTIONS,
    **_STAGED_OPTION,
    b"TTL": _parse_ttl_ms,
    **PXAT_OPTION,
    b"TYPE": content_type,
    b"IMPLIED": flag,
    b"IMPORT": flag,  # An export may have invalid JSON, which earlier releases have stored.
}


def _consensus_for_put(arguments: list[bytes], keys: list[Key]) -> tuple[list[Key], str]:
    for argument in arguments[3:]:
        if argument in ERROR_PREFIXES_BY_MEDIA_TYPE:
            return keys, ERROR_PREFIXES_BY_MEDIA_TYPE[argument]
    return [], ""


def _is_not_staged(arguments: list[bytes]) -> bool:
    return not has_option(3, b"STAGED")(arguments)


COMMANDS = [
    direct_command("kv.get", kv_get, 2, USUAL_ARGUMENTS_MAX, "All siblings of a key and their context", READ, "kv"),
    direct_command(
        "kv.put",
        kv_put,
        3,
        USUAL_ARGUMENTS_MAX,
        "Replace the key's value, or the versions in a context",
        WRITE,
        "kv",
        consensus=_consensus_for_put,
        writes_if=_is_not_staged,
    ),
    direct_command(
        "kv.del",
        kv_del,
        2,
        USUAL_ARGUMENTS_MAX,
        "Delete the key's value, or the versions in a context",
        WRITE,
        "kv",
    ),
]
