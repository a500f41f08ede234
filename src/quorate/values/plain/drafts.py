"""What retries, TTLs and collections do before and after the paper's put (`dynamo.store.new_versions`).

Say a client's write 7 was stored twice, with the dots (A, 1) and (B, 1), and another client has read only the first.
For that client's put, `prepare` widens the context {A: 1} to {A: 1, B: 1}, so that the paper's put replaces both. The
paper knows no collections, so `keep_unseen` then adds the members that the client has not read.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from quorate.dynamo.versions.draft import Draft
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS, TIME_MAX
from quorate.dynamo.versions.kinds import with_blind_flag
from quorate.dynamo.versions.record import TOMBSTONE, Context, Record, Sibling, VersionVector
from quorate.values.crdt.sums import with_observed_resets
from quorate.values.elements.merge import clock_excluding, unseen_elements
from quorate.values.expiry.late_extensions import strings_that_fit
from quorate.values.expiry.strings import resolve_expiry
from quorate.values.plain.unread import strings_before, with_unread
from quorate.values.requests import PutRequest
from quorate.values.versions.algebra import deleted_ids, ended_ids, seen_siblings, time_after_all
from quorate.values.versions.attempts import latest_of, without_old_retries
from quorate.values.versions.contexts import context_of, join_contexts, time_of, with_all_attempts
from quorate.values.versions.ended_entries import retry_time_entry
from quorate.values.versions.retention import is_long
from quorate.values.versions.shared_times import lists_writes, without_old_shared_time, without_shared_time
from quorate.values.versions.write_rules import HEALTHY, WriteRules


class Scope:
    """What a put replaces, and what it must keep."""

    __slots__ = ("replaced", "seen", "since", "unread")

    def __init__(self, seen: Context, replaced: VersionVector, since: int) -> None:
        self.seen = seen
        """The context for the paper's put."""
        self.replaced = replaced
        """Covers the elements that the put removes."""
        self.since = since
        """Values from before this time had expired when the client read the key (`Context.since`)."""
        self.unread: Sequence[Sibling] = ()
        """The expired strings that stay (`values.plain.unread`)."""


def draft_of_value(request: PutRequest, bucket_ttl_ms: int, now_ms: int) -> Draft:
    """The value that `request` writes, with its expiry."""
    kind, expiry_ms = resolve_expiry(request, bucket_ttl_ms, now_ms)
    if request.context is None:
        kind = with_blind_flag(kind)
    return Draft(request.value, request.content_type, kind, expiry_ms)


def prepare(
    record: Record | None,
    seen: Context | None,
    replaces_all: bool,
    draft: Draft,
    is_retry: bool,
    now_ms: int,
    rules: WriteRules,
) -> Scope | None:
    """Widen the writer's context `seen`, and complete `draft`. Returns None if the put simply overwrites `record`.

    Raises `CallerError` if the expired values that must stay do not fit.
    """
    if seen is None and not is_retry and _overwrite_simply(record, draft, now_ms):
        return None
    if seen is None:
        context = context_of(record)
    else:
        context = seen if record is None else with_all_attempts(record, seen)
        if replaces_all:
            context = join_contexts(context_of(record), context)
    scope = Scope(context, context.clock if draft.removes is None else draft.removes, 0 if seen is None else seen.since)
    replaced = seen_siblings(record, context.clock)
    if record is not None and not replaces_all:
        if record.elements:  # The put must be later than the elements too.
            scope.seen = replace(context, time=max(context.time, time_of(record)))
        if scope.since:
            unread = strings_that_fit(strings_before(record, scope.since), record, len(draft.value), now_ms, rules)
            scope.unread = unread
            draft.removes = clock_excluding(unread, scope.replaced)
            replaced = [one for one in replaced if one not in unread]
    ended = context.ended
    if is_retry and draft.operation:
        ended = (*ended, retry_time_entry(now_ms), draft.operation)
    draft.ended = _with_inherited(draft.ended, ended_ids(replaced, ended), now_ms, context.time)
    if rules is not HEALTHY and is_long(draft.ended):
        draft.ended = without_old_retries(draft.ended, now_ms, rules)
    if draft.kind == TOMBSTONE:
        draft.deleted = deleted_ids(replaced)
        if draft.expiry_ms and not replaces_all:  # A backdated delete (`values.conversion_rules`).
            draft.time = time_after_all(replaced, min(context.time + 1, TIME_MAX))
    return scope


def _with_inherited(own: tuple[int, ...], inherited: tuple[int, ...], now_ms: int, after: int) -> tuple[int, ...]:
    """Return the `ended` list of a write that follows the time `after`. `own` is empty, or has its shared time."""
    if own:
        return latest_of(own + without_shared_time(inherited))
    return without_old_shared_time(inherited, max(now_ms << LOGICAL_BITS, after)) if inherited else ()


def _overwrite_simply(record: Record | None, draft: Draft, now_ms: int) -> bool:
    """Complete `draft`, and return True, if `record` has no elements, and no operation ids that it must inherit."""
    if record is None:
        return True
    if record.elements:
        return False
    for sibling in record.siblings:
        if draft.kind == TOMBSTONE and sibling.operation:
            return False
        if sibling.ended:
            if lists_writes(sibling.ended) or len(record.siblings) > 1:
                return False
            draft.ended = draft.ended or _with_inherited((), sibling.ended, now_ms, sibling.time)
    return True


def keep_unseen(old: Record | None, new: Record, own: Sibling, scope: Scope, now_ms: int, rules: WriteRules) -> Record:
    """Return the record `new` of the put that wrote `own`, plus the elements and expired strings of `old` that survive.
    Also record how much of each counter the put removes (`values.crdt.sums`)."""
    before = () if old is None else old.elements
    if before:
        new = Record(new.clock, new.siblings, unseen_elements(before, scope.replaced))
    if old is not None and scope.since:
        new = with_unread(new, old, scope.since, list(scope.unread), own.dot, now_ms, rules)
    marks = scope.seen.marks
    if before or marks:
        return Record(new.clock, new.siblings, with_observed_resets(before, new.elements, marks, own.dot, own.time))
    return new
