"""Finds tables by the copies of their descriptions in this node's region, for local reads and during a cut.

Such a description may be old, so it never enters the cache of `Catalog`, on which writes rely.
"""

from functools import partial

from quorate.data.fan_out import for_each
from quorate.data.session import Failed, Session
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.table import Table, bucket_of
from quorate.metadata.table_names import BUCKET_PREFIX


def local_session(catalog: Catalog, session: Session) -> Session:
    """Return a fork of `session` that reads this region's copies."""
    local = session.fork()
    local.adjust(local_reader=catalog.node.local_reader)
    return local


async def describe(catalog: Catalog, session: Session, name: str) -> Table:
    """Read a table's current description or, if the deciding region cannot be reached, this region's copy of it."""
    try:
        return await catalog.describe(session, name)
    except Failed:
        is_enabled = catalog.node.local_reader.is_enabled(bucket_of(name))
        if is_enabled and (table := await catalog.read(local_session(catalog, session), bucket_of(name))):
            return table
        raise


async def table_names(catalog: Catalog, session: Session, after: str, count: int) -> list[str]:
    """List the first `count` tables after the name `after`. During a cut, list those that this region knows."""
    try:
        return [table.name for table in await catalog.all(session, after, count)]
    except Failed as error:
        if error.failure.kind != "unavailable" or not (catalog.node.ring().further and catalog.node.serves):
            raise
    buckets = [
        bucket
        for bucket in catalog.buckets()
        if session.account.reads(bucket) and catalog.node.bucket_properties(bucket).uses_consensus
    ]
    names = await for_each(session, buckets, partial(_known_name, catalog, local_session(catalog, session)))
    return sorted([name for name in names if name > after])[:count]


async def _known_name(catalog: Catalog, local: Session, bucket: bytes) -> str:
    """Return the name of the table in `bucket`, or "" if it has none."""
    try:
        table = await catalog.read(local, bucket)
    except Failed:
        # Only other regions store the table. Its bucket has its name, unless that was truncated.
        if b"~" in bucket:
            raise
        return bucket.removeprefix(BUCKET_PREFIX).decode(errors="replace")
    return "" if table is None else table.name
