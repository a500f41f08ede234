"""The stored form of the elements of collections and counters. `node.crdt` and `node.pages` give them their meaning."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.limits import (
    ELEMENT_NAME_BYTES_MAX,
    ELEMENTS_MAX,
)
from quorate.base.ranges import COUNT_MAX, Amount, Body, Count

_Actor = Annotated[int, Meta(ge=1)]
_Counter = Annotated[int, Meta(ge=1, le=COUNT_MAX)]
ElementName = Annotated[bytes, Meta(max_length=1 + ELEMENT_NAME_BYTES_MAX)]
"""The type that an element belongs to, as one byte, and its name there (`node.crdt.elements`)."""
ElementValue = Body | Amount | None
"""What a change can put into an element."""


class Sum(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """What one actor has added to an element since it last saw a reset (`node.crdt.sums`)."""

    run: Count
    """The counter of the event that began it. A plain number in an element is a sum with run 0."""
    amount: Amount


class ObservedReset(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
    """How much of a `Sum` a write has seen."""

    name: ElementName
    actor: _Actor
    run: Count
    counter: _Counter
    time: Count
    """These two are of the last increment that it has seen."""
    amount: Amount
    reset: bool = True
    """False: a checkpoint, which counts only when that increment has expired."""


class Expiry(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=3):
    """When a generation of a key begins and ends (`node.expiry.key_epochs`)."""

    since: Count
    """HLC time."""
    expiry_ms: Count
    """Unix milliseconds; 0: never."""
    own: bool = False
    """A command has set it, not the bucket."""
    keeps_expired: bool = False
    """The record may hold elements from before `since`."""


PageId = Annotated[bytes, Meta(min_length=16, max_length=16)]


class Paged(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=4):
    """Stands for all elements of one type, which lie in pages (`node.pages.layout`)."""

    root: PageId
    order: Annotated[bytes, Meta(max_length=16)]
    """Of a sorted set: the root of its tree by score."""
    count: Count
    """Of members."""
    size_bytes: Count
    oldest: Count
    """The HLC time of the oldest element."""
    writers: Annotated[tuple[tuple[_Actor, Count, Count], ...], Meta(max_length=1 << 20)]
    """Each actor that has elements here, how many, and how many of them are sums."""
    fanout: Annotated[int, Meta(ge=2, le=1_024)]
    """The average number of rows in a page."""


CHECKPOINTS_MAX: Final = 16
"""Of one sum. It gets several only from lifetimes that were set while its actor was out of touch."""
Checkpoint = tuple[_Counter, Count, Amount]
"""The counter and HLC time of an increment, and the total of its run by then."""


class SumWithReset(Sum, frozen=True, tag=5):
    """A sum with marks of its own (`node.crdt.shard_resets`). Its `amount` lacks what was reset."""

    total: Amount
    reset: Count = 0
    """The counter of the last increment that a reset has seen; 0: none has."""
    checkpoints: Annotated[tuple[Checkpoint, ...], Meta(max_length=CHECKPOINTS_MAX)] = ()
    """Later than that, in their order."""


class ResetTree(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=6):
    """Stands for a mark of each sum in `tree` that `seen` covers (`node.pages.mark_trees`)."""

    tree: Paged
    seen: Annotated[tuple[tuple[_Actor, _Counter], ...], Meta(max_length=1 << 20)]
    reset: bool
    """As a mark's."""


UnpagedValue = ElementValue | Sum | SumWithReset | ObservedReset | Expiry
StoredValue = UnpagedValue | Paged | ResetTree


class Element(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What one event has left in one element of a typed value: a hash's field, a set's member, a partial sum."""

    name: ElementName
    actor: _Actor
    counter: _Counter
    time: Count
    """As a sibling's."""
    value: StoredValue = None
    """Bytes, or None: what was assigned. A number or a `Sum`: what the actor has added here."""

    @property
    def dot(self) -> tuple[int, int]:
        return (self.actor, self.counter)


Elements = tuple[Element, ...]
CONTEXT_MARKS_MAX: Final = 4 * ELEMENTS_MAX
PARTIAL: Final = ObservedReset(b"", 1, 0, 1, 0, 0, False)
"""Among the marks of a context: some totals are missing. It has the form of a checkpoint."""
