"""Keeps a put from turning a collection into a plain value by accident.

A get returns a collection as JSON, which a program may change and put back. So a JSON object or array replaces a
collection only if its writer has chosen a content type. Counters need no such rule: any number can be incremented.

The coordinator checks its own record. If that lacks a version that the put's context covers, it first reads the other
replicas. So in an always-writable bucket, a put still replaces a collection if it has no context and its coordinator
has missed all of the collection's writes, or if no replica with the collection can be reached.

Rejected: a read before every JSON put, which would double its cost. Also rejected: refusing in the put's second round,
because the first has by then stored the value on W nodes, and readers may have seen it.
"""

from quorate.base.failure import Failure
from quorate.dynamo.versions.record_types import Record
from quorate.values.elements.media_types import MEDIA_TYPES
from quorate.values.plain.results import get_result


def flattening_failure(record: Record | None, now_ms: int) -> Failure | None:
    """Return the failure of a put that must spare a collection, or None if `record` holds none."""
    collection = get_result(record, 0, now_ms).collection if record is not None and record.elements else None
    if collection is None:
        return None
    media_type = MEDIA_TYPES[collection.elements[0].name[:1]]
    return Failure(
        "wrong type",
        "nothing was written: the key holds a collection, which this put would turn into a plain value. To keep its "
        f"type, give the content type {media_type}. To replace it, give another, such as application/json",
    )
