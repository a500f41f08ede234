"""What the elements of a record mean: hashes, lists, sets, sorted sets, counters, HyperLogLogs.

A typed value is a set of *elements*, each with a name: the field of a hash, the member of a set. An event is one write.
It leaves something in each element that it changes. `node.crdt.merge` merges two replicas' elements and knows nothing
of types; this module reads them:

- what was *assigned* to an element is read as the latest of it, as with last-write-wins. A member of a set is there as
  long as anything stands, so a concurrent add wins over a remove;
- what was *added* to an element stands beside that, as partial sums, each of which only its actor continues
  (`node.crdt.sums`). The element is read as the assigned number plus all sums;
- a string and its counter are one value: INCR adds to the latest sibling.

One key has one type for its readers. If two were written concurrently, the one that was changed last is shown. The
other stays, and comes to light when that is deleted by its members, until a write of the whole key replaces both.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from struct import Struct
from typing import Final

from quorate.base.numbers import number_of, text_of, total
from quorate.dynamo.versions.record_types import Element, Elements, ElementValue, MarkedSum, Sibling, StoredValue, Sum
from quorate.node.crdt.hyperloglog import REGISTERS

LATEST: Final = b""
"""Every write of elements assigns this one. It shows the time of the write, even of a removal, and the lifetime that
the write saw (`node.expiry.key_epochs`). It comes first in the order of the names."""
MARK: Final = b" "
"""The names of marks (`node.crdt.sums`) begin with this. They come next."""
EXPIRY: Final = b"!"
"""The lifetime that a command has given to the key: one element. The values follow it."""
COUNTER: Final = b"c"
"""What was added to a string: one element."""
HASH: Final = b"h"
HYPERLOGLOG: Final = b"l"
"""One name, whose elements are read as the greatest of each register. A log may follow the registers
(`node.crdt.sketches`)."""
LIST: Final = b"p"
"""Only in buckets without conflicts. The names are the places of the elements."""
LIST_MIDDLE: Final = 1 << 63
"""Where a list begins. It grows from there to both sides, in places of 8 bytes."""
SET: Final = b"s"
STREAM: Final = b"x"
"""Only in `conflicts=none` buckets. `data.types.streams.stored` explains the names."""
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
"""As Redis's TYPE has them."""
_CALLED: Final = {
    COUNTER: "a plain value",
    HASH: "a hash",
    HYPERLOGLOG: "a HyperLogLog",
    LIST: "a list",
    SET: "a set",
    STREAM: "a stream",
    SORTED_SET: "a sorted set",
}
"""As errors name them."""
NUMBER_TYPE: Final = "application/json"
"""The content type of a number that was counted up, so that readers who go by it get a number."""

_name: Final = attrgetter("name")
_SCORE: Final = Struct(">d")
_unpack_score: Final = _SCORE.unpack


def score_of(number: float) -> bytes:
    """A sorted set's score, as it is assigned to an element."""
    return _SCORE.pack(number)


def score_in(value: StoredValue) -> float:
    """The score that `score_of` was given."""
    assert isinstance(value, bytes)
    score = _unpack_score(value)[0]
    assert isinstance(score, float)
    return score


def lone_scores(elements: Elements) -> list[float]:
    """The scores in these elements of a sorted set, of which no two have the same name."""
    return [
        _unpack_score(element.value)[0] if isinstance(element.value, bytes) else float(amount_in(element.value) or 0)
        for element in elements
    ]


def amount_in(value: StoredValue) -> int | float | None:
    """The amount of a partial sum; None: `value` was assigned."""
    if isinstance(value, bytes):
        return None
    if type(value) is Sum:  # `isinstance` is slow when the answer is no.
        return value.amount
    if type(value) is MarkedSum:
        return value.amount
    return value if isinstance(value, (int, float)) else None


def amounts_in(elements: Sequence[Element]) -> list[int | float]:
    """The amounts of the partial sums among `elements`."""
    return [amount for element in elements if (amount := amount_in(element.value)) is not None]


def index_of_name(elements: Elements, name: bytes) -> int:
    """Where the first element with this name is, or would be. Compiled, this is faster than `bisect` with a key."""
    low, high = 0, len(elements)
    while low < high:
        middle = (low + high) >> 1
        if elements[middle].name < name:
            low = middle + 1
        else:
            high = middle
    return low


def elements_of(elements: Elements, name: bytes) -> Elements:
    """Those that are named so."""
    at = index_of_name(elements, name)
    end = at
    while end < len(elements) and elements[end].name == name:
        end += 1
    return elements[at:end]


def elements_of_type(elements: Elements, kind: bytes) -> Elements:
    """Those of one type."""
    begin = _values_begin(elements)
    if begin < len(elements) and elements[begin].name[:1] == kind == elements[-1].name[:1]:
        return elements[begin:]
    return elements[index_of_name(elements, kind) : index_of_name(elements, _after(kind))]


def _after(kind: bytes) -> bytes:
    return bytes([kind[0] + 1])


def value_of(elements: Sequence[Element]) -> ElementValue:
    """What the elements of one name hold together: bytes, a number in a sorted set or a counter, None for a set's
    member.

    There is at least one.
    """
    first = elements[0]
    kind, value = first.name[:1], first.value
    if kind == HYPERLOGLOG:
        return greatest_bytes([element.value[:REGISTERS] for element in elements if isinstance(element.value, bytes)])
    if len(elements) == 1 and (value is None or isinstance(value, bytes)):
        return score_in(value) if kind == SORTED_SET else value
    assigned = [element for element in elements if element.value is None or isinstance(element.value, bytes)]
    sums = amounts_in(elements)
    base = max(assigned, key=_time_and_dot).value if assigned else None
    if kind == SORTED_SET:
        return sum(sums, 0.0 if base is None else score_in(base))
    assert base is None or isinstance(base, bytes)
    return text_with(base, sums) if sums else base


def greatest_bytes(values: Sequence[bytes]) -> bytes:
    """The greatest byte at each place."""
    first, *others = values
    for other in others:
        if other != first:
            first = _greater_bytes(first, other)
    return first


def _greater_bytes(one: bytes, other: bytes) -> bytes:
    """Of all places at once, as long numbers: 100 times as fast as one after the other."""
    size = len(one)
    left, right, high = [int.from_bytes(text, "big") for text in (one, other, b"\x80" * size)]
    if len(other) != size or (left | right) & high:
        return bytes(map(max, one, other))
    not_less = (left | high) - right & high
    mask = not_less | not_less - (not_less >> 7)
    return (left & mask | right & ~mask).to_bytes(size, "big")


def text_with(base: bytes | None, sums: Sequence[int | float]) -> bytes:
    """The number in `base` (None: 0) and all `sums` together, as text; `base` itself if it is no number."""
    number = 0 if base is None else number_of(base)
    if number is None:
        assert base is not None
        return base
    return text_of(total([number, *sums]))


def _time_and_dot(element: Element) -> tuple[int, int, int]:
    return (element.time, element.actor, element.counter)


def latest_time(elements: Elements) -> int:
    """The time of the latest event that has changed elements; 0: there are none."""
    time = 0
    for element in elements:
        if element.name:
            break
        time = max(time, element.time)
    return time


def lifetime_elements(elements: Elements) -> Elements:
    """The elements `LATEST` and `EXPIRY`."""
    for at in range(len(elements)):
        if (name := elements[at].name) and name != EXPIRY:
            return elements[:at] if name > EXPIRY else elements[:at] + elements_of(elements, EXPIRY)
    return elements


def value_elements(elements: Elements) -> Elements:
    """The elements of values, of any type."""
    return elements[_values_begin(elements) :]


def has_names(elements: Elements) -> bool:
    """Is there a value among them?"""
    return bool(elements) and elements[-1].name > EXPIRY


def _values_begin(elements: Elements) -> int:
    """Where the first element of a value is, if there is one. Usually only a few come before it."""
    for at in range(min(len(elements), 3)):
        if elements[at].name > EXPIRY:
            return at
    return bisect_right(elements, EXPIRY, key=_name)


def shown_type(siblings: Sequence[Sibling], elements: Elements) -> bytes:
    """The type that readers see of what lives; empty: there is nothing. A string is a `COUNTER`."""
    if not siblings and has_names(elements):
        kind = elements[-1].name[:1]
        if elements[_values_begin(elements)].name[:1] == kind:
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


def wrong_type(held: bytes, wanted: bytes) -> str:
    """What is wrong with a request for one type of value if the key holds another, and what to do."""
    found = _CALLED[held]
    return f"the key holds {found}, not {_CALLED[wanted]}; use it as {found}, use another key, or delete it first"


def with_counter(siblings: list[Sibling], elements: Elements) -> list[Sibling]:
    """The live siblings of a string, with the sums added to the latest, if that is a number. Others that were put with
    the same value are not shown beside it: two resets to 0 are no conflict."""
    sums = elements_of(elements, COUNTER)
    if not sums:
        return siblings
    numbers = amounts_in(sums)
    base = siblings[-1] if siblings else None
    if base is not None and number_of(base.value) is None:
        return siblings
    latest = max([element.time for element in sums] + ([base.time] if base is not None else []))
    last = max(sums, key=_time_and_dot)
    value = text_with(None if base is None else base.value, numbers)
    others = [one for one in siblings if base is not None and one.value != base.value]
    return [*others, Sibling(last.actor, last.counter, latest, value, NUMBER_TYPE)]


def values(elements: Elements) -> list[tuple[bytes, ElementValue]]:
    """Each name, without its type, and what it holds, in the order of the names."""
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


def assigned_again(elements: Elements) -> Iterator[tuple[bytes, ElementValue]]:
    """Name and value of each element, as they are assigned to another key: what was added is in the value."""
    for name, group in groupby(elements, _name):
        value = value_of(list(group))
        yield name, score_of(value) if isinstance(value, float) else value
