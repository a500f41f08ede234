"""KV.FEED and KV.CHANGES: change feeds.

KV.FEED ON|OFF bucket
    -> what KV.INDEX LIST replies
KV.CHANGES bucket [CURSOR c] [LIMIT n] [TIMEOUT ms]
    -> [cursor, [[key, event, what KV.GET replies] ...], 1 if more changes are waiting]
"""

from __future__ import annotations

from typing import Final

from quorate.api.arguments import Convert, cursor, integer_option
from quorate.api.resp import replies
from quorate.api.resp.command import ADMIN, ANY_NUMBER, READ, Command
from quorate.api.resp.commands.indexes import reply_with_indexes
from quorate.api.resp.commands.kv import got
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import NO_LIMIT, parse_options, time_limit
from quorate.base.errors import CallerError
from quorate.base.limits import LIST_PAGE_KEYS_MAX
from quorate.data import feeds
from quorate.data.session import Options, Session
from quorate.node.indexes.declarations import feed_change

_OPTIONS: Final[dict[bytes, Convert]] = {
    b"CURSOR": cursor,
    b"LIMIT": integer_option("LIMIT", 1, LIST_PAGE_KEYS_MAX),
    b"TIMEOUT": time_limit,
}


def kv_feed(connection: RespConnection, arguments: list[bytes]) -> None:
    action = arguments[1].upper()
    if action not in (b"ON", b"OFF"):
        raise CallerError("KV.FEED takes ON or OFF, and a bucket")
    connection.server.store.indexes.change(feed_change(arguments[2], action == b"ON"), reply_with_indexes(connection))


def kv_changes(connection: RespConnection, arguments: list[bytes]) -> None:
    options = parse_options(arguments, 2, _OPTIONS)
    server, timeout_ms = connection.server, connection.time_left(options.get(b"TIMEOUT", NO_LIMIT))
    session = Session(server.database, connection.account, Options(timeout_ms=timeout_ms))
    pending = connection.pending_reply()

    def on_page(page: feeds.ChangesPage) -> None:
        rows = [[replies.bulk(key), replies.bulk(event.encode()), got(result)] for key, event, result in page.changes]
        changes = replies.array([replies.array(row) for row in rows])
        pending.fill(replies.array([replies.bulk(page.cursor.encode()), changes, b":%d\r\n" % page.more]))

    read = feeds.changes(session, server.store, arguments[1], options.get(b"CURSOR", ""), options.get(b"LIMIT", 100))
    session.run(read, pending.unless_failed(on_page))


COMMANDS = [
    Command("kv.feed", kv_feed, 3, 3, "Turn a bucket's change feed on or off", ADMIN, group="kv"),
    Command("kv.changes", kv_changes, 2, ANY_NUMBER, "The keys that have changed since a cursor", READ, group="kv"),
]
