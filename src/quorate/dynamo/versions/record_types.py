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
    COMMIT_RECORDS_MAX,
    CONTENT_TYPE_BYTES_MAX,
    CONTEXT_ENTRIES_MAX,
    ELEMENT_NAME_BYTES_MAX,
    ELEMENTS_MAX,
    ENDED_CEILING,
    ENDED_MAX,
    READ_OPERATIONS_MIN,
    REGISTER_OPERATIONS_MAX,
)
from quorate.base.ranges import COUNT_MAX, Amount, Body, Bucket, Count, Hash, Key, Number, WaitMs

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
DeduplicationEntry = tuple[Hash, Actor, Counter, Count]
"""An operation, and the dot and time of a write that lists it as ended (`node.retries.deduplication`)."""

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


class Mark(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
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


class MarkedSum(Sum, frozen=True, tag=5):
    """A sum with marks of its own (`node.crdt.shard_resets`). Its `amount` lacks what was reset."""

    total: Amount
    reset: Count = 0
    """The counter of the last increment that a reset has seen; 0: none has."""
    checkpoints: Annotated[tuple[Checkpoint, ...], Meta(max_length=CHECKPOINTS_MAX)] = ()
    """Later than that, in their order."""


class MarkTree(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=6):
    """Stands for a mark of each sum in `tree` that `seen` covers (`node.pages.mark_trees`)."""

    tree: Paged
    seen: Annotated[tuple[tuple[_Actor, _Counter], ...], Meta(max_length=1 << 20)]
    reset: bool
    """As a mark's."""


UnpagedValue = ElementValue | Sum | MarkedSum | Mark | Expiry
StoredValue = UnpagedValue | Paged | MarkTree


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


class Ballot(msgspec.Struct, array_like=True, frozen=True, gc=False, order=True):
    """The place of a write among all writes of a register (`node.consensus.registers`): the fields are compared in
    their order.

    A proposer takes a new `round` by asking the replicas, and then makes one `step` after the other in it.
    """

    ring_version: Count = 0
    round: Count = 0
    proposer: Hash = 0
    """Like an actor: the member, and the incarnation of its store."""
    step: Count = 0


NO_BALLOT: Final = Ballot()
"""Of a record that was written before its bucket was one without conflicts, or comes from a backup."""


class Receipt(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The result of a forwarded write (`node.consensus.completions`)."""

    number: Count
    attempt: Count
    reply: Body
    """An encoded `PutResult`. Empty: this attempt was refused."""


class Sender(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The receipts of one member that forwards writes."""

    member: Number
    incarnation: Count
    floor: Count
    """The member has finished its writes with lower numbers."""
    receipts: tuple[Receipt, ...]


KeyName = tuple[Bucket, Key]


class Intent(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A transaction holds this key (`node.transactions.protocol`)."""

    transaction: Hash
    coordinator: Number
    primary: KeyName
    version: VersionVector
    """The primary's clock that the commit expects."""
    patience_ms: Count = 0
    """How long a healthy coordinator may need."""
    now_ms: Count = 0
    ttl_ms: Count = 0
    """The time and the bucket's `ttl` when the intent was stored."""
    write: Body = b""
    """An encoded `PutRequest`. Empty: the key was only read."""


class CommitRecord(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """In a primary: the transaction is committed, and these keys may still have its intents."""

    transaction: Hash
    keys: tuple[KeyName, ...]


class Pending(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What unfinished transactions keep in a register."""

    intent: Intent | None = None
    marks: Annotated[tuple[CommitRecord, ...], Meta(max_length=COMMIT_RECORDS_MAX)] = ()


class Step(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Makes a put a step of a transaction. `node.transactions.protocol` lists the actions."""

    action: Annotated[int, Meta(ge=1, le=12)]
    transaction: Hash = 0
    """In a `RESERVE`: the number of the member that runs it."""
    ticket: Hash = 0
    intent: Intent | None = None
    keys: tuple[KeyName, ...] = ()
    """The written keys other than the primary: for the mark. A `GUARD` names the primary."""
    finished: Annotated[tuple[Hash, ...], Meta(max_length=COMMIT_RECORDS_MAX)] = ()
    """The transactions whose marks are to be removed."""
    lease_ms: WaitMs = 0
    """Of a turn. In an `APPLY`: its sender sees to the sync after about this time."""


Trace = Annotated[int, Meta(ge=0, le=7)]
"""See `node.transactions.traces`."""


class Register(Record, frozen=True):
    """The record of a key in a bucket without conflicts. Decoded as a `Record`, it has no ballot."""

    ballot: Ballot = NO_BALLOT
    operations: Annotated[tuple[Hash, ...], Meta(max_length=REGISTER_OPERATIONS_MAX)] = ()
    """The operation ids of the last writes, to recognise repeated ones."""
    refused: Operations = ()
    """Repeated writes whose condition was not met. An earlier attempt that arrives late must not be done."""
    senders: tuple[Sender, ...] = ()
    """It is not encoded while it is empty."""
    pending: Pending | None = None
    """It is encoded only if it is there."""
    trace: Trace = 0
    """It is not encoded while it is 0."""


CONTEXT_MARKS_MAX: Final = 4 * ELEMENTS_MAX
PARTIAL: Final = Mark(b"", 1, 0, 1, 0, 0, False)
"""Among the marks of a context: some totals are missing. It has the form of a checkpoint."""


class Context(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a client has seen of one key: the clock of what it read or wrote, and the latest HLC time there."""

    clock: VersionVector
    time: Count = 0
    key_hash: Hash = 0
    """Which key it belongs to (`keyspace.key_hash`); 0: not known."""
    ended: Ended = ()
    """Operations that had ended there (`Sibling.ended`)."""
    marks: Annotated[tuple[Mark, ...], Meta(max_length=CONTEXT_MARKS_MAX)] = ()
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
