"""Writes that set or keep a key's TTL."""

from quorate.dynamo.requests import Outcome
from quorate.storage.element_types import ElementValue
from quorate.values.crdt.edit_buffer import EditBuffer
from quorate.values.crdt.events import NO_INHERITED_TTL
from quorate.values.elements import elements as read
from quorate.values.elements.changes import (
    ADDED,
    CHANGED,
    GET_AND_EXPIRE,
    Change,
)
from quorate.values.expiry.kept_expiry import KeptExpiry, expiry_to_keep


def set_expiry(buffer: EditBuffer, expiry_ms: ElementValue) -> int:
    assert isinstance(expiry_ms, int)
    event = buffer.event
    had_one = event.own or bool(event.expiry_ms)
    event.expiry_ms = max(0, expiry_ms)
    event.own = expiry_ms >= 0
    event.sets_expiry = expiry_ms >= 0
    event.drops_expiry = expiry_ms < 0 and event.merges
    buffer.changed = True
    return CHANGED if had_one else ADDED


def swap_expiry(buffer: EditBuffer, change: Change) -> Outcome:
    event = buffer.event
    found: Outcome = event.expiry_after_write() if buffer.changed else event.expiry_ms
    if change.action == GET_AND_EXPIRE:
        buffer.refuse_other_type(read.COUNTER)
        string = buffer.only_string()
        if string is None:
            return None
        found = string.value
    set_expiry(buffer, change.value)
    return found


def current_expiry(buffer: EditBuffer) -> KeptExpiry:
    """The key's TTL after the earlier requests of this event."""
    event = buffer.event
    if not buffer.changed:
        return expiry_to_keep(buffer.record, event.now_ms)
    if not buffer.siblings and not buffer.current_elements():
        return NO_INHERITED_TTL
    kept = event.kept if event.cleared else expiry_to_keep(buffer.record, event.now_ms)
    if event.sets_expiry:
        kept = kept.changed(event.time, event.now_ms, event.expiry_ms)
    return KeptExpiry(kept.origin, kept.changes, event.expiry_ms if event.own else -1, kept.stamp)
