"""Builds the new record for a put, a retry, or a write of a collection's *elements*, on the coordinator.

This extends `dynamo.store.new_versions`. A put with a context keeps the elements that the context does not cover, even
under last-write-wins. A *second round* repeats a put to replace versions that replicas report
(`values.plain.second_round`). A write *ends* an earlier write by listing that write's id, which hides any retries of it
(`values.versions.attempts`). A record's *marker* is the oldest actor that this node may reuse for the key
(`dynamo.versions.actor`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.keyspace import key_hash
from quorate.dynamo.requests import PutResult
from quorate.dynamo.store.new_versions import COUNTER_MAX, NewVersions, PreparedPut, limit_siblings
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.actor import includes_own_writes, may_reuse_marker, member_of, reusable_actor
from quorate.dynamo.versions.dotted_version_vectors import FOREIGN_CONTEXT_ERROR, winner
from quorate.dynamo.versions.record import (
    TOMBSTONE,
    Actor,
    Context,
    Dot,
    Record,
    Sibling,
    VersionVector,
    decode_record,
    encode_record,
)
from quorate.dynamo.versions.version_vectors import covers, descends, end_of_block
from quorate.metadata.view import NodeView
from quorate.net.messages import NO_PREVIOUS
from quorate.values.collections.partial_records import RecordWrite
from quorate.values.crdt.sums import (
    context_resets_in,
    lacks_totals,
    misses_register_write,
    outgrows_log,
    with_observed_resets,
)
from quorate.values.elements.changes import EXCHANGE, PATCH, Change
from quorate.values.elements.elements import has_data_elements
from quorate.values.elements.merge import clock_excluding, unseen_elements
from quorate.values.expiry.kept_expiry import KeptExpiry, expiry_to_keep
from quorate.values.expiry.late_extensions import expired_strings_to_keep, strings_that_fit
from quorate.values.expiry.strings import resolve_expiry, with_blind_flag
from quorate.values.pages.page_set import PageSet
from quorate.values.plain.conditional_writes import can_take_earlier_time
from quorate.values.plain.operations import ALREADY_REPLACED_ERROR, is_only_sibling, sibling_of_earlier_attempt
from quorate.values.plain.unread import (
    context_after_put,
    limit_unread_to_fit,
    strings_before,
    with_unread,
    without_strings,
)
from quorate.values.requests import PutRequest
from quorate.values.versions.algebra import resolve_last_write_wins, sync, update
from quorate.values.versions.attempts import (
    has_ended,
    hash_of_dot,
    hash_of_operation,
    is_later_attempt,
    latest_of,
    lists_as_ended,
    name_of_put,
    with_needed_retries,
    with_puts_read,
)
from quorate.values.versions.contexts import (
    client_context,
    context_of,
    join_contexts,
    operations_of,
    with_all_attempts,
    without_unseen_rounds,
)
from quorate.values.versions.losers import is_loser, without_losers
from quorate.values.versions.retention import retry_time_entry
from quorate.values.versions.write_rules import HEALTHY, WriteRules

FirstRound = tuple[bytes, Context, Record | None]
"""What a put's second round needs from its first: the encoded record that was sent, a context that covers the
conflicting versions which replicas reported, and a record that removes any large collections among those versions
(`values.collections.conflicts.make_follow_up_record`)."""

_TOO_MANY_COUNTERS_TEXT: Final = (
    "this key has too many counters for a context, and they have changed since your read, so increments could count "
    "twice; read the key again, or subtract what you have read with HINCRBY or ZINCRBY"
)
_FORMAT_CHANGED_TEXT: Final = (
    "the key has changed since this context was read, and so has its storage format or its bucket's conflicts "
    "setting, so increments could count twice; read the key again"
)
_HYPERLOGLOG_OUTGROWN: Final = (
    "this HyperLogLog has grown too much since the read to remove only what was read; read the key again"
)
_VALUE_REPLACED_TEXT: Final = "another client may have changed, replaced or deleted its value in the meantime"
_VALUE_TAKEN_TEXT: Final = "another client has removed or changed its value in the meantime"


class Redo:
    """A put that must be written again to replace the conflicting versions that replicas have reported. It removes only
    the elements that the clock in `keeps` covers, or all elements if `keeps` is None."""

    def __init__(self, own: Sibling, seen: Context, keeps: VersionVector | None) -> None:
        self.own = own
        self.seen = seen
        self.keeps = keeps


def _result_with_siblings(
    old: Record | None, new: Record, actor: Actor, replaced: VersionVector, name: int, since: int
) -> PutResult:
    """Build the result of a put after which the record still has other siblings or elements. Raises `CallerError` for
    too many siblings."""
    limit_siblings(old, new)
    own = next(sibling for sibling in new.siblings if sibling.actor == actor)
    return PutResult(context_after_put(new, replaced, own, name, since), len(new.siblings))


def _is_one_value(record: Record) -> bool:
    return len(record.siblings) == 1 and not record.siblings[0].ended and not record.elements


def _keeps_expired_strings(change: Change) -> bool:
    """True if `change` leaves the key's expired strings in the record."""
    return change.action == PATCH or (change.action == EXCHANGE and bool(change.name))


def result_of_retry(record: Record, seen: Context | None, done: Sibling | None, name: int) -> PutResult:
    """The result of a put that an earlier attempt has applied. `done` is its sibling, or None if that was replaced."""
    clock, since = ({}, 0) if seen is None else (seen.clock, seen.since)
    return PutResult(context_after_put(record, clock, done, name, since), len(without_losers(record.siblings)))


def _earlier_outcome(record: Record, marker: int, request: PutRequest, name: int) -> PreparedPut:
    """The outcome of a request whose write was already applied and then replaced. Raises `CallerError` unless the
    request is flagged as a retry."""
    if not request.repeated:
        raise CallerError(ALREADY_REPLACED_ERROR)
    seen = None if request.context is None else without_unseen_rounds(record, request.context)
    return result_of_retry(record, seen, None, name), encode_record(record), marker, NO_PREVIOUS, False


def _was_read_and_replaced(own: Sibling, here: Record, told: Context) -> bool:
    """True if a later write has read and replaced the put `own`. That write lists a hash of the put's dot or id. `here`
    is the local record, and `told` is what the replicas reported."""
    names = (hash_of_dot(own.actor, own.counter), hash_of_operation(own.operation))
    return any(name in told.ended or lists_as_ended(here, name) for name in names)


def _lost_to_later_timestamp(here: Record, new: Record, told: Context, last_write_wins: bool) -> bool:
    """True if the put is missing from the local record `here` only because another value had a later timestamp.

    `new` is `here` without the values that the put must replace, and `told` is what the replicas reported.
    """
    if all(map(is_loser, new.siblings)):
        return last_write_wins and bool(here.siblings) and told.time < context_of(here).time
    operations = [one.operation for one in new.siblings if one.operation]
    return any(one in told.ended or hash_of_operation(one) in told.ended for one in operations)


def _without_old_retries(new: Record, dot: Dot, now_ms: int, rules: WriteRules) -> Record:
    """Return `new` with the ids of old retries dropped from the `ended` list of the sibling `dot`
    (`values.versions.retention`)."""
    siblings = [with_needed_retries(one, now_ms, rules) if one.dot == dot else one for one in new.siblings]
    return Record(new.clock, siblings, new.elements)


def _with_elements(
    old: Record | None,
    new: Record,
    context: Context,
    keeps_elements: VersionVector | None,
    since: int,
    unread: list[Sibling],
    event: tuple[Actor, int, int],
    rules: WriteRules,
) -> Record:
    """Return the put's record `new`, plus the elements and expired strings of `old` that survive the put. Also record
    how much of each counter the put removes (`values.crdt.sums`)."""
    actor, time, now_ms = event
    dot, before = (actor, new.clock[actor]), () if old is None else old.elements
    if old is not None and keeps_elements is not None:
        new = Record(new.clock, new.siblings, unseen_elements(before, keeps_elements))
    if old is not None and since:
        new = with_unread(new, old, since, unread, dot, now_ms, rules)
    if before or context.marks:
        return Record(new.clock, new.siblings, with_observed_resets(before, new.elements, context.marks, dot, time))
    return new


def _has_replaced_all(here: Record, told: Context) -> bool:
    """True if the local record `here` holds at most one write, and covers all versions that the replicas reported in
    `told`."""
    return (
        len(without_losers(here.siblings)) <= 1
        and not has_data_elements(here.elements)
        and descends(here.clock, told.clock)
    )


def _with_expiry_origin(made: PreparedPut, kept: KeptExpiry) -> PreparedPut:
    """Record in the new value of `made` which earlier write its TTL was inherited from
    (`values.versions.expiry_origins`)."""
    record = decode_record(made[1])
    new = winner(record.siblings)
    siblings = [one.with_origin(kept.origin, kept.stamp or ()) if one is new else one for one in record.siblings]
    return made[0], encode_record(Record(record.clock, siblings, record.elements)), made[2], made[3], made[4]


def _as_later_round(made: PreparedPut) -> PreparedPut:
    """Mark the new sibling in `made` as a repetition of its put, by adding 1 to its counter. Each put reserves spare
    counters for this (`version_vectors.COUNTERS_PER_PUT`)."""
    result, record = made[0], decode_record(made[1])
    new = winner(record.siblings)
    if not new.operation or is_later_attempt(new):
        return made
    siblings = [replace(one, counter=new.counter + 1) if one is new else one for one in record.siblings]
    dot, seen = {new.actor: new.counter + 1}, result.context
    if covers(seen.clock, new.actor, new.counter):
        result = replace(result, context=replace(seen, clock=seen.clock | dot))
    return result, encode_record(Record(record.clock | dot, siblings, record.elements)), made[2], made[3], made[4]


class NodeVersions(NewVersions):
    """Extends the paper's creation of versions with TTLs, retries, second rounds and collections."""

    view: NodeView
    """Set by `NodeStorage`, which creates this object."""

    def coordinate(  # type: ignore[override]
        self,
        key: bytes,
        found: PreviousRecord,
        request: PutRequest,
        ttl_ms: int,
        last_write_wins: bool,
        rules: WriteRules = HEALTHY,
    ) -> PreparedPut:
        """Apply `request` to the record that was `found`, without storing anything. `ttl_ms` is the bucket's TTL.

        Raises `Overloaded` if no new actor is available. Raises `CallerError` for another key's context, another
        write's operation id, or too many siblings or expired values.
        """
        record, marker, _ = found
        seen, operation, delete = request.context, request.operation, request.delete
        name = key_hash(key)
        if seen is not None and seen.key_hash != name and seen.key_hash:
            raise CallerError(FOREIGN_CONTEXT_ERROR)
        replaces_all = seen is None or last_write_wins
        if operation and record is not None:
            done = sibling_of_earlier_attempt(record, request)
            if has_ended(record, operation):
                return _earlier_outcome(record, marker, request, name)
            if done is not None and (is_only_sibling(done, record) or not replaces_all):
                return self._repeat_result(record, marker, done, request, name, replaces_all)
        keeps_elements = None
        if seen is not None:
            if seen.unread and record is not None:
                seen = limit_unread_to_fit(seen, record, len(request.value), self._clock.wall_ms(), rules)
            seen = self._with_read_puts(record, without_unseen_rounds(record, seen), last_write_wins)
            if last_write_wins and record is not None and record.elements:
                keeps_elements = seen.clock
            if request.keeps_expiry and (kept := self._expiry_to_keep(record, seen)).origin:
                is_own = kept.expiry_ms >= 0
                expiry_ms = kept.expiry_ms if is_own else self._clock.wall_ms() + ttl_ms if ttl_ms else 0
                kind = kept.kind(expiry_ms, is_own, False)
                made = self._add_sibling(
                    found, name, seen, replaces_all, request, kind, expiry_ms, keeps_elements, rules
                )
                return _with_expiry_origin(made, kept)
        kind, expiry_ms = self._kind_and_expiry(key, request, ttl_ms, replaces_all)
        is_usual = seen is None and not (delete or request.repeated) and rules is HEALTHY
        if is_usual and record is not None and _is_one_value(record):
            return self._overwrite(record, marker, found[2], name, request, kind, expiry_ms)
        return self._add_sibling(found, name, seen, replaces_all, request, kind, expiry_ms, keeps_elements, rules)

    def _overwrite(
        self, old: Record, marker: int, digest: int, name: int, request: PutRequest, kind: int, expiry_ms: int
    ) -> PreparedPut:
        """The fast path of `_add_sibling`, with the same result: a put without a context replaces a single value."""
        clock, is_own = old.clock.copy(), may_reuse_marker(marker, self._epochs.floor, self._member)
        actor, known, operation = marker, clock.get(marker, 0), request.operation
        if not is_own or known > COUNTER_MAX:
            actor, marker = self._actor_of_put(old, marker if is_own else 0, None)
            known = clock.get(actor, 0)
        time = self._hybrid_clock.tick(self._clock.wall_ms(), old.siblings[0].time)
        counter = clock[actor] = end_of_block(known) + 1
        write = Sibling(actor, counter, time, request.value, request.content_type, kind, expiry_ms, operation)
        shown = (actor,) if len(clock) > 1 else None
        seen = Context(clock, time, name, (), (), shown, (operation,) if operation else ())
        return PutResult(seen, 1), encode_record(Record(clock, [write])), marker, digest, True

    def _kind_and_expiry(self, key: bytes, request: PutRequest, ttl_ms: int, replaces_all: bool) -> tuple[int, int]:
        """Return the `Sibling.kind` and the expiry time of the sibling that `request` creates."""
        if request.delete:
            # While the bucket's `conflicts` is changing, a delete with a context must not win over concurrent values.
            # So `_add_sibling` gives it an early timestamp, and `expiry_ms` keeps the current time
            # (`values.conversion_rules`).
            is_backdated = not replaces_all and self.view.bucket_of(key).converting
            return TOMBSTONE, self._clock.wall_ms() if is_backdated else 0
        now_ms = self._clock.wall_ms() if ttl_ms or request.ttl_ms > 0 else 0
        kind, expiry_ms = resolve_expiry(request, ttl_ms, now_ms)
        return with_blind_flag(kind) if request.context is None else kind, expiry_ms

    def _expiry_to_keep(self, record: Record | None, seen: Context) -> KeptExpiry:
        """The expiry that a KEEPTTL put inherits from `record`. Empty if `record` lacks writes that the context `seen`
        covers; the put then uses the expiry in its request."""
        if record is None or not descends(record.clock, seen.clock):
            return KeptExpiry()
        return expiry_to_keep(record, self._clock.wall_ms())

    def _with_read_puts(self, record: Record | None, seen: Context, last_write_wins: bool) -> Context:
        """Add to the client's context `seen` the puts that the client has read, so that later attempts at those puts
        are ignored. Raises `CallerError` if a put with this context could make increments count twice."""
        if seen.marks or (record is not None and record.elements):
            if lacks_totals(record, seen):
                raise CallerError(_TOO_MANY_COUNTERS_TEXT)
            if record is not None and misses_register_write(record, seen):
                raise CallerError(_FORMAT_CHANGED_TEXT)
            if record is not None and outgrows_log(record, seen):
                raise CallerError(_HYPERLOGLOG_OUTGROWN)
        return with_puts_read(record, seen, self._clock.wall_ms(), last_write_wins)

    def _repeat_result(
        self, record: Record, marker: int, done: Sibling, request: PutRequest, name: int, replaces_all: bool
    ) -> PreparedPut:
        """Answer a retry of a write that this replica has already applied. `done` is the sibling that the write
        created.

        Earlier attempts may still arrive with other dots. So `done` gets its own operation id added to `ended`. Any
        write that replaces `done` inherits that list, and so hides those attempts too.
        """
        operation = request.operation
        seen = None if request.context is None else without_unseen_rounds(record, request.context)
        if request.repeated and operation not in done.ended:
            named = replace(done, ended=latest_of((*self._with_time_entry(done.ended), operation)))
            event, marker = self._renumber_event(named, marker, context_of(record).time, record.clock)
            record = sync(record, Record({done.actor: done.counter, event.actor: event.counter}, [event]))
            done = event
        if seen is None and not record.elements:
            result = PutResult(client_context(record, name), len(without_losers(record.siblings)))
        else:
            result = result_of_retry(record, seen, done, name)
        return result, encode_record(record), marker, NO_PREVIOUS, replaces_all

    def _add_sibling(
        self,
        found: PreviousRecord,
        name: int,
        seen: Context | None,
        replaces_all: bool,
        request: PutRequest,
        kind: int,
        expiry_ms: int,
        keeps_elements: VersionVector | None,
        rules: WriteRules = HEALTHY,
    ) -> PreparedPut:
        """Add a sibling to the record that was `found`, for a writer with the context `seen`. `name` is the key's hash.

        With `keeps_elements`, the put replaces all siblings, but only the elements that this clock covers.
        """
        record, marker, previous_digest = found
        value, operation, repeated = b"" if kind == TOMBSTONE else request.value, request.operation, request.repeated
        context = here = context_of(record)
        vouched = record is not None and may_reuse_marker(marker, self._epochs.floor, self._member)
        since = 0 if seen is None else seen.since
        if seen is not None:
            seen = seen if record is None else with_all_attempts(record, seen)
            if not descends(here.clock, seen.clock):
                previous_digest = NO_PREVIOUS
                vouched = vouched and includes_own_writes(marker, here.clock, seen.clock)
            context = join_contexts(here, seen) if replaces_all else seen
        replaced = context.clock if keeps_elements is None else keeps_elements
        now_ms, unread = self._clock.wall_ms(), []
        if since and record is not None and not replaces_all:
            unread = strings_that_fit(strings_before(record, since), record, len(value), now_ms, rules)
        free = clock_excluding(unread, replaced) if unread else replaced
        actor, marker = self._actor_of_put(
            record, marker if vouched else 0, None if replaces_all and keeps_elements is None else free
        )
        time = self._hybrid_clock.tick(now_ms, here.time if context is here else max(here.time, context.time))
        if kind == TOMBSTONE and expiry_ms and not replaces_all:
            time = min(context.time + 1, time)
        read = record if record is None or not unread else without_strings(record, unread)
        context = replace(context, ended=self._with_time_entry(context.ended)) if repeated and operation else context
        new = update(read, context, actor, time, value, request.content_type, kind, expiry_ms, operation, repeated)
        if rules is not HEALTHY:
            new = _without_old_retries(new, (actor, new.clock[actor]), now_ms, rules)
        if since or context.marks or (record is not None and record.elements):
            new = _with_elements(record, new, context, keeps_elements, since, unread, (actor, time, now_ms), rules)
        if len(new.siblings) == 1 and not new.elements:
            return PutResult(client_context(new, name), 1), encode_record(new), marker, previous_digest, replaces_all
        result = _result_with_siblings(record, new, actor, replaced, name, since)
        return result, encode_record(new), marker, previous_digest, replaces_all

    def _with_time_entry(self, ended: tuple[int, ...]) -> tuple[int, ...]:
        """Append the current time to the list `ended`. Later writes use this time to decide when the ids of retries can
        be dropped (`values.versions.retention`)."""
        return (*ended, retry_time_entry(self._clock.wall_ms()))

    def second_round(
        self, key: bytes, found: PreviousRecord, body: bytes, told: Context, last_write_wins: bool
    ) -> PreparedPut | Redo:
        """Repeat the put that sent `body`, to replace the conflicting versions that replicas reported in `told`.

        Raises `CallerError` if another write has replaced an attempt at this put, so that its outcome is unknown.
        """
        record, marker, _ = found
        sent = decode_record(body)
        own, name = sent.siblings[0], key_hash(key)
        here, kept = sent if record is None else record, unseen_elements(sent.elements, {})
        if own.operation in told.ended or lists_as_ended(here, own.operation):
            raise CallerError(_VALUE_REPLACED_TEXT)
        seen = join_contexts(context_of(sent, name), told)
        if record is None or not includes_own_writes(marker, record.clock, seen.clock):
            marker = 0
        event = next((sibling for sibling in here.siblings if sibling.dot == own.dot), None)
        is_taken = False
        if own.operation or own.kind != TOMBSTONE:
            own = replace(own, operation=name_of_put(own))
            is_taken = _was_read_and_replaced(own, here, told)
        if is_taken and event is not None:
            raise CallerError(_VALUE_TAKEN_TEXT)
        if event is not None:
            elements, resets = sent.elements, told.marks
            # Give the put a later timestamp if a reported version could beat it. While the bucket's `conflicts` is
            # changing, always do so (`values.conversion_rules`).
            may_lose = event.time <= told.time or self.view.bucket_of(key).converting
            if may_lose or not set(told.ended).issubset(event.ended) or resets:
                event = replace(event, operation=own.operation, ended=latest_of(event.ended + told.ended))
                after = max(event.time, told.time, context_of(here).time)
                event, marker = self._renumber_event(event, marker, after, here.clock)
                seen = replace(seen, clock={**seen.clock, event.actor: event.counter}, time=event.time)
                elements = with_observed_resets(elements, kept, resets, event.dot, event.time) if resets else elements
            new = sync(here, Record({**seen.clock, event.actor: event.counter}, [event], elements))
        else:
            # Another write has replaced the put on this node. Still remove the reported versions. If those versions are
            # later than the replacing write, repeat the put.
            new = sync(here, Record(seen.clock, [], sent.elements))
            # If the put lost only to a later timestamp, repeating it must keep the elements written since.
            has_lost = _lost_to_later_timestamp(here, new, told, last_write_wins)
            if has_lost or context_of(here).time <= told.time or not (new.siblings or new.elements):
                if not is_taken:
                    return Redo(own, seen, clock_excluding(kept, seen.clock) if kept or has_lost else None)
                if not _has_replaced_all(here, told):
                    raise CallerError(_VALUE_TAKEN_TEXT)
                # The write that read and replaced this put has also replaced the reported versions, so change nothing.
                new = here
        if last_write_wins:
            new = resolve_last_write_wins(new, True)
        operations = operations_of([one for one in new.siblings if one.operation == own.operation])
        clock, resets = clock_excluding(kept, seen.clock), context_resets_in(new.elements)
        seen = Context(clock, seen.time, seen.key_hash, seen.ended, resets, (own.actor,), operations)
        return PutResult(seen, len(without_losers(new.siblings))), encode_record(new), marker, NO_PREVIOUS, False

    def redo(self, key: bytes, found: PreviousRecord, redo: Redo) -> PreparedPut:
        """Write the put that `redo` describes again, on top of the record that was `found`."""
        own = redo.own
        put = PutRequest(b"", b"", own.value, own.content_type, operation=own.operation)
        made = _as_later_round(
            self._add_sibling(found, key_hash(key), redo.seen, True, put, own.kind, own.expiry_ms, redo.keeps)
        )
        return made[0], made[1], made[2], NO_PREVIOUS, False

    def _renumber_event(self, event: Sibling, marker: int, after: int, known: VersionVector) -> tuple[Sibling, int]:
        """Copy the sibling `event` with a new dot and a time later than `after`. Also returns the record's new marker.

        Each put reserves spare counters for its actor. The copy takes the next spare counter if this node is sure that
        it is unused, and otherwise gets a new actor. `known` is the record's clock.
        """
        actor, counter = event.actor, event.counter + 1
        vouched = may_reuse_marker(marker, self._epochs.floor, self._member)
        own = member_of(actor) == self._member
        used = end_of_block(event.counter) < counter or known.get(actor, 0) >= counter
        if not (vouched and own) or marker > actor or used:
            # A first attempt would have counter 1. Counter 2 shows that this sibling is a later attempt at the same
            # put.
            actor, counter = self._epochs.mint(), 2
            if not vouched:
                marker = actor
        time = self._hybrid_clock.tick(self._clock.wall_ms(), after)
        return replace(event, actor=actor, counter=counter, time=time), marker

    def change_elements(
        self,
        found: PreviousRecord,
        requests: Sequence[tuple[Change, ...]],
        rules: WriteRules,
        paging: tuple[PageSet, int],
        size_bytes: int = -1,
        early_time: int = 0,
    ) -> tuple[RecordWrite, int]:
        """Begin one write that applies `requests` to the collection or counter that was `found`. Also returns the
        record's marker.

        `paging` is the key's `PageSet` and the fanout of its trees. `size_bytes` is the size of the stored record (-1:
        unknown). For `early_time`, see `time_of_event`. Raises `Overloaded` if no new actor is available, and
        `StorageError`.
        """
        record, marker, _ = found
        changes = [change for changes in requests for change in changes]
        incremental = paging[0].incremental
        minted = incremental.minted if incremental is not None and incremental.builds_on(record) else 0
        actor, marker = self.actor_of(record, marker, minted)
        now_ms = self._clock.wall_ms()
        if record is not None and record.siblings and any(map(_keeps_expired_strings, changes)):
            # An expired string stays in the record here, so do not reuse its actor: a sibling must be its actor's
            # latest write.
            spared = [one.actor for one in expired_strings_to_keep(record, now_ms, rules)]
            if actor in spared:
                seen = {other: counter for other, counter in record.clock.items() if other not in spared}
                actor = reusable_actor(marker, record, seen) or self._epochs.mint()
        time = self.time_of_event(record, now_ms, early_time)
        return RecordWrite(paging[0], record, changes, (actor, time, now_ms), rules, paging[1], size_bytes), marker

    def time_of_event(self, record: Record | None, now_ms: int, early_time: int) -> int:
        """The HLC time for a write of elements: normally now. A conditional write proposes an `early_time`
        (`values.plain.conditional_writes`), which is used if it is after the record's last write and any past
        expiry."""
        if early_time and can_take_earlier_time(record, early_time, now_ms):
            return early_time
        return self._hybrid_clock.tick(now_ms, context_of(record).time)

    def time_after(self, time: int) -> int:
        """A new HLC time that is later than `time`."""
        return self._hybrid_clock.tick(self._clock.wall_ms(), time)

    def actor_of(self, record: Record | None, marker: int, minted: Actor = 0) -> tuple[Actor, int]:
        """The actor for a write of elements, and the record's new marker. `minted` is a new actor that an earlier
        attempt at this write created, or 0. It is reused if possible."""
        if record is None or not may_reuse_marker(marker, self._epochs.floor, self._member):
            marker = minted if may_reuse_marker(minted, self._epochs.floor, self._member) else self._epochs.mint()
        elif record.clock.get(marker, 0) > COUNTER_MAX:
            return self._epochs.mint(), marker
        return marker, marker
