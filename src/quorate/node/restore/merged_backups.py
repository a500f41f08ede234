"""Decides which records of a backup may be merged with what the cluster holds.

A merge treats an event that a clock does not cover as a missed write. That is wrong for a key that had `conflicts=none`
on either side, whatever its bucket has now:

- The backup can hold a proposal that was never decided. No later write covers it, not even a delete.
- Such a key drops old actors from its clock (`registers.shortened`), so their overwritten values look new.

Such a record is therefore never combined with another, and only replaces a version that it descends from. The restoring
node decides this from the copies of all replicas, because any one may be behind.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from functools import reduce

from quorate.dynamo.versions.actor import member_of
from quorate.dynamo.versions.record import EXPIRY_CHANGED, Record, VersionVector
from quorate.dynamo.versions.version_vectors import descends
from quorate.node.consensus.registers import CLOCK_ENTRIES_MAX, latest, pending_of
from quorate.node.crdt.elements import has_names, value_elements
from quorate.node.expiry.key_epochs import key_epoch_of
from quorate.node.versions.algebra import sync
from quorate.node.versions.losers import without_losers
from quorate.storage.element_types import Paged


class Source(Enum):
    """The kind of bucket that records were backed up from. The values are words of `KV.RESTORE MERGE`."""

    WRITABLE = b"WRITABLE"
    """An always-writable bucket."""
    REGISTERS = b"REGISTERS"
    """A `conflicts=none` bucket with another name, or of another cluster."""
    OWN_REGISTERS = b"OWN-REGISTERS"
    """The same bucket that the records are merged into, from a time when it had `conflicts=none`."""


def may_merge(record: Record, source: Source, copies: Sequence[Record], serialised: bool) -> bool:
    """True if `record` may be merged into replicas that hold `copies`. `serialised` means `conflicts=none`."""
    if not copies:
        return True
    held = latest(copies, _strings_synced) if serialised else reduce(_strings_synced, copies)
    if pending_of(held) is not None or _have_dropped_each_other(record, held):
        return False
    if record.clock == held.clock:
        return True  # An earlier attempt may have reached too few replicas.
    if source is Source.OWN_REGISTERS and (not serialised or _has_changed_ttl(held)):
        return False  # Leaving `conflicts=none` copied every decided write to all replicas, so nothing is missing.
    if serialised or source is not Source.WRITABLE:
        return descends(record.clock, held.clock)
    return not (_may_have_forgotten(held.clock, record.clock) or _may_have_forgotten(record.clock, held.clock))


def holds_expired_of(record: Record, copies: Sequence[Record], now_ms: int) -> bool:
    """True if `copies` hold elements that have expired according to `record`, and share an actor with it.

    Restoring the record without its expired elements would delete them there, so the caller first checks `outlives`.
    """
    since = key_epoch_of(record, now_ms).since
    related = [copy for copy in copies if not copy.clock.keys().isdisjoint(record.clock)]
    elements = [element for copy in related for element in value_elements(copy.elements)]
    return any(
        (element.value.oldest if isinstance(element.value, Paged) else element.time) < since for element in elements
    )


def outlives(copy: Record, record: Record, now_ms: int) -> bool:
    """True if `copy` has a longer TTL: its value is live, although it has expired according to `record`."""
    found = key_epoch_of(copy, now_ms)
    if not found.lives:
        return False
    began = found.since if has_names(copy.elements) else found.siblings[0].time
    return began < key_epoch_of(record, now_ms).since


def _strings_synced(left: Record, right: Record) -> Record:
    """Merge two records without their elements, which might need pages."""
    return sync(Record(left.clock, left.siblings), Record(right.clock, right.siblings))


def _have_dropped_each_other(record: Record, held: Record) -> bool:
    """True if each record has overwritten the other's siblings, so that a merge would leave none.

    That happens if a TTL changed after the backup, and a change of `conflicts` then kept a different sibling.
    """
    left, right = [Record(one.clock, without_losers(one.siblings)) for one in (record, held)]
    return bool(left.siblings and right.siblings) and not sync(left, right).siblings


def _has_changed_ttl(held: Record) -> bool:
    """True if a TTL in `held` was changed without a new version, which only an always-writable bucket does."""
    return any(sibling.kind >= 2 * EXPIRY_CHANGED for sibling in held.siblings)


def _may_have_forgotten(clock: VersionVector, other: VersionVector) -> bool:
    """True if `clock` may have been shortened, and have dropped an actor of `other`."""
    if len(clock) < CLOCK_ENTRIES_MAX // 2:
        return False
    last = {member_of(actor): actor for actor in sorted(clock)}
    return any(actor not in clock and actor < last.get(member_of(actor), 0) for actor in other)
