"""Makes several attempts at one write count as one.

A retry through another coordinator stores the same write under another dot. So does a *second round*, in which a put is
sent again to replace values that it had missed (`values.plain.second_round`). Version vectors would treat these
*attempts* as concurrent writes, so they share an operation id. A write that replaces one attempt *ends* the operation:
it lists the id in `Sibling.ended`, and readers ignore the other attempts (`representatives`).

`ended` has a limited length. Besides clients' ids it holds *names*: 40-bit hashes that identify a put by its dot or id.
A write lists the names of the puts that its client has read, in case those are attempted again. When the list is full,
names are dropped before ids.
"""

from msgspec.structs import replace

from quorate.base.limits import (
    CLOCK_SKEW_MAX_MS,
    ENDED_CEILING,
    ENDED_MAX,
    READ_OPERATIONS_MIN,
    REQUEST_TIMEOUT_MAX_MS,
)
from quorate.dynamo.versions.dotted_version_vectors import by_time, winner
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.kinds import (
    has_blind_flag,
)
from quorate.dynamo.versions.record import (
    TOMBSTONE,
    Context,
    Record,
    Sibling,
)
from quorate.dynamo.versions.version_vectors import COUNTERS_PER_PUT
from quorate.values.versions.ended_entries import (
    LOSER,
    as_operation_hashes,
    derived_in,
    hash_of_dot,
    hash_of_operation,
    is_derived,
    is_operation_hash,
    is_shared_time_entry,
    is_time_entry,
    later_shared_time_entry,
)
from quorate.values.versions.losers import has_loser, is_loser, without_losers
from quorate.values.versions.retention import SHORT_LIST_MAX, entries_still_needed, is_long
from quorate.values.versions.shared_times import has_shared_time, shared_time_in
from quorate.values.versions.write_rules import WriteRules


def expiry_rank(sibling: Sibling) -> tuple[int, bool, int]:
    """The sort key for copies of one value: first the count of TTL changes (`kind`), then the expiry, with "never"
    last."""
    return (sibling.kind, sibling.expiry_ms == 0, sibling.expiry_ms)


def latest_of(ended: tuple[int, ...]) -> tuple[int, ...]:
    """Return the newest entries of `ended` that fit into a sibling's list, without duplicates.

    Clients' ids have priority over names (hashes), because a retry can arrive much later than a second round. Some
    entries record the time of a retry (`retention`). Only the latest of those stays, at the end of the list. A list
    with such an entry may exceed its usual length to keep all clients' ids. Of the shared times, the latest stays, at
    the start of the list.
    """
    entries = dict.fromkeys(ended)
    entries.pop(LOSER, None)
    latest_retry = 0
    shared: tuple[int, ...] = ()
    names: list[int] = []
    for one in derived_in(entries):
        if is_time_entry(one):
            latest_retry = max(latest_retry, one)
            del entries[one]
        elif is_shared_time_entry(one):
            shared = (later_shared_time_entry(shared[0], one) if shared else one,)
            del entries[one]
        else:
            names.append(one)
    spared: list[int] = []
    if len(entries) > ENDED_MAX:
        spared = [one for one in names if is_operation_hash(one)][-READ_OPERATIONS_MIN:]
        for one in [one for one in names if one not in spared][: len(entries) - ENDED_MAX]:
            del entries[one]
    if latest_retry:
        return (*shared, *tuple(entries)[len(shared) + 1 - ENDED_CEILING :], latest_retry)
    if len(entries) > ENDED_MAX:
        for one in [one for one in entries if one not in spared][:-ENDED_MAX]:
            del entries[one]
    return shared + tuple(entries)[1 - SHORT_LIST_MAX :] if shared else tuple(entries)


def with_needed_retries(sibling: Sibling, now_ms: int, rules: WriteRules) -> Sibling:
    """Drop from `sibling.ended` the ids of old retries that can no longer be in flight (`retention`)."""
    if not is_long(sibling.ended):
        return sibling
    return replace(sibling, ended=without_old_retries(sibling.ended, now_ms, rules))


def without_old_retries(ended: tuple[int, ...], now_ms: int, rules: WriteRules) -> tuple[int, ...]:
    """Shorten a long list by the ids that a new write need not keep (`retention`)."""
    needed = entries_still_needed(ended, now_ms, rules)
    return ended if needed is ended else latest_of(needed)


def name_of_put(sibling: Sibling) -> int:
    """The id of the put that wrote `sibling`: its operation id, or else a hash of its dot.

    The put's second round uses the same id, so listing it in `Sibling.ended` hides both rounds.
    """
    return sibling.operation or hash_of_dot(sibling.actor, sibling.counter)


def unfinished_puts(siblings: list[Sibling], now_ms: int, last_write_wins: bool) -> list[int]:
    """Return hashes that identify the puts in `siblings` that may still be retried. A write that has read these
    siblings must list the hashes in its `ended`, so that readers ignore such retries."""
    names = []
    for one in siblings:
        if one.operation and not is_derived(one.operation):
            # List a put with a client's id at any age, because a partition can delay its retry indefinitely.
            names.append(hash_of_operation(one.operation))
        elif not _may_still_be_retried(one.time, now_ms):
            continue
        elif is_derived(one.operation):
            names.append(one.operation)
        elif one.kind != TOMBSTONE and (last_write_wins or has_blind_flag(one.kind)) and not one.origin:
            names.append(hash_of_dot(one.actor, one.counter))
    return names


def with_puts_read(record: Record | None, seen: Context, now_ms: int, last_write_wins: bool) -> Context:
    """Return the context `seen`, with `ended` extended by the puts that its client has read and that may still be
    retried."""
    siblings, known = ([], {}) if record is None else (record.siblings, record.clock)
    # A put without a context, a delete or last-write-wins may have removed a value that the client read, without ending
    # its operation. A put with a context always ends what it replaces.
    may_have_lost = last_write_wins or any(has_blind_flag(one.kind) or one.kind == TOMBSTONE for one in siblings)
    names: list[int] = []
    lacks_one = False
    by_dot = {(one.actor, one.counter): one for one in siblings}
    for actor in seen.clock if seen.shown is None else seen.shown:
        counter = seen.clock.get(actor, 0)
        held = by_dot.get((actor, counter))
        if held is not None:
            names += unfinished_puts([held], now_ms, last_write_wins)
        elif counter:
            lacks_one = True
            if (may_have_lost or known.get(actor, 0) < counter) and _may_still_be_retried(seen.time, now_ms):
                names.append(hash_of_dot(actor, counter))
    if lacks_one:
        names += map(hash_of_operation, seen.operations)
    return replace(seen, ended=latest_of((*seen.ended, *as_operation_hashes(names)))) if names else seen


def _may_still_be_retried(time: int, now_ms: int) -> bool:
    return now_ms - (time >> LOGICAL_BITS) < REQUEST_TIMEOUT_MAX_MS + CLOCK_SKEW_MAX_MS


def is_later_attempt(sibling: Sibling) -> bool:
    """True if `sibling` is a retry or a second round, so that its write may have had another dot before."""
    operation = sibling.operation
    return operation != 0 and (
        sibling.counter % COUNTERS_PER_PUT != 1 or operation in sibling.ended or is_derived(operation)
    )


def is_retry_of(sibling: Sibling, attempt: Sibling) -> bool:
    """True if `sibling` was written by a retry of the write that made `attempt`."""
    return sibling.operation == attempt.operation and sibling.operation in sibling.ended


def representatives(siblings: list[Sibling]) -> list[Sibling]:
    """For each sibling, its *representative*: the one that readers see in its place. Usually that is the sibling
    itself.

    - Among attempts at one write, it is the attempt with the highest `expiry_rank`, then the highest dot.
    - For an ended operation, it is the sibling that has ended it.
    - For a sibling that has lost under last-write-wins, it is the winner.
    - For the value of a multi-put, it is the tombstone of a later multi-put, if there is one (`shared_times`).

    Concurrent retries may have ended each other. To break such a cycle, later siblings are considered first, and an
    ended sibling cannot end its own representative. At least one sibling always represents itself.
    """
    standing = without_losers(siblings)
    found = _with_later_deletes(_compute_representatives(standing))
    if len(standing) == len(siblings):
        return found
    shown = found[standing.index(winner(standing))]
    return [shown if is_loser(one) else found[standing.index(one)] for one in siblings]


def _with_later_deletes(shown: list[Sibling]) -> list[Sibling]:
    """A value normally survives a concurrent delete. But multi-puts must have the same order on all their keys."""
    deleted_at = 0
    latest: Sibling | None = None
    for sibling in shown:
        if sibling.kind == TOMBSTONE and (time := shared_time_in(sibling.ended, sibling.time)) > deleted_at:
            deleted_at = time
            latest = sibling
    if latest is None:
        return shown
    return [latest if one.time < deleted_at and has_shared_time(one) else one for one in shown]


def _compute_representatives(siblings: list[Sibling]) -> list[Sibling]:
    chosen: dict[int, Sibling] = {}
    for sibling in siblings:
        rival = chosen.get(sibling.operation)
        if sibling.operation and (rival is None or expiry_rank(sibling) >= expiry_rank(rival)):
            chosen[sibling.operation] = sibling
    ends: dict[int, Sibling] = {}
    ids = ids_by_entry(siblings) if any(sibling.ends for sibling in siblings) else {}
    present = set(ids)
    enders = [sibling for sibling in siblings if not present.isdisjoint(sibling.ends)]
    if not enders:
        return [chosen.get(sibling.operation, sibling) for sibling in siblings]
    hidden: list[Sibling] = []
    for sibling in sorted(enders, key=by_time, reverse=True):
        if sibling.operation in ends:
            hidden.append(sibling)
        else:
            _record_replaced_writes(sibling, ids, sibling.operation, ends)
    for sibling in hidden:
        _record_replaced_writes(sibling, ids, _find_representative(sibling, chosen, ends).operation, ends)
    return [_find_representative(sibling, chosen, ends) for sibling in siblings]


def _record_replaced_writes(ender: Sibling, ids: dict[int, int], spared: int, ends: dict[int, Sibling]) -> None:
    for one in ids_replaced_by(ender, ids):
        if one != spared and one not in ends:
            ends[one] = ender


def _find_representative(sibling: Sibling, chosen: dict[int, Sibling], ends: dict[int, Sibling]) -> Sibling:
    representative = chosen.get(sibling.operation, sibling)
    while representative.operation in ends:
        ender = ends[representative.operation]
        representative = chosen.get(ender.operation, ender)
    return representative


def ids_by_entry(siblings: list[Sibling]) -> dict[int, int]:
    """Map each entry that would end one of `siblings` to that sibling's operation id: the id itself, and its hash."""
    ids: dict[int, int] = {}
    for sibling in siblings:
        if operation := sibling.operation:
            ids[operation] = operation
            ids[hash_of_operation(operation)] = operation
    return ids


def ids_replaced_by(ender: Sibling, ids: dict[int, int]) -> list[int]:
    """Return the operation ids in `ids` (`ids_by_entry`) whose writes `ender` has replaced."""
    return [ids[entry] for entry in ender.ends if entry in ids]


def ended_operations(siblings: list[Sibling]) -> set[int]:
    """The operation ids of `siblings` for which `has_ended` holds, found in one pass."""
    ids = ids_by_entry(siblings)
    return {one for ender in siblings for one in ids_replaced_by(ender, ids) if one != ender.operation}


def has_lost(record: Record, operation: int) -> bool:
    """True if the write `operation` is hidden only because it lost under last-write-wins, and no write has ended it."""
    if not has_loser(record.siblings) or has_operation(record, operation) is None:
        return False
    return not has_ended(record, operation) and all(
        one.operation != operation for one in without_losers(record.siblings)
    )


def has_operation(record: Record, operation: int) -> Sibling | None:
    """The sibling that `operation` wrote, or None. The id 0 matches no sibling."""
    if operation != 0:
        for sibling in reversed(record.siblings):
            if sibling.operation == operation:
                return sibling
    return None


def has_ended(record: Record, operation: int) -> bool:
    """True if `record` shows that `operation` was done, and that its value has been replaced since."""
    name = 0
    for sibling in record.siblings:
        if sibling.ended and operation and operation != sibling.operation:
            name = name or hash_of_operation(operation)
            if name in sibling.ended:
                return True
    return lists_as_ended(record, operation)


def lists_as_ended(record: Record, operation: int) -> bool:
    """Like `has_ended`, but only if the id itself is listed, and not merely its hash (`unfinished_puts`)."""
    for sibling in record.siblings:
        if (sibling.ended or sibling.deleted) and operation != sibling.operation and operation in sibling.ends:
            return True
    return False
