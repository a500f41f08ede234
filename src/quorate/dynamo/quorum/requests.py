"""Gets and puts, and their results."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.failure import Failure
from quorate.base.limits import CONTENT_TYPE_BYTES_MAX
from quorate.base.ranges import Body, Bucket, Count, Hash, Key, Number, Small, WaitMs
from quorate.dynamo.ring.buckets import TTL_S_MAX
from quorate.dynamo.versions.dotted_version_vectors import own_expiry_ms
from quorate.dynamo.versions.record import BY_BUCKET, EXPIRY_CHANGED, VALUE, Context, Elements, Sibling
from quorate.node.crdt.changes import ALWAYS, IF_UNCHANGED, Changes, Outcomes
from quorate.node.transactions.intent_types import Step
from quorate.storage.element_types import CONTEXT_MARKS_MAX, ObservedReset, Paged


class GetRequest(msgspec.Struct, array_like=True, frozen=True, gc=False):
    bucket: Bucket
    key: Key
    r: Small = 0
    """Replicas that must answer; 0: as the bucket says."""
    timeout_ms: WaitMs = 0
    """0: the default of `limits.REQUEST_TIMEOUT_DEFAULT_MS`."""


AGE_MAX_MS: Final = 1 << 40
AGE_UNKNOWN: Final = -1
FIRST_ATTEMPT: Final = -2
"""The age of a write that is marked as repeated because repeats may follow much later."""


class Delivery(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Identifies a register write that a node forwards and may repeat (`node.consensus.completions`)."""

    member: Number
    incarnation: Count
    number: Count
    floor: Count
    """The lowest number of this member's writes of the key that have no reply yet."""
    ring_version: Count
    """At the first attempt."""
    attempt: Count = 0
    """How many earlier attempts may have been done."""


class OriginNode(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Identifies a pop or GETDEL at the node that its client has asked (`node.leases.origin_nodes`)."""

    member: Number
    incarnation: Count
    number: Count


class PutRequest(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A put, or with `delete` the write of a tombstone."""

    bucket: Bucket
    key: Key
    value: Body = b""
    content_type: Annotated[str, Meta(max_length=CONTENT_TYPE_BYTES_MAX)] = ""
    context: Context | None = None
    """What the writer has seen, which the put replaces. None: everything that is there. The empty context: nothing, so
    the value stands beside what is there."""
    w: Small = 0
    ttl_ms: Annotated[int, Meta(ge=-1, le=1000 * TTL_S_MAX)] = -1
    """Lifetime of the value; -1: as the bucket says, 0: for ever."""
    operation: Hash = 0
    timeout_ms: WaitMs = 0
    delete: bool = False
    strict: bool = False
    """No fallback replicas, whatever the bucket says."""
    repeated: bool = False
    """An earlier attempt at `operation` may have been stored somewhere."""
    changes: Changes = ()
    """If there are any, the put changes these elements (`node.crdt.changes`), and has no value and no operation."""
    condition: Annotated[int, Meta(ge=ALWAYS, le=IF_UNCHANGED)] = ALWAYS
    """`IF_ABSENT`, `IF_PRESENT`, or `IF_UNCHANGED` since the `context`. Only in a `conflicts=none` bucket."""
    expiry_ms: Count = 0
    """Unix milliseconds. If it is set, it takes the place of `ttl_ms`."""

    def lifetime(self, bucket_ttl_ms: int, now_ms: int) -> tuple[int, int]:
        """The `kind` and the `expiry_ms` of the value that it puts."""
        if self.expiry_ms:
            return VALUE, self.expiry_ms
        ttl_ms = self.ttl_ms
        if ttl_ms > 0:
            return VALUE, now_ms + ttl_ms
        if not ttl_ms:
            return EXPIRY_CHANGED, 0
        return BY_BUCKET, (now_ms + bucket_ttl_ms if bucket_ttl_ms else 0)

    age_ms: Annotated[int, Meta(ge=FIRST_ATTEMPT, le=2 * AGE_MAX_MS)] = AGE_UNKNOWN
    """If it is `repeated`: how long before the start of `timeout_ms` the first attempt was sent."""
    delivery: Delivery | None = None
    """Set by the node that forwards it."""
    step: Step | None = None
    """It belongs to a transaction (`node.transactions.protocol`)."""
    keeps_expiry: bool = False
    """With a context: the lifetime is the one that was read, and concurrent changes of it apply
    (`node.expiry.kept_expiry`)."""
    origin_node: OriginNode | None = None
    """It must learn what the request takes before that is stored."""
    is_requeue: bool = False
    """It puts back a pop's elements. In an always-writable bucket this node makes their versions, so that a failure of
    another node cannot lose them."""
    lock_token: Count = 0
    """The token of a claim (`node.leases.move_locks`). The coordinator refuses the `changes` if that claim has
    lapsed."""


class Collection(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A typed value: `node.crdt.elements` reads it."""

    elements: Elements
    """Live ones, all of one type; there is at least one."""
    expiry_ms: Count = 0
    """Unix milliseconds; 0: never."""
    time: Count = 0
    """HLC time of the last change."""
    kind: Count = VALUE
    """As a sibling's: it tells where the lifetime comes from."""
    hidden_before: Count = 0
    """If it is paged: elements from before this HLC time have expired."""
    marks: Annotated[tuple[ObservedReset, ...], Meta(max_length=CONTEXT_MARKS_MAX)] = ()
    """If it is paged: what readers subtract from its sums (`node.crdt.sums`)."""

    @property
    def is_paged(self) -> bool:
        """Then its only element stands for pages, and tells only the type. `data.types.elements.look` reads the
        members."""
        return type(self.elements[0].value) is Paged


class GetResult(msgspec.Struct, array_like=True, frozen=True, tag=1, gc=False):
    """What R replicas hold together: siblings, or a collection, or nothing (`context` is not empty if there was a
    delete)."""

    context: Context
    siblings: list[Sibling]
    """Live ones only: no tombstones, none expired, a retried write once; the oldest first."""
    collection: Collection | None = None

    @property
    def found(self) -> bool:
        return bool(self.siblings) or self.collection is not None

    @property
    def own_expiry_ms(self) -> int:
        """The expiry that a command has given to the key (0: never); -1: it has the bucket's, or none."""
        if not self.found:
            return -1
        value = self.collection or self.siblings[-1]
        return own_expiry_ms(value.kind, value.expiry_ms)


class PutResult(msgspec.Struct, array_like=True, frozen=True, tag=2, gc=False):
    """W replicas have it. `context` covers the new value and what it has replaced."""

    context: Context
    siblings: Count
    """How many siblings, tombstones included, the coordinator holds now; more than 1: a conflict exists."""
    outcomes: Outcomes = ()
    """What became of each change of an element."""
    done: bool = True
    """False: the request's condition is not met, and nothing was changed."""
    before: GetResult | None = None
    """What the key held, if it is not `done`, or if only the lifetime was changed."""


PutReply = Callable[[PutResult | Failure], None]
