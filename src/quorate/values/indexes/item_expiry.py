"""Which values of a DynamoDB table's TTL attribute make an item expire."""

from typing import Final

from quorate.base.keyspace import prefix_end
from quorate.values.indexes.declarations import Index
from quorate.values.indexes.item_keys import term_of

TTL_AGE_MS_MAX: Final = 5 * 365 * 86_400_000
"""An item does not expire if its TTL attribute is more than this far in the past, because the number is probably not a
Unix time."""


def expired_ttl_range(now_ms: int) -> tuple[int, int]:
    """Return the lowest and the highest TTL attribute, in Unix seconds, with which an item counts as expired."""
    now_s = now_ms // 1000
    return now_s - TTL_AGE_MS_MAX // 1000, now_s - 1


def expired_places(index: Index, now_ms: int) -> tuple[bytes, bytes]:
    """Return where the expired items begin and end in a table's TTL index."""
    name = index.attributes[0][0]
    first, last = [term_of({name: {"N": str(bound)}}, index.attributes) for bound in expired_ttl_range(now_ms)]
    assert first and last, "every number has a term"
    return first, prefix_end(last)
