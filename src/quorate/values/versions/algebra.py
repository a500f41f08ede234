"""Merges and updates records. It adds three things to `dynamo.versions.dotted_version_vectors`:

- Elements merge beside the siblings (`values.elements.merge`).
- Several *attempts* at one write, such as retries, count as one. A write that replaces one of them *ends* them all, by
  listing their operation id in `Sibling.ended` (`values.versions.attempts`).
- A string's TTL can change without a new version, so the change never brings back an overwritten value. The later
  change wins. It also applies to *edits* of the value, such as APPEND (`values.versions.expiry_origins`).

`sync`, with or without `resolve_last_write_wins`, is commutative, associative and idempotent. The exceptions are the
TTLs of edits and late attempts: there the order of merges can matter, but replicas still converge.
"""

from msgspec.structs import replace

from quorate.base.limits import (
    CLOCK_SKEW_MAX_MS,
    ENDED_MAX,
)
from quorate.dynamo.versions import dotted_version_vectors as plain
from quorate.dynamo.versions.dotted_version_vectors import by_dot, by_time, has_seen, is_live, next_counter, winner
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS, TIME_MAX
from quorate.dynamo.versions.kinds import (
    has_blind_flag,
    with_blind_flag,
)
from quorate.dynamo.versions.record import (
    TOMBSTONE,
    VALUE,
    Actor,
    Context,
    Record,
    Sibling,
    VersionVector,
)
from quorate.values.elements.merge import sync_elements, unseen_elements
from quorate.values.versions.attempts import (
    expiry_rank,
    ids_by_entry,
    ids_replaced_by,
    is_later_attempt,
    is_retry_of,
    latest_of,
    representatives,
)
from quorate.values.versions.delete_causes import OVERWRITES
from quorate.values.versions.ended_entries import is_derived, is_forward_id, is_operation_hash, nothing_deleted_entry
from quorate.values.versions.expiry_origins import with_latest_expiries
from quorate.values.versions.losers import as_loser, has_loser, is_loser, without_loser_flag
from quorate.values.versions.retention import is_long, may_have_dropped
from quorate.values.versions.shared_times import without_old_shared_time


def sync(left: Record, right: Record) -> Record:
    """Merge two copies of a record. If the result equals `left` or `right`, that object is returned."""
    if left is right:
        return left
    if left.elements or right.elements:
        return _sync_with_elements(left, right)
    return _sync_siblings(left, right)


def _sync_siblings(left: Record, right: Record) -> Record:
    merged = plain.sync(left, right, _choose_copy)
    if not _has_expiry_origin(merged.siblings) or (left.clock == right.clock and left.siblings == right.siblings):
        return merged
    siblings = with_latest_expiries(merged.siblings, left, right)
    for side in (left, right):
        if merged.clock == side.clock and siblings == side.siblings:
            return side
    return Record(merged.clock, siblings)


def _sync_with_elements(left: Record, right: Record) -> Record:
    elements = sync_elements(left, right)
    merged = _sync_siblings(Record(left.clock, left.siblings), Record(right.clock, right.siblings))
    siblings = (
        with_latest_expiries(merged.siblings, left, right) if _has_expiry_origin(merged.siblings) else merged.siblings
    )
    for side in (left, right):
        if elements == side.elements and siblings == side.siblings and merged.clock == side.clock:
            return side
    return Record(merged.clock, siblings, elements)


def _has_expiry_origin(siblings: list[Sibling]) -> bool:
    for sibling in siblings:  # noqa: SIM110 - a loop is faster than `any`
        if sibling.deleted and sibling.kind != TOMBSTONE:
            return True
    return False


def _choose_copy(sibling: Sibling, twin: Sibling) -> Sibling:
    """Choose between two copies of one write. The copy with the later TTL change wins, then the one that expires later.

    If either copy is flagged as having lost under last-write-wins (`losers`), the result gets that flag too. The other
    fields only break ties, so that all replicas agree.
    """
    if is_loser(sibling) != is_loser(twin):
        return _choose_copy(as_loser(sibling), as_loser(twin))
    return max(sibling, twin, key=_content_sort_key)


def _content_sort_key(
    sibling: Sibling,
) -> tuple[int, bytes, str, tuple[int, bool, int], int, tuple[int, ...], tuple[int, ...]]:
    return (
        sibling.time,
        sibling.value,
        sibling.content_type,
        expiry_rank(sibling),
        sibling.operation,
        sibling.ended,
        sibling.deleted,
    )


def update(
    record: Record | None,
    context: Context,
    actor: Actor,
    time: int,
    value: bytes,
    content_type: str,
    kind: int,
    expiry_ms: int,
    operation: int,
    repeated: bool = False,
) -> Record:
    """Return `record` (None: absent) after a write that replaces exactly what `context` covers. It is for writers that
    already have their actor and time: a group's leader, and a write of elements.

    `time` must be later than the context's. If a forged context covers a sibling with a later time, the put gets a time
    after that sibling's. `repeated` means that an earlier attempt at `operation` may be stored somewhere, so the put
    lists its own id as ended.
    """
    assert time > context.time or time == TIME_MAX, "an event is later than everything its writer has seen"
    seen = context.clock
    replaced = seen_siblings(record, seen)
    time = time_after_all(replaced, time)
    ended = ended_ids(replaced, (*context.ended, operation) if repeated and operation else context.ended)
    if ended:
        ended = without_old_shared_time(ended, time)
    deleted = deleted_ids(replaced) if kind == TOMBSTONE else ()
    counter = next_counter(record, seen, actor)
    write = Sibling(actor, counter, time, value, content_type, kind, expiry_ms, operation, ended, deleted)
    new = plain.update(record, seen, write)
    if record is not None and record.elements:
        return Record(new.clock, new.siblings, unseen_elements(record.elements, seen))
    return new


def seen_siblings(record: Record | None, seen: VersionVector) -> list[Sibling]:
    """The siblings that a write with the context `seen` replaces."""
    if record is None:
        return []
    return record.siblings if seen is record.clock else [one for one in record.siblings if has_seen(seen, one)]


def time_after_all(replaced: list[Sibling], time: int) -> int:
    """The earliest time from `time` on that is later than all of `replaced`."""
    for sibling in replaced:
        if sibling.time >= time:
            time = min(sibling.time + 1, TIME_MAX)
    return time


def ended_ids(replaced: list[Sibling], ended: tuple[int, ...]) -> tuple[int, ...]:
    """The `Sibling.ended` of a write that ends the operations in `ended`, and inherits the lists of `replaced`."""
    if len(replaced) == 1 and replaced[0].ended is ended and is_long(ended):
        return ended  # For minutes after a failure, each write of a hot key only passes this list on.
    for sibling in replaced:
        # Inherited ids are older, so they come first: a full list drops its first entries.
        ended = sibling.ended + ended
    return latest_of(ended) if ended else ended


def deleted_ids(replaced: list[Sibling]) -> tuple[int, ...]:
    """The `Sibling.deleted` of a tombstone that replaces these siblings."""
    deleted: tuple[int, ...] = ()
    for sibling in replaced:
        # A node repeats a write only while its client waits. Listing that id would fail a SET that races with a DEL.
        if sibling.operation and not is_forward_id(sibling.operation):
            deleted = (*deleted, sibling.operation)[-ENDED_MAX:]
    return deleted


def live_siblings(record: Record, now_ms: int) -> list[Sibling]:
    """The values that a get returns at the Unix time `now_ms`, oldest first. GET shows the last one.

    It omits tombstones, expired values and duplicate attempts. A retried write is as old as its first attempt.
    """
    siblings = record.siblings
    if len(siblings) > 1:
        chosen = representatives(siblings)
        began: dict[int, int] = {}
        for sibling in siblings:
            if sibling.operation:
                began[sibling.operation] = min(sibling.time, began.get(sibling.operation, sibling.time))
        siblings = [
            sibling for sibling, representative in zip(siblings, chosen, strict=True) if representative is sibling
        ]
        siblings.sort(key=lambda sibling: (began.get(sibling.operation, sibling.time), sibling.actor))
        _cap_ttls_of_older_writes(siblings)
        if now_ms and _has_expiry_origin(siblings):
            siblings = _without_kept_expired(siblings)
    return [sibling for sibling in siblings if is_live(sibling, now_ms)]


def _without_kept_expired(siblings: list[Sibling]) -> list[Sibling]:
    """`siblings`, without those that had already expired when a later edit was written. A node with a slow clock would
    otherwise show them again."""
    edited_ms = 0
    left: list[Sibling] = []
    for sibling in reversed(siblings):
        if not 0 < sibling.expiry_ms <= edited_ms:
            left.append(sibling)
        if sibling.origin:
            edited_ms = max(edited_ms, sibling.time >> LOGICAL_BITS)
    left.reverse()
    return left


def _cap_ttls_of_older_writes(siblings: list[Sibling]) -> None:
    """Shorten the TTL of each *blind* write (one without a context), so that it does not outlive later blind writes.

    A blind write was meant to replace the older value, so that value must not reappear when the write expires. Writers
    with a context expect siblings, so their values expire early only if a later write has `hides_older`. `siblings` are
    sorted oldest first.
    """
    ends_blind: Sibling | None = None
    ends_all: Sibling | None = None
    for place in range(len(siblings) - 1, -1, -1):
        sibling = siblings[place]
        if sibling.kind == TOMBSTONE:
            if sibling.content_type in OVERWRITES and sibling.expiry_ms:
                ends_blind = replace(sibling, kind=with_blind_flag(VALUE))
            continue
        is_blind = has_blind_flag(sibling.kind)
        ender = ends_blind if is_blind else ends_all
        if ender is not None and not 0 < sibling.expiry_ms <= ender.expiry_ms:
            siblings[place] = sibling = replace(sibling, kind=ender.kind, expiry_ms=ender.expiry_ms)
        if is_blind and sibling.expiry_ms:
            ends_blind = sibling
            ends_all = sibling if sibling.hides_older else ends_all


def resolve_last_write_wins(record: Record, keeps_losers: bool = False) -> Record:
    """`record` with only its latest sibling, or the same object if nothing changes.

    The clock is unchanged, so the dropped siblings count as overwritten on every replica. Pass `keeps_losers` if the
    result is stored or sent: siblings whose operation ids are still needed then stay, flagged as `losers`.
    """
    siblings = record.siblings
    # A write to the collection has removed the winning sibling, so drop the siblings that lost to it too.
    if record.elements and siblings and all(map(is_loser, siblings)):
        return Record(record.clock, [], record.elements)
    if len(siblings) < 2:
        return record
    rivals = [without_loser_flag(one) for one in siblings]
    kept = _winners(rivals)
    if keeps_losers or has_loser(siblings):
        kept += _needed_losers(rivals, kept, keeps_losers)
    kept.sort(key=by_dot)
    return record if kept == siblings else Record(record.clock, kept, record.elements)


def _winners(siblings: list[Sibling]) -> list[Sibling]:
    """The siblings that win under last-write-wins: normally only the latest.

    If the latest is a late retry of a write that another sibling has replaced, both stay, and readers see that other
    sibling. Dropping the retry could let three writes remove each other in a cycle.

    If the latest is a late first attempt, its retries stay too. A client may have changed their TTL.
    """
    latest = winner(siblings)
    shown = representatives(siblings)[siblings.index(latest)] if latest.operation else latest
    if shown.operation != latest.operation:
        # If the write that replaced the retry has several attempts itself, keep the latest, so that all replicas agree.
        attempts = [one for one in siblings if one is shown or 0 < one.operation == shown.operation]
        if ender := [one for one in attempts if ids_replaced_by(one, ids_by_entry([latest]))]:
            return [latest, winner(ender)]
    elif latest.operation and latest.operation not in latest.ended:
        return [latest, *[one for one in siblings if is_retry_of(one, latest)]]
    return [latest]


def _needed_losers(siblings: list[Sibling], winners: list[Sibling], with_names: bool) -> list[Sibling]:
    """Return the siblings that lost under last-write-wins but must stay, because they hold operation ids that are
    needed to recognise late retries. Each is flagged as a loser (`losers`).

    A loser's own id is needed only if its time is within the clock skew of the winner's. With `with_names`, a loser
    also stays if it lists hashed ids, or if its `ended` list is full and may have dropped the winner's id.
    """
    is_in_doubt = with_names and is_later_attempt(winners[-1])
    listed = {entry for one in winners for entry in one.ended}
    operations = {0, *[one.operation for one in winners]}
    skewed_from = winners[0].time - (CLOCK_SKEW_MAX_MS << LOGICAL_BITS)
    needed = []
    for one in sorted(siblings, key=by_time, reverse=True):
        if one in winners:
            continue
        unknown = [entry for entry in one.ended if entry not in listed]
        if one.time >= skewed_from and one.operation not in operations and one.operation not in listed:
            unknown.append(one.operation)
        may_win = is_in_doubt and may_have_dropped(one.ended) and one.operation != winners[-1].operation
        may_end_a_retry = with_names and any(map(is_operation_hash, unknown))
        if may_win or may_end_a_retry or not all(map(is_derived, unknown)):
            needed.append(as_loser(one))
            listed.update(one.ended)
            operations.add(one.operation)
    return needed


def with_forward_id(record: Record, time: int, forward_id: int) -> Record:
    """Store a `WriteEnvelope.forward_id` in the string or tombstone that was just written at the HLC `time`."""
    siblings = [replace(one, operation=forward_id) if one.time == time else one for one in record.siblings]
    return Record(record.clock, siblings, record.elements)


def with_nothing_deleted(record: Record, forward_id: int) -> Record:
    """Note in the new tombstone of this DEL that the key did not exist, so that a repeat gives the same reply."""
    entry = nothing_deleted_entry(forward_id)
    siblings = [
        replace(one, ended=latest_of((*one.ended, entry))) if one.operation == forward_id else one
        for one in without_nothing_deleted(record, forward_id).siblings
    ]
    return Record(record.clock, siblings, record.elements)


def without_nothing_deleted(record: Record, forward_id: int) -> Record:
    """Take that note back, because a second round has found a value."""
    entry = nothing_deleted_entry(forward_id)
    siblings = [
        replace(one, ended=tuple([other for other in one.ended if other != entry]))
        if one.operation == forward_id
        else one
        for one in record.siblings
    ]
    return Record(record.clock, siblings, record.elements)


def was_repeated(record: Record | None, forward_id: int) -> bool:
    """True if `record` holds the repeat of the write with this id, or a write that has replaced that."""
    return record is not None and any(forward_id in one.ended for one in record.siblings)
