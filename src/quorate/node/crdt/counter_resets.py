"""Continues a counter's epoch across a read-and-reset, such as GETSET.

GETSET writes a plain string, which would normally begin a new epoch of the key. A replica that has not received it
keeps counting under the old TTL, and may see that expire. The merge would then hide those increments, although the key
always existed here and no client has read them. So the new string gets a `LATEST` element that continues the old epoch
(`node.expiry.key_epochs`), and so does each string that replaces it in the same way.
"""

from __future__ import annotations

from quorate.dynamo.versions.record_types import EXPIRY_CHANGED, Expiry, Record
from quorate.node.crdt.elements import EXPIRY, LATEST, elements_of
from quorate.node.expiry.key_epochs import KeyEpoch, is_boundary


def claimed_since(record: Record, found: KeyEpoch) -> int:
    """The HLC time at which the epoch of the plain strings in `found` began."""
    since = found.since
    for element in elements_of(record.elements, LATEST) if found.siblings else ():
        # The read-and-reset or a later change of the TTL wrote this element. Earlier ones belong to another value.
        if isinstance(element.value, Expiry) and element.time >= found.since and not is_boundary(element):
            since = min(since, element.value.since)
    return since


def since_after_drain(record: Record, found: KeyEpoch, time: int) -> int:
    """The start of the epoch of a number that replaces `found` at the HLC `time`. For a new epoch, that is `time`.

    The new value must record the original start, because a replica that saw the old TTL expire drops its record of it.
    """
    strings = found.siblings
    is_continued = bool(strings) and found.since < strings[0].time
    return found.since if is_continued or found.expiry_ms or _may_be_prolonged(record, found) else time


def _may_be_prolonged(record: Record, found: KeyEpoch) -> bool:
    """True if a command has changed the TTL in this epoch."""
    if any(element.time >= found.since for element in elements_of(record.elements, EXPIRY)):
        return True
    return any(one.kind // EXPIRY_CHANGED > 1 for one in found.siblings)  # Some puts begin with a count of 1.
