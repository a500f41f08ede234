"""The generation of a counter goes on when a command reads its number and writes another.

GETSET leaves a plain string, whose lifetime begins with it. A replica that has not heard of it counts on under the old
lifetime, and may see that end. The merge would then hide those increments, although the key has always existed on
this side, and no client has got them. So the new string has an element `LATEST` that still claims the old generation
(`node.expiry.key_epochs`), and so has each string that follows it in the same way.
"""

from __future__ import annotations

from quorate.dynamo.versions.record_types import EXPIRY_CHANGED, Expiry, Record
from quorate.node.crdt.elements import EXPIRY, LATEST, elements_of
from quorate.node.expiry.key_epochs import KeyEpoch, is_boundary


def claimed_since(record: Record, found: KeyEpoch) -> int:
    """When the generation of the plain strings in `found` began, as an HLC time."""
    since = found.since
    for element in elements_of(record.elements, LATEST) if found.siblings else ():
        # The drain has written this element, or a later change of the lifetime. An earlier one is of another value.
        if isinstance(element.value, Expiry) and element.time >= found.since and not is_boundary(element):
            since = min(since, element.value.since)
    return since


def since_after_drain(record: Record, found: KeyEpoch, time: int) -> int:
    """When the generation begins of a number that replaces `found` at the HLC `time`; `time`: it is a new one.

    The claim reaches back to the beginning, because a replica that has seen the old lifetime end drops its own.
    """
    strings = found.siblings
    is_continued = bool(strings) and found.since < strings[0].time
    return found.since if is_continued or found.expiry_ms or _may_be_prolonged(record, found) else time


def _may_be_prolonged(record: Record, found: KeyEpoch) -> bool:
    """Has a command changed the lifetime?"""
    if any(element.time >= found.since for element in elements_of(record.elements, EXPIRY)):
        return True
    return any(one.kind // EXPIRY_CHANGED > 1 for one in found.siblings)  # Some puts begin at 1.
