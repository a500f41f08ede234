"""*Adoption*: a write that replaces a key's whole value with a large collection, built beforehand as a tree of pages.

The tree's elements need a dot (actor, counter) before the write has a coordinator. So the *builder* of the tree has its
own actor, and gives all elements one dot, which the write adds to the key's clock. A builder reuses an actor only if
the key's clock covers its last write. So a record never holds two different dots of one builder.

A transaction must not contain an adoption, because nothing would keep or replicate its pages before the commit.
"""

from collections.abc import Callable
from typing import Final, Protocol

import msgspec

from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError
from quorate.dynamo.versions.actor import MEMBER_BITS, member_of
from quorate.dynamo.versions.record_types import TOMBSTONE, Actor, Counter, Record, VersionVector
from quorate.dynamo.versions.version_vectors import descends
from quorate.storage.element_types import Element, Paged
from quorate.values.elements.changes import ADOPT, DELETE, Change
from quorate.values.elements.elements import value_elements
from quorate.values.pages.layout import can_be_paged
from quorate.values.pages.page_set import PageSet

BUILDER_MEMBER_NUMBER: Final = (1 << MEMBER_BITS) - 2
"""The reserved member number in the actor ids that write prebuilt trees. No real member has it."""
KEY_CHANGED_ERROR: Final = "the key has changed while the command ran; repeat the command"


class Adoption(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The payload of an `ADOPT` change."""

    top: Element | None = None
    """The element that refers to the tree's root (`layout`). With None, the write only clears the key."""
    counter: Counter = 1
    """The counter in the dot of all elements in the tree."""
    seen: VersionVector | None = None
    """The clock of an earlier read. If set, the write is refused if the key has any write that this clock does not
    cover."""

    def changes(self) -> tuple[Change, ...]:
        """The changes that clear the key and adopt the tree. The caller may append a change of the TTL."""
        return (*DELETE, Change(ADOPT, b"" if self.top is None else self.top.name, msgspec.msgpack.encode(self)))


_decode: Final = msgspec.msgpack.Decoder(Adoption).decode


def is_builder(actor: Actor) -> bool:
    return member_of(actor) == BUILDER_MEMBER_NUMBER


def is_conditional(change: Change) -> bool:
    """True if this `ADOPT` change installs a tree only if the key is unchanged since it was read."""
    try:
        adoption = _decode(change.value if isinstance(change.value, bytes) else b"")
    except msgspec.DecodeError:
        return False
    return adoption.top is not None and adoption.seen is not None


def decode_and_check(change: Change, record: Record | None) -> Adoption:
    """Decode the adoption in `change`. Raises `CallerError` if it is malformed, or must not replace `record`."""
    try:
        adoption = _decode(change.value if isinstance(change.value, bytes) else b"")
    except msgspec.DecodeError as error:
        raise CallerError(f"the tree to adopt is malformed: {error}") from error
    top, clock = adoption.top, {} if record is None else record.clock
    if top is not None:
        if not (can_be_paged(top.name) and isinstance(top.value, Paged) and is_builder(top.actor)):
            raise CallerError("the tree to adopt is malformed")
        if clock.get(top.actor, 0) >= adoption.counter:
            raise CodedError(KEY_CHANGED_ERROR, Code.KEY_CHANGED)
    if adoption.seen is None or record is None:
        return adoption
    if not descends(adoption.seen, clock) or (top is None and _hides_a_value(record)):
        raise CodedError(KEY_CHANGED_ERROR, Code.KEY_CHANGED)
    return adoption


def _hides_a_value(record: Record) -> bool:
    """True if a paged record holds values of several types, so that all but one are hidden from readers."""
    return len(value_elements(record.elements)) > 1 or any(sibling.kind != TOMBSTONE for sibling in record.siblings)


class NewTree(Protocol):
    """Stores and replicates a tree under construction."""

    pages: PageSet
    event: tuple[Actor, int, int]
    """The actor, counter and HLC time that all elements of the tree share."""

    def save(self, roots: list[bytes], is_complete: bool, reply: Callable[[str], None]) -> None:
        """Store the new pages of these trees, and offer them to the key's replicas.

        `reply` is called in a later iteration of the event loop, with "" or the reason for a failure.
        """


class Builder(Protocol):
    """Builds the tree of a large collection in steps, before a write adopts it."""

    fanout: int

    def begin(self, key: bytes, clock: VersionVector, time: int) -> NewTree:
        """Start a tree for the storage key `key`, which was just read with this clock and HLC time."""

    def discard(self, key: bytes, refused: Adoption) -> None:
        """Let the next tree reuse the dot of a tree whose write was refused. Otherwise the next tree would need a new
        actor, which would lengthen the key's clock."""

    def keep(self, pages: PageSet) -> None:
        """Protect the trees that a reader of `pages` uses from garbage collection for a few more seconds."""
