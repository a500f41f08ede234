"""Reads records in their msgpack encoding. No other module knows where their siblings and elements are.

Every write measures two records, and decoding them would cost too much. A string is encoded as:

    [clock, [[actor, counter, time, value, content type, kind, expiry, …]], []]

A collection has no sibling, and its elements are in the last list. A `conflicts=none` record has further fields.
For rare forms, each function falls back on decoding, or gives an answer that makes its caller decode.
"""

from typing import TYPE_CHECKING, Final

import msgspec

from quorate.dynamo.versions.aliases import ALIAS_END
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import decode_record
from quorate.dynamo.versions.record_types import TOMBSTONE, Record
from quorate.dynamo.versions.version_vectors import COUNTERS_PER_PUT
from quorate.storage.element_types import Expiry
from quorate.storage.encoded import FALSE, FIXARRAY, FIXMAP, array_length, first_item, skip_values, uint_at
from quorate.storage.envelope import HEADER_BYTES
from quorate.values.consensus.records import may_have_pending
from quorate.values.elements.elements import HASH, OBSERVED_RESET, expiry_elements
from quorate.values.expiry.key_epochs import has_live_value, key_epoch_of
from quorate.values.pages.layout import member_bytes

if TYPE_CHECKING:
    from mypy_extensions import i64

NEVER: Final = 0
DELETED: Final = 1
"""The expiry of a record without a value: a time that has always passed."""
_SLOTS_PER_TTL: Final = 16
_SLOT_MS_MIN: Final = 128
_EXPIRY_MS_MAX: Final = 1 << 53
_UNKNOWN_MS: Final = 1
"""The earliest expiry of a record that must be decoded to find it."""
NOT_BARE: Final = 0
FIRST_WRITE: Final = 1
OVERWRITE: Final = 2

# The first byte of each struct, and the positions of its fields. A tag counts as a field.
_RECORD: Final = FIXARRAY + 3
_SIBLING: Final = FIXARRAY + 10
_SIBLING_TIME: Final = 2
_SIBLING_KIND: Final = 5
_FIELDS_FROM_EXPIRY: Final = 4
_ELEMENT: Final = FIXARRAY + 5
_ELEMENT_TIME: Final = 3
_ELEMENT_VALUE: Final = 4
_EXPIRY_VALUE: Final = FIXARRAY + 5
_EXPIRY_TAG: Final = 3
_EXPIRY_TIME: Final = 2
_PAGED_VALUE: Final = FIXARRAY + 8
_PAGED_TAG: Final = 4
_PAGED_ORDER: Final = 2
_PAGED_SIZE: Final = 4

_BIN_8: Final = 0xC4
_BIN_16: Final = 0xC5
_BIN_32: Final = 0xC6
_EMPTY_TEXT: Final = 0xA0
_EMPTY_TAIL: Final = b"\x00\x90\x90\x90"
"""A sibling's `operation`, `ended` and `deleted`, and the record's `elements`."""
_ANY_UNIX_TIME: Final = b"\xcf\x00\x00"
_ANY_FIELD_TTL: Final = b"\x95\x03\x00" + _ANY_UNIX_TIME
_KIND_MAX: Final = 1 << 61
"""Below the decoder's limit, which compiled code would compare as a long integer."""
_EXPIRY_NAME: Final = 0x21
_COUNTER_NAME: Final = 0x63
_HYPERLOGLOG_NAME: Final = 0x6C
_ELEMENT_BYTES_MIN: Final = 23
"""A lower bound on the encoded size of an element. Its actor and time alone take 18 bytes."""


def _siblings_at(body: bytes) -> i64:
    return skip_values(body, 1, 1)


def _has_one_sibling(body: bytes, siblings_at: i64) -> bool:
    return body[siblings_at] == FIXARRAY + 1 and body[siblings_at + 1] == _SIBLING


def has_ballot(body: bytes) -> bool:
    return body[0] != _RECORD


def may_have_siblings(body: bytes) -> bool:
    """False if the record certainly has none. A record with a very long clock must be decoded to tell."""
    try:
        return body[_siblings_at(body)] != FIXARRAY
    except IndexError:
        return True


def is_plain_string(body: bytes) -> bool:
    """True if the record has one sibling, and no elements or open transaction. False proves nothing."""
    try:
        at: i64 = _siblings_at(body)
        return _has_one_sibling(body, at) and body[skip_values(body, at, 1)] == FIXARRAY and not may_have_pending(body)
    except IndexError:
        return False


def first_sibling_ms(body: bytes) -> i64:
    """When a record for which `Meter.is_string` holds was written. Raises `IndexError` if it is invalid."""
    return uint_at(body, skip_values(body, _siblings_at(body) + 2, _SIBLING_TIME)) >> LOGICAL_BITS


def _has_only_lasting_values(record: Record) -> bool:
    """True if the record has siblings and nothing else, and none is a tombstone or has a TTL."""
    for sibling in record.siblings:
        if sibling.expiry_ms or sibling.kind == TOMBSTONE:
            return False
    return bool(record.siblings) and not record.elements


class Meter:
    """Holds the measures of the record that it has read last. Reusing it saves an allocation for each write.

    The measures depend only on the record, so an overwrite subtracts exactly what the earlier write has added.
    """

    def __init__(self) -> None:
        self.size_bytes: i64 = 0
        """The size of the key, the record and its members in pages."""
        self.expiry_ms: i64 = NEVER
        """The Unix time from which the key is certainly dead. The TTLs of hash fields are ignored."""
        self.written_ms: i64 = 0
        """When the value was written. Set only if it has a TTL."""
        self.is_string = False
        """True if the record is known to have one sibling, and no elements."""
        self.has_one_expiry = False
        """True if no part of the record can expire before `expiry_ms`, so nobody needs to search it for TTLs."""

    def read(self, key: bytes, body: bytes) -> None:
        if not self.read_encoded(key, body):
            self.read_decoded(key, body)

    def read_encoded(self, key: bytes, body: bytes) -> bool:
        """The fast path of `read`, for one string, one tombstone, or a collection. Returns False for other records."""
        self.size_bytes = len(key) + HEADER_BYTES + len(body)
        self.is_string = False
        self.has_one_expiry = False
        try:
            return self._read_siblings(body)
        except IndexError:
            return False

    def slot_ms(self) -> i64:
        """The expiry, rounded up by at most a sixteenth of the value's life, so that many keys share a counter.

        With a TTL of a minute, slots are 2,048 ms apart, and 30 are in use at any rate of writes.
        """
        expiry_ms: i64 = self.expiry_ms
        if expiry_ms <= DELETED or expiry_ms > _EXPIRY_MS_MAX:
            return expiry_ms
        half_limit_ms: i64 = (expiry_ms - self.written_ms) // (2 * _SLOTS_PER_TTL)
        width_ms: i64 = _SLOT_MS_MIN
        while width_ms <= half_limit_ms:
            width_ms *= 2
        return (expiry_ms + width_ms - 1) & -width_ms

    def read_decoded(self, key: bytes, body: bytes) -> None:
        """The slow path of `read`, which handles every record. An invalid one counts as deleted."""
        self.size_bytes = len(key) + HEADER_BYTES + len(body)
        self.expiry_ms = DELETED
        try:
            record = decode_record(body)
        except msgspec.DecodeError:
            return
        if _has_only_lasting_values(record):
            self.expiry_ms = NEVER
            return
        self.size_bytes += member_bytes(record)
        epoch = key_epoch_of(record, 0)
        if not epoch.lives:
            return
        expiries = [one.expiry_ms for one in epoch.siblings]
        last_ms = max([epoch.expiry_ms, *expiries])
        self.expiry_ms = NEVER if not last_ms or has_live_value(record, last_ms) else last_ms
        times = [one.time for one in epoch.siblings]
        heads = expiry_elements(record.elements)
        times += [one.time for one in heads if isinstance(one.value, Expiry) and one.value.expiry_ms]
        self.written_ms = max([0, *times]) >> LOGICAL_BITS

    def _read_siblings(self, body: bytes) -> bool:
        at: i64 = _siblings_at(body)
        if body[at] == FIXARRAY:
            return self._read_elements(body, at + 1)
        if not _has_one_sibling(body, at):
            return False
        kind_at: i64 = skip_values(body, at + 2, _SIBLING_KIND)
        expiry_at: i64 = kind_at + 1 if body[kind_at] < 0x80 else skip_values(body, kind_at, 1)
        if body[0] != _RECORD or len(body) - expiry_at >= _ELEMENT_BYTES_MIN:
            elements_at: i64 = skip_values(body, expiry_at, _FIELDS_FROM_EXPIRY)
            if body[elements_at] != FIXARRAY:
                return body[kind_at] == TOMBSTONE and self._read_elements(body, elements_at)
        if body[kind_at] == TOMBSTONE:
            self.expiry_ms = DELETED
        elif body[expiry_at] == NEVER:
            self.expiry_ms = NEVER
        else:
            self.expiry_ms = uint_at(body, expiry_at)
            self.written_ms = uint_at(body, skip_values(body, at + 2, _SIBLING_TIME)) >> LOGICAL_BITS
        self.is_string = True
        self.has_one_expiry = self.expiry_ms != DELETED
        return True

    def _read_elements(self, body: bytes, at: i64) -> bool:
        """Measure a collection or counter that has only one key epoch (`values.expiry.key_epochs`)."""
        left: i64 = array_length(body, at)
        at = first_item(body, at)
        first_since_at: i64 = 0
        by_command = False
        self.expiry_ms = NEVER
        self.written_ms = 0
        while left:
            if body[at] != _ELEMENT:
                return False
            is_named = body[at + 2] != 0
            if body[at + 1] != _BIN_8 or (is_named and body[at + 3] > _EXPIRY_NAME):
                self._read_pages(body, at, left)
                self.has_one_expiry = body[0] == _RECORD and not by_command
                return True
            time_at: i64 = skip_values(body, at + 1, _ELEMENT_TIME)
            at = skip_values(body, time_at, 1)
            if body[at] != _EXPIRY_VALUE or body[at + 1] != _EXPIRY_TAG or by_command:
                return False
            since_at: i64 = at + 2
            at = skip_values(body, at + 2, 1)
            expiry_ms: i64 = uint_at(body, at)
            at = skip_values(body, at, 1)
            by_command = is_named
            agrees = body[at] != FALSE if by_command else expiry_ms == self.expiry_ms
            if body[at + 1] != FALSE:
                return False
            if not first_since_at:
                first_since_at = since_at
            elif not agrees or uint_at(body, since_at) != uint_at(body, first_since_at):
                return False
            self.expiry_ms = expiry_ms
            if expiry_ms != NEVER:
                written_ms: i64 = uint_at(body, time_at) >> LOGICAL_BITS
                self.written_ms = max(self.written_ms, written_ms)
            at += 2
            left -= 1
        self.expiry_ms = DELETED
        return True

    def _read_pages(self, body: bytes, at: i64, count: i64) -> None:
        """Add the size of the members in pages, given the `count` data elements that begin at `at`."""
        while True:
            is_scalar = body[at + 1] == _BIN_8 and body[at + 3] in (_COUNTER_NAME, _HYPERLOGLOG_NAME)
            at = skip_values(body, at + 1, _ELEMENT_VALUE)
            if body[at] == _PAGED_VALUE and body[at + 1] == _PAGED_TAG:
                self.size_bytes += uint_at(body, skip_values(body, at + 1, _PAGED_SIZE))
            elif not is_scalar:
                return  # A record has all its collections in pages, or none.
            count -= 1
            if not count:
                return
            at = skip_values(body, at, 1)


def earliest_expiry_ms(body: bytes) -> int:
    """A Unix time before which nothing in the encoded record expires, or 0 if it has no TTL."""
    try:
        at: int = _siblings_at(body)
        if body[at] == FIXARRAY:
            return _expiry_of_elements(body, at + 1)
        if not _has_one_sibling(body, at):
            return _guess(body)
        kind_at: int = skip_values(body, at + 2, _SIBLING_KIND)
        at = skip_values(body, kind_at, 1)
        expiry_ms = 0 if body[kind_at] == TOMBSTONE else uint_at(body, at)
        return _earlier(expiry_ms, _expiry_of_elements(body, skip_values(body, at, _FIELDS_FROM_EXPIRY)))
    except IndexError:
        return _guess(body)


def _expiry_of_elements(body: bytes, at: int) -> int:
    """Read the elements that begin at `at`, up to the first member. Those with the key's TTL come first."""
    count: int = array_length(body, at)
    at = first_item(body, at)
    expiry_ms = 0
    for _ in range(count):
        width = 1 if body[at + 1] == _BIN_8 else 2 if body[at + 1] == _BIN_16 else 4
        kind = body[at + 2 + width] if width > 1 or body[at + 2] else 0
        if kind == OBSERVED_RESET[0]:
            return _guess(body)
        if kind > _EXPIRY_NAME:
            return _UNKNOWN_MS if kind == HASH[0] and body[0] != _RECORD and _has_field_ttl(body, at) else expiry_ms
        at = skip_values(body, at + 1, _ELEMENT_VALUE)
        if body[at] != _EXPIRY_VALUE:
            return _guess(body)
        at = skip_values(body, at + 1, _EXPIRY_TIME)
        expiry_ms = _earlier(expiry_ms, uint_at(body, at))
        at = skip_values(body, at, 1) + 2
    return expiry_ms


def _has_field_ttl(body: bytes, first_field_at: int) -> bool:
    at: int = skip_values(body, first_field_at + 1, _ELEMENT_VALUE)
    if body[at] != _PAGED_VALUE:
        return _ANY_FIELD_TTL in body
    return body[skip_values(body, at + 1, _PAGED_ORDER) + 1] > 0  # Without such fields, its length is 0.


def _guess(body: bytes) -> int:
    return _UNKNOWN_MS if _ANY_UNIX_TIME in body else 0


def _earlier(one_ms: int, other_ms: int) -> int:
    return min(one_ms, other_ms) if one_ms and other_ms else one_ms or other_ms


def classify_record(body: bytes) -> int:
    """For a bare string, return whether its clock covers other writes. Otherwise return `NOT_BARE`.

    A *bare string* has one sibling, with no content type and no operation ids, and has no elements or ballot. This
    also validates it for a transfer: `decode_record` accepts every record that this function accepts.
    """
    try:
        return _classify(body)
    except IndexError:
        return NOT_BARE


def _classify(body: bytes) -> int:
    if body[0] != _RECORD or not FIXMAP < body[1] < FIXARRAY:
        return NOT_BARE
    at: i64 = _siblings_at(body)
    if not _has_one_sibling(body, at):
        return NOT_BARE
    known: i64 = _counter_in_clock(body, uint_at(body, at + 2))
    at = skip_values(body, at + 2, 1)
    if not 0 < uint_at(body, at) <= known:
        return NOT_BARE
    at = _skip_count(body, skip_values(body, at, 1))  # The counter and the time.
    if not _BIN_8 <= body[at] <= _BIN_32:
        return NOT_BARE
    at = skip_values(body, at, 1)
    if body[at] != _EMPTY_TEXT or uint_at(body, at + 1) > _KIND_MAX:
        return NOT_BARE
    at = _skip_count(body, skip_values(body, at + 1, 1))  # The kind and the expiry.
    if body[at:] != _EMPTY_TAIL:
        return NOT_BARE
    return FIRST_WRITE if body[1] == FIXMAP + 1 and known <= COUNTERS_PER_PUT else OVERWRITE


def _skip_count(body: bytes, at: i64) -> i64:
    uint_at(body, at)  # Raises for any other type.
    return skip_values(body, at, 1)


def _counter_in_clock(body: bytes, wanted: i64) -> i64:
    """The counter of the actor `wanted`. 0 if the clock lacks it, is invalid or unsorted, or has an alias."""
    at: i64 = 2
    found: i64 = 0
    last: i64 = ALIAS_END - 1
    for _ in range(body[1] - FIXMAP):
        actor: i64 = uint_at(body, at)
        at = skip_values(body, at, 1)
        counter: i64 = uint_at(body, at)
        at = skip_values(body, at, 1)
        if actor <= last or counter == 0:
            return 0
        if actor == wanted:
            found = counter
        last = actor
    return found
