"""A write that replaces all that a key holds by a tree that was built beforehand.

The elements of such a tree need their dot before the write has a coordinator. So a *builder* has an actor of its own,
and gives all elements of one tree the same dot. The write adds that dot to the key's clock. A builder continues an
actor only for a key whose clock has its last event, and each event replaces all earlier elements. So all elements that
a record has of a builder's actor have the counter that is in the record's clock.

An intent must not hold such a write, because nothing would keep or move the pages that it names.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

import msgspec

from quorate.base.errors import CallerError
from quorate.dynamo.versions.actor import MEMBER_BITS, member_of
from quorate.dynamo.versions.record_types import TOMBSTONE, Actor, Counter, Record, VersionVector
from quorate.dynamo.versions.version_vectors import descends
from quorate.node.crdt.changes import ADOPT, DELETE, Change
from quorate.node.crdt.elements import value_elements
from quorate.node.pages.layout import can_be_paged
from quorate.node.pages.page_set import PageSet
from quorate.storage.element_types import Element, Paged

BUILDERS: Final = (1 << MEMBER_BITS) - 2
"""In place of a member's number, in the actors of builders."""
HAS_CHANGED: Final = "the key has changed while the command ran; repeat the command"


class Adoption(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The value of a change `ADOPT`."""

    top: Element | None = None
    """Stands for the tree. None: the key is only cleared."""
    counter: Counter = 1
    """Of the elements' dot."""
    seen: VersionVector | None = None
    """If it is set, the write is refused if the key holds anything that a reader with this clock was not shown."""

    def changes(self) -> tuple[Change, ...]:
        """A lifetime may follow them."""
        return (*DELETE, Change(ADOPT, b"" if self.top is None else self.top.name, msgspec.msgpack.encode(self)))


_decode: Final = msgspec.msgpack.Decoder(Adoption).decode


def is_builder(actor: Actor) -> bool:
    return member_of(actor) == BUILDERS


def is_conditional(change: Change) -> bool:
    """True if the `ADOPT` gives the key a tree only if the key is still as it was read."""
    try:
        adoption = _decode(change.value if isinstance(change.value, bytes) else b"")
    except msgspec.DecodeError:
        return False
    return adoption.top is not None and adoption.seen is not None


def checked(change: Change, record: Record | None) -> Adoption:
    """The adoption in `change`. Raises `CallerError` if `record` must not be replaced by it."""
    try:
        adoption = _decode(change.value if isinstance(change.value, bytes) else b"")
    except msgspec.DecodeError as error:
        raise CallerError(f"the tree to adopt is malformed: {error}") from error
    top, clock = adoption.top, {} if record is None else record.clock
    if top is not None:
        if not (can_be_paged(top.name) and isinstance(top.value, Paged) and is_builder(top.actor)):
            raise CallerError("the tree to adopt is malformed")
        if clock.get(top.actor, 0) >= adoption.counter:
            raise CallerError(HAS_CHANGED)
    if adoption.seen is None or record is None:
        return adoption
    if not descends(adoption.seen, clock) or (top is None and _hides_a_value(record)):
        raise CallerError(HAS_CHANGED)
    return adoption


def _hides_a_value(record: Record) -> bool:
    """Of a paged record: readers see only one of its types."""
    return len(value_elements(record.elements)) > 1 or any(sibling.kind != TOMBSTONE for sibling in record.siblings)


class NewTree(Protocol):
    """The place of one tree while it is built."""

    pages: PageSet
    event: tuple[Actor, int, int]
    """The actor, counter and HLC time of all its elements."""

    def save(self, roots: list[bytes], is_complete: bool, reply: Callable[[str], None]) -> None:
        """Store the new pages of these trees, and pass them on to the key's replicas. The reply comes in a later turn
        of the event loop. It is empty, or the reason of a failure."""
        ...


class Builder(Protocol):
    """Builds the tree of a large collection in steps, before a write adopts it."""

    fanout: int

    def begin(self, key: bytes, clock: VersionVector, time: int) -> NewTree:
        """A tree for the storage key that was just read with this clock and HLC time."""
        ...

    def discard(self, key: bytes, refused: Adoption) -> None:
        """No replica has this tree, so the next one can use its dot. A new actor would lengthen the key's clock."""
        ...

    def keep(self, pages: PageSet) -> None:
        """Keep the `roots` of a reader for some more seconds."""
        ...
