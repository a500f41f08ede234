"""Dotted version vector sets: the algebra of records. `update` adds an event, `sync` merges two replicas' records, and
`change_expiry` changes when values expire, which is no event.

A record says two things: which events it has heard of (its clock), and which of those still stand (its siblings, each
with its dot). An event that is covered and not among the siblings has been overwritten. So merging needs no history: a
sibling survives if the other side holds it too, or has never heard of it.

Invariants (Preguiça et al., "Dotted Version Vectors", 2010; Almeida et al., "Scalable and Accurate Causality Tracking
for Eventually Consistent Stores", DAIS 2014):
- `sync` is commutative, associative and idempotent on the records that the protocol makes, so retries, hints, repair
  and transfers may apply it in any order and any number of times;
- all of this holds only while no dot is ever issued twice: `actor.py` is the rule that ensures it;
- a record's latest sibling is at least as late as every event that its clock covers: whatever overwrote an event, or
  beat it under last-write-wins, was later. So `context_of` needs no time of its own in the record, and
  `resolve_last_write_wins` after `sync` keeps the three laws, except beside late attempts, where it still converges;
- a string's lifetime belongs to its sibling, and the later change of it wins. So a change goes wherever the value goes,
  and never brings back a value that was overwritten meanwhile. `node.expiry.key_epochs` extends this to elements, and
  `origins` to values that keep the lifetime of the one that they replace. For those lifetimes alone, the order of
  merges can matter.

Rejected: a version vector a sibling, with which a coordinator cannot tell two writes of one stale context apart without
an entry for each client; a causal graph, which is exact and unbounded (the tests use one as the judge).
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.base.limits import (
    CLOCK_SKEW_MAX_MS,
    CONTEXT_ENTRIES_MAX,
    ENDED_CEILING,
    ENDED_MAX,
    READ_OPERATIONS_MIN,
    REQUEST_TIMEOUT_MAX_MS,
)
from quorate.dynamo.versions.aliases import alias_of
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS, TIME_MAX
from quorate.dynamo.versions.record import (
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
from quorate.dynamo.versions.record_types import BLIND
from quorate.dynamo.versions.version_vectors import BLOCK, descends, end_of_block, join
from quorate.node.crdt.elements import latest_time
from quorate.node.crdt.merge import before_each, sync_elements, unseen_elements
from quorate.node.expiry.origins import may_get_earlier_change, next_change, stamp_to_write, with_latest_expiries
from quorate.node.retries.retention import is_long, is_time, may_have_dropped, still_needed
from quorate.node.versions.losers import LOSER, as_loser, has_loser, is_loser, unmarked, without_losers
from quorate.node.versions.write_rules import Rules

_NAME_BITS: Final = 40
_DOT_PREFIX: Final = 0x7A11ED
_OPERATION_PREFIX: Final = 0x7A11EE


def sync(left: Record, right: Record) -> Record:
    """Everything that stands in `left` or `right` once each has heard of what the other knows.

    Returns the very object `left`, or else `right`, if the result equals it, so that callers can keep its bytes.
    """
    if left is right:
        return left
    if left.elements or right.elements:
        return _sync_with_elements(left, right)
    if left.clock == right.clock:
        if left.siblings == right.siblings:
            return left
    elif descends(right.clock, left.clock):
        if _stand_against(right.siblings, left):
            return right
    elif descends(left.clock, right.clock) and _stand_against(left.siblings, right):
        return left
    return _merge(left, right)


def _sync_with_elements(left: Record, right: Record) -> Record:
    elements = sync_elements(left, right)
    merged = sync(Record(left.clock, left.siblings), Record(right.clock, right.siblings))
    siblings = with_latest_expiries(merged.siblings, left, right) if _any_origin(merged.siblings) else merged.siblings
    for side in (left, right):
        if elements == side.elements and siblings == side.siblings and merged.clock == side.clock:
            return side
    return Record(merged.clock, siblings, elements)


def _any_origin(siblings: list[Sibling]) -> bool:
    for sibling in siblings:  # noqa: SIM110 - as in `version_vectors`
        if sibling.deleted and sibling.kind != TOMBSTONE:
            return True
    return False


def _stand_against(siblings: list[Sibling], other: Record) -> bool:
    """Would all of `siblings` survive a sync with `other`, unchanged?"""
    clock = other.clock
    for sibling in siblings:
        if clock.get(sibling.actor, 0) >= sibling.counter and sibling not in other.siblings:
            return False
    return not _any_origin(siblings)


def _merge(left: Record, right: Record) -> Record:
    clock = join(left.clock, right.clock)
    kept: dict[Dot, Sibling] = {}
    theirs = {sibling.dot: sibling for sibling in right.siblings}
    for sibling in left.siblings:
        twin = theirs.get(sibling.dot)
        if twin is not None:
            kept[sibling.dot] = _one_of(sibling, twin)
        elif right.clock.get(sibling.actor, 0) < sibling.counter:
            kept[sibling.dot] = sibling
    for dot, sibling in theirs.items():
        if left.clock.get(sibling.actor, 0) < sibling.counter:
            kept[dot] = sibling
    siblings = [kept[dot] for dot in sorted(kept)]
    if _any_origin(siblings):
        siblings = with_latest_expiries(siblings, left, right)
    for side in (left, right):
        if clock == side.clock and siblings == side.siblings:
            return side
    return Record(clock, siblings)


def _one_of(sibling: Sibling, twin: Sibling) -> Sibling:
    """One of two siblings with one dot: the one with the higher count (`next_change`), then the one that lives longer.

    In all else they are equal, unless a store was brought back from a copy behind our back; then both sides must at
    least choose alike, or repair would never come to an end."""
    if sibling == twin:
        return sibling
    if is_loser(sibling) != is_loser(twin):
        return _one_of(as_loser(sibling), as_loser(twin))
    return max(sibling, twin, key=_content)


def _content(sibling: Sibling) -> tuple[int, bytes, str, tuple[int, bool, int], int, tuple[int, ...], tuple[int, ...]]:
    return (
        sibling.time,
        sibling.value,
        sibling.content_type,
        expiry_rank(sibling),
        sibling.operation,
        sibling.ended,
        sibling.deleted,
    )


def expiry_rank(sibling: Sibling) -> tuple[int, bool, int]:
    """Of several lifetimes of one value the greatest counts. The kind has the count of its changes."""
    return (sibling.kind, sibling.expiry_ms == 0, sibling.expiry_ms)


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
    """The record after one more event by `actor`, which replaces what `context` covers and nothing else.

    `record` is what the coordinator holds (None: nothing) and `actor` one that it may use there (`actor.py`). `time`
    is an HLC time greater than the context's. Should a hand-made context cover a sibling that is later than it
    claims, the new event is moved behind that sibling, so that no record ever contradicts causality.

    `repeated`: an earlier attempt at `operation` may be stored somewhere (`Sibling.ended`).
    """
    assert time > context.time or time == TIME_MAX, "an event is later than everything its writer has seen"
    seen = context.clock
    clock: VersionVector
    siblings: list[Sibling] = []
    ended = context.ended
    deleted: tuple[int, ...] = ()
    elements = () if record is None else unseen_elements(record.elements, seen)
    if record is None:
        clock = dict(seen)
    else:
        known = record.clock
        clock = dict(known)
        if seen is not known:
            for other, counter in seen.items():
                if clock.get(other, 0) < counter:
                    clock[other] = counter
        for sibling in record.siblings:
            if end_of_block(seen.get(sibling.actor, 0)) < sibling.counter:
                siblings.append(sibling)
                continue
            if sibling.time >= time:
                time = min(sibling.time + 1, TIME_MAX)
            ended = sibling.ended + ended  # What only the context lists is the latest.
            if kind == TOMBSTONE and sibling.operation:
                deleted += (sibling.operation,)
    if repeated and operation:
        ended += (operation,)
    if ended:
        ended = latest_of(ended)
    counter = end_of_block(clock.get(actor, 0)) + 1
    clock[actor] = counter
    siblings.append(
        Sibling(actor, counter, time, value, content_type, kind, expiry_ms, operation, ended, deleted[-ENDED_MAX:])
    )
    if len(siblings) > 1:
        siblings.sort(key=by_dot)
    return Record(clock, siblings, elements)


def latest_of(ended: tuple[int, ...]) -> tuple[int, ...]:
    """As many of these operations as an event remembers, each once. Ids of clients are kept first: the attempts of a
    write that was retried can arrive much later than the writes that derived names stand for.

    With the time of a retry, all those ids stay, and the latest time comes last (`retries`).
    """
    entries = dict.fromkeys(ended)
    entries.pop(LOSER, None)
    once = tuple(entries)
    latest_retry = 0
    for one in once:
        if is_time(one) and one > latest_retry:
            latest_retry = one
    if not latest_retry:
        return _short_list(once)
    once = tuple([one for one in once if not is_time(one)])
    short = set(_short_list(once))
    return (*[one for one in once if one in short or not is_derived(one)][1 - ENDED_CEILING :], latest_retry)


def with_needed_retries(sibling: Sibling, now_ms: int, rules: Rules) -> Sibling:
    """A new `sibling`, without the retries whose attempts have all arrived."""
    if not is_long(sibling.ended):
        return sibling
    return replace(sibling, ended=latest_of(still_needed(sibling.ended, now_ms, rules)))


def _short_list(once: tuple[int, ...]) -> tuple[int, ...]:
    if len(once) <= ENDED_MAX:
        return once
    derived = [one for one in once if is_derived(one)]
    spared = [one for one in derived if names_operation(one)][-READ_OPERATIONS_MIN:]
    dropped = [one for one in derived if one not in spared][: len(once) - ENDED_MAX]
    gone = {*dropped, *spared}
    kept = {*[one for one in once if one not in gone][-ENDED_MAX:], *spared}
    return tuple([one for one in once if one in kept])


def name_of_put(sibling: Sibling) -> int:
    """The operation id of a value, or else one that is derived from its dot.

    A command that takes the value ends this operation, and a second round of its put continues under it. Readers then
    treat that round as a late attempt (`representatives`), so the value does not return.
    """
    return sibling.operation or name_of_dot(sibling.actor, sibling.counter)


def name_of_dot(actor: Actor, counter: int) -> int:
    digest = xxh3_64_intdigest(f"{actor}:{end_of_block(counter)}".encode())
    return _DOT_PREFIX << _NAME_BITS | digest >> 64 - _NAME_BITS


def name_of_operation(operation: int) -> int:
    """Ends all attempts at a write, as its id does. But in `Sibling.ended` it does not push out the ids of retries."""
    return _OPERATION_PREFIX << _NAME_BITS | xxh3_64_intdigest(b"", operation) >> 64 - _NAME_BITS


def as_listed(names: list[int]) -> list[int]:
    """The name of a dot gets an operation's name, for which a list of ids has room."""
    return [name_of_operation(one) if one >> _NAME_BITS == _DOT_PREFIX else one for one in names]


def unfinished_puts(siblings: list[Sibling], now_ms: int, last_write_wins: bool) -> list[int]:
    """The names of those writes that may still have a second round or a retry, for a write that builds on them."""
    names = []
    for one in siblings:
        if one.operation and not is_derived(one.operation):
            names.append(name_of_operation(one.operation))  # A partition can hold back an attempt for any time.
        elif not _is_recent(one.time, now_ms):
            continue
        elif is_derived(one.operation):
            names.append(one.operation)
        elif one.kind != TOMBSTONE and (last_write_wins or one.kind & BLIND) and not one.origin:
            names.append(name_of_dot(one.actor, one.counter))
    return names


def with_puts_read(record: Record | None, seen: Context, now_ms: int, last_write_wins: bool) -> Context:
    """`seen`, which also ends the unfinished puts whose values its client has read."""
    siblings, known = ([], {}) if record is None else (record.siblings, record.clock)
    # In other cases, a value that is gone here was replaced with a context, and that write has named it.
    may_have_lost = last_write_wins or any(one.kind & BLIND or one.kind == TOMBSTONE for one in siblings)
    names: list[int] = []
    lacks_one = False
    for actor in seen.clock if seen.shown is None else seen.shown:
        counter = seen.clock.get(actor, 0)
        held = [one for one in siblings if one.actor == actor and one.counter == counter]
        names += unfinished_puts(held, now_ms, last_write_wins)
        if counter and not held:
            lacks_one = True
            if (may_have_lost or known.get(actor, 0) < counter) and _is_recent(seen.time, now_ms):
                names.append(name_of_dot(actor, counter))
    if lacks_one:
        names += map(name_of_operation, seen.operations)
    return replace(seen, ended=latest_of((*seen.ended, *as_listed(names)))) if names else seen


def _is_recent(time: int, now_ms: int) -> bool:
    return now_ms - (time >> LOGICAL_BITS) < REQUEST_TIMEOUT_MAX_MS + CLOCK_SKEW_MAX_MS


def is_derived(operation: int) -> bool:
    """True if no client has chosen this id."""
    return operation >> _NAME_BITS in (_DOT_PREFIX, _OPERATION_PREFIX) or is_time(operation)


def is_later_attempt(sibling: Sibling) -> bool:
    """True for a retry or a second round: its write may have had another dot before."""
    operation = sibling.operation
    return operation != 0 and (sibling.counter % BLOCK != 1 or operation in sibling.ended or is_derived(operation))


def names_operation(name: int) -> bool:
    return name >> _NAME_BITS == _OPERATION_PREFIX


def change_expiry(record: Record, expiry_ms: int, now_ms: int, bucket_has_ttl: bool) -> Record:
    """`record` with all values that live at `now_ms` expiring at `expiry_ms` (Unix milliseconds; 0: never).

    The same object if there is nothing to change.
    """
    siblings = [
        with_own_expiry(sibling, expiry_ms, now_ms)
        if is_live(sibling, now_ms) and (expiry_ms or bucket_has_ttl or not _is_permanent(sibling))
        else sibling
        for sibling in record.siblings
    ]
    return record if siblings == record.siblings else Record(record.clock, siblings, record.elements)


def _is_permanent(value: Sibling) -> bool:
    """Has a command made it so, and is there no later change that it may yet get?"""
    return not (may_get_earlier_change(value) or own_expiry_ms(value.kind, value.expiry_ms))


def own_expiry_ms(kind: int, expiry_ms: int) -> int:
    """The expiry that a command has given to a value (0: never); -1: it has the bucket's, or none.

    Records from feature level 1 do not show where a lifetime comes from, so theirs count as a command's: a value
    that was made permanent must not start to expire.
    """
    return expiry_ms if kind % EXPIRY_CHANGED < BY_BUCKET else -1


def kind_of(expiry_ms: int, own: bool) -> int:
    """The `kind` of a new value, from which `own_expiry_ms` can tell where its lifetime comes from."""
    if own:
        return VALUE if expiry_ms else EXPIRY_CHANGED
    return BY_BUCKET


def as_blind(kind: int) -> int:
    """The `kind` of a new value, marked as written without a context."""
    return (kind or EXPIRY_CHANGED) + BLIND


def with_own_expiry(sibling: Sibling, expiry_ms: int, now_ms: int) -> Sibling:
    """The same event with an expiry that a command has set, which wins over the one that it had."""
    if expiry_ms:  # `grace` counts from the expiry, so it goes back only as far as a slow clock needs.
        expiry_ms = max(expiry_ms, now_ms - CLOCK_SKEW_MAX_MS)
    changes = sibling.kind // EXPIRY_CHANGED
    if stamp := stamp_to_write(sibling):
        sibling = replace(sibling, deleted=(*sibling.origin, *stamp.changed(sibling.time)))
    after = next_change(sibling.origin, changes, now_ms, expiry_ms)
    return _with_expiry(sibling, max(changes, after) * EXPIRY_CHANGED + (sibling.kind & BLIND), expiry_ms)


def with_bucket_expiry(sibling: Sibling, expiry_ms: int) -> Sibling:
    """The same event with an expiry from the bucket's `ttl`. A change by a command wins over it."""
    below_next_change = (sibling.kind // EXPIRY_CHANGED + 1) * EXPIRY_CHANGED - BY_BUCKET + (sibling.kind & BLIND)
    return _with_expiry(sibling, min(sibling.kind + BY_BUCKET, below_next_change), expiry_ms)


def _with_expiry(sibling: Sibling, kind: int, expiry_ms: int) -> Sibling:
    return Sibling(
        sibling.actor,
        sibling.counter,
        sibling.time,
        sibling.value,
        sibling.content_type,
        min(kind, KIND_MAX),
        expiry_ms,
        sibling.operation,
        sibling.ended,
        sibling.deleted,
    )


def context_of(record: Record | None, key_hash: int = 0) -> Context:
    """What someone who reads `record` has seen: a put with this context replaces all of its siblings."""
    if record is None:
        return EMPTY_CONTEXT
    siblings, elements = record.siblings, record.elements
    if len(siblings) == 1 and not elements:
        return Context(record.clock, siblings[0].time, key_hash, unmarked(siblings[0]).ended)
    time = latest_time(elements)
    for sibling in siblings:
        time = max(time, sibling.time)
    return Context(record.clock, time, key_hash, _ended_by(siblings) if siblings else ())


def client_context(record: Record, key_hash: int) -> Context:
    """`context_of` for a client of an always-writable bucket, which may write with it after a second round."""
    siblings, clock = record.siblings, record.clock
    if len(siblings) != 1 or record.elements:
        return with_shown(context_of(record, key_hash), siblings)
    only = siblings[0]
    shown, operation = None if len(clock) == 1 else (only.actor,), only.operation
    return Context(clock, only.time, key_hash, unmarked(only).ended, (), shown, (operation,) if operation else ())


def with_shown(context: Context, siblings: list[Sibling]) -> Context:
    """`context` for a client that has seen `siblings`, and none of the other values in its clock."""
    clock = context.clock
    if not siblings:
        return Context(clock, context.time, context.key_hash, context.ended, context.marks, () if clock else None)
    actors = {sibling.actor: None for sibling in siblings}
    shows_all = len(actors) == len(clock) and actors.keys() == clock.keys()
    shown = None if shows_all else tuple(actors)[:CONTEXT_ENTRIES_MAX]
    return Context(clock, context.time, context.key_hash, context.ended, context.marks, shown, operations_of(siblings))


def operations_of(siblings: list[Sibling]) -> tuple[int, ...]:
    """The operation ids of the latest of them."""
    return tuple([one.operation for one in sorted(siblings, key=by_time) if one.operation][-ENDED_MAX:])


def without_unread_strings(seen: Context) -> Context:
    """`seen` with a clock that leaves out `Context.unread`."""
    return replace(seen, clock=before_last_events(seen.clock, seen.unread), unread=()) if seen.unread else seen


def before_last_events(clock: VersionVector, actors: tuple[Actor, ...]) -> VersionVector:
    lowered = {actor: end_of_block(counter) - BLOCK if actor in actors else counter for actor, counter in clock.items()}
    return {actor: counter for actor, counter in lowered.items() if counter}


def without_unseen_rounds(record: Record | None, seen: Context) -> Context:
    """`seen` without the puts that stand in `record` as second rounds, and whose values its client has never seen.

    A concurrent write had replaced their first rounds before the client read the key. `record` still covers those.
    Nor has it seen the values that had expired.
    """
    seen = without_unread_strings(seen)
    shown = seen.shown
    if shown is None or record is None:
        return seen
    clock = seen.clock
    for sibling in record.siblings:
        actor = sibling.actor
        known = clock.get(actor, 0)
        if known < sibling.counter <= end_of_block(known) and actor not in shown:
            clock = {**clock, actor: end_of_block(known) - BLOCK}
            if not clock[actor]:
                del clock[actor]
    return seen if clock is seen.clock else replace(seen, clock=clock)


def join_contexts(left: Context, right: Context) -> Context:
    """What someone has seen who has seen both, of one key."""
    ended = latest_of(left.ended + right.ended) if right.ended else left.ended
    time, marks = max(left.time, right.time), left.marks + right.marks
    return Context(join(left.clock, right.clock), time, left.key_hash or right.key_hash, ended, marks)


def _ended_by(siblings: list[Sibling]) -> tuple[int, ...]:
    ended = [operation for sibling in siblings for operation in sibling.ended]
    return latest_of(tuple(ended)) if ended else ()


def context_after(record: Record, seen: VersionVector, own: Sibling | None, key_hash: int) -> Context:
    """What the writer of `own`, a sibling of `record`, has seen after its put, if it had seen `seen` before. None: its
    write has been replaced.

    All that `record` knows but the siblings that the writer was never shown, so that it does not replace them next
    time. A version vector can say that, since a sibling is the last event of its actor (`actor.unobstructed`); and who
    sees an event sees all that it had replaced.
    """
    if own is not None:
        seen = {**seen, own.actor: own.counter}
    seen = with_all_attempts(record, Context(seen, 0)).clock
    clock = dict(record.clock)
    shown = []
    for sibling in record.siblings:
        if end_of_block(seen.get(sibling.actor, 0)) >= sibling.counter:
            shown.append(sibling)
            continue
        before = end_of_block(sibling.counter) - BLOCK
        clock.pop(alias_of(sibling.actor, sibling.counter), None)
        if not before:
            clock.pop(sibling.actor, None)
        elif clock.get(sibling.actor, 0) > before:  # Siblings from data format 1 may share an actor.
            clock[sibling.actor] = before
    if record.elements:
        clock = before_each(unseen_elements(record.elements, seen), clock)
    return with_shown(Context(clock, context_of(record).time, key_hash, _ended_by(shown)), shown)


def with_all_attempts(record: Record, seen: Context) -> Context:
    """`seen`, with all siblings that are attempts at writes of which it covers one, or the end: each write is one,
    however often it was retried."""
    siblings = record.siblings
    if len(siblings) < 2 and not seen.ended:
        return seen
    clock = seen.clock
    known = set(seen.ended)
    known.update([sibling.operation for sibling in siblings if clock.get(sibling.actor, 0) >= sibling.counter])
    known.discard(0)
    attempts = {}
    unseen: list[Actor] = []  # A later sibling of such an actor cannot be covered alone (`dynamo.versions.aliases`).
    for sibling, representative in zip(siblings, representatives(siblings), strict=True):
        if clock.get(sibling.actor, 0) < sibling.counter and (
            sibling.operation in known
            or (sibling.operation and name_of_operation(sibling.operation) in known)
            or clock.get(representative.actor, 0) >= representative.counter
        ):
            if sibling.actor not in unseen:
                attempts[sibling.actor] = sibling.counter
        elif clock.get(sibling.actor, 0) < sibling.counter:
            unseen.append(sibling.actor)
    return Context({**clock, **attempts}, seen.time, seen.key_hash, seen.ended, seen.marks) if attempts else seen


def live_siblings(record: Record, now_ms: int) -> list[Sibling]:
    """What a reader gets at `now_ms` (Unix milliseconds), the oldest first. Who can show only one value shows the last.

    Tombstones and expired values are left out, and what another sibling stands for (`representatives`), also when that
    has expired. A write that was retried is as old as its first attempt.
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
        _end_together(siblings)
        if now_ms and _any_origin(siblings):
            siblings = _without_spared(siblings)
    return [sibling for sibling in siblings if is_live(sibling, now_ms)]


def _without_spared(siblings: list[Sibling]) -> list[Sibling]:
    """Without those that had expired when a later edit was written. A slower clock must not show them again."""
    edited_ms = 0
    left: list[Sibling] = []
    for sibling in reversed(siblings):
        if not 0 < sibling.expiry_ms <= edited_ms:
            left.append(sibling)
        if sibling.origin:
            edited_ms = max(edited_ms, sibling.time >> LOGICAL_BITS)
    left.reverse()
    return left


def _end_together(siblings: list[Sibling]) -> None:
    """Give each blind value the lifetime of a later blind one that ends sooner. `siblings`: the oldest first.

    The later write was meant to replace the other, and GET has shown it in its place. Its expiry must not uncover that.
    Writers with a context expect siblings, so their values keep their own lifetimes and shorten no others.
    """
    first_to_end: Sibling | None = None
    for place in range(len(siblings) - 1, -1, -1):
        sibling = siblings[place]
        if sibling.kind == TOMBSTONE or not sibling.kind & BLIND:
            continue
        if first_to_end is not None and not 0 < sibling.expiry_ms <= first_to_end.expiry_ms:
            siblings[place] = replace(sibling, kind=first_to_end.kind, expiry_ms=first_to_end.expiry_ms)
        elif sibling.expiry_ms:
            first_to_end = sibling


def is_live(sibling: Sibling, now_ms: int) -> bool:
    return sibling.kind != TOMBSTONE and not 0 < sibling.expiry_ms <= now_ms


def representatives(siblings: list[Sibling]) -> list[Sibling]:
    """For each of `siblings` the one by which readers go in its place; mostly itself.

    Siblings of one operation id are one write that was retried through another coordinator. The one with the greatest
    lifetime stands for all, then the one with the highest dot. If another sibling has put an end to a write
    (`Sibling.ended`), it stands for each attempt at it.

    Writes that were retried side by side may have put an end to each other. So the later are asked before the earlier,
    and one that has been ended by then comes last. It cannot end its own representative, so one is always left.

    For a sibling that is `beaten`, readers go by the winner.
    """
    standing = without_losers(siblings)
    found = _representatives(standing)
    if len(standing) == len(siblings):
        return found
    shown = found[standing.index(winner(standing))]
    return [shown if is_loser(one) else found[standing.index(one)] for one in siblings]


def _representatives(siblings: list[Sibling]) -> list[Sibling]:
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
                _note_ends(sibling, siblings, sibling.operation, ends)
        for sibling in hidden:
            _note_ends(sibling, siblings, _representative(sibling, chosen, ends).operation, ends)
    return [_representative(sibling, chosen, ends) for sibling in siblings]


def _note_ends(ending: Sibling, siblings: list[Sibling], spared: int, ends: dict[int, Sibling]) -> None:
    ends.update({one: ending for one in ends_among(ending, siblings) if one != spared and one not in ends})


def _representative(sibling: Sibling, chosen: dict[int, Sibling], ends: dict[int, Sibling]) -> Sibling:
    representative = chosen.get(sibling.operation, sibling)
    while representative.operation in ends:
        ending = ends[representative.operation]
        representative = chosen.get(ending.operation, ending)
    return representative


def ends_among(ending: Sibling, siblings: list[Sibling]) -> tuple[int, ...]:
    """The operations that `ending` has ended, including those of `siblings` that it lists by name."""
    ends, ended = ending.ends, ending.ended
    for sibling in siblings:
        if ended and sibling.operation and name_of_operation(sibling.operation) in ended:
            ends += (sibling.operation,)
    return ends


def winner(siblings: list[Sibling]) -> Sibling:
    """The one sibling that stays under last-write-wins: the latest, then the one with the highest dot."""
    assert siblings, "there is no winner among none"
    return siblings[0] if len(siblings) == 1 else max(siblings, key=by_time)


def resolve_last_write_wins(record: Record, keeps_losers: bool = False) -> Record:
    """`record` with only its winner; the clock stays, so the others count as overwritten everywhere.

    Causality comes first: `sync` has removed what was overwritten, and time decides only between concurrent siblings.
    Returns the same object if there is nothing to change.

    A replica that stores or sends the result `keeps_losers`: those whose ids are still needed stay as `beaten`.
    """
    siblings = record.siblings
    if record.elements and siblings and all(map(is_loser, siblings)):  # A write of elements has removed the winner.
        return Record(record.clock, [], record.elements)
    if len(siblings) < 2:
        return record
    rivals = [unmarked(one) for one in siblings]
    kept = _winners(rivals)
    if keeps_losers or has_loser(siblings):
        kept += _needed_losers(rivals, kept, keeps_losers)
    kept.sort(key=by_dot)
    return record if kept == siblings else Record(record.clock, kept, record.elements)


def _winners(siblings: list[Sibling]) -> list[Sibling]:
    """The latest sibling, which comes first.

    It may be a late attempt at a retried write that another sibling has replaced. Then that sibling stays too, and
    readers go by it (`representatives`). If the attempt were dropped instead, three writes could remove each other.
    """
    latest = winner(siblings)
    shown = representatives(siblings)[siblings.index(latest)] if latest.operation else latest
    if shown.operation != latest.operation:
        # Of its own attempts, other replicas have kept the latest.
        attempts = [one for one in siblings if one is shown or 0 < one.operation == shown.operation]
        if ending := [one for one in attempts if latest.operation in ends_among(one, [latest])]:
            return [latest, winner(ending)]
    return [latest]


def _needed_losers(siblings: list[Sibling], winners: list[Sibling], with_names: bool) -> list[Sibling]:
    """The other `siblings` that list a retry, or have an id, which no later sibling knows. They are marked as beaten.

    An id alone counts only while skewed clocks may have decided. After that, the winner was truly written later.
    `with_names`: names count too, and so does a full list, which may have dropped the winner's (`endings`).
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
        may_end_a_retry = with_names and any(map(names_operation, unknown))
        if may_win or may_end_a_retry or not all(map(is_derived, unknown)):
            needed.append(as_loser(one))
            listed.update(one.ended)
            operations.add(one.operation)
    return needed


def has_lost(record: Record, operation: int) -> bool:
    """True if `record` holds the write `operation` only as `beaten`, and nobody has replaced it."""
    if not has_loser(record.siblings) or has_operation(record, operation) is None:
        return False
    return not has_ended(record, operation) and all(
        one.operation != operation for one in without_losers(record.siblings)
    )


def has_operation(record: Record, operation: int) -> Sibling | None:
    """The standing sibling that the client's operation `operation` wrote, if any; never one for 0 (no id)."""
    if operation != 0:
        for sibling in reversed(record.siblings):
            if sibling.operation == operation:
                return sibling
    return None


def has_ended(record: Record, operation: int) -> bool:
    """Was the client's operation `operation` done, and what it wrote replaced since, as far as `record` tells?"""
    for sibling in record.siblings:
        if sibling.ended and operation and operation != sibling.operation:  # noqa: SIM102 - the name costs more
            if name_of_operation(operation) in sibling.ended:
                return True
    return lists_as_ended(record, operation)


def lists_as_ended(record: Record, operation: int) -> bool:
    """As `has_ended`, but not if a write has only named it because it had read its value (`unfinished_puts`)."""
    for sibling in record.siblings:  # noqa: SIM110 - as in `version_vectors`
        if operation != sibling.operation and operation in sibling.ends:
            return True
    return False


def by_dot(sibling: Sibling) -> Dot:
    return (sibling.actor, sibling.counter)


def by_time(sibling: Sibling) -> tuple[int, Actor, int]:
    return (sibling.time, sibling.actor, sibling.counter)
