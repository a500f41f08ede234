"""Validates the commonest record in its encoding, which costs a transfer far less than decoding it.

A *bare string* has one sibling, with no content type and no operation ids, and has no elements or ballot.

Invariant: `decode_record` accepts every record that this module accepts.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from quorate.dynamo.versions.aliases import ALIAS_END
from quorate.dynamo.versions.version_vectors import COUNTERS_PER_PUT
from quorate.storage.encoded import FIXARRAY, FIXMAP, skip_values, uint_at

if TYPE_CHECKING:
    from mypy_extensions import i64

NOT_BARE: Final = 0
FIRST_WRITE: Final = 1
OVERWRITE: Final = 2
_KIND_MAX: Final = 1 << 61
"""Below the decoder's limit, which compiled code would compare as a long integer."""
_BIN_8: Final = 0xC4
_BIN_32: Final = 0xC6
_EMPTY_TEXT: Final = 0xA0
_EMPTY_TAIL: Final = b"\x00\x90\x90\x90"
"""A sibling's `operation`, `ended` and `deleted`, and the record's `elements`."""


def classify_record(body: bytes) -> int:
    """For a bare string, return whether its clock covers other writes. Otherwise return `NOT_BARE`."""
    try:
        return _classify(body)
    except IndexError:
        return NOT_BARE


def _classify(body: bytes) -> int:
    if body[0] != FIXARRAY + 3 or not FIXMAP < body[1] < FIXARRAY:
        return NOT_BARE
    at: i64 = skip_values(body, 1, 1)
    if body[at] != FIXARRAY + 1 or body[at + 1] != FIXARRAY + 10:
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
