"""Decides which records of a backup may be merged with the cluster's current records.

A merge keeps any version that the other record's vector clock does not cover, because it looks like a write that the
other side missed. That is wrong for a key that had `conflicts=none`, in the backup or in the cluster, whatever its
bucket's mode is now:

- The backup can hold a Paxos proposal that was never decided. No later write covers it, not even a delete.
- Such a key drops old actors from its clock (`values.consensus.records.prune_clock`), so their overwritten values look
  new.

Such a record is therefore never combined with another, and only replaces a version that it descends from. The restoring
node decides this from the copies of all replicas, because a single replica may be out of date.

`outcome_of` classifies what the merge did to a key.
"""

from collections.abc import Sequence
from enum import Enum
from functools import reduce
from typing import Literal

from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.actor import member_of
from quorate.dynamo.versions.kinds import (
    ttl_changes,
)
from quorate.dynamo.versions.record import Elements, Record, VersionVector
from quorate.dynamo.versions.version_vectors import descends
from quorate.storage.element_types import Paged
from quorate.values.consensus.records import CLOCK_ENTRIES_MAX, latest, pending_of
from quorate.values.elements.elements import COUNTER, has_data_elements, value_elements
from quorate.values.expiry.key_epochs import key_epoch_of
from quorate.values.pages.layout import are_paged, paged_in
from quorate.values.plain.results import get_result
from quorate.values.versions.algebra import sync
from quorate.values.versions.losers import without_losers

Outcome = Literal["restored", "tombstones", "deleted_since", "written_since"]
"""The result of restoring one key. `tombstones` means that the key was already deleted in the backup, or has expired
since."""


class Source(Enum):
    """The kind of bucket that records were backed up from. The values are arguments of `KV.RESTORE MERGE`."""

    WRITABLE = b"WRITABLE"
    """A bucket with `conflicts=siblings` or `conflicts=lww`."""
    REGISTERS = b"REGISTERS"
    """A `conflicts=none` bucket other than the target of the merge: it has another name, or is in another cluster."""
    OWN_REGISTERS = b"OWN-REGISTERS"
    """The same bucket that the records are merged into, from a time when it had `conflicts=none`."""


def may_merge(record: Record, source: Source, copies: Sequence[Record], uses_consensus: bool) -> bool:
    """True if the backed-up `record` may be merged into replicas that hold `copies`. `uses_consensus` is about the
    target bucket."""
    if not copies:
        return True
    held = latest(copies, _merge_without_elements) if uses_consensus else reduce(_merge_without_elements, copies)
    if pending_of(held) is not None or _have_dropped_each_other(record, held):
        return False
    if record.clock == held.clock:
        # The cluster has this version. Send it again, because an earlier restore may have reached too few replicas.
        return True
    if source is Source.OWN_REGISTERS and (not uses_consensus or _has_changed_ttl(held)):
        # The bucket has left `conflicts=none` since the backup. That change copied every decided write to all replicas,
        # so the backup has nothing to add.
        return False
    if uses_consensus or source is not Source.WRITABLE:
        return descends(record.clock, held.clock)
    return not (_may_have_dropped_actor(held.clock, record.clock) or _may_have_dropped_actor(record.clock, held.clock))


def holds_elements_expired_in(record: Record, copies: Sequence[Record], now_ms: int) -> bool:
    """True if the replicas' `copies` hold collection elements that have expired according to the backed-up `record`.

    Restoring it would delete those elements, so the caller first checks whether their TTL was extended (`outlives`).
    Copies that share no actor with `record` are ignored.
    """
    since = key_epoch_of(record, now_ms).since
    related = [copy for copy in copies if not copy.clock.keys().isdisjoint(record.clock)]
    elements = [element for copy in related for element in value_elements(copy.elements)]
    return any(
        (element.value.oldest if isinstance(element.value, Paged) else element.time) < since for element in elements
    )


def outlives(copy: Record, record: Record, now_ms: int) -> bool:
    """True if the TTL was extended: the value is live in a replica's `copy`, but expired in the backed-up `record`."""
    found = key_epoch_of(copy, now_ms)
    if not found.lives:
        return False
    began = found.since if has_data_elements(copy.elements) else found.siblings[0].time
    return began < key_epoch_of(record, now_ms).since


def _merge_without_elements(left: Record, right: Record) -> Record:
    """Merge only the clocks and siblings of two records. Collection elements are left out, because merging them could
    require reading pages from disk."""
    return sync(Record(left.clock, left.siblings), Record(right.clock, right.siblings))


def _have_dropped_each_other(record: Record, held: Record) -> bool:
    """True if each record has overwritten the other's siblings, so that a merge would leave no value at all.

    That can happen if a change of the bucket's `conflicts` mode and the restore have each kept a different sibling.
    """
    left, right = [Record(one.clock, without_losers(one.siblings)) for one in (record, held)]
    return bool(left.siblings and right.siblings) and not sync(left, right).siblings


def _has_changed_ttl(held: Record) -> bool:
    """True if a TTL in `held` was changed without a new version. That never happens under `conflicts=none`, so the
    bucket has had another mode."""
    return any(ttl_changes(sibling.kind) > 1 for sibling in held.siblings)


def _may_have_dropped_actor(clock: VersionVector, other: VersionVector) -> bool:
    """True if `clock` may once have had an actor that `other` still has. A `conflicts=none` key drops old actors when
    its vector clock grows too long."""
    if len(clock) < CLOCK_ENTRIES_MAX // 2:
        return False
    last = {member_of(actor): actor for actor in sorted(clock)}
    return any(actor not in clock and actor < last.get(member_of(actor), 0) for actor in other)


def outcome_of(record: Record, found: GetResult, now_ms: int) -> Outcome:
    """Classify a key by comparing its backed-up `record` with `found`, a read after the restore. It counts as restored
    if readers see at least one of the backup's values, elements or increments."""
    backed_up = get_result(record, 0, now_ms)
    if not backed_up.found:
        return "tombstones"
    if not found.found:
        return "deleted_since"
    if backed_up.collection is not None:
        elements = () if found.collection is None else found.collection.elements
        # For a large collection, compare only the actors that wrote it. Comparing its members would read every page.
        if are_paged(elements) or backed_up.collection.is_paged:
            shown = not _element_actors(elements).isdisjoint(_element_actors(backed_up.collection.elements))
        else:
            shown = not {one.dot for one in elements}.isdisjoint(one.dot for one in backed_up.collection.elements)
    else:
        shown = any(one.value == other.value for one in backed_up.siblings for other in found.siblings)
        # Later increments change a counter's value, so also accept a clock that descends from the backup's.
        if _is_counter(backed_up) and _is_counter(found):
            shown = shown or descends(found.context.clock, record.clock)
    return "restored" if shown else "written_since"


def _is_counter(found: GetResult) -> bool:
    return any(reset.name == COUNTER for reset in found.context.marks)


def _element_actors(elements: Elements) -> set[int]:
    if are_paged(elements):
        return {actor for actor, _, _ in paged_in(elements[0]).writers}
    return {element.actor for element in elements}
