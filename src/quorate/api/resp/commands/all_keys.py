"""Commands on all keys of a database that the user may read: SCAN, KEYS, DBSIZE, RANDOMKEY, FLUSHDB and FLUSHALL.

A cluster client can limit the listings and counts to this node's slots (`api.resp.own_slots`).

FLUSHDB deletes every bucket of the database that the user may write. Otherwise a cache with the key prefix `shop:`
could not be flushed, because its keys are in the bucket `shop`. It spares DynamoDB's tables, which KEYS does not list.
"""

from functools import partial
from typing import Final

from xxhash import xxh3_64_intdigest

from quorate.api.arguments import parse_integer
from quorate.api.resp import replies
from quorate.api.resp.call import Call, handler_of, without_keys
from quorate.api.resp.command import READ, USUAL_ARGUMENTS_MAX, WRITE, Command
from quorate.api.resp.options import SCAN_OPTIONS, parse_options
from quorate.api.resp.own_slots import listed_slots
from quorate.api.resp.scan_cursors import CURSOR_MAX
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.data import listing
from quorate.data.events import Events
from quorate.data.flush import Flush
from quorate.data.key_patterns import KeyPattern
from quorate.data.rights import Need
from quorate.data.run_command import outcome_of
from quorate.data.session import Session
from quorate.interface.store import Store
from quorate.metadata.bucket_epochs import Author

_SCAN_COUNT_DEFAULT: Final = 250
"""Each page takes a quorum read, and its cursor goes to other nodes. With Redis's ten keys, that would dominate."""


def _selected_database(call: Call) -> int:
    return call.state.database if call.selected is None else call.selected


def _key_pattern(call: Call, text: bytes = b"*") -> KeyPattern:
    return KeyPattern(text, _selected_database(call), call.server.store.gate.table_buckets(), listed_slots(call))


def _names_for_client(call: Call, names: list[bytes]) -> list[bytes]:
    return call.state.shown(names, _selected_database(call))


def _slot_flags(pattern: KeyPattern) -> bytes:
    return b"" if pattern.slots is None else pattern.slots.flags


async def scan(call: Call, arguments: list[bytes]) -> bytes:
    """SCAN cursor [MATCH pattern] [COUNT n] [TYPE type]"""
    begin = parse_integer(arguments[1], "the cursor", 0, CURSOR_MAX, "invalid cursor")
    options = parse_options(arguments, 2, SCAN_OPTIONS)
    pattern = _key_pattern(call, options.get(b"MATCH", b"*"))
    type_name = options.get(b"TYPE", b"").decode("latin-1").lower()
    # The cursor becomes invalid if the slots change, because continuing would miss keys.
    cursors = call.server.scan_cursors
    subject = b"*%d %d" % (_selected_database(call), xxh3_64_intdigest(_slot_flags(pattern)))
    cursor = await cursors.position_of(call, subject, begin)
    count = options.get(b"COUNT", _SCAN_COUNT_DEFAULT)
    names, cursor = await listing.scan(call, pattern, cursor, count, type_name, call.scanned_min)
    number = cursors.store_cursor(call, subject, cursor, begin)
    return replies.array([replies.bulk(b"%d" % number), replies.bulks(_names_for_client(call, names))])


async def keys(call: Call, arguments: list[bytes]) -> bytes:
    pattern = _key_pattern(call, arguments[1])

    async def read() -> bytes:
        return replies.bulks(_names_for_client(call, await listing.names(call, pattern)))

    name = ("keys", _selected_database(call), _slot_flags(pattern), arguments[1])
    return await call.server.shared_reads.run(call, name, read)


async def dbsize(call: Call, arguments: list[bytes]) -> bytes:
    database, pattern = _selected_database(call), _key_pattern(call)

    async def read() -> int:
        count = await listing.count(call, call.server.store, database)
        if pattern.slots is None:
            return count
        if count > listing.LISTED_KEYS_MAX:  # The counters know no slots.
            return pattern.slots.share_of(count)
        return len(await listing.names(call, pattern))

    return replies.integer(await call.server.shared_reads.run(call, ("dbsize", database, _slot_flags(pattern)), read))


async def randomkey(call: Call, arguments: list[bytes]) -> bytes:
    pattern = _key_pattern(call)
    read = partial(listing.sample_names, call, call.server.store, pattern)
    names = await call.server.shared_reads.run(
        call, ("randomkey", _selected_database(call), _slot_flags(pattern)), read
    )
    if not names:
        return replies.null(call.resp3)
    return replies.bulk(*_names_for_client(call, [names[int(call.database.random() * len(names))]]))


def parse_flush(session: Session, store: Store, arguments: list[bytes], database: int, address: str) -> Flush:
    """Parse FLUSHDB or FLUSHALL [ASYNC | SYNC], for a client that has selected `database`."""
    if len(arguments) == 2 and arguments[1].upper() not in (b"ASYNC", b"SYNC"):
        raise CallerError("syntax error; expected ASYNC or SYNC")
    by = Author("FLUSHALL" if arguments[0].upper() == b"FLUSHALL" else "FLUSHDB", session.account.name, address)
    pattern = KeyPattern(b"*", None if by.command == "FLUSHALL" else database, store.gate.table_buckets())
    return Flush(session, store, pattern, by)


async def flush(call: Call, arguments: list[bytes]) -> bytes:
    """Even with ASYNC, it replies only once all keys are deleted."""
    user, address = call.account.name, call.state.address
    deleted = await outcome_of(
        call, parse_flush(call, call.server.store, arguments, _selected_database(call), address).run()
    )
    result = deleted.message if isinstance(deleted, Failure) else f"ok: {deleted.keys} keys deleted"
    if not isinstance(deleted, Failure) and deleted.buckets:
        result += " one by one, and all keys of the buckets " + ", ".join(
            [replies.quotable_text(name or b"*") for name in deleted.buckets]
        )
    call.server.logins.audit.action(user, address, arguments[0].decode().upper(), result)
    return replies.failure(deleted) if isinstance(deleted, Failure) else replies.OK


def _need_to_scan(arguments: list[bytes]) -> Need | bytes:
    return KeyPattern(parse_options(arguments, 2, SCAN_OPTIONS).get(b"MATCH", b"*")).bucket or Need.NOTHING


# These commands skip the buckets that the user has no right to.
COMMANDS = [
    without_keys(
        "scan",
        scan,
        2,
        USUAL_ARGUMENTS_MAX,
        "List one page of keys",
        READ,
        "generic",
        need=_need_to_scan,
        need_in_database=Need.READ,
    ),
    without_keys(
        "keys",
        keys,
        2,
        2,
        "All keys that match a pattern",
        READ,
        "generic",
        need=lambda arguments: KeyPattern(arguments[1]).bucket or Need.NOTHING,
        need_in_database=Need.READ,
    ),
    without_keys(
        "dbsize", dbsize, 1, 1, "Count the keys", READ, "server", need=Need.NOTHING, need_in_database=Need.READ
    ),
    without_keys(
        "randomkey", randomkey, 1, 1, "Any key", READ, "generic", need=Need.NOTHING, need_in_database=Need.READ
    ),
    Command(
        "flushdb",
        handler_of(flush),
        1,
        2,
        "Delete the keys of a database",
        WRITE,
        group="server",
        need=Need.NOTHING,
        need_in_database=Need.WRITE,
        events=Events(is_silent=True),
    ),
    Command(
        "flushall",
        handler_of(flush),
        1,
        2,
        "Delete all keys that the user may write",
        WRITE,
        group="server",
        need=Need.NOTHING,
        events=Events(is_silent=True),
    ),
]
