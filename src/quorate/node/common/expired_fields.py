"""Removes the expired fields of hashes that no client reads or writes."""

from functools import partial
from typing import cast

from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name, split_storage_key
from quorate.base.limits import EXPIRED_FIELDS_MAX
from quorate.dynamo.requests import GetResult, PutResult
from quorate.net.waits import Wait, admission
from quorate.node.common.context import NodeContext
from quorate.values.elements.changes import DROP_EXPIRED, Change
from quorate.values.elements.elements import HASH
from quorate.values.requests import ChangeElements


def hides_expired_fields(found: GetResult) -> bool:
    """True if the stored hash has expired fields, which the result `found` leaves out."""
    return found.collection is not None and bool(found.collection.fields_expired_ms)


async def drop_expired_fields(node: NodeContext, key: bytes) -> bool:
    """Remove the expired fields of the hash under a storage key. Returns False after a failure, which is harmless,
    because reads hide these fields.
    """
    _, bucket, name = split_storage_key(key)
    request = ChangeElements(bucket_name(bucket), name, (Change(DROP_EXPIRED, HASH),))
    while node.view.bucket(bucket).uses_consensus and node.view.bucket_epochs.is_live(bucket):
        result = await Wait[PutResult | Failure](partial(node.put, request))
        if isinstance(result, Failure) or cast(int, result.outcomes[0]) < EXPIRED_FIELDS_MAX:
            return not isinstance(result, Failure)
        await admission(node.ports, node.load.background, 1)
    return False
