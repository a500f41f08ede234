"""Keeps a late retry from restoring a replaced put, after the record has forgotten the put's id.

A later *attempt* at a put (a retry, or a `values.plain.second_round`) can be stored on one side of a network partition,
while the other side replaces the first attempt. The replacing write *ends* the put: it lists the put's id, or a hash of
it called its *name*, in `Sibling.ended`, which hides other attempts. But that list is short, and later writes push the
id out.

So each node that stores such a write also stores *deduplication entries*, outside the record (`deduplication_store`).
If a record has a later attempt, and another sibling's list is full, the nodes are asked for entries about that attempt
(`node.common.writes.late_attempts`). If an entry exists, the put's name goes back into the list, and hides the attempt.

Two alternatives are worse. An unbounded list would have to be stored and sent by every write. Refusing the retry would
make every network partition fail the puts in flight.
"""

from collections.abc import Callable
from itertools import filterfalse
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.limits import ENDED_MAX, READ_OPERATIONS_MIN
from quorate.dynamo.versions.dotted_version_vectors import not_among
from quorate.dynamo.versions.kinds import (
    has_blind_flag,
)
from quorate.dynamo.versions.record_types import TOMBSTONE, Record, RecordHead, Sibling, VersionVector
from quorate.dynamo.versions.version_vectors import covers, writes_after
from quorate.replica.retries.messages import DeduplicationEntry
from quorate.replica.sizes.meter import may_have_siblings
from quorate.values.versions.algebra import resolve_last_write_wins
from quorate.values.versions.attempts import (
    ended_operations,
    ids_by_entry,
    is_later_attempt,
    name_of_put,
    representatives,
)
from quorate.values.versions.ended_entries import (
    LOSER,
    derived_in,
    hash_of_operation,
    is_shared_time_entry,
    is_time_entry,
)
from quorate.values.versions.retention import may_have_dropped
from quorate.values.versions.shared_times import lists_writes

LookUpEntries = Callable[[int], list[DeduplicationEntry]]
"""Returns the deduplication entries for an operation id of one key."""

_EMPTY_RECORD: Final = Record({}, [])
_decode_head: Final = msgspec.msgpack.Decoder(RecordHead).decode


def has_replaced_list(siblings: list[Sibling]) -> bool:
    for sibling in siblings:  # noqa: SIM110 - as in `version_vectors`
        if sibling.ended and lists_writes(sibling.ended):
            return True
    return False


def siblings_in(body: bytes) -> list[Sibling]:
    """The siblings of an encoded record, without decoding its elements. Empty if it is unreadable."""
    try:  # Even the head's decoder must skip all elements of a collection, which has no siblings.
        return _decode_head(body).siblings if may_have_siblings(body) else []
    except msgspec.DecodeError:
        return []


def new_entries(old: Record | None, new: Record) -> list[DeduplicationEntry]:
    """Return a deduplication entry for each write that the record `new` lists as replaced, and `old` did not.

    An entry uses the full id if `old` has it, because 40-bit names would collide among all the writes to a busy key.
    """
    before = old or _EMPTY_RECORD
    changed = [one for one in not_among(new.siblings, before.siblings) if one.ended]
    if not changed or _only_inherits(before, changed):
        return []
    known = {0, LOSER}
    for sibling in before.siblings:
        is_known = sibling.operation in known
        known.update(sibling.ended)
        if not is_known:  # A retry lists its own id, which does not mean that it was replaced.
            known.discard(sibling.operation)
    ids = ids_by_entry(before.siblings)
    may_overflow = len(before.siblings) > READ_OPERATIONS_MIN and writes_after(new.clock, before.clock) == 1
    entries: list[DeduplicationEntry] = []
    for sibling in changed:
        added = filterfalse(known.__contains__, sibling.ended)
        operations = [
            ids.get(entry, entry) for entry in added if not (is_time_entry(entry) or is_shared_time_entry(entry))
        ]
        if may_overflow:
            operations += _overflowing_replaced_ids(before, new, sibling)
        entries += [
            (one, sibling.actor, sibling.counter, sibling.time) for one in operations if one != sibling.operation
        ]
    return entries


def _only_inherits(old: Record, changed: list[Sibling]) -> bool:
    """True if one write has taken over the list of the only sibling, and has ended no write."""
    if len(changed) != 1 or len(old.siblings) != 1:
        return False
    replaced = old.siblings[0]
    return changed[0].ended == replaced.ended and replaced.operation not in replaced.ended


def _overflowing_replaced_ids(old: Record, new: Record, write: Sibling) -> list[int]:
    """The ids of the puts that `write` has read and replaced, or an empty list if they all fit into `write.ended`.
    `new` is `old` plus one write."""
    is_blind = write.kind != TOMBSTONE and has_blind_flag(write.kind) and not write.origin
    if is_blind or not may_have_dropped(write.ended) or covers(old.clock, write.actor, write.counter):
        return []
    standing = {name_of_put(one) for one in new.siblings}
    replaced = [name for name in map(name_of_put, old.siblings) if name not in standing]
    return replaced if len(replaced) > READ_OPERATIONS_MIN else []


def attempts_in_doubt(record: Record) -> list[Sibling]:
    """The retried writes in `record` that may already have been replaced, because another sibling's `ended` list is
    full and may have dropped their ids."""
    siblings = record.siblings
    if len(siblings) < 2:
        return []
    later = [one for one in siblings if is_later_attempt(one)]
    if not later:
        return []
    full = {one.operation for one in siblings if may_have_dropped(one.ended)}
    later = [one for one in later if len(full) > (one.operation in full)]
    ended = ended_operations(siblings)
    if not any(one.operation in ended for one in later):
        return later
    # A retry that is listed as replaced still counts if readers can see it. That happens if the only sibling that lists
    # it has lost under last-write-wins.
    shown = {one.operation for one in representatives(siblings)}
    return [one for one in later if one.operation not in ended or one.operation in shown]


def may_have_dropped_since(earlier: tuple[int, ...], ended: tuple[int, ...]) -> bool:
    """True if the list `ended` has grown so much since it was `earlier` that a new entry may have been pushed out.

    A merge can reorder entries, so to be safe this is True once the new entries fill half of the available room.
    """
    if not may_have_dropped(ended):
        return False
    room = max(READ_OPERATIONS_MIN, ENDED_MAX - len(ended) + len(derived_in(ended)))
    return len(set(ended).difference(earlier)) >= room // 2


def covered_entries(entries: list[DeduplicationEntry], clock: VersionVector) -> list[DeduplicationEntry]:
    """Return the deduplication entries whose replacing write is covered by `clock`. The others would hide a value
    before its replacement has arrived."""
    return [one for one in entries if covers(clock, one[1], one[2])]


def with_stale_retries_hidden(record: Record, look_up: LookUpEntries, last_write_wins: bool) -> Record:
    """Hide the retries in `record` whose writes were already replaced, according to the deduplication entries. Their
    ids are put back into the full `ended` lists that dropped them.

    It is unknown which sibling descends from the replacing write, so every sibling at least as new gets the id's hash.
    Returns the same object if nothing changes.
    """
    ended_at: dict[int, int] = {}
    for attempt in attempts_in_doubt(record):
        if entries := covered_entries(look_up(attempt.operation), record.clock):
            ended_at[attempt.operation] = min([one[3] for one in entries])
    if not ended_at:
        return record
    siblings = [_with_replaced_ids_restored(one, ended_at) for one in record.siblings]
    if siblings == record.siblings:
        return record
    restored = Record(record.clock, siblings, record.elements)
    if not last_write_wins:
        return restored
    # Hiding an attempt may change which sibling wins under last-write-wins, so check the result again.
    return with_stale_retries_hidden(resolve_last_write_wins(restored, True), look_up, True)


def _with_replaced_ids_restored(sibling: Sibling, ended_at: dict[int, int]) -> Sibling:
    ended = sibling.ended
    if sibling.operation in ended_at or not may_have_dropped(ended):
        return sibling
    names = [hash_of_operation(one) for one, at in ended_at.items() if at <= sibling.time]
    names = [name for name in names if name not in ended]
    if names and is_time_entry(ended[-1]):
        names.append(ended[-1])  # The entry with the last retry's time must stay last (`values.versions.retention`).
    return replace(sibling, ended=(*ended, *names))
