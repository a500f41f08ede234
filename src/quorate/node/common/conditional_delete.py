"""Deletes one version of a key on the node's own initiative, and never a later or concurrent write.

With `conflicts=none`, this is an ordinary `IF_UNCHANGED` delete. In an always-writable bucket, this node coordinates
it, and refuses if its record has changed. Other replicas may hold writes that have not arrived here. So the tombstone
is *backdated* to just after the deleted version, and those writes win even under last-write-wins.

A change of a string's TTL creates no version. The caller must rule out one on another replica, if that matters.
"""

from collections.abc import Callable
from functools import partial

from quorate.base.admission.limit import BACKGROUND, CLIENT, Limit
from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name, key_hash, split_storage_key
from quorate.dynamo.requests import PutResult
from quorate.dynamo.versions.record import Context, Record
from quorate.net.waits import Wait
from quorate.node.common.context import NodeContext
from quorate.values.elements.changes import IF_UNCHANGED
from quorate.values.plain.results import context_with_totals
from quorate.values.requests import PutRequest


async def delete_if_unchanged(node: NodeContext, key: bytes, digest: int, cause_of: Callable[[Record], str]) -> bool:
    """Delete the storage key if this replica's record still has `digest`. True if a quorum has stored the delete.

    `cause_of` returns one of `values.versions.delete_causes`. The caller announces the event, and limits the rate.
    """
    _, stored_bucket, name = split_storage_key(key)
    try:
        found = node.storage.records.previous(key)
    except StorageError:
        return False
    if found.record is None or found.digest != digest or not node.view.bucket_epochs.is_live(stored_bucket):
        return False
    context = _context_of_all(node, key, found.record)
    cause = cause_of(found.record)
    request = PutRequest(bucket_name(stored_bucket), name, b"", cause, context, delete=True, condition=IF_UNCHANGED)
    limit = Limit(node.ports.clock, CLIENT if node.view.bucket(stored_bucket).uses_consensus else BACKGROUND)
    for listener in node.on_conditional_delete:
        listener(key, found.record)
    result = await Wait[PutResult | Failure](partial(node.route_put, request, limit=limit, caught_up=True))
    return isinstance(result, PutResult) and result.done


def _context_of_all(node: NodeContext, key: bytes, record: Record) -> Context:
    """Return a context that covers the whole record, including its expired values.

    The context of an ordinary read would not do: while a member is unreachable, a delete with it spares expired values.
    """
    return context_with_totals(record, key_hash(key), not node.view.bucket_of(key).uses_consensus)
