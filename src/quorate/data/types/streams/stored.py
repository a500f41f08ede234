"""The stored form of a stream. In each element's name, the byte after the type gives its role:

    c  group, consumer       when the consumer was last seen, and when it last got entries
    e  id                    an entry's fields and values
    g  group                 the last id that the group has delivered, and how many entries it has read
    h                        the head: last id, greatest deleted id, entries ever added. It keeps an empty stream alive
    o  group, consumer, id   nothing: an index of a consumer's pending entries
    p  group, id             a pending entry's consumer, and the time and number of its deliveries

An id has 16 bytes, big-endian. A group's or consumer's name has a length prefix unless it comes last. Values are
MessagePack arrays. Counts are not stored, but computed as the distance between two names.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple, cast

from msgspec import msgpack

from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError
from quorate.base.limits import COLLECTION_READ_BYTES_MAX, ELEMENTS_MAX
from quorate.base.steps import Divided
from quorate.storage.element_types import Element
from quorate.values.collections.members import READ_TOO_LARGE_ERROR, Members
from quorate.values.elements.changes import ASSIGN, REMOVE, Change
from quorate.values.elements.elements import STREAM, STREAM_ENTRY
from quorate.values.pages.layout import size_of

Id = int
"""A stream id, with milliseconds in the upper 64 bits and a sequence number in the lower."""
ID_PART_MAX: Final = (1 << 64) - 1
ID_MAX: Final = (1 << 128) - 1
UNKNOWN: Final = -1
"""Stands for a count or a time that is not known."""
STEP_ENTRIES_MAX: Final = ELEMENTS_MAX // 10
"""How many entries one write delivers, claims or trims. Each takes up to three changes."""
VISITS_PER_STEP: Final = 256
"""How many entries a command processes before it lets other requests run."""
INVALID_ID_ERROR: Final = "Invalid stream ID specified as stream command argument"
_ID_BYTES: Final = 16
_CONSUMER, _GROUP, HEAD, _OWNED, _PENDING = [STREAM + role for role in (b"c", b"g", b"h", b"o", b"p")]
ENTRY_NAME_BOUNDS: Final = (STREAM_ENTRY, STREAM + b"f")
"""The stored names of all entries lie between these two."""
_ENTRIES_PER_READ: Final = 256

Entry = tuple[Id, list[bytes]]
"""An entry's id, and its alternating fields and values."""


class Head(NamedTuple):
    """A stream's metadata."""

    last: Id = 0
    """The id of the last entry that was added."""
    deleted_max: Id = 0
    """The highest id of an entry that was deleted."""
    added: int = 0
    """How many entries have ever been added."""


class Group(NamedTuple):
    """The state of a consumer group."""

    last: Id
    """The id of the last entry that was delivered to the group."""
    read: int
    """How many entries had ever been added to the stream when `last` was added, or `UNKNOWN`."""


class Consumer(NamedTuple):
    seen_ms: int
    active_ms: int = UNKNOWN


class Pending(NamedTuple):
    """An entry that was delivered to a consumer, and is not acknowledged yet."""

    consumer: bytes
    delivered_ms: int
    deliveries: int


def id_text(entry_id: Id) -> bytes:
    return b"%d-%d" % (entry_id >> 64, entry_id & ID_PART_MAX)


def parse_id(text: bytes, sequence: int = 0) -> Id:
    """Parse an id. `sequence` is the default for a missing second part. Raises `CallerError`."""
    parts = text.split(b"-", 1)
    if len(text) > 127 or not all(part.isdigit() and int(part) <= ID_PART_MAX for part in parts):
        raise CallerError(INVALID_ID_ERROR)
    return int(parts[0]) << 64 | (int(parts[1]) if len(parts) > 1 else sequence)


def each[T, U](items: Iterable[T], visit: Callable[[T], U]) -> Divided[list[U]]:
    """Apply `visit` to each item, in steps, and return the results."""
    results: list[U] = []
    for item in items:
        results.append(visit(item))
        if not len(results) % VISITS_PER_STEP:
            yield
    return results


class Stream:
    """Reads a stream, and collects changes to it. Single lookups see these changes, but ranges and counts do not."""

    def __init__(self, members: Members, now_ms: int) -> None:
        self.effects: list[bytes] = []
        """The keyspace events (`data.events`) that cannot be derived from `changes`, such as a trim."""
        self._members = members
        self._changed_values_by_name: dict[bytes, bytes | None] = {}
        self.now_ms = now_ms
        self.exists = bool(members)

    def changes(self) -> list[Change]:
        """Return the collected changes. Assignments come first, so that the key is never empty in between."""
        assigned = [
            Change(ASSIGN, name, value) for name, value in self._changed_values_by_name.items() if value is not None
        ]
        return assigned + [
            Change(REMOVE, name) for name, value in self._changed_values_by_name.items() if value is None
        ]

    # The head and the entries.

    def head(self) -> Head:
        found = self._get(HEAD)
        return Head() if found is None else Head(_id_in_name(found[0]), _id_in_name(found[1]), found[2])

    def set_head(self, head: Head) -> None:
        self._write_element(HEAD, (_encode_id(head.last), _encode_id(head.deleted_max), head.added))

    def length(self, last: Id = ID_MAX) -> int:
        """Count the entries up to and including the id `last`."""
        return self._count_up_to_id(STREAM_ENTRY, last)

    def length_bound(self) -> int:
        """Return an upper bound on the number of entries, which needs no page."""
        return len(self._members)

    def fields(self, entry_id: Id) -> list[bytes] | None:
        return self._get(STREAM_ENTRY + _encode_id(entry_id))

    def entries(self, first: Id = 0, last: Id = ID_MAX, limit: int = -1, reverse: bool = False) -> list[Entry]:
        return [
            (_id_in_name(element.name), _decode_value(element))
            for element in self._elements_in_id_range(STREAM_ENTRY, first, last, limit, reverse)
        ]

    def entries_in_steps(self, first: Id, limit: int) -> Divided[list[Entry]]:
        """Read up to `limit` entries from `first` on, in steps. Raises `CallerError` if they are too large for one
        command."""
        found, size_bytes, step = list[Entry](), 0, min(_ENTRIES_PER_READ, self._members.chunk_members())
        while True:
            elements = self._elements_in_id_range(STREAM_ENTRY, first, ID_MAX, min(step, limit - len(found)))
            found += [(_id_in_name(element.name), _decode_value(element)) for element in elements]
            if len(elements) < step:
                return found
            first, size_bytes = found[-1][0] + 1, size_bytes + size_of(elements)
            if size_bytes > COLLECTION_READ_BYTES_MAX:
                raise CodedError(READ_TOO_LARGE_ERROR, Code.READ_TOO_LARGE)
            yield

    def first_ids(self, count: int) -> list[Id]:
        """Return the ids of the `count` oldest entries."""
        return [_id_in_name(element.name) for element in self._elements_in_id_range(STREAM_ENTRY, 0, ID_MAX, count)]

    def set_entry(self, entry_id: Id, fields: list[bytes] | None) -> None:
        self._write_element(STREAM_ENTRY + _encode_id(entry_id), fields)

    # Groups and consumers.

    def group(self, name: bytes) -> Group | None:
        found = self._get(_GROUP + name)
        return None if found is None else Group(_id_in_name(found[0]), found[1])

    def groups(self) -> list[tuple[bytes, Group]]:
        found = [
            (element.name[len(_GROUP) :], _decode_value(element)) for element in self._members.between(_GROUP, HEAD)
        ]
        return [(name, Group(_id_in_name(value[0]), value[1])) for name, value in found]

    def set_group(self, name: bytes, group: Group | None) -> None:
        self._write_element(_GROUP + name, None if group is None else (_encode_id(group.last), group.read))

    def consumer(self, group: bytes, name: bytes) -> Consumer | None:
        found = self._get(_CONSUMER + _length_prefixed(group) + name)
        return None if found is None else Consumer(found[0], found[1])

    def consumers(self, group: bytes, limit: int = -1) -> list[tuple[bytes, Consumer]]:
        prefix = _CONSUMER + _length_prefixed(group)
        found = self._members.between(prefix, _prefix_end(prefix), limit)
        return [(element.name[len(prefix) :], Consumer(*_decode_value(element)[:2])) for element in found]

    def set_consumer(self, group: bytes, name: bytes, consumer: Consumer | None) -> None:
        self._write_element(_CONSUMER + _length_prefixed(group) + name, consumer)

    # Pending entries.

    def pending(self, group: bytes, entry_id: Id) -> Pending | None:
        found = self._get(_PENDING + _length_prefixed(group) + _encode_id(entry_id))
        return None if found is None else Pending(*found[:3])

    def pending_count(self, group: bytes, consumer: bytes | None = None) -> int:
        return self._count_up_to_id(_pending_prefix(group, consumer), ID_MAX)

    def last_pending(self, group: bytes) -> Id:
        return _id_in_name(self._elements_in_id_range(_pending_prefix(group, None), 0, ID_MAX, 1, True)[0].name)

    def each_pending(
        self, group: bytes, consumer: bytes | None = None, first: Id = 0, last: Id = ID_MAX
    ) -> Iterator[tuple[Id, Pending]]:
        """Iterate lazily over the pending entries of a group, or of one of its consumers."""
        prefix, limit = _pending_prefix(group, consumer), 8
        while found := self._elements_in_id_range(prefix, first, last, limit):
            for element in found:
                entry_id = _id_in_name(element.name)
                pending = Pending(*_decode_value(element)[:3]) if consumer is None else self.pending(group, entry_id)
                if pending is not None:
                    yield entry_id, pending
            first, limit = _id_in_name(found[-1].name) + 1, min(2 * limit, _ENTRIES_PER_READ)

    def set_pending(self, group: bytes, entry_id: Id, pending: Pending | None) -> None:
        before, packed = self.pending(group, entry_id), _encode_id(entry_id)
        if before is not None:
            self._write_element(_pending_prefix(group, before.consumer) + packed, None)
        if pending is not None:
            self._write_element(_pending_prefix(group, pending.consumer) + packed, ())
        self._write_element(_pending_prefix(group, None) + packed, pending)

    # Access to single elements and ranges.

    def _get(self, name: bytes) -> list[Any] | None:
        """Return the decoded value of the element `name`, including any collected change, or None."""
        if name in self._changed_values_by_name:
            value = self._changed_values_by_name[name]
            return None if value is None else cast(list[Any], msgpack.decode(value))
        found = self._members.named(name)
        return _decode_value(found[-1]) if found else None

    def _write_element(self, name: bytes, value: Sequence[Any] | None) -> None:
        self._changed_values_by_name[name] = None if value is None else msgpack.encode(value)

    def _elements_in_id_range(
        self, prefix: bytes, first: Id, last: Id, limit: int, reverse: bool = False
    ) -> Sequence[Element]:
        if first > last or not limit:
            return ()
        return self._members.between(prefix + _encode_id(first), prefix + _encode_id(last) + b"\0", limit, reverse)

    def _count_up_to_id(self, prefix: bytes, last: Id) -> int:
        return 0 if last < 0 else self._members.index(prefix + _encode_id(last) + b"\0") - self._members.index(prefix)


def _pending_prefix(group: bytes, consumer: bytes | None) -> bytes:
    return (
        _PENDING + _length_prefixed(group)
        if consumer is None
        else _OWNED + _length_prefixed(group) + _length_prefixed(consumer)
    )


def _length_prefixed(name: bytes) -> bytes:
    return len(name).to_bytes(4, "big") + name


def _prefix_end(prefix: bytes) -> bytes:
    """Return the smallest name that is greater than all names with this prefix."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1])


def _encode_id(entry_id: Id) -> bytes:
    return entry_id.to_bytes(_ID_BYTES, "big")


def _id_in_name(name: bytes) -> Id:
    return int.from_bytes(name[-_ID_BYTES:], "big")


def _decode_value(element: Element) -> list[Any]:
    return cast(list[Any], msgpack.decode(cast(bytes, element.value)))
