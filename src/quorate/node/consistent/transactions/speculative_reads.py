"""Gives a transaction this node's own copy of a key, without asking other replicas.

Such a *speculative read* may return an outdated value, or a proposal that is never decided. That is safe, because a
commit succeeds only if every key has the version that the transaction has seen, and no two values share a version.
"""

from quorate.base.errors import Overloaded, StorageError
from quorate.base.keyspace import key_hash, storage_key
from quorate.base.limits import CLIENT_UNCOUNTED_BYTES
from quorate.dynamo.requests import GetResult
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.service import Groups
from quorate.values.consensus.record_types import NO_BALLOT
from quorate.values.expiry.key_epochs import has_expired
from quorate.values.intent_types import KeyName
from quorate.values.plain.results import get_result


def read_speculatively(node: NodeContext, groups: Groups, name: KeyName) -> GetResult | None:
    """Read the local copy of a key. Return None if the copy is large, not in memory, unusable or likely to be stale.

    `name` is (bucket, key), and the bucket's name includes its epoch (`metadata.bucket_epochs`).
    """
    view, consensus_records = node.view, node.storage.consensus_records
    bucket = view.bucket(name[0])
    partition, placement = node.place(bucket, *name)
    if not (view.serves and bucket.uses_consensus and placement.coordinates) or node.read_only_mode.reason:
        return None
    key = storage_key(partition, *name)
    if bucket.is_limited:
        node.key_uses.note(key)
    if key in consensus_records.syncing or node.abstention.covers(key) or view.is_loading(name[0]):
        return None
    if node.storage.cold_reads.is_on and node.storage.cold_reads.would_park(key, False):
        return None
    try:
        held = groups.latest(placement, key)
    except StorageError, Overloaded:
        return None
    record, now_ms = held.record, node.ports.clock.wall_ms()
    if record is not None:
        intent = None if record.pending is None else record.pending.intent
        will_change = (intent is not None and bool(intent.write)) or has_expired(record, now_ms)
        if will_change or record.ballot == NO_BALLOT or len(held.body) > CLIENT_UNCOUNTED_BYTES:
            return None
    return get_result(record, key_hash(key), now_ms)
