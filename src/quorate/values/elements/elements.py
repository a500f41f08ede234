"""Reads hashes, lists, sets, sorted sets, counters and HyperLogLogs from the elements of a record.

An *event* is one write: it adds a version to each element that it changes. `values.elements.merge` merges the
elements of two replicas without knowing their types. This module interprets the result:

- Of concurrent assignments to an element, readers see the latest. A set contains a member as long as any version of it
  remains, so a concurrent add wins over a remove.
- Increments are stored beside the assignment, in one counter shard for each actor (`values.crdt.sums`). Readers see the
  assigned number plus all shards.
- A string and its counter are one value: increments count towards the latest sibling.

Readers see one type for each key. If two types were written concurrently, they see the one that changed last. The other
type stays hidden until the visible members are removed, or a write of the whole key replaces both.
"""

from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter
from struct import Struct
from typing import Final

from msgspec.structs import replace

from quorate.base.hyperloglog import REGISTER_COUNT
from quorate.base.numbers import number_of, text_of, total
from quorate.dynamo.versions.record_types import Sibling
from quorate.storage.element_types import Element, Elements, ElementValue, StoredValue, Sum, SumWithReset

LATEST: Final = b""
"""The name of a bookkeeping element that every write assigns, even a removal. It records the time of the write, and the
key's TTL at that time (`values.expiry.key_epochs`). The empty name sorts first."""
OBSERVED_RESET: Final = b" "
"""The name prefix of elements that record how much of a counter was reset (`values.crdt.sums`). They sort directly
after `LATEST`."""
EXPIRY: Final = b"!"
"""The name of the element that holds a TTL set by a command. All elements with users' data sort after it."""
COUNTER: Final = b"c"
"""The name of the element that holds the increments of a string."""
HASH: Final = b"h"
HYPERLOGLOG: Final = b"l"
"""The name of a HyperLogLog's element. For each register, readers take the maximum over the element's versions
(`values.crdt.sketches`)."""
LIST: Final = b"p"
"""The name prefix of list items, followed by their position. Lists exist only in `conflicts=none` buckets."""
LIST_MIDDLE: Final = 1 << 63
"""The position of a new list's first item. Positions take 8 bytes, and the list grows in both directions."""
SET: Final = b"s"
STREAM: Final = b"x"
"""The name prefix of a stream's elements (`data.types.streams.stored`), in `conflicts=none` buckets only."""
STREAM_ENTRY: Final = b"xe"
"""The name prefix of a stream's entries. Its other elements describe the stream and its consumers."""
SORTED_SET: Final = b"z"
COLLECTIONS: Final = (HASH, HYPERLOGLOG, LIST, SET, STREAM, SORTED_SET)
TYPE_NAMES: Final = {
    COUNTER: "string",
    HASH: "hash",
    HYPERLOGLOG: "string",
    LIST: "list",
    SET: "set",
    STREAM: "stream",
    SORTED_SET: "zset",
}
"""The reply of Redis's TYPE command for each type."""
_TYPE_NAMES_IN_ERRORS: Final = {
    COUNTER: "a plain value",
    HASH: "a hash",
    HYPERLOGLOG: "a HyperLogLog",
    LIST: "a list",
    SET: "a set",
    STREAM: "a stream",
    SORTED_SET: "a sorted set",
}
"""The name of each type in error messages."""
NUMBER_TYPE: Final = "application/json"
"""The content type of a string that has been incremented, so that clients decode it as a number."""

_name: Final = attrgetter("name")
_SCORE_STRUCT: Final = Struct(">d")
_unpack_score: Final = _SCORE_STRUCT.unpack


def encode_score(number: float) -> bytes:
    """Encode a sorted set's score as the value of an element."""
    return _SCORE_STRUCT.pack(number)


def decode_score(value: StoredValue) -> float:
    """Decode a score that `encode_score` has encoded."""
    assert isinstance(value, bytes)
    score = _unpack_score(value)[0]
    assert isinstance(score, float)
    return score


def scores_of_distinct_members(elements: Elements) -> list[float]:
    """The scores in these elements of a sorted set, which must all have different names."""
    return [
        _unpack_score(element.value)[0] if isinstance(element.value, bytes) else float(amount_in(element.value) or 0)
        for element in elements
    ]


def amount_in(value: StoredValue) -> int | float | None:
    """The amount in a counter shard, or None if `value` is an assigned value rather than a shard."""
    if isinstance(value, bytes):
        return None
    if type(value) is Sum:  # `type` is faster than an `isinstance` check that fails.
        return value.amount
    if type(value) is SumWithReset:
        return value.amount
    return value if isinstance(value, (int, float)) else None


def amounts_in(elements: Sequence[Element]) -> list[int | float]:
    """The amounts of the counter shards among `elements`."""
    return [amount for element in elements if (amount := amount_in(element.value)) is not None]


def index_of_name(elements: Elements, name: bytes) -> int:
    """The index of the first element called `name`, or where it would be inserted. Faster than `bisect` in compiled
    code."""
    low, high = 0, len(elements)
    while low < high:
        middle = (low + high) >> 1
        if elements[middle].name < name:
            low = middle + 1
        else:
            high = middle
    return low


def elements_of(elements: Elements, name: bytes) -> Elements:
    at = index_of_name(elements, name)
    end = at
    while end < len(elements) and elements[end].name == name:
        end += 1
    return elements[at:end]


def elements_of_type(elements: Elements, kind: bytes) -> Elements:
    """The elements whose names begin with the type prefix `kind`."""
    begin = _first_value_index(elements)
    if begin < len(elements) and elements[begin].name[:1] == kind == elements[-1].name[:1]:
        return elements[begin:]
    return elements[index_of_name(elements, kind) : index_of_name(elements, _prefix_end(kind))]


def _prefix_end(kind: bytes) -> bytes:
    return bytes([kind[0] + 1])


def value_of(elements: Sequence[Element]) -> ElementValue:
    """Combine the concurrent versions of one element into the value that readers see. `elements` must not be empty.

    It is a float for a sorted set's member, None for a set's member, and bytes otherwise.
    """
    first = elements[0]
    kind, value = first.name[:1], first.value
    if kind == HYPERLOGLOG:
        return bytewise_maximum(
            [element.value[:REGISTER_COUNT] for element in elements if isinstance(element.value, bytes)]
        )
    if len(elements) == 1 and (value is None or isinstance(value, bytes)):
        return decode_score(value) if kind == SORTED_SET else value
    assigned = [element for element in elements if element.value is None or isinstance(element.value, bytes)]
    sums = amounts_in(elements)
    base = max(assigned, key=_time_and_dot).value if assigned else None
    if kind == SORTED_SET:
        return sum(sums, 0.0 if base is None else decode_score(base))
    assert base is None or isinstance(base, bytes)
    return number_text_plus_sums(base, sums) if sums else base


def bytewise_maximum(values: Sequence[bytes]) -> bytes:
    first, *others = values
    for other in others:
        if other != first:
            first = _greater_bytes(first, other)
    return first


def _greater_bytes(one: bytes, other: bytes) -> bytes:
    """The bytewise maximum of two strings. Arithmetic on big integers is 100 times as fast as a loop over the bytes."""
    size = len(one)
    left, right, high = [int.from_bytes(text, "big") for text in (one, other, b"\x80" * size)]
    if len(other) != size or (left | right) & high:
        return bytes(map(max, one, other, strict=False))
    not_less = (left | high) - right & high
    mask = not_less | not_less - (not_less >> 7)
    return (left & mask | right & ~mask).to_bytes(size, "big")


def number_text_plus_sums(base: bytes | None, sums: Sequence[int | float]) -> bytes:
    """Add all `sums` to the number in `base` (None: 0), as text. A non-numeric `base` is returned unchanged."""
    number = 0 if base is None else number_of(base)
    if number is None:
        assert base is not None
        return base
    return text_of(total([number, *sums]))


def _time_and_dot(element: Element) -> tuple[int, int, int]:
    return (element.time, element.actor, element.counter)


def latest_time(elements: Elements) -> int:
    """The HLC time of the latest write of elements, or 0 if there is none."""
    time = 0
    for element in elements:
        if element.name:
            break
        time = max(time, element.time)
    return time


def expiry_elements(elements: Elements) -> Elements:
    """The elements that record the key's TTL: `LATEST` and `EXPIRY`."""
    for at in range(len(elements)):
        if (name := elements[at].name) and name != EXPIRY:
            return elements[:at] if name > EXPIRY else elements[:at] + elements_of(elements, EXPIRY)
    return elements


def value_elements(elements: Elements) -> Elements:
    """The elements that hold users' data, of any type."""
    return elements[_first_value_index(elements) :]


def has_data_elements(elements: Elements) -> bool:
    """True if any of `elements` holds users' data."""
    return bool(elements) and elements[-1].name > EXPIRY


def _first_value_index(elements: Elements) -> int:
    """The index of the first element that holds users' data. Usually only a few elements precede it."""
    for at in range(min(len(elements), 3)):
        if elements[at].name > EXPIRY:
            return at
    return bisect_right(elements, EXPIRY, key=_name)


def shown_type(siblings: Sequence[Sibling], elements: Elements) -> bytes:
    """The type that readers see in these live siblings and elements: `COUNTER` for a string, empty for no value."""
    if not siblings and has_data_elements(elements):
        kind = elements[-1].name[:1]
        if elements[_first_value_index(elements)].name[:1] == kind:
            return kind
    found: dict[bytes, list[Sibling | Element]] = {}
    if siblings or elements_of(elements, COUNTER):
        found[COUNTER] = [*siblings, *elements_of(elements, COUNTER)]
    for kind in COLLECTIONS:
        if of_type := elements_of_type(elements, kind):
            found[kind] = [*of_type]
    if len(found) < 2:
        return next(iter(found), b"")
    return max(found, key=lambda kind: (max([one.time for one in found[kind]]), kind))


def wrong_type_message(held: bytes, wanted: bytes) -> str:
    """The error message for a command that expects the type `wanted` of a key that holds the type `held`."""
    found = _TYPE_NAMES_IN_ERRORS[held]
    return (
        f"the key holds {found}, not {_TYPE_NAMES_IN_ERRORS[wanted]}; use it as {found}, use another key, or delete it "
        "first"
    )


def with_counter(siblings: list[Sibling], elements: Elements) -> list[Sibling]:
    """The live siblings of a string, with its increments added to the latest sibling if that is a number.

    Older siblings with the same value as the latest are left out: two clients that both reset a counter to 0 do not
    conflict.
    """
    sums = elements_of(elements, COUNTER)
    if not sums:
        return siblings
    numbers = amounts_in(sums)
    base = siblings[-1] if siblings else None
    if base is not None and number_of(base.value) is None:
        return siblings
    latest = max([element.time for element in sums] + ([base.time] if base is not None else []))
    last = max(sums, key=_time_and_dot)
    value = number_text_plus_sums(None if base is None else base.value, numbers)
    others = [one for one in siblings if base is not None and one.value != base.value]
    shown = Sibling(last.actor, last.counter, latest, value, NUMBER_TYPE)
    if base is not None and others:  # How the number was written decides whether it conflicts with the others.
        shown = replace(shown, kind=base.kind).as_edit(base.edit)
    return [*others, shown]


def values(elements: Elements) -> list[tuple[bytes, ElementValue]]:
    """Each member's name, without the type prefix, and its value, sorted by name."""
    found: list[tuple[bytes, ElementValue]] = []
    names = [element.name for element in elements]
    at, count = 0, len(elements)
    while at < count:
        name, value = names[at], elements[at].value
        end = at + 1
        while end < count and names[end] == name:
            end += 1
        if end > at + 1 or not isinstance(value, bytes) or name.startswith(SORTED_SET):
            found.append((name[1:], value_of(elements[at:end])))
        else:
            found.append((name[1:], value))
        at = end
    return found
