"""The record: what a replica stores and sends for one key.

A record is a dotted version vector set: the siblings, each with its dot, and one version vector (`clock`) that covers
every event this record has ever heard of. An event that the clock covers and that is not among the siblings has been
overwritten. Records are immutable values; `quorate.core.causality` has the operations.

Invariants (`decode_record` refuses what breaks the first, `check` asserts them all):
- siblings have an actor each, and are in the order of their dots. A sibling is the last event of its actor that the
  clock covers, unless there are elements, or were. Siblings from data format 1 may share an actor, except in the
  encoding (`dynamo.versions.aliases`);
- an event's HLC time is greater than that of every event in its causal past, so last-write-wins never contradicts
  causality, and its merge is associative;
- the encoding is canonical: equal records have equal bytes, so a hash of the bytes is the record's digest.
"""

from __future__ import annotations

from typing import Final

import msgspec

from quorate.base.errors import PeerError
from quorate.dynamo.versions.aliases import alias_of, aliased, restore_actors
from quorate.dynamo.versions.record_types import (
    BY_BUCKET,
    EMPTY_CONTEXT,
    EXPIRY_CHANGED,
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
    "BY_BUCKET",
    "EMPTY_CONTEXT",
    "EXPIRY_CHANGED",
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
    "check",
    "decode_record",
    "encode_record",
    "in_order",
    "record_of_peer",
    "refuse_contradictions",
]

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Record).decode


def encode_record(record: Record) -> bytes:
    """The canonical bytes of a record: its clock goes in the order of the actors."""
    clock = record.clock
    if len(clock) > 1 and not in_order(clock):
        clock = dict(sorted(clock.items()))
        record = Record(clock, record.siblings, record.elements)
    siblings = record.siblings
    encoded = aliased(clock, siblings)
    if encoded is not siblings:
        record = Record(clock, encoded, record.elements)
    return _encode(record)


def in_order(clock: VersionVector) -> bool:
    """Do the entries go in the order of the actors? Nearly always: most come from a record that was decoded."""
    last = 0
    for actor in clock:
        if actor < last:
            return False
        last = actor
    return True


def decode_record(body: bytes) -> Record:
    """The record in `body`; raises `msgspec.DecodeError` if it is none."""
    try:
        record: Record = _decode(body)
    except (UnicodeDecodeError, RecursionError) as error:
        raise msgspec.DecodeError(f"no record: {error}") from error
    refuse_contradictions(record)
    restore_actors(record)
    return record


def refuse_contradictions(record: Record) -> None:
    """Raise `msgspec.DecodeError` if the parts of a decoded record do not fit together."""
    clock, last = record.clock, 0
    for sibling in record.siblings:
        actor = sibling.actor
        if actor <= last or clock.get(actor, 0) < sibling.counter:
            raise msgspec.DecodeError("no record: its siblings do not fit its clock")
        last = actor
    elements = record.elements
    if elements and not _are_in_order(elements, clock):
        raise msgspec.DecodeError("no record: its cells do not fit its clock")


def _are_in_order(elements: Elements, clock: VersionVector) -> bool:
    """Nearly all have names of their own, and then their dots need not be compared. Every replica does this with every
    write, so it counts."""
    last_name, last = b"", None
    last_actor = known = 0
    for element in elements:
        name, actor = element.name, element.actor
        if last is not None and name <= last_name and (name < last_name or element.dot <= last.dot):
            return False
        if actor != last_actor:
            last_actor, known = actor, clock.get(actor, 0)
        if known < element.counter:
            return False
        last_name, last = name, element
    return True


def record_of_peer(body: bytes) -> Record:
    """The record that a peer has sent; raises `PeerError` if it is none."""
    try:
        return decode_record(body)
    except msgspec.DecodeError as error:
        raise PeerError(f"a peer sent a record that cannot be read: {error}") from error


def check(record: Record) -> None:
    """Assert the invariants of one record (for tests and the simulator)."""
    dots = [sibling.dot for sibling in record.siblings]
    assert dots == sorted(set(dots)), "siblings are ordered by dot, each dot once"
    for actor, counter in dots:
        assert 1 <= counter <= record.clock.get(actor, 0), "the clock covers each sibling"
        is_last = counter == record.clock[actor] or alias_of(actor, counter) in record.clock
        assert record.elements or is_last, "a sibling is the last event of its actor"
    assert _are_in_order(record.elements, record.clock), "cells are ordered by name and dot, and the clock covers them"
    assert all(counter >= 1 for counter in record.clock.values())
