"""Measures an encoded record: its size, and when its key stops being live.

The result depends only on the record, so an overwrite subtracts exactly what the earlier write has added. Every write
measures two records, so the usual forms are read in their msgpack encoding. The others are decoded.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import decode_record
from quorate.dynamo.versions.record_types import TOMBSTONE
from quorate.storage.element_types import Expiry
from quorate.storage.encoded import FALSE, FIXARRAY, array_length, first_item, skip_values, uint_at
from quorate.storage.envelope import HEADER_BYTES
from quorate.values.elements.elements import expiry_elements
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
_RECORD: Final = FIXARRAY + 3
_SIBLING: Final = FIXARRAY + 10
_ELEMENT: Final = FIXARRAY + 5
_EXPIRY_VALUE: Final = FIXARRAY + 5
_EXPIRY_TAG: Final = 3
_PAGED_VALUE: Final = FIXARRAY + 8
_PAGED_TAG: Final = 4
_SHORT_NAME: Final = 0xC4
_EXPIRY_NAME: Final = 0x21
_COUNTER_NAME: Final = 0x63
_HYPERLOGLOG_NAME: Final = 0x6C
_ELEMENT_BYTES_MIN: Final = 23
"""A lower bound on the encoded size of an element. Its actor and time alone take 18 bytes."""


def first_sibling_ms(body: bytes) -> i64:
    """When a record for which `Meter.is_string` holds was written. Raises `IndexError` if it is invalid."""
    return uint_at(body, skip_values(body, skip_values(body, 1, 1) + 2, 2)) >> LOGICAL_BITS


class Meter:
    """Holds the measures of the record that it has read last. Reusing it saves an allocation for each write."""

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
        at: i64 = skip_values(body, 1, 1)
        if body[at] == FIXARRAY:
            return self._read_elements(body, at + 1)
        if body[at] != FIXARRAY + 1 or body[at + 1] != _SIBLING:
            return False
        kind_at: i64 = skip_values(body, at + 2, 5)
        expiry_at: i64 = kind_at + 1 if body[kind_at] < 0x80 else skip_values(body, kind_at, 1)
        if body[0] != _RECORD or len(body) - expiry_at >= _ELEMENT_BYTES_MIN:
            elements_at: i64 = skip_values(body, expiry_at, 4)
            if body[elements_at] != FIXARRAY:
                return body[kind_at] == TOMBSTONE and self._read_elements(body, elements_at)
        if body[kind_at] == TOMBSTONE:
            self.expiry_ms = DELETED
        elif body[expiry_at] == NEVER:
            self.expiry_ms = NEVER
        else:
            self.expiry_ms = uint_at(body, expiry_at)
            self.written_ms = uint_at(body, skip_values(body, at + 2, 2)) >> LOGICAL_BITS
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
            if body[at + 1] != _SHORT_NAME or (is_named and body[at + 3] > _EXPIRY_NAME):
                self._read_pages(body, at, left)
                self.has_one_expiry = body[0] == _RECORD and not by_command
                return True
            time_at: i64 = skip_values(body, at + 1, 3)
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
            is_scalar = body[at + 1] == _SHORT_NAME and body[at + 3] in (_COUNTER_NAME, _HYPERLOGLOG_NAME)
            at = skip_values(body, at + 1, 4)
            if body[at] == _PAGED_VALUE and body[at + 1] == _PAGED_TAG:
                self.size_bytes += uint_at(body, skip_values(body, at + 2, 3))
            elif not is_scalar:
                return  # A record has all its collections in pages, or none.
            count -= 1
            if not count:
                return
            at = skip_values(body, at, 1)
