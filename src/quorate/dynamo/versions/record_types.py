"""The types that records are made of; `quorate.dynamo.versions.record` says what they mean, and has what is done with
them.

They stand apart because they are msgspec structs, whose options (arrays on the wire, no garbage collection) an
extension module cannot carry, while the rest of `record` is compiled (`quorate._compiled`).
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
"""member number (16 bits) ‖ epoch (48 bits): one incarnation of one store, as far as it can vouch for its own
memory."""

Counter = Annotated[int, Meta(ge=1, le=COUNT_MAX)]

Dot = tuple[Actor, Counter]
"""One event: the counter-th put that `actor` coordinated for this key. Counters start at 1."""

VersionVector = dict[Actor, Counter]
"""A version vector: how many events of each actor are known. One entry per actor, never per client."""

Operations = Annotated[tuple[Hash, ...], Meta(max_length=ENDED_MAX + READ_OPERATIONS_MIN)]
"""Clients' operation ids."""
Ended = Annotated[tuple[Hash, ...], Meta(max_length=ENDED_CEILING)]

VALUE: Final = 0
TOMBSTONE: Final = 1
BLIND: Final = 1
"""Added to the `kind` of a value that was written without a context. Never to `VALUE` itself."""
BY_BUCKET: Final = 2
"""In the `kind` of a value whose expiry comes from the bucket's `ttl`; added again if a shorter `ttl` replaces it. It
 can stand beside `EXPIRY_CHANGED`, which then counts the changes of the value's origin."""
EXPIRY_CHANGED: Final = 1 << 8
"""What each change of a value's lifetime adds to its `kind`: of two copies, the one with the later change counts."""
KIND_MAX: Final = 1 << 62
"""No value's lifetime was changed so often."""


class Sibling(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One version of a value, or a tombstone."""

    actor: Actor
    counter: Counter
    time: Count
    """HLC time: Unix milliseconds << 16 | logical."""
    value: Body
    content_type: Annotated[str, Meta(max_length=CONTENT_TYPE_BYTES_MAX)] = ""
    """Empty means application/octet-stream."""
    kind: Annotated[int, Meta(ge=0, le=KIND_MAX)] = VALUE
    """`TOMBSTONE`, or a value: `VALUE` or `BY_BUCKET`, `EXPIRY_CHANGED` for each change by a command, and `BLIND`."""
    expiry_ms: Count = 0
    """Unix milliseconds after which the value counts as deleted; 0: never. Of a tombstone: when it was written, if its
    `time` is backdated (`node.buckets.conversion_rules`)."""
    operation: Hash = 0
    """The client's operation id (0: none): siblings of one operation are one write that was retried."""
    ended: Ended = ()
    """Retried operations that have come to their end: what this event has replaced, itself or through what it replaced,
    and its own if it was retried. Another attempt at one of them that turns up counts for nothing."""
    deleted: Operations = ()
    """Of a delete: the operations that had written what it has replaced itself. A retry may be under way.

    A value holds its `origin` here, and a stamp after it (`node.expiry.origins`), because a
    further field would change the encoding of every record."""

    @property
    def origin(self) -> tuple[int, ...]:
        """Whose lifetime this value has kept (`node.expiry.origins`). Empty: it began a lifetime of its own."""
        return () if self.kind == TOMBSTONE else self.deleted[:2]

    @property
    def dot(self) -> Dot:
        return (self.actor, self.counter)

    @property
    def ends(self) -> tuple[int, ...]:
        """All operations that have ended, as far as this event tells."""
        return self.ended + self.deleted if self.kind == TOMBSTONE else self.ended


class Record(msgspec.Struct, array_like=True, frozen=True, gc=False):
    clock: VersionVector
    siblings: list[Sibling]
    """Of the value as a whole, tombstones included."""
    elements: Elements = ()
    """In the order of their names, then dots; several of one name are concurrent."""


class RecordHead(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A record without its elements, which a decoder then skips."""

    clock: msgspec.Raw
    siblings: list[Sibling]


class Context(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a client has seen of one key: the clock of what it read or wrote, and the latest HLC time there."""

    clock: VersionVector
    time: Count = 0
    key_hash: Hash = 0
    """Which key it belongs to (`keyspace.key_hash`); 0: not known."""
    ended: Ended = ()
    """Operations that had ended there (`Sibling.ended`)."""
    marks: Annotated[tuple[ObservedReset, ...], Meta(max_length=CONTEXT_MARKS_MAX)] = ()
    """How much of each partial sum it has seen: a put with this context resets that much (`node.crdt.sums`)."""
    shown: Annotated[tuple[Actor, ...], Meta(max_length=CONTEXT_ENTRIES_MAX)] | None = None
    """The actors of the siblings that it has seen. The other events in `clock` had been replaced, so it does not cover
    their second rounds. None: all actors. Nodes up to 0.6.0 ignore this field, and the later ones."""
    operations: Operations = ()
    """The operation ids of those siblings. A write with this context also ends their other attempts."""
    since: Count = 0
    """Of a key with elements: what was written before this HLC time had expired, and stays (`node.expiry.unread`)."""
    unread: Annotated[tuple[Actor, ...], Meta(max_length=CONTEXT_ENTRIES_MAX)] = ()
    """Of a key without elements: the actors whose last values had expired, and stay."""


EMPTY_CONTEXT: Final = Context({}, 0)
"""Of a writer that has seen nothing: what it puts stands beside everything there is."""
