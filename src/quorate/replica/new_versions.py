"""Builds the new record for a put, its retry or its second round, on the coordinator.

The paper's put (`dynamo.store.new_versions`) creates each version. `values.plain.drafts` prepares its input, and adds
a collection's elements that survive it: a put with a context keeps those that the context does not cover, even under
last-write-wins. A *second round* repeats a put to replace versions that replicas report (`values.plain.second_round`).
A write *ends* an earlier write by listing that write's id, which hides any retries of it (`values.versions.attempts`).
A record's *marker* is the oldest actor that this node may reuse for the key (`dynamo.versions.actor`).
"""

from typing import Final

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError
from quorate.base.keyspace import key_hash
from quorate.base.ports import Clock
from quorate.dynamo.requests import PutResult
from quorate.dynamo.store.new_versions import NewVersions, PreparedPut, limit_siblings, refuse_foreign_context
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.actor import includes_own_writes
from quorate.dynamo.versions.dotted_version_vectors import winner
from quorate.dynamo.versions.draft import Draft
from quorate.dynamo.versions.hybrid_logical_clock import HybridLogicalClock
from quorate.dynamo.versions.record import (
    TOMBSTONE,
    Actor,
    Context,
    Record,
    Sibling,
    VersionVector,
    decode_record,
    encode_record,
)
from quorate.dynamo.versions.version_vectors import covers, descends
from quorate.metadata.view import NodeView
from quorate.net.messages import NO_PREVIOUS
from quorate.values.crdt.sums import (
    context_resets_in,
    lacks_totals,
    misses_consensus_write,
    outgrows_log,
    with_observed_resets,
)
from quorate.values.elements.elements import has_data_elements
from quorate.values.elements.merge import clock_excluding, unseen_elements
from quorate.values.expiry.kept_expiry import KeptExpiry, expiry_of_replaced, may_have_own_ttl
from quorate.values.plain.drafts import draft_of_value, keep_unseen, prepare
from quorate.values.plain.operations import ALREADY_REPLACED_ERROR, is_only_sibling, sibling_of_earlier_attempt
from quorate.values.plain.unread import context_after_put, limit_unread_to_fit
from quorate.values.requests import PutRequest
from quorate.values.versions.algebra import resolve_last_write_wins, sync
from quorate.values.versions.attempts import (
    has_ended,
    is_later_attempt,
    latest_of,
    lists_as_ended,
    name_of_put,
    with_puts_read,
)
from quorate.values.versions.contexts import (
    client_context,
    context_of,
    join_contexts,
    operations_of,
    time_of,
    with_expiry_of,
    without_unseen_rounds,
)
from quorate.values.versions.ended_entries import (
    hash_of_dot,
    hash_of_operation,
    nothing_deleted_entry,
    retry_time_entry,
    shared_time_entry,
)
from quorate.values.versions.losers import is_loser, without_losers
from quorate.values.versions.shared_times import (
    has_shared_time,
    latest_shared_time,
    shared_time_in,
    without_shared_time,
    yields_to,
)
from quorate.values.versions.write_rules import HEALTHY, WriteRules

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


class FirstRound:
    """What a put's second round needs from its first."""

    def __init__(self, body: bytes, told: Context, reset: Record | None) -> None:
        self.body: Final = body
        """The encoded record that the first round sent."""
        self.told: Final = told
        """Covers the conflicting versions that replicas reported."""
        self.reset: Final = reset
        """Removes any large collections among those versions (`values.collections.conflicts.make_follow_up_record`)."""


class Redo:
    """A put that must be written again to replace the conflicting versions that replicas have reported. It removes only
    the elements that the clock in `keeps` covers, or all elements if `keeps` is None."""

    def __init__(self, own: Sibling, seen: Context, keeps: VersionVector | None) -> None:
        self.own = own
        self.seen = seen
        self.keeps = keeps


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
    return PreparedPut(result_of_retry(record, seen, None, name), encode_record(record), marker, NO_PREVIOUS, False)


def yielding_outcome(
    key: bytes, found: PreviousRecord, shared_time: int, first: FirstRound | None
) -> PreparedPut | None:
    """Return the outcome of a put that yields to a later multi-put, or else None. It sends the record unchanged, so
    that its reply rests on a quorum (`values.versions.shared_times`)."""
    record = found.record
    latest = latest_shared_time(record)
    if first is not None:
        sent = decode_record(first.body)
        own = sent.siblings[0]
        if record is None:  # A fallback has delivered its hint since the first round.
            record = sent
        if own.kind == TOMBSTONE and own.operation in first.told.ended:
            return None  # A rival delete may have counted the key, so this one must not succeed.
        shared_time = own.time if has_shared_time(own) else 0
        latest = max(latest, shared_time_in(first.told.ended, first.told.time))
    if record is None or not yields_to(shared_time, latest):
        return None
    result = PutResult(Context({}, time_of(record), key_hash(key)), len(record.siblings))
    return PreparedPut(result, encode_record(record), found.marker, NO_PREVIOUS, False)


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
        return last_write_wins and bool(here.siblings) and told.time < time_of(here)
    operations = [one.operation for one in new.siblings if one.operation]
    return any(one in told.ended or hash_of_operation(one) in told.ended for one in operations)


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
    record = decode_record(made.body)
    new = winner(record.siblings)
    siblings = [one.with_origin(kept.origin, kept.stamp or ()) if one is new else one for one in record.siblings]
    return made.with_body(encode_record(Record(record.clock, siblings, record.elements)))


def _as_later_round(made: PreparedPut) -> PreparedPut:
    """Mark the new sibling in `made` as a repetition of its put, by adding 1 to its counter. Each put reserves spare
    counters for this (`version_vectors.COUNTERS_PER_PUT`)."""
    result = made.result
    record = decode_record(made.body)
    new = winner(record.siblings)
    if not new.operation or is_later_attempt(new):
        return made
    siblings = [replace(one, counter=new.counter + 1) if one is new else one for one in record.siblings]
    dot = {new.actor: new.counter + 1}
    seen = result.context
    if covers(seen.clock, new.actor, new.counter):
        result = replace(result, context=replace(seen, clock=seen.clock | dot))
    body = encode_record(Record(record.clock | dot, siblings, record.elements))
    return PreparedPut(result, body, made.marker, made.previous_digest, made.replaces_all)


class NodeVersions:
    """Adds TTLs, retries, second rounds and collections around the paper's `NewVersions`."""

    def __init__(self, versions: NewVersions, hybrid_clock: HybridLogicalClock, clock: Clock, view: NodeView) -> None:
        self._versions: Final = versions
        self._hybrid_clock: Final = hybrid_clock
        self._clock: Final = clock
        self._view: Final = view

    def coordinate(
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
        record = found.record
        seen = request.context
        name = key_hash(key)
        if seen is not None:
            refuse_foreign_context(seen, name)
        replaces_all = seen is None or last_write_wins
        if seen is not None and request.condition:  # `node.common.conditional_delete`
            if record is None or record.clock != seen.clock:
                raise CallerError("the key has changed")
            replaces_all = False
        if request.operation and record is not None:
            done = sibling_of_earlier_attempt(record, request)
            if has_ended(record, request.operation):
                return _earlier_outcome(record, found.marker, request, name)
            if done is not None and (is_only_sibling(done, record) or not replaces_all):
                return self._repeat_result(record, found.marker, done, request, name, replaces_all)
        draft = self._draft(key, request, ttl_ms, replaces_all)
        if request.shared_time:
            draft.ended = (shared_time_entry(request.shared_time),)
            draft.time = request.shared_time if request.shared_time > time_of(record) else 0
        if seen is not None:
            if seen.unread and record is not None:
                seen = limit_unread_to_fit(seen, record, len(request.value), self._clock.wall_ms(), rules)
            seen = self._with_read_puts(record, without_unseen_rounds(record, seen), last_write_wins)
            if last_write_wins and record is not None and record.elements:
                draft.removes = seen.clock
            if (kept := self._expiry_to_keep(record, seen, request)) is not None:
                is_own = kept.expiry_ms >= 0
                draft.expiry_ms = kept.expiry_ms if is_own else self._clock.wall_ms() + ttl_ms if ttl_ms else 0
                draft.kind = kept.kind(draft.expiry_ms, is_own, False)
                made = self._put(found, name, seen, replaces_all, draft, request.repeated, rules)
                return _with_expiry_origin(made, kept)
        return self._put(found, name, seen, replaces_all, draft, request.repeated, rules)

    def _put(
        self,
        found: PreviousRecord,
        name: int,
        seen: Context | None,
        replaces_all: bool,
        draft: Draft,
        is_retry: bool,
        rules: WriteRules,
    ) -> PreparedPut:
        """Run the paper's put for a writer with the context `seen`. `name` is the key's hash."""
        old = found.record
        now_ms = self._clock.wall_ms()
        scope = prepare(old, seen, replaces_all, draft, is_retry, now_ms, rules)
        made = self._versions.put(found, None if scope is None else scope.seen, draft, now_ms)
        new = made.record if scope is None else keep_unseen(old, made.record, made.sibling, scope, now_ms, rules)
        if scope is None or (len(new.siblings) == 1 and not new.elements):
            result = PutResult(client_context(new, name), 1)
        else:
            limit_siblings(old, new)
            context = context_after_put(new, scope.replaced, made.sibling, name, scope.since)
            result = PutResult(context, len(new.siblings))
        return PreparedPut(result, encode_record(new), made.marker, made.previous_digest, replaces_all)

    def _draft(self, key: bytes, request: PutRequest, ttl_ms: int, replaces_all: bool) -> Draft:
        """The value or tombstone that `request` writes, with its expiry."""
        if request.delete:
            # A conditional delete must not win over concurrent values, and neither must any delete with a context while
            # the bucket's `conflicts` is changing (`values.conversion_rules`). So `prepare` gives it an early
            # timestamp, and `expiry_ms` keeps the current time.
            is_backdated = not replaces_all and (request.condition > 0 or self._view.bucket_of(key).converting)
            draft = Draft(b"", request.content_type, TOMBSTONE, self._clock.wall_ms() if is_backdated else 0)
        else:
            now_ms = self._clock.wall_ms() if ttl_ms or request.ttl_ms > 0 else 0
            draft = draft_of_value(request, ttl_ms, now_ms)
        draft.operation = request.operation
        return draft

    def _expiry_to_keep(self, record: Record | None, seen: Context, request: PutRequest) -> KeptExpiry | None:
        """The TTL that a put with the context `seen` inherits from `record`, or None if it uses that in its request."""
        read_expiry_ms = request.expiry_ms or request.ttl_ms
        # Most keys have no TTL of their own. Their records do without an origin, which makes merges slower.
        if not (
            request.keeps_expiry or (request.inherits_expiry and (read_expiry_ms >= 0 or may_have_own_ttl(record)))
        ):
            return None
        kept = expiry_of_replaced(record, seen.clock, read_expiry_ms, self._clock.wall_ms())
        return kept if kept.origin and (request.keeps_expiry or max(kept.expiry_ms, read_expiry_ms) >= 0) else None

    def _with_read_puts(self, record: Record | None, seen: Context, last_write_wins: bool) -> Context:
        """Add to the client's context `seen` the puts that the client has read, so that later attempts at those puts
        are ignored. Raises `CallerError` if a put with this context could make increments count twice."""
        if seen.marks or (record is not None and record.elements):
            if lacks_totals(record, seen):
                raise CallerError(_TOO_MANY_COUNTERS_TEXT)
            if record is not None and misses_consensus_write(record, seen):
                raise CodedError(_FORMAT_CHANGED_TEXT, Code.CONTEXT_OUTDATED)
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
            named = replace(done, ended=latest_of((*done.ended, retry_time_entry(self._clock.wall_ms()), operation)))
            event, marker = self._versions.renumber(named, marker, time_of(record), record.clock)
            record = sync(record, Record({done.actor: done.counter, event.actor: event.counter}, [event]))
            done = event
        if seen is None and not record.elements:
            result = PutResult(client_context(record, name), len(without_losers(record.siblings)))
        else:
            result = result_of_retry(record, seen, done, name)
        return PreparedPut(result, encode_record(record), marker, NO_PREVIOUS, replaces_all)

    def second_round(
        self, key: bytes, found: PreviousRecord, body: bytes, told: Context, last_write_wins: bool
    ) -> PreparedPut | Redo:
        """Repeat the put that sent `body`, to replace the conflicting versions that replicas reported in `told`.

        Raises `CallerError` if another write has replaced an attempt at this put, so that its outcome is unknown.
        """
        record = found.record
        marker = found.marker
        sent = decode_record(body)
        own = sent.siblings[0]
        name = key_hash(key)
        here = sent if record is None else record
        kept = unseen_elements(sent.elements, {})
        if own.operation in told.ended or lists_as_ended(here, own.operation):
            has_rival = nothing_deleted_entry(own.operation) in told.ended
            raise CodedError(_VALUE_REPLACED_TEXT, Code.RIVAL_DELETE if has_rival else None)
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
            elements = sent.elements
            resets = told.marks
            # Give the put a later timestamp if a reported version could beat it. While the bucket's `conflicts` is
            # changing, always do so (`values.conversion_rules`).
            may_lose = event.time <= told.time or self._view.bucket_of(key).converting
            reported = (
                told.ended if shared_time_in(told.ended, told.time) > own.time else without_shared_time(told.ended)
            )
            if may_lose or not set(reported).issubset(event.ended) or resets:
                event = replace(event, operation=own.operation, ended=latest_of(event.ended + reported))
                after = max(event.time, told.time, time_of(here))
                event, marker = self._versions.renumber(event, marker, after, here.clock)
                if has_shared_time(own) and not may_lose and after == own.time:
                    event = replace(event, time=own.time)  # A new timestamp would beat later multi-puts on this key.
                seen = replace(seen, clock={**seen.clock, event.actor: event.counter}, time=event.time)
                elements = with_observed_resets(elements, kept, resets, event.dot, event.time) if resets else elements
            new = sync(here, Record({**seen.clock, event.actor: event.counter}, [event], elements))
        else:
            # Another write has replaced the put on this node. Still remove the reported versions. If those versions are
            # later than the replacing write, repeat the put.
            new = sync(here, Record(seen.clock, [], sent.elements))
            # If the put lost only to a later timestamp, repeating it must keep the elements written since.
            has_lost = _lost_to_later_timestamp(here, new, told, last_write_wins)
            if has_lost or time_of(here) <= told.time or not (new.siblings or new.elements):
                if not is_taken:
                    return Redo(own, seen, clock_excluding(kept, seen.clock) if kept or has_lost else None)
                if not _has_replaced_all(here, told):
                    raise CallerError(_VALUE_TAKEN_TEXT)
                # The write that read and replaced this put has also replaced the reported versions, so change nothing.
                new = here
        if last_write_wins:
            new = resolve_last_write_wins(new, True)
        operations = operations_of([one for one in new.siblings if one.operation == own.operation])
        clock = clock_excluding(kept, seen.clock)
        resets = context_resets_in(new.elements)
        seen = Context(clock, seen.time, seen.key_hash, seen.ended, resets, (own.actor,), operations)
        result = PutResult(with_expiry_of(seen, [own]), len(without_losers(new.siblings)))
        return PreparedPut(result, encode_record(new), marker, NO_PREVIOUS, False)

    def redo(self, key: bytes, found: PreviousRecord, redo: Redo) -> PreparedPut:
        """Write the put that `redo` describes again, on top of the record that was `found`."""
        own = redo.own
        draft = Draft(own.value, own.content_type, own.kind, own.expiry_ms)
        draft.operation = own.operation
        draft.removes = redo.keeps
        made = _as_later_round(self._put(found, key_hash(key), redo.seen, True, draft, False, HEALTHY))
        return PreparedPut(made.result, made.body, made.marker, NO_PREVIOUS, False)

    def time_after(self, time: int) -> int:
        """A new HLC time that is later than `time`."""
        return self._hybrid_clock.tick(self._clock.wall_ms(), time)

    def actor_of(self, record: Record | None, marker: int, minted: Actor = 0) -> tuple[Actor, int]:
        """The actor for a write of elements, and the record's new marker. `minted` is a new actor that an earlier
        attempt at this write created, or 0. It is reused if possible."""
        versions = self._versions
        if minted and versions.may_reuse(minted) and (record is None or not versions.may_reuse(marker)):
            return minted, minted
        return versions.choose_actor(record, marker, None)
