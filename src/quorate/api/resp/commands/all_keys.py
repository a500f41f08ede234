"""KEYS, DBSIZE, RANDOMKEY, FLUSHDB and FLUSHALL: about the keys of all buckets to which the user has the right.

They go through the keys page by page. KEYS holds no more names than fit into a reply; the others hold one page. All
take time that grows with the number of keys, and end when the client has closed its connection.

There is one database, so FLUSHDB and FLUSHALL do the same: they delete what the user may write. An application whose
user may only write its own buckets can clear its cache, as frameworks do, and nothing else. Rejected: to spare all but
the default bucket. `SET shop:1:x` is in bucket `shop`, and would survive the `FLUSHDB` of a cache that calls all its
keys `shop:…`.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from quorate.api.resp import replies
from quorate.api.resp.commands.command import READ, WRITE, Command
from quorate.api.resp.fan_out import FanOut
from quorate.api.resp.key_patterns import KeyPattern
from quorate.api.resp.pending_replies import PendingReply
from quorate.core.errors import CallerError
from quorate.core.keyspace import split_name
from quorate.core.limits import COMMAND_BYTES_MAX, LIST_PAGE_KEYS_MAX
from quorate.core.store import Failure, KeysPage, PutRequest

if TYPE_CHECKING:
    from quorate.api.resp.connection import RespConnection

_ALL = KeyPattern(b"*")
OnNames = Callable[[list[bytes], Callable[[], None]], None]
"""Called with each page of names, and with what to call when the next one may come."""


def _walk(
    pending: PendingReply,
    pattern: KeyPattern,
    on_names: OnNames,
    done: Callable[[], None],
    on_closed: Callable[[], None] = lambda: None,
) -> None:
    """Go through all keys that match, and answer with a failure if there is one."""
    connection = pending.connection
    login, logins, scheduler = connection.login, connection.server.logins, connection.server.scheduler
    cursor = ""

    def ask() -> None:
        if connection.open:
            connection.store.keys(pattern.request(LIST_PAGE_KEYS_MAX, cursor), pending.unless_failed(on_page))
        else:
            on_closed()

    def on_page(page: KeysPage) -> None:
        nonlocal cursor
        cursor = page.cursor
        account = logins.rights_of(login)  # The walk may take long, and rights may change.
        # Not from here: there may be any number of pages, and each may be answered immediately.
        on_names(pattern.names(page, account), lambda: scheduler.call_soon(ask) if cursor else done())

    ask()


def keys(connection: RespConnection, arguments: list[bytes]) -> None:
    pattern = KeyPattern(arguments[1])
    pending = connection.pending_reply()
    bodies: list[bytes] = []
    count = size = 0

    def on_names(names: list[bytes], go_on: Callable[[], None]) -> None:
        nonlocal count, size
        body = b"".join([replies.bulk(name) for name in names])
        count += len(names)
        size += len(body)
        if size > COMMAND_BYTES_MAX:
            message = f"the names have more than {COMMAND_BYTES_MAX} bytes; use SCAN, or a narrower pattern"
            pending.fill(replies.caller_error(CallerError(message)))
            return
        bodies.append(body)
        pending.hold(len(body))
        go_on()

    _walk(pending, pattern, on_names, lambda: pending.fill(b"*%d\r\n%b" % (count, b"".join(bodies))))


def dbsize(connection: RespConnection, arguments: list[bytes]) -> None:
    pending = connection.pending_reply()
    count = 0

    def on_names(names: list[bytes], go_on: Callable[[], None]) -> None:
        nonlocal count
        count += len(names)
        go_on()

    _walk(pending, _ALL, on_names, lambda: pending.fill(replies.integer(count)))


def randomkey(connection: RespConnection, arguments: list[bytes]) -> None:
    """Any key of the first page that has one."""
    pending = connection.pending_reply()

    def on_names(names: list[bytes], go_on: Callable[[], None]) -> None:
        if names:
            pending.fill(replies.bulk(random.choice(names)))
        else:
            go_on()

    _walk(pending, _ALL, on_names, lambda: pending.fill(replies.null(pending.resp3)))


def flush(connection: RespConnection, arguments: list[bytes]) -> None:
    """FLUSHDB or FLUSHALL [ASYNC | SYNC]: both options reply when all keys are deleted."""
    if len(arguments) == 2 and arguments[1].upper() not in (b"ASYNC", b"SYNC"):
        raise CallerError("syntax error: there are ASYNC and SYNC, which do the same")
    login, server, store = connection.login, connection.server, connection.store
    user = connection.account.name
    pending = connection.pending_reply()
    deleted = 0

    def on_names(names: list[bytes], go_on: Callable[[], None]) -> None:
        account = server.logins.rights_of(login)
        found = [split_name(name) for name in names]
        targets = [(bucket, key) for bucket, key in found if account.writes(bucket)]

        def ask(index: int, answer: Callable[[Any], None]) -> None:
            store.put(PutRequest(*targets[index], delete=True), answer)

        def on_deleted(results: list[Any] | Failure) -> None:
            nonlocal deleted
            if isinstance(results, Failure):
                log(f"{deleted} keys deleted, then: {results.message}")
                pending.fill(replies.failure(results))
                return
            deleted += len(results)
            go_on()

        if targets:
            FanOut(server.memory, len(targets), ask, on_deleted, writes=True)
        else:
            go_on()

    def log(result: str) -> None:
        server.logins.audit.action(user, connection.address, arguments[0].decode().upper(), result)

    def done() -> None:
        log(f"ok: {deleted} keys deleted")
        pending.fill(replies.OK)

    def on_closed() -> None:
        log(f"{deleted} keys deleted, then the client closed the connection")

    _walk(pending, _ALL, on_names, done, on_closed)


COMMANDS = [
    Command("keys", keys, 2, 2, "All keys that match a pattern", READ),
    Command("dbsize", dbsize, 1, 1, "How many keys there are", READ, group="server"),
    Command("randomkey", randomkey, 1, 1, "Any key", READ),
    Command("flushdb", flush, 1, 2, "Delete all keys that the user may write", WRITE, group="server"),
    Command("flushall", flush, 1, 2, "Delete all keys that the user may write", WRITE, group="server"),
]
