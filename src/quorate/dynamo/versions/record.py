"""Encodes and decodes records (`record_types`). The same bytes are stored and sent.

Invariants:
- Siblings are sorted by dot (actor, counter), the clock covers them, and no two share an actor, except in data from the
  first release (`aliases`). `decode_record` refuses other records.
- A sibling is the latest write of its actor, unless the key has or had elements.
- The encoding is canonical: equal records have equal bytes, so replicas can compare hashes of the bytes.
"""

from typing import Any, Final, cast

import msgspec

from quorate.base.errors import PeerError
from quorate.dynamo.versions.aliases import ALIAS_END, restore_actors, with_aliases
from quorate.dynamo.versions.record_types import (
    EMPTY_CONTEXT,
    KIND_MAX,
    TOMBSTONE,
    VALUE,
    Actor,
    Context,
    Dot,
    Record,
    Sibling,
    VersionVector,
)
from quorate.storage.element_types import Element, Elements

__all__ = [
    "EMPTY_CONTEXT",
    "KIND_MAX",
    "TOMBSTONE",
    "VALUE",
    "Actor",
    "Context",
    "Dot",
    "Element",
    "Elements",
    "Record",
    "Sibling",
    "VersionVector",
    "decode_record",
    "elements_in_order",
    "encode_record",
    "finish_decoding",
    "in_order",
    "record_of_peer",
]

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Record).decode


def encode_record(record: Record) -> bytes:
    """The canonical bytes of a record, with its clock sorted by actor."""
    clock = record.clock
    if not in_order(clock):
        clock = dict(sorted(clock.items()))
        record = Record(clock, record.siblings, record.elements)
    siblings = record.siblings
    encoded = with_aliases(clock, siblings)
    if encoded is not siblings:
        record = Record(clock, encoded, record.elements)
    return _encode(record)


def in_order(clock: VersionVector) -> bool:
    """True if `clock` is sorted by actor. It usually is, because most clocks come from decoded records."""
    if len(clock) < 2:
        return True
    last = 0
    for actor in clock:
        if actor < last:
            return False
        last = actor
    return True


def decode_record(body: bytes) -> Record:
    """Decode and validate a record. Raises `msgspec.DecodeError` if `body` is not a valid one."""
    try:
        record: Record = _decode(body)
    except (UnicodeDecodeError, RecursionError) as error:
        raise msgspec.DecodeError(f"no record: {error}") from error
    finish_decoding(record)
    return record


def finish_decoding(record: Record) -> None:
    """Validate a freshly decoded record, and replace the `aliases` in its siblings by the real actors.

    Raises `msgspec.DecodeError` if siblings or elements are out of order, or the clock does not cover them.
    """
    clock = record.clock
    last = 0
    has_aliases = False
    siblings: list[Any] = record.siblings  # Typed `Any`, or mypyc would copy each actor to look it up.
    for sibling in siblings:
        actor: int = sibling.actor
        has_aliases = has_aliases or actor < ALIAS_END
        if actor <= last or clock.get(sibling.actor, 0) < cast(int, sibling.counter):
            raise msgspec.DecodeError("invalid record: its siblings do not match its clock")
        last = actor
    elements = record.elements
    if elements and not elements_in_order(elements, clock):
        raise msgspec.DecodeError("invalid record: its elements do not match its clock")
    if has_aliases:
        restore_actors(record)


def elements_in_order(elements: Elements, clock: VersionVector) -> bool:
    """True if `elements` are sorted by name and dot, and `clock` covers them. This loop is on the hot path of
    writes."""
    last_name = b""
    last = None
    last_actor = known = 0
    for element in elements:
        name = element.name
        actor = element.actor
        if last is not None and name <= last_name and (name < last_name or element.dot <= last.dot):
            return False
        if actor != last_actor:
            last_actor = actor
            known = clock.get(actor, 0)
        if known < element.counter:
            return False
        last_name = name
        last = element
    return True


def record_of_peer(body: bytes) -> Record:
    """Decode a record that a peer has sent. Raises `PeerError` if it is invalid."""
    try:
        return decode_record(body)
    except msgspec.DecodeError as error:
        raise PeerError(f"a peer sent a record that cannot be read: {error}") from error
