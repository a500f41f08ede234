"""Lets a transaction edit an unpaged collection in time that does not grow with its size.

Records are immutable, so each command would copy and count all elements. Instead the elements move into a list that
changes in place. A command runs on a *partial record*: the TTL, the elements that the command names, and one more that
keeps the key alive.
"""

from bisect import bisect_left
from collections.abc import Set
from typing import Final

from quorate.base.limits import ELEMENTS_BYTES_MAX, ELEMENTS_MAX
from quorate.dynamo.versions.record import Element, Elements, Record
from quorate.values.elements.changes import CLEAR, EXCHANGE, Change, Changes
from quorate.values.elements.elements import EXPIRY, elements_of, value_elements
from quorate.values.expiry.fields import without_expired_fields
from quorate.values.requests import DataWrite, PutRequest

ELEMENTS_MIN: Final = 32
"""A collection with fewer elements is cheaper to copy than to edit in place."""
_ELEMENT_OVERHEAD_BYTES: Final = 40


def edited_names(request: DataWrite) -> frozenset[bytes] | None:
    """Return the names of the elements that a put changes, or None if the put may also change or return other
    elements."""
    if (
        type(request) is PutRequest
        or request.condition
        or any(one.action in (CLEAR, EXCHANGE) for one in request.changes)
    ):
        return None
    return frozenset([change.name for change in request.changes if change.name != EXPIRY])


def fits_unpaged(elements: Elements, changes: tuple[Change, ...]) -> bool:
    """True if `changes` cannot take these elements beyond the limits of an unpaged collection."""
    return len(elements) + len(changes) <= ELEMENTS_MAX and _size_of(elements) + _size_of(changes) <= ELEMENTS_BYTES_MAX


class ElementList:
    """A collection's elements as a sorted list that is edited in place, with an undo log."""

    def __init__(self, record: Record, now_ms: int) -> None:
        self._cached_tuple: Elements | None = without_expired_fields(value_elements(record.elements), now_ms)
        self.elements = list(self._cached_tuple)
        self._names = [element.name for element in self.elements]
        self._size_bytes = _size_of(self._cached_tuple)
        self._edited_names: list[bytes] = []
        self._replaced_elements: list[Elements] = []
        """The undo log: the elements that each edit replaced. `_edited_names` is a separate list, because a list of
        pairs would be slow to free."""

    @property
    def edits(self) -> int:
        return len(self._replaced_elements)

    def can_edit(self, changes: Changes, names: Set[bytes]) -> bool:
        """False if the put could empty the collection or exceed a limit, and so must run on the whole record."""
        fits = self._has_room(len(names), _size_of(changes))
        return fits and any(element.name not in names for element in self.elements)

    def has_room_for(self, words: list[bytes]) -> bool:
        """True if no limit would be exceeded even if each of a command's words became an element."""
        return self._has_room(len(words), sum([len(word) + _ELEMENT_OVERHEAD_BYTES for word in words]))

    def _has_room(self, count: int, size_bytes: int) -> bool:
        return len(self.elements) + count <= ELEMENTS_MAX and self._size_bytes + size_bytes <= ELEMENTS_BYTES_MAX

    def partial_record(self, record: Record, names: Set[bytes]) -> Record:
        other = next(element.name for element in self.elements if element.name not in names)
        elements: list[Element] = []
        for name in sorted(names | {other}):
            begin, end = self._span_of(name)
            elements += self.elements[begin:end]
        return _with_values(record, tuple(elements))

    def take_edits(self, partial_record: Record, names: Set[bytes]) -> None:
        """Copy the elements `names` from `partial_record` into the list, and log the replaced ones for `rewind`."""
        for name in sorted(names):
            self._replaced_elements.append(self._replace_elements(name, elements_of(partial_record.elements, name)))
            self._edited_names.append(name)

    def rewind(self, edits: int) -> None:
        """Undo the latest edits, until only the first `edits` remain."""
        while len(self._replaced_elements) > edits:
            self._replace_elements(self._edited_names.pop(), self._replaced_elements.pop())

    def as_tuple(self) -> Elements:
        if self._cached_tuple is None:
            self._cached_tuple = tuple(self.elements)
        return self._cached_tuple

    def full_record(self, partial_record: Record) -> Record:
        return _with_values(partial_record, self.as_tuple())

    def _span_of(self, name: bytes) -> tuple[int, int]:
        names = self._names
        begin = end = 0 if names and names[0] == name else bisect_left(names, name)
        while end < len(names) and names[end] == name:
            end += 1
        return begin, end

    def _replace_elements(self, name: bytes, elements: Elements) -> Elements:
        begin, end = self._span_of(name)
        before = tuple(self.elements[begin:end])
        self.elements[begin:end] = list(elements)
        self._names[begin:end] = [name] * len(elements)
        self._size_bytes += _size_of(elements) - _size_of(before)
        self._cached_tuple = None
        return before


def _with_values(record: Record, values: Elements) -> Record:
    heads = record.elements[: len(record.elements) - len(value_elements(record.elements))]
    return Record(record.clock, record.siblings, heads + values)


def _size_of(elements: tuple[Element | Change, ...]) -> int:
    """Return an upper bound on the size that counts against `ELEMENTS_BYTES_MAX`."""
    size_bytes = 0
    for one in elements:
        value = one.value
        size_bytes += len(one.name) + _ELEMENT_OVERHEAD_BYTES + (len(value) if isinstance(value, bytes) else 0)
    return size_bytes
