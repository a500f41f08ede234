"""In a bucket with `durability=fsync`, a node's record counts as an answer to a read only once it is on the disk.

Otherwise a power cut could undo a value that a client has read, or a removal that a repeated command has found done.
The reader waits for the fsync that the write has already requested. Its coordinator also asks another replica, so one
slow disk delays no read.

Consensus has its own rule: it stores only records that a majority has synced (`node.consistent.groups`).

Rejected: keeping each key's last synced record for readers. It may lack a write that the other replicas have
acknowledged, so it could not count towards R.
"""

from collections.abc import Sequence

from quorate.dynamo.parts import Parts
from quorate.dynamo.store.hint import hint_key
from quorate.storage.unsynced_keys import PendingSync


def awaits_sync(parts: Parts, key: bytes) -> bool:
    """True if readers must not rely on the local record of `key` yet. The record may still be queued."""
    return parts.storage.commits.is_unsynced(key) and _needs_sync(parts, key)


def sync_of_record(parts: Parts, key: bytes) -> PendingSync | None:
    """Return the fsync that a reader of the record must wait for, if any. Call this after `read_written`."""
    return parts.storage.commits.unsynced.sync_by_key.get(key) if awaits_sync(parts, key) else None


def sync_of_hints(parts: Parts, replicas: Sequence[int], key: bytes) -> PendingSync | None:
    """Like `sync_of_record`, for the hints of `key`. Call this after `flush_and_merge_hints`."""
    pending = parts.storage.commits.unsynced.latest_of([hint_key(replica, key) for replica in replicas])
    return pending if pending is not None and _needs_sync(parts, key) else None


def _needs_sync(parts: Parts, key: bytes) -> bool:
    bucket = parts.view.bucket_of(key)
    return bucket.synced and not bucket.uses_consensus
