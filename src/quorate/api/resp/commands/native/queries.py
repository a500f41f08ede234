"""Commands that read a bucket page by page, and that manage its indexes and change feed.

KV.KEYS bucket [PREFIX text] [page options]
    -> [cursor, [key ...]]
KV.RANGE prefix [FROM text] [TO text] [REV] [VALUES] [page options]
KV.QUERY bucket index [EQ value | [FROM value] [TO value] [TEXT|NUMBERS]] [REV] [VALUES] [PARTIAL] [WARN]
        [page options]
    -> [cursor, [key ...]], with VALUES [cursor, [[key, what KV.GET replies] ...]]
KV.CHANGES bucket [WAIT ms] [PARTIAL] [page options]
    -> [cursor, [[key, event, what KV.GET replies] ...], 1 if more changes are waiting]
KV.INDEX CREATE bucket name field [TEXT|NUMBER|TIME] | DROP bucket name | LIST bucket
KV.FEED ON|OFF bucket
    -> the bucket's indexes, as JSON

The page options are LIMIT n, CURSOR c and TIMEOUT ms. With PARTIAL, the reply ends with one more element: 1 if too few
replicas have answered. With WARN, it ends with yet another, which is an empty string.
"""

from collections.abc import Callable
from typing import Any, Final

from quorate.api.arguments import Convert, integer_option, parse_cursor, parse_prefix
from quorate.api.resp import replies
from quorate.api.resp.command import READ, USUAL_ARGUMENTS_MAX, Command
from quorate.api.resp.commands.native.kv import encode_get_reply
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import NO_LIMIT, flag, parse_options, parse_time_limit
from quorate.api.resp.overload_retries import FastPathSession
from quorate.api.resp.traffic.pipeline import PendingReply
from quorate.api.resp.traits import reads_named_bucket
from quorate.base.keyspace import canonical_name, check_bucket_name, check_tag
from quorate.base.limits import LIST_PAGE_KEYS_MAX
from quorate.data import feeds, indexes, paged_reads
from quorate.data.run_command import run_command
from quorate.data.session_settings import Options
from quorate.data.typed import typed_reads
from quorate.interface.calls.buckets import parse_name
from quorate.interface.feeds import WAIT_MS_MAX
from quorate.interface.store import KeysPage, KeysRequest

_PAGE_OPTIONS: Final[dict[bytes, Convert]] = {
    b"LIMIT": integer_option("LIMIT", 1, LIST_PAGE_KEYS_MAX),
    b"CURSOR": parse_cursor,
    b"TIMEOUT": parse_time_limit,
}
_KEYS_OPTIONS: Final[dict[bytes, Convert]] = {b"PREFIX": parse_prefix, b"LOCAL": flag, **_PAGE_OPTIONS}
_RANGE_OPTIONS: Final[dict[bytes, Convert]] = {
    b"FROM": lambda text: parse_prefix(text, "FROM"),
    b"TO": lambda text: parse_prefix(text, "TO"),
    b"REV": flag,
    b"VALUES": flag,
    b"LOCAL": flag,
    **_PAGE_OPTIONS,
}
_QUERY_OPTIONS: Final = {
    **_RANGE_OPTIONS,
    b"FROM": bytes,
    b"TO": bytes,
    b"EQ": bytes,
    b"PARTIAL": flag,
    b"TEXT": flag,
    b"NUMBERS": flag,
    b"WARN": flag,
}
_CHANGES_OPTIONS: Final = {b"WAIT": integer_option("WAIT", 0, WAIT_MS_MAX), b"PARTIAL": flag, **_PAGE_OPTIONS}


def _keys_request(connection: RespConnection, bucket: bytes, begin: bytes, options: dict[bytes, Any]) -> KeysRequest:
    return KeysRequest(
        bucket,
        begin,
        options.get(b"LIMIT", 100),
        options.get(b"CURSOR", ""),
        connection.flow.time_left(options.get(b"TIMEOUT", NO_LIMIT)),
        options.get(b"FROM", b""),
        options.get(b"TO", b""),
        b"REV" in options,
        b"VALUES" in options,
        local=b"LOCAL" in options,
    )


def _list_keys(pending: PendingReply, request: KeysRequest, on_page: Callable[[KeysPage], None]) -> None:
    session = FastPathSession(pending, options=Options(timeout_ms=request.timeout_ms))
    run_command(session, session.keys(request), pending.unless_failed(on_page))


def _encode_keys_page(
    page: KeysPage, names: list[bytes], values: bool = False, is_partial: bool = False, warns: bool = False
) -> bytes:
    entries = list(map(replies.bulk, names))
    if values:
        entries = [b"*2\r\n%b%b" % entry for entry in zip(entries, map(encode_get_reply, page.results), strict=True)]
    mark = [replies.integer(page.incomplete)] * is_partial
    warning = [replies.bulk(b"")] * warns
    return replies.array([replies.bulk(page.cursor.encode()), replies.array(entries), *mark, *warning])


def kv_keys(connection: RespConnection, arguments: list[bytes]) -> None:
    check_bucket_name(arguments[1])
    options = parse_options(arguments, 2, _KEYS_OPTIONS)
    request = _keys_request(connection, arguments[1], options.get(b"PREFIX", b""), options)
    pending = connection.pending_reply()
    _list_keys(pending, request, lambda page: pending.fill(_encode_keys_page(page, page.keys)))


def kv_range(connection: RespConnection, arguments: list[bytes]) -> None:
    """List the keys that share a hash tag, in order.

    `prefix` must include the tag, as in `events:{alice}`. Its keys are then adjacent in one partition, so a page costs
    only the keys in it. FROM (inclusive) and TO (exclusive) bound the part of the name after the prefix.
    """
    bucket, begin = connection.state.key(arguments[1])
    check_tag(bucket, begin)
    request = _keys_request(connection, bucket, begin, parse_options(arguments, 2, _RANGE_OPTIONS))
    pending = connection.pending_reply()

    def on_keys(page: KeysPage) -> None:
        if any(map(paged_reads.size_in_pages, page.results)):
            session = FastPathSession(pending)
            run_command(session, typed_reads.with_whole_values(session, bucket, page), pending.unless_failed(on_page))
        else:
            on_page(page)

    def on_page(page: KeysPage) -> None:
        names = connection.state.shown([canonical_name(bucket, key) for key in page.keys], connection.state.database)
        pending.fill(_encode_keys_page(page, names, request.values))

    _list_keys(pending, request, on_keys)


def kv_query(connection: RespConnection, arguments: list[bytes]) -> None:
    options = parse_options(arguments, 3, _QUERY_OPTIONS)
    request = indexes.Query(
        arguments[1],
        parse_name(arguments[2]),
        options.get(b"EQ"),
        options.get(b"FROM"),
        options.get(b"TO"),
        b"REV" in options,
        options.get(b"LIMIT", 100),
        options.get(b"CURSOR", ""),
        b"VALUES" in options,
        b"PARTIAL" in options,
        b"TEXT" in options,
        b"NUMBERS" in options,
    )
    server = connection.server
    timeout_ms = connection.flow.time_left(options.get(b"TIMEOUT", NO_LIMIT))
    pending = connection.pending_reply()
    session = FastPathSession(pending, connection.state.account, Options(timeout_ms=timeout_ms))
    if b"LOCAL" in options:
        session.adjust(local_reader=server.store.local_reader)

    def on_page(page: KeysPage) -> None:
        pending.fill(_encode_keys_page(page, page.keys, request.values, request.partial, b"WARN" in options))

    run_command(session, indexes.query(session, server.store, request), pending.unless_failed(on_page))


def kv_changes(connection: RespConnection, arguments: list[bytes]) -> None:
    options = parse_options(arguments, 2, _CHANGES_OPTIONS)
    server = connection.server
    timeout_ms = connection.flow.time_left(options.get(b"TIMEOUT", NO_LIMIT))
    bucket = arguments[1]
    limit = options.get(b"LIMIT", 100)
    wait_ms = options.get(b"WAIT", 0)
    pending = connection.pending_reply()
    session = FastPathSession(pending, connection.state.account, Options(timeout_ms=timeout_ms))
    is_partial = b"PARTIAL" in options

    async def read() -> feeds.ChangesPage:
        page = await feeds.changes(session, server.store, bucket, options.get(b"CURSOR", ""), limit, True, is_partial)
        if page.changes or not wait_ms:
            return page
        may_have_changes = await feeds.wait(session, server.store, bucket, page, wait_ms)
        connection.excuse_wait(pending)
        if not may_have_changes:
            return page
        # Use a new session, so that it has the user's current rights, and its time limit excludes the wait.
        renewed = FastPathSession(pending, connection.state.account, Options(timeout_ms=timeout_ms))
        return await feeds.changes(renewed, server.store, bucket, page.cursor, limit, True, is_partial)

    def on_page(page: feeds.ChangesPage) -> None:
        rows = [
            [replies.bulk(key), replies.bulk(event.encode()), encode_get_reply(result)]
            for key, event, result in page.changes
        ]
        changes = replies.array([replies.array(row) for row in rows])
        mark = [b":%d\r\n" % page.incomplete] * is_partial
        pending.fill(replies.array([replies.bulk(page.cursor.encode()), changes, b":%d\r\n" % page.more, *mark]))

    run_command(session, read(), pending.unless_failed(on_page))


COMMANDS = [
    Command(
        "kv.keys",
        kv_keys,
        2,
        USUAL_ARGUMENTS_MAX,
        "A page of a bucket's keys",
        READ,
        group="kv",
        need=reads_named_bucket,
    ),
    Command(
        "kv.range",
        kv_range,
        2,
        USUAL_ARGUMENTS_MAX,
        "A page of the keys that share a tag, in order",
        READ,
        1,
        1,
        1,
        "kv",
        True,
    ),
    Command(
        "kv.query",
        kv_query,
        3,
        USUAL_ARGUMENTS_MAX,
        "A page of the keys that an index finds",
        READ,
        group="kv",
        need=reads_named_bucket,
    ),
    Command(
        "kv.changes",
        kv_changes,
        2,
        USUAL_ARGUMENTS_MAX,
        "The keys that have changed since a cursor",
        READ,
        group="kv",
        need=reads_named_bucket,
    ),
]
