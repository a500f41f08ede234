"""Builds the contexts that gets and puts return, and adjusts the ones that clients pass back.

Beyond a clock, a context must account for expired values that its reader was not shown, and for writes with several
*attempts*, each with its own dot. An attempt is a retry, or a *second round*, in which a put is sent again to replace
values that it had missed (`values.plain.second_round`). `ended` lists the ids of writes whose attempts are all
replaced.
"""

from msgspec.structs import replace

from quorate.base.limits import (
    CONTEXT_ENTRIES_MAX,
    ENDED_MAX,
)
from quorate.dynamo.versions.aliases import alias_of
from quorate.dynamo.versions.dotted_version_vectors import by_time, has_seen
from quorate.dynamo.versions.kinds import has_own_expiry, own_expiry_ms
from quorate.dynamo.versions.record import (
    EMPTY_CONTEXT,
    TOMBSTONE,
    Actor,
    Context,
    Record,
    Sibling,
    VersionVector,
)
from quorate.dynamo.versions.version_vectors import COUNTERS_PER_PUT, covers, end_of_block, join
from quorate.values.elements.elements import latest_time
from quorate.values.elements.merge import clock_excluding, unseen_elements
from quorate.values.versions.attempts import latest_of, representatives
from quorate.values.versions.ended_entries import hash_of_operation
from quorate.values.versions.losers import without_loser_flag, without_losers


def context_of(record: Record | None, key_hash: int = 0) -> Context:
    """The context of a read of `record`. A put with it replaces all of the record's siblings."""
    if record is None:
        return EMPTY_CONTEXT
    siblings, elements = record.siblings, record.elements
    if len(siblings) == 1 and not elements:
        return Context(record.clock, siblings[0].time, key_hash, without_loser_flag(siblings[0]).ended)
    return Context(record.clock, time_of(record), key_hash, _ids_replaced_by(siblings) if siblings else ())


def time_of(record: Record | None) -> int:
    """The HLC time of the record's latest write, or 0."""
    if record is None:
        return 0
    time = latest_time(record.elements)
    for sibling in record.siblings:
        time = max(time, sibling.time)
    return time


def client_context(record: Record, key_hash: int) -> Context:
    """Build the context for a client of an always-writable bucket. It extends `context_of` with the actors, operation
    ids and expiry of the siblings."""
    siblings, clock = record.siblings, record.clock
    if len(siblings) != 1 or record.elements:
        return with_expiry_of(with_shown(context_of(record, key_hash), siblings), without_losers(siblings))
    only = siblings[0]
    shown, operation = None if len(clock) == 1 else (only.actor,), only.operation
    ended = only.ended and without_loser_flag(only).ended
    expiry_ms = only.expiry_ms if only.kind != TOMBSTONE and has_own_expiry(only.kind) else -1
    return Context(clock, only.time, key_hash, ended, (), shown, (operation,) if operation else (), 0, (), expiry_ms)


def longest_lived(values: list[Sibling]) -> Sibling:
    """The value that expires last, and so decides the key's TTL. In a tie, a client's TTL beats the bucket's."""
    return max(values, key=lambda one: (not one.expiry_ms, one.expiry_ms, has_own_expiry(one.kind), one.time))


def own_expiry_of(siblings: list[Sibling]) -> int:
    """The expiry that a merge of `siblings` keeps (0: never), or -1 if the bucket's TTL applies to it."""
    values = [one for one in siblings if one.kind != TOMBSTONE]
    if not values:
        return -1
    last = values[0] if len(values) == 1 else longest_lived(values)
    return own_expiry_ms(last.kind, last.expiry_ms)


def with_expiry_of(context: Context, siblings: list[Sibling]) -> Context:
    """Record in `context` the expiry of the `siblings` that its client has read or written."""
    expiry_ms = own_expiry_of(siblings)
    return context if expiry_ms == context.own_expiry_ms else replace(context, own_expiry_ms=expiry_ms)


def with_shown(context: Context, siblings: list[Sibling]) -> Context:
    """Record in `context` that its client was shown only `siblings`, although the clock may cover other writes."""
    clock = context.clock
    if not siblings:
        return Context(clock, context.time, context.key_hash, context.ended, context.marks, () if clock else None)
    actors = {sibling.actor: None for sibling in siblings}
    shows_all = len(actors) == len(clock) and actors.keys() == clock.keys()
    shown = None if shows_all else tuple(actors)[:CONTEXT_ENTRIES_MAX]
    return Context(clock, context.time, context.key_hash, context.ended, context.marks, shown, operations_of(siblings))


def operations_of(siblings: list[Sibling]) -> tuple[int, ...]:
    """The operation ids of the latest `siblings`, as many as a context can hold."""
    return tuple([one.operation for one in sorted(siblings, key=by_time) if one.operation][-ENDED_MAX:])


def without_unread_strings(seen: Context) -> Context:
    """Lower the clock of `seen` below the expired values in `Context.unread`, so that a put does not replace them."""
    if not seen.unread:
        return seen
    lowered = {
        one: end_of_block(last) - COUNTERS_PER_PUT if one in seen.unread else last for one, last in seen.clock.items()
    }
    return replace(seen, clock={actor: counter for actor, counter in lowered.items() if counter}, unread=())


def without_unseen_rounds(record: Record | None, seen: Context) -> Context:
    """`seen`, with its clock lowered so that a put keeps the values that its client has not read.

    These are expired values, and the second rounds of puts that the client was not shown. Without this, a clock that
    covers a put's overwritten first round would also cover its second.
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
            clock = {**clock, actor: end_of_block(known) - COUNTERS_PER_PUT}
            if not clock[actor]:
                del clock[actor]
    return seen if clock is seen.clock else replace(seen, clock=clock)


def join_contexts(left: Context, right: Context) -> Context:
    """The context of a client that has seen both contexts of one key."""
    ended = latest_of(left.ended + right.ended) if right.ended else left.ended
    time, marks = max(left.time, right.time), left.marks + right.marks
    return Context(join(left.clock, right.clock), time, left.key_hash or right.key_hash, ended, marks)


def _ids_replaced_by(siblings: list[Sibling]) -> tuple[int, ...]:
    """Return the ids of the writes that `siblings` have replaced, as many as fit into one `ended` list."""
    ended = [operation for sibling in siblings for operation in sibling.ended]
    return latest_of(tuple(ended)) if ended else ()


def context_after(record: Record, seen: VersionVector, own: Sibling | None, key_hash: int) -> Context:
    """The context that a put returns. `seen` is the clock of the put's own context, and `own` is the sibling that the
    put wrote (None: already replaced).

    The result covers all of `record` except the siblings that the writer has never read, so that the writer's next put
    does not replace them either. A version vector can express this because each sibling is its actor's latest write
    (`actor.reusable_actor`).
    """
    if own is not None:
        seen = {**seen, own.actor: own.counter}
    seen = with_all_attempts(record, Context(seen, 0)).clock
    clock = dict(record.clock)
    shown = []
    for sibling in record.siblings:
        if has_seen(seen, sibling):
            shown.append(sibling)
            continue
        before = end_of_block(sibling.counter) - COUNTERS_PER_PUT
        clock.pop(alias_of(sibling.actor, sibling.counter), None)
        if not before:
            clock.pop(sibling.actor, None)
        # Only ever lower the actor's counter. In data format 1, an actor can have several siblings, and another of them
        # may have lowered the counter further already.
        elif clock.get(sibling.actor, 0) > before:
            clock[sibling.actor] = before
    if record.elements:
        clock = clock_excluding(unseen_elements(record.elements, seen), clock)
    context = with_shown(Context(clock, time_of(record), key_hash, _ids_replaced_by(shown)), shown)
    return context if own is None else with_expiry_of(context, [own])


def with_all_attempts(record: Record, seen: Context) -> Context:
    """Extend the context `seen` to cover all attempts at a write, if it covers one of them or lists the write's id in
    `ended`."""
    siblings = record.siblings
    if len(siblings) < 2 and not seen.ended:
        return seen
    clock = seen.clock
    known = set(seen.ended)
    known.update([sibling.operation for sibling in siblings if clock.get(sibling.actor, 0) >= sibling.counter])
    known.discard(0)
    attempts = {}
    # The actors that have a sibling which the client has not seen. Raising their counters would wrongly cover that
    # sibling too (`dynamo.versions.aliases`).
    unseen: list[Actor] = []
    for sibling, representative in zip(siblings, representatives(siblings), strict=True):
        if covers(clock, sibling.actor, sibling.counter):
            continue
        is_known = sibling.operation in known or (sibling.operation and hash_of_operation(sibling.operation) in known)
        if not (is_known or covers(clock, representative.actor, representative.counter)):
            unseen.append(sibling.actor)
        elif sibling.actor not in unseen:
            attempts[sibling.actor] = sibling.counter
    return Context({**clock, **attempts}, seen.time, seen.key_hash, seen.ended, seen.marks) if attempts else seen
