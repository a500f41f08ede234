"""The stored form of collections and counters. `node.crdt` and `node.pages` give it its meaning.

An *element* is one member or field. A counter is the sum of *shards*, one for each *actor* (a writing node). An
*observed reset* records how much of a shard a delete or overwrite has seen. A *checkpoint* does the same for a TTL, and
applies only on expiry. HLC is the hybrid logical clock. Tags and the order of fields are part of the stored format.
"""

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
"""One byte for the type of the collection, followed by the name of the member or field (`node.crdt.elements`)."""
ElementValue = Body | Amount | None
"""What a client can write into an element."""


class Sum(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """A counter shard: what one actor has added to an element since it last saw a reset (`node.crdt.sums`)."""

    run: Count
    """The counter of the write that began the shard. A plain number in an element is a shard with `run` 0."""
    amount: Amount


class ObservedReset(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
    """How much of a shard (`Sum`) a reset has seen. Readers subtract that, so concurrent increments survive."""

    name: ElementName
    actor: _Actor
    run: Count
    counter: _Counter
    time: Count
    """`counter` and `time` belong to the last increment that was seen."""
    amount: Amount
    reset: bool = True
    """If False, this is only a checkpoint: it is subtracted once that increment has expired."""


class Expiry(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=3):
    """One *epoch* of a collection or counter: its life from creation to expiry (`node.expiry.key_epochs`)."""

    since: Count
    """The HLC time at which the epoch began."""
    expiry_ms: Count
    """The Unix time at which the epoch ends; 0: never."""
    own: bool = False
    """True if a client has set the expiry, and False if it comes from the bucket's TTL."""
    keeps_expired: bool = False
    """True if the record may still hold expired elements from before `since`."""


PageId = Annotated[bytes, Meta(min_length=16, max_length=16)]


class Paged(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=4):
    """Takes the place of all elements of one type when they are stored in a tree of pages (`node.pages.layout`)."""

    root: PageId
    order: Annotated[bytes, Meta(max_length=16)]
    """The root of a sorted set's second tree, which is ordered by score. Empty for other types."""
    count: Count
    """The number of members."""
    size_bytes: Count
    oldest: Count
    """The HLC time of the oldest element."""
    writers: Annotated[tuple[tuple[_Actor, Count, Count], ...], Meta(max_length=1 << 20)]
    """For each actor with elements in the tree: (actor, number of elements, number of those that are shards)."""
    fanout: Annotated[int, Meta(ge=2, le=1_024)]
    """The average number of rows in a page."""


CHECKPOINTS_MAX: Final = 16
"""The most checkpoints of one counter shard. Several arise only if TTLs were set while its actor was unreachable."""
Checkpoint = tuple[_Counter, Count, Amount]
"""The counter and HLC time of an increment, and the total of its shard at that point."""


class SumWithReset(Sum, frozen=True, tag=5):
    """A shard that stores its own observed reset (`node.crdt.shard_resets`). `amount` is what the reset has left."""

    total: Amount
    reset: Count = 0
    """The counter of the last increment that a reset has seen; 0: none has."""
    checkpoints: Annotated[tuple[Checkpoint, ...], Meta(max_length=CHECKPOINTS_MAX)] = ()
    """The checkpoints after the reset, oldest first."""


class ResetTree(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=6):
    """Represents an `ObservedReset` for each counter shard in `tree` that `seen` covers (`node.pages.reset_trees`)."""

    tree: Paged
    seen: Annotated[tuple[tuple[_Actor, _Counter], ...], Meta(max_length=1 << 20)]
    reset: bool
    """If False, they are only checkpoints, as in `ObservedReset`."""


UnpagedValue = ElementValue | Sum | SumWithReset | ObservedReset | Expiry
StoredValue = UnpagedValue | Paged | ResetTree


class Element(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One version of one part of a collection or counter: a hash's field, a set's member, or a counter shard."""

    name: ElementName
    actor: _Actor
    counter: _Counter
    time: Count
    """The HLC time of the write."""
    value: StoredValue = None
    """Bytes or None for an assignment. A number or a `Sum` for the increments of this actor."""

    @property
    def dot(self) -> tuple[int, int]:
        return (self.actor, self.counter)


Elements = tuple[Element, ...]
CONTEXT_MARKS_MAX: Final = 4 * ELEMENTS_MAX
PARTIAL: Final = ObservedReset(b"", 1, 0, 1, 0, 0, False)
"""A flag in `Context.marks`: the totals of some counter shards did not fit. It has the form of a checkpoint."""
