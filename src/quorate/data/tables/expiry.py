"""Deletes the items whose TTL attribute has passed, which an index of that attribute lists.

Several members share a table, each with a segment of the partitions. While items are overdue, a member deletes them
without pauses, like one client with a batch of requests in flight. Throttled, it would fall behind writers.
A batch whose items have the same replicas takes one commit.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from quorate.base.limits import LISTED_READS_MAX
from quorate.data.fan_out import for_each
from quorate.data.indexes import FIRST_BATCH_KEYS, Hit, IndexWalk
from quorate.data.session import Session
from quorate.data.tables import indexes, limits, writes
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.expressions.evaluation import is_condition_met
from quorate.data.tables.expressions.syntax import Call, Constant, Path
from quorate.data.tables.storage import UndecodedItems
from quorate.data.tables.table import Table
from quorate.data.tables.values import Item
from quorate.dynamo.versions.record import Context
from quorate.interface.index_queries import EntriesPage, EntriesRequest, IndexRange
from quorate.interface.store import Store
from quorate.values.indexes.declarations import TTL_INDEX_NAME
from quorate.values.indexes.item_expiry import expired_places, expired_ttl_range

SHARES_MAX: Final = 8
"""The most members that share a table. Each queries the index while a replica reports expired items."""
_PASS_INTERVAL_MS: Final = 5_000
_IDLE_INTERVAL_MS: Final = 2_500
_INCOMPLETE_INTERVAL_MS: Final = 1_000
"""The pause after a pass that may have skipped items, as while the index is being built."""
_RETRY_MS_MIN: Final = 50
_BATCHES_PER_STEP: Final = 10
"""Enough batches of reads for one listing of small items."""


class Share(NamedTuple):
    """One of `total` equal segments of a table."""

    number: int
    total: int


def share_of(node: Store, bucket: bytes, rank: int, members: int) -> Share | None:
    """Return the share of the member that has this rank for the table, or None if it has nothing to expire."""
    has_ttl = any(index.name == TTL_INDEX_NAME for index in node.indexes.declared(bucket))
    total = min(members, SHARES_MAX, node.ring().partitions)
    return Share(rank, total) if has_ttl and rank < total else None


class Expiry:
    """Makes passes over one share of a table's expired items."""

    def __init__(self, catalog: Catalog, bucket: bytes, share: Share) -> None:
        self._catalog = catalog
        self._bucket = bucket
        self._share = share
        self._rest: IndexRange | None = None
        """The part of the index that the current pass has not reached."""
        self._is_idle = False
        """True between passes. The next pass then begins only if there are expired items."""
        self._has_skipped = False
        self._retry_ms = _RETRY_MS_MIN
        self._batch_items = LISTED_READS_MAX
        """Halves after a failure and grows slowly, because a busy node admits few requests."""

    def back_off(self) -> float:
        """Note that a step has failed, and return the milliseconds until the next. Overload is usually brief."""
        self._has_skipped = True
        self._batch_items = max(FIRST_BATCH_KEYS, self._batch_items // 2)
        self._retry_ms = min(2 * self._retry_ms, _PASS_INTERVAL_MS)
        return self._retry_ms

    async def step(self, session: Session) -> float:
        """Delete about a page of items, and return the milliseconds until the next step."""
        node = self._catalog.node
        if self._is_idle and not await self._has_expired_items(session):
            return _IDLE_INTERVAL_MS
        self._is_idle = False
        table = await self._catalog.read(session, self._bucket)
        index = None if table is None or table.deleting else indexes.ttl_index(node, table)
        # One member's deletes share their commits to a stream. Those of several members would make each other retry.
        if table is None or index is None or (table.stream is not None and self._share.number):
            self._is_idle = True
            return _PASS_INTERVAL_MS
        segment = (self._share.number, self._share.total if table.stream is None else 1)
        # A walk remembers all its hits, and its later listings search the removed entries too. So each step begins a
        # new walk, and uses only its first listing.
        span = self._rest or IndexRange(*expired_places(index, session.now_ms()))
        walk = IndexWalk(session, node, self._bucket, index, span, is_partial=True, segment=segment)
        for _ in range(_BATCHES_PER_STEP):
            hits = await walk.step(self._batch_items if walk.has_unread_entries else limits.LISTED_ITEMS_MAX)
            self._rest = walk.rest  # Items whose delete fails are left for the next pass.
            self._has_skipped |= walk.incomplete
            await self._delete_hits(session, table, hits)
            self._retry_ms = _RETRY_MS_MIN
            if walk.rest is None:
                pause_ms = _INCOMPLETE_INTERVAL_MS if self._has_skipped else _PASS_INTERVAL_MS
                self._has_skipped = False
                self._is_idle = True
                return pause_ms
            if not walk.has_unread_entries:
                break
        self._batch_items = min(self._batch_items + 1, LISTED_READS_MAX)
        return 0

    async def _has_expired_items(self, session: Session) -> bool:
        """True if the table may have expired items. It sends no message unless a replica has reported some."""
        service = self._catalog.node.indexes
        index = next((one for one in service.declared(self._bucket) if one.name == TTL_INDEX_NAME), None)
        if index is None:
            return False
        span = IndexRange(*expired_places(index, session.now_ms()))
        request = EntriesRequest(self._bucket, index.id, span, 1, partial=True, only_if_reported=True)
        page: EntriesPage = await session.ask(service.entries, request)
        return bool(page.entries) or page.rest is not None or page.incomplete

    async def _delete_hits(self, session: Session, table: Table, hits: Sequence[Hit]) -> None:
        versions = {hit.key: hit.result.context for hit in hits}
        undecoded = UndecodedItems(session)
        undecoded.results += [hit.result for hit in hits if hit.key.startswith(table.item_prefix)]
        while undecoded.results:
            items = await undecoded.decode_next()
            # Read the description again, because the TTL may have been disabled before these items were written.
            current = await self._catalog.find(session, table.name)
            if current is not None and current.id == table.id and current.ttl_attribute and not current.deleting:
                await delete_expired(session, self._catalog, current, items, versions)


async def delete_expired(
    session: Session, catalog: Catalog, table: Table, items: Sequence[Item], versions: Mapping[bytes, Context]
) -> None:
    """Delete those of `items` whose TTL has passed. `versions` has the versions that were read, by key, where known."""
    bounds = [Constant({"N": str(bound)}) for bound in expired_ttl_range(session.now_ms())]
    is_expired = Call("BETWEEN", (Path((table.ttl_attribute,)), *bounds))
    olds = [item for item in items if is_condition_met(is_expired, item)]
    deletes = [writes.Write(table, writes.EXPIRE, table.key_attributes(item), is_expired) for item in olds]

    async def expire(at: int) -> None:
        if await writes.expire(session, catalog, deletes[at], olds[at], versions.get(deletes[at].key[1])):
            catalog.node.count("dynamodb_expired_items")

    if len(olds) > 1 and await writes.expire_together(session, catalog, deletes, olds, versions):
        for _ in olds:
            catalog.node.count("dynamodb_expired_items")
    else:
        await for_each(session, range(len(olds)), expire)
