"""Gets and puts, and their results."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated

import msgspec
from msgspec import Meta

from quorate.base.failure import Failure
from quorate.base.limits import (
    CHANGES_MAX,
    CONTENT_TYPE_BYTES_MAX,
)
from quorate.base.ranges import Amount, Body, Bucket, Count, Hash, Key, Small, WaitMs
from quorate.dynamo.ring.buckets import TTL_S_MAX
from quorate.dynamo.versions.dotted_version_vectors import own_expiry_ms
from quorate.dynamo.versions.record import (
    VALUE,
    Context,
    Elements,
    Sibling,
)
from quorate.storage.element_types import CONTEXT_MARKS_MAX, ObservedReset, Paged


class GetRequest(msgspec.Struct, array_like=True, frozen=True, gc=False):
    bucket: Bucket
    key: Key
    r: Small = 0
    """Replicas that must answer; 0: as the bucket says."""
    timeout_ms: WaitMs = 0
    """0: the default of `limits.REQUEST_TIMEOUT_DEFAULT_MS`."""


class PlainPutRequest(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The paper's put(key, context, object). With `delete`, it writes a tombstone."""

    bucket: Bucket
    key: Key
    value: Body = b""
    content_type: Annotated[str, Meta(max_length=CONTENT_TYPE_BYTES_MAX)] = ""
    context: Context | None = None
    """The versions that the writer has read, which the put replaces. With None, it replaces all versions. With an empty
    context it replaces none, and becomes a sibling."""
    w: Small = 0
    """The number of nodes that must acknowledge the put. 0 selects the bucket's `w`."""
    ttl_ms: Annotated[int, Meta(ge=-1, le=1000 * TTL_S_MAX)] = -1
    """-1 selects the bucket's TTL, and 0 means that the value never expires."""
    operation: Hash = 0
    """A random id by which nodes recognise the client's retries of this put, or 0."""
    timeout_ms: WaitMs = 0
    delete: bool = False
    strict: bool = False
    """True if only replicas count towards `w`, even if the bucket allows fallbacks."""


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


Outcome = Amount | Body | None
"""The result of one change."""
Outcomes = Annotated[tuple[Outcome, ...], Meta(max_length=CHANGES_MAX)]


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


GetReply = Callable[[GetResult | Failure], None]
