"""Converts a whole stream, with its groups, to and from a JSON document."""

from collections.abc import Iterator
from typing import Annotated, Any, Final

import msgspec

from quorate.base.errors import CallerError
from quorate.base.steps import Divided
from quorate.data.types.streams.stored import UNKNOWN, Consumer, Group, Head, Id, Pending, Stream, id_text, parse_id
from quorate.storage.element_types import Elements, ElementValue
from quorate.values.collections.members import Members

_ENTRIES_PER_STEP: Final = 1_024
_Count = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class _Consumer(msgspec.Struct, forbid_unknown_fields=True):
    name: str
    seen_ms: _Count
    active_ms: _Count | None = None


class _Pending(msgspec.Struct, forbid_unknown_fields=True):
    id: str
    consumer: str
    delivered_ms: _Count
    deliveries: _Count
    """How many times the entry has been delivered."""


class _Group(msgspec.Struct, forbid_unknown_fields=True):
    name: str
    last_id: str
    entries_read: _Count | None = None
    consumers: list[_Consumer] = []
    pending: list[_Pending] = []


class _Stream(msgspec.Struct, forbid_unknown_fields=True):
    entries: list[tuple[str, list[str]]]
    last_id: str = "0-0"
    max_deleted_id: str = "0-0"
    entries_added: _Count = 0
    groups: list[_Group] = []


def document_of(elements: Elements) -> Divided[Any]:
    """Convert the stored elements of a whole stream to a document, in steps."""
    stream = Stream(Members(elements), 0)
    head = stream.head()
    document = msgspec.to_builtins(_Stream([], _format_id(head.last), _format_id(head.deleted_max), head.added))
    first = 0
    while entries := stream.entries(first, limit=_ENTRIES_PER_STEP):
        document["entries"] += [
            (_format_id(entry_id), [_bytes_to_text(part) for part in fields]) for entry_id, fields in entries
        ]
        first = entries[-1][0] + 1
        if len(entries) == _ENTRIES_PER_STEP:
            yield
    for name, group in stream.groups():
        shown = yield from _group_to_document(stream, name, group)
        document["groups"].append(msgspec.to_builtins(shown))
        if len(elements) > _ENTRIES_PER_STEP:
            yield
    return document


def _group_to_document(stream: Stream, name: bytes, group: Group) -> Divided[_Group]:
    consumers = [
        _Consumer(_bytes_to_text(one), times.seen_ms, _unknown_to_none(times.active_ms))
        for one, times in stream.consumers(name)
    ]
    pending = []
    for entry_id, one in stream.each_pending(name):
        pending.append(_Pending(_format_id(entry_id), _bytes_to_text(one.consumer), one.delivered_ms, one.deliveries))
        if not len(pending) % _ENTRIES_PER_STEP:
            yield
    return _Group(_bytes_to_text(name), _format_id(group.last), _unknown_to_none(group.read), consumers, pending)


def elements_of(document: Any) -> Divided[Iterator[tuple[bytes, ElementValue]]]:
    """Convert a document to the names (without the type's byte) and values of a stream's elements. Raises
    `CallerError`."""
    stream = Stream(Members(), 0)
    try:
        for count, _ in enumerate(_fill_from_document(stream, msgspec.convert(document, _Stream)), 1):
            if not count % _ENTRIES_PER_STEP:
                yield
    except (msgspec.ValidationError, UnicodeEncodeError) as error:
        raise CallerError(f"the value is not a valid stream: {error}") from None
    return ((change.name[1:], change.value) for change in stream.changes() if change.value is not None)


def _fill_from_document(stream: Stream, given: _Stream) -> Iterator[None]:
    """Fill `stream` from a document, and yield after each entry, group, consumer and pending entry."""
    last = 0
    for text, fields in given.entries:
        entry_id = _parse_id_text(text)
        if entry_id <= last or not fields or len(fields) % 2:
            raise CallerError("a stream's entries must have ascending ids above 0-0, and alternating fields and values")
        stream.set_entry(entry_id, [_text_to_bytes(part) for part in fields])
        last = entry_id
        yield
    deleted_max = _parse_id_text(given.max_deleted_id)
    stream.set_head(
        Head(max(last, _parse_id_text(given.last_id)), deleted_max, max(given.entries_added, len(given.entries)))
    )
    for group in given.groups:
        name = _text_to_bytes(group.name)
        stream.set_group(name, Group(_parse_id_text(group.last_id), _none_to_unknown(group.entries_read)))
        yield
        for consumer in group.consumers:
            stream.set_consumer(
                name, _text_to_bytes(consumer.name), Consumer(consumer.seen_ms, _none_to_unknown(consumer.active_ms))
            )
            yield
        for one in group.pending:
            if stream.consumer(name, _text_to_bytes(one.consumer)) is None:
                raise CallerError("a pending entry names a consumer that is not in its group")
            stream.set_pending(
                name, _parse_id_text(one.id), Pending(_text_to_bytes(one.consumer), one.delivered_ms, one.deliveries)
            )
            yield


def _unknown_to_none(number: int) -> int | None:
    return None if number == UNKNOWN else number


def _none_to_unknown(number: int | None) -> int:
    return UNKNOWN if number is None else number


def _format_id(entry_id: Id) -> str:
    return id_text(entry_id).decode()


def _parse_id_text(text: str) -> Id:
    return parse_id(_text_to_bytes(text))


def _bytes_to_text(value: bytes) -> str:
    return value.decode("utf-8", "surrogateescape")


def _text_to_bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")
