"""Copies late writes (`core.late_writes`) from hints for a retired bucket generation into the live one."""

from __future__ import annotations

import logging

from quorate.core.hints import Hint, record_of, split_hint_key
from quorate.core.keyspace import bucket_generation_of, bucket_name, split_storage_key, storage_key
from quorate.core.late_writes import written_late
from quorate.core.pages.excerpts import paged_if_large
from quorate.core.record import encode_record
from quorate.node.ports import Ports
from quorate.node.storage.storage import Storage
from quorate.node.view import ClusterView

log = logging.getLogger(__name__)


def keep_late_writes(ports: Ports, view: ClusterView, storage: Storage, stored_key: bytes, hint: Hint) -> None:
    """Store them here, and as a new hint for the same replica. Repeating this changes nothing.

    Raises `StorageError`, `Overloaded`.
    """
    replica, key = split_hint_key(stored_key)
    partition, stored, own_key = split_storage_key(key)
    table, name, bucket = view.bucket_generations, bucket_name(stored), view.bucket(stored)
    missed = table.missed_of(name)
    if missed is None or bucket.serialised or bucket_generation_of(stored) not in missed.retired:
        return
    late, is_complete = written_late(storage.pages.of(key), record_of(stored_key, hint), missed)
    if not is_complete:
        ports.count("late_increments_dropped")
        log.warning("key %r of bucket %r was deleted, with increments that this node made while cut off", own_key, name)
    if late is None:
        return
    live_key = storage_key(partition, table.live(name), own_key)
    pages = storage.pages.of(live_key)
    late = paged_if_large(pages, late, ports.options.page_fanout)
    storage.pages.commit(pages, late)
    body = encode_record(late)
    storage.hints.keep(replica, live_key, body, bucket.flags, 0)
    if bucket.placements[partition].stores:
        storage.merge(live_key, body, bucket, lambda argument, durable: None, None)
    ports.count("late_writes_kept")
