"""Keeps the streams of a deleted table readable for 24 hours, as DynamoDB does.

Deleting a table drops its whole bucket. So its streams are first closed to writers, and copied into `BUCKET` under
these keys, which expire:

    {deleted}<table> <stream>               the table's key schema with this one stream, written last
    <table> <stream>.<shard>[.<page>]       the records, as in `streams`
    <table> <stream>.<shard>+               the number of the next page to copy

Copying is idempotent, so any node can continue it after an interruption. To read a copy, a user needs the right to read
the deleted table.
"""

from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.data.fan_out import for_each
from quorate.data.keys import Key
from quorate.data.rights import Need, require
from quorate.data.session import Session
from quorate.data.tables import limits, streams
from quorate.data.tables.storage import TABLE_DECODER, decoded, load, privileged_session, store, transact
from quorate.data.tables.table import DESCRIPTION_KEY, Stream, Table, bucket_of
from quorate.interface.store import KeysRequest
from quorate.metadata.table_names import BUCKET_PREFIX

BUCKET: Final = BUCKET_PREFIX
"""The bucket that holds the copied streams. Its name is the bare prefix of all table buckets, so it belongs to no
table, and a wildcard right that covers it also covers every table."""
_DESCRIPTION_KEY_PREFIX: Final = b"{deleted}"
_ARCHIVE_TTL_MS: Final = limits.STREAM_RETENTION_MS
_PAGES_PER_STEP: Final = 16
_PAGE_NUMBER_DECODER: Final = msgspec.json.Decoder(int)


def head_key(table: Table, stream: Stream, shard: int) -> Key:
    """Return the key for the archived copy of a shard's head, the page with its latest records."""
    return BUCKET, b"%b.%d" % (_archive_name(table.name, stream.created_ms), shard)


def _archive_name(table_name: str, created_ms: int) -> bytes:
    return b"%b %020d" % (table_name.encode(), created_ms)


def streams_to_keep(session: Session, table: Table) -> list[Stream]:
    """Return the streams to keep after the table is deleted. A table that is confined to certain regions keeps none,
    because the copies would be stored outside those regions."""
    regions = session.store.bucket_properties(table.bucket).regions
    if regions and regions != session.store.bucket_properties(BUCKET).regions:
        return []
    return [stream for stream in table.streams if stream.is_kept(session.now_ms())]


async def archive_streams(session: Session, table: Table, until_ms: float) -> bool:
    """Close and copy the streams of a table that is flagged as `deleting`. Returns False if the copy is unfinished at
    the monotonic time `until_ms`, or if another node has finished the deletion."""
    session = privileged_session(session)
    for stream in streams_to_keep(session, table):
        for shard in range(stream.shards):
            if not await _copy_shard(session, table, stream, shard, until_ms):
                return False
        closed = replace(stream, disabled_ms=stream.disabled_ms or session.now_ms())
        remains = Table(table.name, table.id, table.created_ms, table.schema, streams=(closed,))
        await store(
            session,
            (BUCKET, _DESCRIPTION_KEY_PREFIX + _archive_name(table.name, stream.created_ms)),
            remains,
            _ARCHIVE_TTL_MS,
        )
    return True


async def _copy_shard(session: Session, table: Table, stream: Stream, shard: int, until_ms: float) -> bool:
    head, copy = streams.head_key(table, stream, shard), head_key(table, stream, shard)

    async def close(inside: Session) -> streams.Page | None:
        present = await load(inside, (table.bucket, DESCRIPTION_KEY), TABLE_DECODER)
        is_same = present is not None and present.id == table.id and present.deleting
        return await streams.close(inside, head) if is_same else None

    latest = await transact(session, [(table.bucket, DESCRIPTION_KEY), head], close)
    if latest is None:
        return False
    progress = BUCKET, copy[1] + b"+"
    first = (
        await load(session, progress, _PAGE_NUMBER_DECODER)
        or await streams.find_position_at(session, head) // streams.PAGE_POSITIONS
    )
    for begin in range(first, latest.number, _PAGES_PER_STEP):
        numbers = range(begin, min(begin + _PAGES_PER_STEP, latest.number))
        await for_each(session, numbers, partial(streams.copy_page, session, head, copy))
        await store(session, progress, numbers.stop, _ARCHIVE_TTL_MS)
        if numbers.stop < latest.number and session.database.clock.monotonic_ms() >= until_ms:
            return False
    await store(session, copy, latest, _ARCHIVE_TTL_MS)
    return True


async def find(session: Session, table_name: str, created_ms: int) -> Table | None:
    """Return the description of the deleted table that had this stream. It lists no other streams."""
    require(session.account, Need.READ, bucket_of(table_name))
    key = BUCKET, _DESCRIPTION_KEY_PREFIX + _archive_name(table_name, created_ms)
    if not session.is_consensus_key(key):
        return None
    return await load(privileged_session(session), key, TABLE_DECODER)


async def list_streams(session: Session, table_name: str, after: tuple[str, int], count: int) -> list[Table]:
    """List up to `count` archived streams that the user may read, each as a table description with that one stream.
    `after` is the (table name, creation time) at which to continue.

    If `table_name` is not empty, only the streams of tables with that name are listed.
    """
    found: list[Table] = []
    start = _archive_name(*after) + b"\0"
    request = KeysRequest(BUCKET, _DESCRIPTION_KEY_PREFIX, limits.LISTED_ITEMS_MAX, start=start, values=True)
    if table_name:
        request = replace(request, start=max(start, f"{table_name} ".encode()), stop=f"{table_name}!".encode())
    while len(found) < count and session.is_consensus_key((BUCKET, _DESCRIPTION_KEY_PREFIX)):
        page = await privileged_session(session).keys(request)
        tables = [decoded(result, TABLE_DECODER) for result in page.results]
        found += [table for table in tables if table is not None and session.account.reads(table.bucket)]
        if not page.cursor:
            break
        request = replace(request, cursor=page.cursor)
        await session.pause()
    return found[:count]
