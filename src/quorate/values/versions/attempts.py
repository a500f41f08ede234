"""Makes several attempts at one write count as one.

A retry through another coordinator stores the same write under another dot. So does a *second round*, in which a put is
sent again to replace values that it had missed (`values.plain.second_round`). Version vectors would treat these
*attempts* as concurrent writes, so they share an operation id. A write that replaces one attempt *ends* the operation:
it lists the id in `Sibling.ended`, and readers ignore the other attempts (`representatives`).

`ended` has a limited length. Besides clients' ids it holds *names*: 40-bit hashes that identify a put by its dot or id.
A write lists the names of the puts that its client has read, in case those are attempted again. When the list is full,
names are dropped before ids.
"""

from __future__ import annotations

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
    hash_of_dot,
    hash_of_operation,
    is_derived,
    is_operation_hash,
    is_time_entry,
)
from quorate.values.versions.losers import has_loser, is_loser, without_losers
from quorate.values.versions.retention import entries_still_needed, is_long
from quorate.values.versions.write_rules import WriteRules


def expiry_rank(sibling: Sibling) -> tuple[int, bool, int]:
    """The sort key for copies of one value: first the count of TTL changes (`kind`), then the expiry, with "never"
    last."""
    return (sibling.kind, sibling.expiry_ms == 0, sibling.expiry_ms)


def latest_of(ended: tuple[int, ...]) -> tuple[int, ...]:
    """Return the newest entries of `ended` that fit into a sibling's list, without duplicates.

    Clients' ids have priority over names (hashes), because a retry can arrive much later than a second round. Some
    entries record the time of a retry (`retention`). Only the latest of those stays, at the end of the list. A list
    with such an entry may exceed its usual length to keep all clients' ids.
    """
    entries = dict.fromkeys(ended)
    entries.pop(LOSER, None)
    once = tuple(entries)
    latest_retry = 0
    for one in once:
        if is_time_entry(one) and one > latest_retry:
            latest_retry = one
    if not latest_retry:
        return _trim_to_usual_length(once)
    once = tuple([one for one in once if not is_time_entry(one)])
    short = set(_trim_to_usual_length(once))
    return (*[one for one in once if one in short or not is_derived(one)][1 - ENDED_CEILING :], latest_retry)


def with_needed_retries(sibling: Sibling, now_ms: int, rules: WriteRules) -> Sibling:
    """Drop from `sibling.ended` the ids of old retries that can no longer be in flight (`retention`)."""
    if not is_long(sibling.ended):
        return sibling
    return replace(sibling, ended=latest_of(entries_still_needed(sibling.ended, now_ms, rules)))


def _trim_to_usual_length(once: tuple[int, ...]) -> tuple[int, ...]:
    if len(once) <= ENDED_MAX:
        return once
    derived = [one for one in once if is_derived(one)]
    spared = [one for one in derived if is_operation_hash(one)][-READ_OPERATIONS_MIN:]
    dropped = [one for one in derived if one not in spared][: len(once) - ENDED_MAX]
    gone = {*dropped, *spared}
    kept = {*[one for one in once if one not in gone][-ENDED_MAX:], *spared}
    return tuple([one for one in once if one in kept])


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
    for actor in seen.clock if seen.shown is None else seen.shown:
        counter = seen.clock.get(actor, 0)
        held = [one for one in siblings if one.actor == actor and one.counter == counter]
        names += unfinished_puts(held, now_ms, last_write_wins)
        if counter and not held:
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

    Concurrent retries may have ended each other. To break such a cycle, later siblings are considered first, and an
    ended sibling cannot end its own representative. At least one sibling always represents itself.
    """
    standing = without_losers(siblings)
    found = _compute_representatives(standing)
    if len(standing) == len(siblings):
        return found
    shown = found[standing.index(winner(standing))]
    return [shown if is_loser(one) else found[standing.index(one)] for one in siblings]


def _compute_representatives(siblings: list[Sibling]) -> list[Sibling]:
    chosen: dict[int, Sibling] = {}
    for sibling in siblings:
        rival = chosen.get(sibling.operation)
        if sibling.operation and (rival is None or expiry_rank(sibling) >= expiry_rank(rival)):
            chosen[sibling.operation] = sibling
    ends: dict[int, Sibling] = {}
    if any(sibling.ends for sibling in siblings):
        hidden: list[Sibling] = []
        for sibling in sorted(siblings, key=by_time, reverse=True):
            if sibling.operation in ends:
                hidden.append(sibling)
            else:
                _record_replaced_writes(sibling, siblings, sibling.operation, ends)
        for sibling in hidden:
            _record_replaced_writes(sibling, siblings, _find_representative(sibling, chosen, ends).operation, ends)
    return [_find_representative(sibling, chosen, ends) for sibling in siblings]


def _record_replaced_writes(ender: Sibling, siblings: list[Sibling], spared: int, ends: dict[int, Sibling]) -> None:
    ends.update({one: ender for one in ids_replaced_by(ender, siblings) if one != spared and one not in ends})


def _find_representative(sibling: Sibling, chosen: dict[int, Sibling], ends: dict[int, Sibling]) -> Sibling:
    representative = chosen.get(sibling.operation, sibling)
    while representative.operation in ends:
        ender = ends[representative.operation]
        representative = chosen.get(ender.operation, ender)
    return representative


def ids_replaced_by(ender: Sibling, siblings: list[Sibling]) -> tuple[int, ...]:
    """Return the ids of the writes that `ender` has replaced, including writes in `siblings` that it lists by hash."""
    ends = ender.ends
    ended = ender.ended
    for sibling in siblings:
        if ended and sibling.operation and hash_of_operation(sibling.operation) in ended:
            ends += (sibling.operation,)
    return ends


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
    for sibling in record.siblings:
        if sibling.ended and operation and operation != sibling.operation:  # noqa: SIM102 - hash only if needed
            if hash_of_operation(operation) in sibling.ended:
                return True
    return lists_as_ended(record, operation)


def lists_as_ended(record: Record, operation: int) -> bool:
    """Like `has_ended`, but only if the id itself is listed, and not merely its hash (`unfinished_puts`)."""
    for sibling in record.siblings:
        if (sibling.ended or sibling.deleted) and operation != sibling.operation and operation in sibling.ends:
            return True
    return False
