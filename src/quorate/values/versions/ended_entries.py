"""Packs and recognises the entries of `Sibling.ended`. Each has 64 bits, and its prefix gives its meaning.

0x7A11EC, 40 bits           the lowest bits of the latest multi-put's time (`shared_times`)
0x7A11ED, 40 zero bits      the sibling has lost under last-write-wins (`losers`)
0x7A11ED, 40 bits           the hash of a put's dot (`attempts`)
0x7A11EE, 40 bits           the hash of an operation id
0x7A11EF, 40 bits           an operation id that a node has chosen (`WriteEnvelope.forward_id`)
0x1E847BD5A7, 26 bits       the Unix minute of the latest retry (`retention`)
anything else               a client's operation id
"""

from collections.abc import Callable, Iterable
from typing import Final

from xxhash import xxh3_64_intdigest

from quorate.dynamo.versions.record import Actor
from quorate.dynamo.versions.version_vectors import end_of_block

_HASH_BITS: Final = 40
_HASH_MASK: Final = (1 << _HASH_BITS) - 1
_SHARED_TIME_PREFIX: Final = 0x7A11EC
_DOT_HASH_PREFIX: Final = 0x7A11ED
_OPERATION_HASH_PREFIX: Final = 0x7A11EE
_FORWARD_ID_PREFIX: Final = 0x7A11EF
_MINUTE_BITS: Final = 26
_TIME_PREFIX: Final = 0x1E_847B_D5A7
"""The prefix of a list entry that holds a time in Unix minutes. It is too long to match an id by chance."""
LOSER: Final = _DOT_HASH_PREFIX << _HASH_BITS
"""A sibling is a loser if this is the first entry of its `ended` list. The prefix is reserved, so no client's operation
id equals it."""
_SHARED_TIMES_START: Final = _SHARED_TIME_PREFIX << _HASH_BITS
_HASHES_END: Final = _OPERATION_HASH_PREFIX + 1 << _HASH_BITS
_TIMES_START: Final = _TIME_PREFIX << _MINUTE_BITS
_TIMES_END: Final = _TIME_PREFIX + 1 << _MINUTE_BITS


def hash_of_dot(actor: Actor, counter: int) -> int:
    digest = xxh3_64_intdigest(f"{actor}:{end_of_block(counter)}".encode())
    return _DOT_HASH_PREFIX << _HASH_BITS | digest >> 64 - _HASH_BITS


def hash_of_operation(operation: int) -> int:
    """Hash an operation id into a *name*. In an `ended` list, the name hides retries just as the id does. Unlike an id,
    it never displaces clients' ids from a full list."""
    return _OPERATION_HASH_PREFIX << _HASH_BITS | xxh3_64_intdigest(b"", operation) >> 64 - _HASH_BITS


def as_operation_hashes(names: list[int]) -> list[int]:
    """Convert the dot hashes among `names` into operation hashes (`hash_of_operation`), because even a full `ended`
    list keeps a few entries of that form."""
    return [hash_of_operation(one) if one >> _HASH_BITS == _DOT_HASH_PREFIX else one for one in names]


def is_derived(operation: int) -> bool:
    """True if this `ended` entry is a hash or a time, and False if it is a client's own id."""
    return _SHARED_TIMES_START <= operation < _HASHES_END or _TIMES_START <= operation < _TIMES_END


def derived_in(entries: Iterable[int]) -> list[int]:
    """Return the `entries` that are not clients' ids. It calls no function for each, because a list may be long."""
    return [one for one in entries if _SHARED_TIMES_START <= one < _HASHES_END or _TIMES_START <= one < _TIMES_END]


def is_operation_hash(name: int) -> bool:
    return name >> _HASH_BITS == _OPERATION_HASH_PREFIX


def new_forward_id(random_below: Callable[[int], int]) -> int:
    return _FORWARD_ID_PREFIX << _HASH_BITS | random_below(1 << _HASH_BITS)


def is_forward_id(operation: int) -> bool:
    return operation >> _HASH_BITS == _FORWARD_ID_PREFIX


def nothing_deleted_entry(forward_id: int) -> int:
    """Return the list entry that records that a DEL has found no key.

    The entry is the hash of a dot with actor 0. No node writes as that actor, so the entry matches no real write.
    """
    return hash_of_dot(0, forward_id)


def retry_time_entry(now_ms: int) -> int:
    """The list entry that records the time of a retry."""
    return _TIME_PREFIX << _MINUTE_BITS | now_ms // 60_000


def is_time_entry(entry: int) -> bool:
    return entry >> _MINUTE_BITS == _TIME_PREFIX


def shared_time_entry(time: int) -> int:
    return _SHARED_TIMES_START | time & _HASH_MASK


def is_shared_time_entry(entry: int) -> bool:
    return _SHARED_TIMES_START <= entry < LOSER


def age_of_shared_time(entry: int, time: int) -> int:
    """How much earlier than `time` the time in `entry` is. The entry's bits repeat after 4.7 hours."""
    return (time - (entry & _HASH_MASK)) & _HASH_MASK


def later_shared_time_entry(one: int, other: int) -> int:
    return other if age_of_shared_time(one, other) <= _HASH_MASK // 2 else one
