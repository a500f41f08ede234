"""Writes that replace or edit a string: GETSET, GETDEL, APPEND and SETRANGE."""

from quorate.base.failure import Code, CodedError
from quorate.base.numbers import number_of
from quorate.base.reply_codes import describe_large_value
from quorate.values.crdt.edit_buffer import EditBuffer
from quorate.values.elements import elements as read
from quorate.values.elements.changes import (
    Change,
    patch_in,
    string_in,
)
from quorate.values.versions.attempts import name_of_put


def exchange_string(buffer: EditBuffer, change: Change) -> bytes | None:
    previous = _take_previous(buffer)
    if change.value is None:
        _clear_taken(buffer)
    else:
        assert isinstance(change.value, bytes)
        _replace_string(buffer, change.value, "", blind=True)
    return previous


def save_string(buffer: EditBuffer, change: Change) -> bytes | None:
    string = string_in(change)
    previous = _take_previous(buffer)
    _replace_string(buffer, string.value, string.content_type, blind=False)
    return previous


def _take_previous(buffer: EditBuffer) -> bytes | None:
    string = buffer.only_string()
    buffer.event.taken += map(name_of_put, buffer.siblings[-1:])
    return None if string is None else string.value


def _replace_string(buffer: EditBuffer, value: bytes, content_type: str, blind: bool) -> None:
    buffer.event.note_edit_of([])  # If the key was deleted, keep a late retry of that delete from undoing this write.
    spares = buffer.has_expired_versions(read.COUNTER) or (not blind and buffer.keeps_expired())
    if spares and len(buffer.current_elements()) == len(buffer.versions_of(read.COUNTER)):
        buffer.remove_live_value(read.COUNTER)
        buffer.event.forget_expiry()
    elif blind:
        since = _creation_time_after(buffer, value)
        buffer.clear_key()
        buffer.event.since = since
    else:
        _clear_for_edit(buffer, len(value))
    buffer.write_string(value, content_type, blind=blind)


def patch_string(buffer: EditBuffer, change: Change) -> int:
    string = buffer.only_string()
    old, content_type = (b"", "") if string is None else (string.value, string.content_type)
    patch = patch_in(change)
    part = patch.part
    offset = len(old) if patch.offset < 0 else patch.offset
    size = max(len(old), offset + len(part))
    if size > patch.bytes_max:
        raise CodedError(describe_large_value(patch.bytes_max, size), Code.VALUE_TOO_LARGE)
    value = b"".join([old[:offset].ljust(offset, b"\0"), part, old[offset + len(part) :]])
    since = _creation_time_after(buffer, value)
    _clear_for_edit(buffer, size)
    buffer.event.since = since
    if content_type == read.NUMBER_TYPE and value != old:
        content_type = ""  # The edited value is unlikely to be a number still, so drop the JSON content type.
    buffer.write_string(value, content_type, blind=False)
    return size


def _clear_for_edit(buffer: EditBuffer, new_bytes: int) -> None:
    """Clear the key before an edited string is written, but keep expired strings whose TTL another node may have
    extended. Raises `CallerError`."""
    event = buffer.event
    may_spare = buffer.event.may_keep_expired
    event.keep_expired_strings(new_bytes)
    buffer.clear_key()
    event.may_keep_expired = may_spare


def _creation_time_after(buffer: EditBuffer, value: bytes) -> int:
    """Return the key's creation time (HLC) after `value` replaces its string. If `value` is a number, the key may
    keep its old creation time, so that concurrent increments still count: readers ignore increments older than the
    key."""
    return buffer.event.time if number_of(value) is None else buffer.event.since_after_read_and_reset()


def _clear_taken(buffer: EditBuffer) -> None:
    """Remove the string or counter that GETDEL returns."""
    event = buffer.event
    sums = buffer.versions_of(read.COUNTER)
    if not event.merges or event.cleared or len(buffer.current_elements()) > len(sums):
        buffer.clear_key()
    elif not buffer.siblings and not sums:
        return
    elif not event.found.expired and not event.expired_strings():
        buffer.clear_key()
    else:
        buffer.remove_live_value(read.COUNTER)
