"""Finds the buckets whose DynamoDB table was deleted, but which still have the properties that CreateTable gave them.

Every way of deleting a table gives its bucket a new epoch: DeleteTable, a flush, `bucket delete`. So each table's
description is read once for each epoch. If it is absent, `vacant_buckets` proves that the bucket is empty, and removes
the properties. Properties that an operator has changed stay, for the next table of that name.
"""

from functools import partial
from typing import Final

from quorate.base.failure import Failure
from quorate.base.steps import Wait
from quorate.dynamo.requests import GetRequest, GetResult
from quorate.dynamo.ring.buckets import BucketSettings
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.table_names import BUCKET_PREFIX, DESCRIPTION_KEY
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext

REUSE_MS: Final = 5_000
"""How long the properties outlive their table. A test suite that creates the table again in this time reuses them."""
RECHECK_MS_MAX: Final = 600_000
"""The longest pause between two checks of a bucket that has keys, but no table."""
_TABLE_SETTINGS: Final = (BucketSettings(conflicts="none"), BucketSettings(conflicts="none", placement="together"))


def has_table_settings(metadata: ClusterMetadata, name: bytes) -> bool:
    """True if the bucket's own properties are just those that CreateTable sets."""
    return name.startswith(BUCKET_PREFIX) and metadata.buckets.buckets.get(name) in _TABLE_SETTINGS


class DeletedTables(Component):
    """Tracks the buckets whose table may have been deleted."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._ring_version = 0
        self._used_epochs: dict[bytes, int] = {}
        """For each table's bucket, the latest epoch that is known to have a table, or to be prepared for one."""
        self.due_ms: dict[bytes, float] = {}
        """When to check each bucket that has since got another epoch."""
        self._pause_ms: dict[bytes, float] = {}
        self.on_ring()

    def on_ring(self) -> None:
        metadata = self._view.metadata
        first_check_ms = self._ports.clock.monotonic_ms() + REUSE_MS
        used: dict[bytes, int] = {}
        due: dict[bytes, float] = {}
        for name in filter(partial(has_table_settings, metadata), metadata.buckets.buckets):
            live = metadata.bucket_epochs.entry(name).live
            # Properties that were set after the last deletion are meant for a new table, or for an import.
            used[name] = self._used_epochs.get(name, live if live <= self._ring_version else 0)
            undo = metadata.bucket_epochs.undo_of(name)
            may_return = undo is not None and undo.by.is_deletion
            if used[name] != live and name != BUCKET_PREFIX and not may_return:
                due[name] = self.due_ms.get(name, first_check_ms)
        self._ring_version = metadata.ring.version
        self._used_epochs = used
        self.due_ms = due
        self._pause_ms = {name: pause_ms for name, pause_ms in self._pause_ms.items() if name in due}

    def due(self) -> list[bytes]:
        now_ms = self._ports.clock.monotonic_ms()
        return [name for name, due_ms in self.due_ms.items() if due_ms <= now_ms]

    async def without_table(self, names: list[bytes]) -> list[bytes]:
        """Return those of the buckets that have no table's description, and schedule their next check."""
        absent = []
        for name in names:
            live = self._view.bucket_epochs.entry(name).live
            result = await Wait[GetResult | Failure](partial(self._node.get, GetRequest(name, DESCRIPTION_KEY)))
            if name not in self.due_ms:
                continue
            self._pause_ms[name] = min(2 * self._pause_ms.get(name, REUSE_MS / 2), RECHECK_MS_MAX)
            self.due_ms[name] = self._ports.clock.monotonic_ms() + self._pause_ms[name]
            if isinstance(result, Failure):
                break
            if result.found:
                self._used_epochs[name] = live
            else:
                absent.append(name)
        self.on_ring()
        return absent
