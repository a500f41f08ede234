"""What a replica stores for a key (`Record`, `Sibling`), and what a client has seen of it (`Context`).

The first fields of each struct are the paper's. The later ones serve features in `node/`, and can be skipped at a first
reading. Structs are encoded as arrays, so the order of their fields is part of the stored format. They have a module of
their own because compiled modules cannot define structs.
"""

from __future__ import annotations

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
from quorate.storage.element_types import (
    CONTEXT_MARKS_MAX,
    Elements,
    ObservedReset,
)

Actor = Annotated[int, Meta(ge=1)]
"""The name under which a store issues dots: its member number (16 bits) and an epoch (48 bits). See `actor`."""

Counter = Annotated[int, Meta(ge=1, le=COUNT_MAX)]

Dot = tuple[Actor, Counter]
"""Identifies one write to a key: the actor that coordinated it, and that actor's counter for the key."""

VersionVector = dict[Actor, Counter]
"""The highest known counter of each actor. Actors are nodes, so the size does not depend on the number of clients."""

Operations = Annotated[tuple[Hash, ...], Meta(max_length=ENDED_MAX + READ_OPERATIONS_MIN)]
"""Operation ids: numbers that clients attach to writes, so that retries can be recognised."""
Ended = Annotated[tuple[Hash, ...], Meta(max_length=ENDED_CEILING)]

VALUE: Final = 0
TOMBSTONE: Final = 1
BLIND: Final = 1
"""A flag in `kind`: the value was written without a context. It is never added to a bare `VALUE`."""
BY_BUCKET: Final = 2
"""A step in `kind`: the expiry comes from the bucket's TTL. It is added again when a shorter bucket TTL applies."""
EXPIRY_CHANGED: Final = 1 << 8
"""A step in `kind` for each change of the value's expiry by a client. Of two copies, the higher `kind` wins."""
KIND_MAX: Final = 1 << 62
"""An upper bound that no real value's `kind` reaches."""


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
    """`TOMBSTONE`, or for a value the sum of `VALUE`, `BLIND`, and steps of `BY_BUCKET` and `EXPIRY_CHANGED`."""
    expiry_ms: Count = 0
    """The Unix time at which the value expires; 0: never. A tombstone whose `time` is backdated keeps its real time
    here (`node.buckets.conversion_rules`)."""
    operation: Hash = 0
    """The client's operation id, or 0. Siblings with the same id are attempts at one write."""
    ended: Ended = ()
    """Operations whose other attempts must be ignored (`node.retries.attempts`): retried writes that this one has
    replaced, directly or indirectly, and its own if it is a retry. `node.versions.losers` and `node.retries.retention`
    add flags."""
    deleted: Operations = ()
    """Read this through `ends`, `origin` and `stamp`. Tombstones and values use it for different things, because
    another field would change the encoding of every record."""

    @property
    def dot(self) -> Dot:
        return (self.actor, self.counter)

    @property
    def origin(self) -> tuple[int, ...]:
        """Identifies the write whose expiry this value has kept (`node.expiry.origins`). Empty if it has its own."""
        return () if self.kind == TOMBSTONE else self.deleted[:2]

    @property
    def stamp(self) -> tuple[int, ...]:
        """The two times that order changes of a kept expiry (`node.expiry.origins.Stamp`). Empty if it has none."""
        return self.deleted[2:] if self.kind != TOMBSTONE and len(self.deleted) == 4 else ()

    def with_origin(self, origin: tuple[int, ...], stamp: tuple[int, ...]) -> Sibling:
        """A copy of this value with the given `origin` and `stamp`."""
        return msgspec.structs.replace(self, deleted=(*origin, *stamp))

    @property
    def ends(self) -> tuple[int, ...]:
        """All operations that this write has ended. A tombstone also ends those whose values it has replaced
        directly."""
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
    """The entries of `Sibling.ended` in what was read. A put with this context carries them on."""
    marks: Annotated[tuple[ObservedReset, ...], Meta(max_length=CONTEXT_MARKS_MAX)] = ()
    """How much of each counter shard was read. A put with this context resets that much (`node.crdt.sums`)."""
    shown: Annotated[tuple[Actor, ...], Meta(max_length=CONTEXT_ENTRIES_MAX)] | None = None
    """The actors of the siblings that were read; None: all actors. The other writes in `clock` had been overwritten, so
    the context does not cover their second rounds."""
    operations: Operations = ()
    """The operation ids of the siblings that were read. A put with this context also ends their other attempts."""
    since: Count = 0
    """If the key has elements: writes before this time had expired, and a put leaves them (`node.expiry.unread`)."""
    unread: Annotated[tuple[Actor, ...], Meta(max_length=CONTEXT_ENTRIES_MAX)] = ()
    """If the key has no elements: the actors whose values had expired. A put leaves those values."""


EMPTY_CONTEXT: Final = Context({}, 0)
"""The context of a writer that has seen nothing. Its put replaces nothing, and becomes a sibling."""
