"""What a replica stores for a key (`Record`, `Sibling`), and what a client has seen of it (`Context`).

The first fields of each struct are the paper's. The later ones serve features in `node/`, and can be skipped at a first
reading. Structs are encoded as arrays, so the order of their fields is part of the stored format.

A retried write may be stored several times. These *attempts* share an *operation id*. A later write that replaces one
attempt *ends* the operation: it lists that id, and readers then ignore the other attempts (`values.versions.attempts`).
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.limits import (
    CONTENT_TYPE_BYTES_MAX,
    CONTEXT_ENTRIES_MAX,
    ENDED_CEILING,
    ENDED_MAX,
    READ_OPERATIONS_MIN,
)
from quorate.base.ranges import COUNT_MAX, Body, Count, Hash
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.storage.element_types import (
    CONTEXT_MARKS_MAX,
    Elements,
    ObservedReset,
)

Actor = Annotated[int, Meta(ge=1)]
"""A node's name in version vectors: its member number (16 bits) and a serial number (48 bits). See `actor`."""

Counter = Annotated[int, Meta(ge=1, le=COUNT_MAX)]

Dot = tuple[Actor, Counter]
"""Identifies one write to a key: the actor that coordinated it, and that actor's counter for the key."""

VersionVector = dict[Actor, Counter]
"""The highest known counter of each actor. Actors are nodes, so the size does not depend on the number of clients."""

Operations = Annotated[tuple[Hash, ...], Meta(max_length=ENDED_MAX + READ_OPERATIONS_MIN)]
"""Operation ids: numbers that clients attach to writes, so that retries can be recognised."""
Ended = Annotated[tuple[Hash, ...], Meta(max_length=ENDED_CEILING)]
"""The operation ids of replaced writes, whose retries readers must ignore."""

VALUE: Final = 0
TOMBSTONE: Final = 1
_HIDES_OLDER: Final = (0,)
"""Marks a value whose expiry also expires its older siblings (`Sibling.hides_older`). It is stored in
`Sibling.deleted`."""
NO_EDIT: Final = 0
ORDERED_EDIT: Final = 1
"""The coordinator derived the value from the one before, as APPEND does, and could read all acknowledged writes."""
UNORDERED_EDIT: Final = 2
"""The same, but another region, or the other side of a partition, may have edited that value too."""
KIND_MAX: Final = 1 << 62
"""The upper bound of `Sibling.kind`. No real value reaches it."""


class Sibling(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One version of a value, or a tombstone."""

    actor: Actor
    counter: Counter
    time: Count
    """The time of the write, from the hybrid logical clock."""
    value: Body
    content_type: Annotated[str, Meta(max_length=CONTENT_TYPE_BYTES_MAX)] = ""
    """Empty means application/octet-stream."""
    kind: Annotated[int, Meta(ge=0, le=KIND_MAX)] = VALUE
    """`TOMBSTONE` for a deletion. For a value: the flag and counts that `kinds` packs."""
    expiry_ms: Count = 0
    """The Unix time at which the value expires, or 0 for never.

    Tombstones never expire, and reuse this field. A tombstone may get an earlier `time`, to lose to values that
    the delete has not seen. This field then holds when the delete really happened (`values.conversion_rules`). With
    `conflicts=none`, the tombstone of an expired value keeps that value's expiry.
    """
    operation: Hash = 0
    """The client's operation id, or 0. Siblings with the same id are attempts at one write."""
    ended: Ended = ()
    """The ids of the operations that this write ends: those of the writes that it has replaced, directly or indirectly,
    and its own if it is a retry. Some entries are flags, not ids (`values.versions.ended_entries`)."""
    deleted: Operations = ()
    """In a tombstone: the operation ids of the deleted values. In a value: the data of `origin`, `stamp`, `edit` and
    `hides_older`. They share this field because adding another would change the encoding of every record."""

    @property
    def dot(self) -> Dot:
        return (self.actor, self.counter)

    @property
    def origin(self) -> tuple[int, ...]:
        """For an edit that keeps the TTL, such as APPEND: identifies the write that set the TTL
        (`values.versions.expiry_origins`)."""
        return () if self.kind == TOMBSTONE or len(self.deleted) < 2 else self.deleted[:2]

    @property
    def stamp(self) -> tuple[int, ...]:
        """For a value written by an edit such as APPEND: two timestamps that order concurrent changes of its TTL
        (`values.versions.expiry_origins.Stamp`)."""
        return self.deleted[2:4] if self.kind != TOMBSTONE and len(self.deleted) >= 4 else ()

    @property
    def edit(self) -> int:
        """`ORDERED_EDIT`, `UNORDERED_EDIT` or `NO_EDIT` (`values.versions.conflicts`). Stored since level 16."""
        return self.deleted[-1] if self.kind != TOMBSTONE and len(self.deleted) % 2 else NO_EDIT

    def as_edit(self, edit: int) -> Sibling:
        """Return a copy of this value, which is not marked yet, with this `edit`."""
        return msgspec.structs.replace(self, deleted=(*self.deleted, edit)) if edit else self

    @property
    def hides_older(self) -> bool:
        """True for a put with a TTL that was stored while no replica was reachable. When it expires, the older siblings
        that it could not replace expire too (`values.crdt.removals`)."""
        return self.kind != TOMBSTONE and self.deleted == _HIDES_OLDER

    def hiding_older(self) -> Sibling:
        """Return a copy of this value for which `hides_older` is true."""
        return msgspec.structs.replace(self, deleted=_HIDES_OLDER)

    @property
    def deleted_at_ms(self) -> int:
        """For a tombstone: the Unix time of the delete, even if its `time` is backdated."""
        return max(self.time >> LOGICAL_BITS, self.expiry_ms)

    def with_origin(self, origin: tuple[int, ...], stamp: tuple[int, ...]) -> Sibling:
        """Return a copy of this value with a new `origin` (the write that set its TTL) and `stamp` (the timestamps that
        order changes of that TTL)."""
        return msgspec.structs.replace(self, deleted=(*origin, *stamp)).as_edit(self.edit)

    @property
    def ends(self) -> tuple[int, ...]:
        """The ids of the operations whose retries this write makes obsolete.

        For a tombstone, they include the operation ids of the values that it deleted.
        """
        return self.ended + self.deleted if self.kind == TOMBSTONE else self.ended


class Record(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """All that a replica holds of one key. Records are immutable."""

    clock: VersionVector
    """Covers every write that this record knows, including the overwritten ones."""
    siblings: list[Sibling]
    """The concurrent versions of the key, tombstones included, sorted by dot."""
    elements: Elements = ()
    """The members of a collection, or the parts of a counter, sorted by name and dot."""


class RecordHead(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The first fields of a record. Decoding it skips the clock and the elements."""

    clock: msgspec.Raw
    siblings: list[Sibling]


class Context(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a client has seen of one key: a clock, and the latest time of the writes that it covers."""

    clock: VersionVector
    time: Count = 0
    key_hash: Hash = 0
    """The hash of the key that the context belongs to, or 0 if that is unknown."""
    ended: Ended = ()
    """The operation ids in `Sibling.ended` of all siblings that the client read. A put with this context inherits
    them."""
    marks: Annotated[tuple[ObservedReset, ...], Meta(max_length=CONTEXT_MARKS_MAX)] = ()
    """For a counter: the amount that the client read from each node's share. A put with this context subtracts it."""
    shown: Annotated[tuple[Actor, ...], Meta(max_length=CONTEXT_ENTRIES_MAX)] | None = None
    """The actors of the siblings that the client read, or None for all actors in `clock`. If another actor's put is
    written again (`values.plain.second_round`), a put with this context keeps it, because the client never saw that
    value."""
    operations: Operations = ()
    """The operation ids of the siblings that were read. A put with this context also replaces retries of those
    writes."""
    since: Count = 0
    """For a collection or counter: elements older than this time had expired, so the client did not see them. A put
    with this context keeps them, because another replica may have extended their TTL (`values.plain.unread`)."""
    unread: Annotated[tuple[Actor, ...], Meta(max_length=CONTEXT_ENTRIES_MAX)] = ()
    """For a plain value: the actors whose values had expired, so the client did not see them. A put with this context
    keeps those values, because another replica may have extended their TTL."""
    own_expiry_ms: Annotated[int, Meta(ge=-1, le=COUNT_MAX)] = -1
    """The expiry of the values that were read (0: never), or -1 if no client has set one. A put with this context gets
    it even if its coordinator does not hold those values. A `conflicts=none` bucket's contexts have it too, because the
    bucket may be always-writable by the time of the put."""


EMPTY_CONTEXT: Final = Context({}, 0)
"""The context of a writer that has read no version. A put with it replaces nothing, and adds a sibling."""
