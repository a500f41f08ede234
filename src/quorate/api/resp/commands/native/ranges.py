"""KV.RANGE, which lists the keys that share a hash tag, in order.

    KV.RANGE prefix [FROM text] [TO text] [LIMIT n] [REV] [VALUES] [CURSOR c] [TIMEOUT ms]
        -> [cursor, [name ...]], with VALUES [cursor, [[name, what KV.GET replies] ...]]

`prefix` must include the tag, as in `events:{alice}`. Its keys are then adjacent in one partition, so a page costs only
the keys in it. FROM (inclusive) and TO (exclusive) bound the part of the name after the prefix.
"""

from __future__ import annotations

from typing import Final

from quorate.api.arguments import Convert, cursor, integer_option, prefix
from quorate.api.resp import replies
from quorate.api.resp.call import session_for
from quorate.api.resp.command import ANY_NUMBER, READ, Command
from quorate.api.resp.commands.native.kv import got
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import NO_LIMIT, flag, parse_options, time_limit
from quorate.base.keyspace import canonical_name, check_tag
from quorate.base.limits import LIST_PAGE_KEYS_MAX
from quorate.data import paged_reads
from quorate.node.store import KeysPage, KeysRequest


def kv_range(connection: RespConnection, arguments: list[bytes]) -> None:
    bucket, begin = connection.key(arguments[1])
    check_tag(bucket, begin)
    options = parse_options(arguments, 2, _RANGE_OPTIONS)
    request = KeysRequest(
        bucket,
        begin,
        options.get(b"LIMIT", 100),
        options.get(b"CURSOR", ""),
        connection.time_left(options.get(b"TIMEOUT", NO_LIMIT)),
        options.get(b"FROM", b""),
        options.get(b"TO", b""),
        b"REV" in options,
        b"VALUES" in options,
    )
    pending = connection.pending_reply()

    def on_keys(page: KeysPage) -> None:
        if any(map(paged_reads.size_in_pages, page.results)):
            session = session_for(pending)
            session.run(paged_reads.with_whole_values(session, bucket, page), pending.unless_failed(on_page))
        else:
            on_page(page)

    def on_page(page: KeysPage) -> None:
        entries = list(
            map(replies.bulk, connection.shown([canonical_name(bucket, key) for key in page.keys], connection.database))
        )
        if request.values:
            entries = [b"*2\r\n%b%b" % entry for entry in zip(entries, map(got, page.results), strict=True)]
        pending.fill(b"*2\r\n%b*%d\r\n%b" % (replies.bulk(page.cursor.encode()), len(entries), b"".join(entries)))

    connection.store.keys(request, pending.unless_failed(on_keys))


_RANGE_OPTIONS: Final[dict[bytes, Convert]] = {
    b"FROM": lambda text: prefix(text, "FROM"),
    b"TO": lambda text: prefix(text, "TO"),
    b"LIMIT": integer_option("LIMIT", 1, LIST_PAGE_KEYS_MAX),
    b"REV": flag,
    b"VALUES": flag,
    b"CURSOR": cursor,
    b"TIMEOUT": time_limit,
}

COMMANDS = [
    Command(
        "kv.range", kv_range, 2, ANY_NUMBER, "A page of the keys that share a tag, in order", READ, 1, 1, 1, "kv", True
    )
]
