"""The stored form of collections and counters. The logic is in `values.crdt` and `values.pages`.

Each *actor* (a writing node) numbers its writes to a key; that number is the field `counter`. A Redis counter is
stored as one *shard* per actor, which holds that actor's increments.

A *reset* is a delete or overwrite of a counter. It stores an *observed reset*: how much of each shard it has seen.
Readers subtract that amount, so concurrent increments survive. Setting a TTL stores a *checkpoint*: an observed reset
that takes effect only on expiry.

HLC is the hybrid logical clock. Tags and the order of fields are part of the stored format.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.limits import ELEMENT_NAME_BYTES_MAX, ELEMENTS_MAX
from quorate.base.ranges import COUNT_MAX, Amount, Body, Count

_Actor = Annotated[int, Meta(ge=1)]
_Counter = Annotated[int, Meta(ge=1, le=COUNT_MAX)]
ElementName = Annotated[bytes, Meta(max_length=1 + ELEMENT_NAME_BYTES_MAX)]
"""One byte for the type of the collection, followed by the name of the member or field (`values.elements.elements`)."""
ElementValue = Body | Amount | None
"""What a client can write into an element."""


class Sum(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """A counter shard: what one actor has added to an element since it last saw a reset (`values.crdt.sums`)."""

    run: Count
    """Identifies the shard: the `counter` of its first increment. A shard stored as a plain number has run 0."""
    amount: Amount


class ObservedReset(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
    """The part of one counter shard (`Sum`) that a delete or overwrite has seen, and that readers therefore
    subtract."""

    name: ElementName
    actor: _Actor
    run: Count
    counter: _Counter
    time: Count
    """An HLC time. Together with `counter`, it identifies the shard's last increment that the reset has seen."""
    amount: Amount
    reset: bool = True
    """If False, this is a checkpoint: `amount` is subtracted only after the increments that it covers have expired."""


class Expiry(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=3):
    """The TTL of a collection or counter. It covers one *lifetime*: a write after expiry begins a new one.

    If it is stored under the name of a hash field, it is the TTL of that field (`values.expiry.fields`).
    """

    since: Count
    """The HLC time at which this lifetime began."""
    expiry_ms: Count
    """The Unix time at which this lifetime ends; 0: never."""
    own: bool = False
    """True if a client has set the expiry, and False if it comes from the bucket's TTL."""
    keeps_expired: bool = False
    """True if the record may still hold expired elements from before `since`."""


PageId = Annotated[bytes, Meta(min_length=16, max_length=16)]


class Paged(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=4):
    """A reference to a large collection whose elements are stored outside the record, in a tree of pages."""

    root: PageId
    order: Annotated[bytes, Meta(max_length=40)]
    """The root of a sorted set's second tree, which is ordered by score. A hash uses this field for the TTLs of its
    fields (`values.expiry.fields`)."""
    count: Count
    """The number of members."""
    size_bytes: Count
    oldest: Count
    """The HLC time of the oldest element."""
    writers: Annotated[tuple[tuple[_Actor, Count, Count], ...], Meta(max_length=1 << 20)]
    """For each actor that wrote to the tree: (actor, its number of elements there, how many of them are shards)."""
    fanout: Annotated[int, Meta(ge=2, le=1_024)]
    """The average number of rows in a page."""


CHECKPOINTS_MAX: Final = 16
"""The most `Checkpoint`s of one counter shard. A shard has several only if TTLs were set while the node that writes the
shard was unreachable."""
Checkpoint = tuple[_Counter, Count, Amount]
"""The state of a counter shard when a TTL was set: the `counter` and HLC time of its last increment, and its total."""


class SumWithReset(Sum, frozen=True, tag=5):
    """A counter shard that also records its last reset.

    `total` is the sum of all its increments, and `amount` the sum of those after the reset.
    """

    total: Amount
    reset: Count = 0
    """The `counter` of the last increment that a reset has seen, or 0 if the shard was never reset."""
    checkpoints: Annotated[tuple[Checkpoint, ...], Meta(max_length=CHECKPOINTS_MAX)] = ()
    """The checkpoints that cover increments after `reset`, oldest first."""


class ResetTree(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=6):
    """The observed resets for a whole large collection, in compact form (`values.collections.reset_trees`). It stands
    for one `ObservedReset` for each shard in `tree` that the version vector `seen` covers."""

    tree: Paged
    seen: Annotated[tuple[tuple[_Actor, _Counter], ...], Meta(max_length=1 << 20)]
    reset: bool
    """If False, this stands for checkpoints, which take effect only on expiry."""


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
    """The assigned value, or this actor's shard (a number or a `Sum`), or metadata such as an `Expiry`."""

    @property
    def dot(self) -> tuple[int, int]:
        return (self.actor, self.counter)


Elements = tuple[Element, ...]
CONTEXT_MARKS_MAX: Final = 4 * ELEMENTS_MAX
PARTIAL: Final = ObservedReset(b"", 1, 0, 1, 0, 0, False)
"""A client's context lists how much of each shard was read (`Context.marks`). This dummy entry means that the list is
incomplete, because it would have been too large."""
