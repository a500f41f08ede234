"""Reports which tables have expired items, so that no node queries the TTL indexes of the others.

Each replica looks into its own TTL indexes, which takes one seek for each table. It repeats its report for as long as
it finds expired entries, so a lost report only delays their deletion (`data.tables.expiry`).
"""

from math import inf
from typing import Final

from quorate.base.errors import StorageError
from quorate.interface.index_queries import IndexRange
from quorate.net.waits import pause
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.queries.indexes.entries import IndexEntries
from quorate.node.queries.indexes.messages import ItemsExpired
from quorate.values.indexes.declarations import TTL_INDEX_NAME, Index
from quorate.values.indexes.item_expiry import expired_places

_CHECK_INTERVAL_MS: Final = 2_500
_REPORT_VALID_MS: Final = 3 * _CHECK_INTERVAL_MS


class ExpiredItems(Component):
    def __init__(self, node: NodeContext, entries: IndexEntries) -> None:
        super().__init__(node)
        self._entries = entries
        self._indexes: dict[int, tuple[bytes, Index]] = {}
        """Each TTL index and its bucket, by the index's id."""
        self._reported_ms: dict[int, float] = {}
        self._partitions = set(range(self._view.ring.partitions))
        self._task = self._ports.tasks.add("expired-items", self._report)
        self._peers.dispatch.register({ItemsExpired: self._on_report})

    def on_ring(self) -> None:
        self._indexes = {
            index.id: (bucket, index)
            for bucket, indexes in self._view.metadata.indexes.items()
            for index in indexes
            if index.name == TTL_INDEX_NAME
        }
        self._reported_ms = {one: at_ms for one, at_ms in self._reported_ms.items() if one in self._indexes}
        if self._indexes:
            self._task.wake()

    def may_exist(self, index: int) -> bool:
        """True if some replica may have expired entries in this TTL index."""
        age_ms = self._ports.clock.monotonic_ms() - self._reported_ms.get(index, -inf)
        try:
            return age_ms < _REPORT_VALID_MS or self._has_expired_entries(index)
        except StorageError:
            return True

    def _has_expired_entries(self, index_id: int) -> bool:
        build = self._entries.builds.get(index_id)
        if build is None or index_id not in self._indexes:
            return False
        bucket, index = self._indexes[index_id]
        span = IndexRange(*expired_places(index, self._ports.clock.wall_ms()))
        stored = self._view.bucket_epochs.live(bucket)
        return bool(self._entries.list_entries(build, stored, self._partitions, span, 1)[0])

    async def _report(self) -> float | None:
        found = []
        for index in self._indexes:
            if self._has_expired_entries(index):
                found.append(index)
            await pause(self._ports, 0)
        for member in self._view.other_numbers if found else ():
            self._peers.send(member, ItemsExpired(found))
        return _CHECK_INTERVAL_MS if self._indexes else None

    def _on_report(self, member: int, message: ItemsExpired, age_ms: float) -> None:
        for index in message.indexes:
            if index in self._indexes:
                self._reported_ms[index] = self._ports.clock.monotonic_ms()
