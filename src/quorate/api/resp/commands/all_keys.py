"""Commands on all keys that the user may read: SCAN, KEYS, DBSIZE, RANDOMKEY, FLUSHDB and FLUSHALL.

Every node lists all keys, not only those of its slots. So a cluster client that scans every node finds each key once
on each, which SCAN allows.

There is one database, so FLUSHDB and FLUSHALL do the same: they delete what the user may write. Rejected: to flush only
the default bucket. `SET shop:1:x` is in bucket `shop`, and would survive the FLUSHDB of a cache with that prefix.
"""

from __future__ import annotations

from quorate.api.arguments import integer
from quorate.api.resp import replies
from quorate.api.resp.call import Call, handler_of
from quorate.api.resp.command import ANY_NUMBER, READ, WRITE, Command
from quorate.api.resp.options import SCAN_OPTIONS, parse_options
from quorate.api.resp.scan_cursors import CURSOR_MAX
from quorate.core.errors import CallerError
from quorate.core.store import Failure
from quorate.data import listing
from quorate.data.key_patterns import KeyPattern


async def scan(call: Call, arguments: list[bytes]) -> bytes:
    """SCAN cursor [MATCH pattern] [COUNT n] [TYPE type]"""
    cursors, owner = call.connection.server.scan_cursors, (call.account.name, b"")
    begin = integer(arguments[1], "the cursor", 0, CURSOR_MAX)
    cursor = cursors.text_of(begin, owner)
    options = parse_options(arguments, 2, SCAN_OPTIONS)
    pattern, type_name = options.get(b"MATCH", listing.ALL), options.get(b"TYPE", b"").decode("latin-1").lower()
    names, cursor = await listing.scan(call, pattern, cursor, options.get(b"COUNT", 10), type_name)
    number = cursors.number_of(cursor, begin, owner)
    return replies.array([replies.bulk(b"%d" % number), replies.bulks(call.connection.shown(names))])


async def keys(call: Call, arguments: list[bytes]) -> bytes:
    return replies.bulks(call.connection.shown(await listing.names(call, KeyPattern(arguments[1]))))


async def dbsize(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(await listing.count(call))


async def randomkey(call: Call, arguments: list[bytes]) -> bytes:
    name = await listing.random_name(call)
    return replies.null(call.resp3) if name is None else replies.bulk(*call.connection.shown([name]))


async def flush(call: Call, arguments: list[bytes]) -> bytes:
    """FLUSHDB or FLUSHALL [ASYNC | SYNC]. Both options reply when all keys are deleted."""
    if len(arguments) == 2 and arguments[1].upper() not in (b"ASYNC", b"SYNC"):
        raise CallerError("syntax error: there are ASYNC and SYNC, which do the same")
    connection, user = call.connection, call.account.name
    deleted = await call.outcome(listing.delete_all(call))
    result = deleted.message if isinstance(deleted, Failure) else f"ok: {deleted} keys deleted"
    connection.server.logins.audit.action(user, connection.address, arguments[0].decode().upper(), result)
    return replies.failure(deleted) if isinstance(deleted, Failure) else replies.OK


COMMANDS = [
    Command("scan", handler_of(scan), 2, ANY_NUMBER, "A page of keys", READ),
    Command("keys", handler_of(keys), 2, 2, "All keys that match a pattern", READ),
    Command("dbsize", handler_of(dbsize), 1, 1, "How many keys there are", READ, group="server"),
    Command("randomkey", handler_of(randomkey), 1, 1, "Any key", READ),
    Command("flushdb", handler_of(flush), 1, 2, "Delete all keys that the user may write", WRITE, group="server"),
    Command("flushall", handler_of(flush), 1, 2, "Delete all keys that the user may write", WRITE, group="server"),
]
