"""Decides when a put needs a *second round*: another write, which replaces values that its coordinator had missed.

A put without a context, and every put under last-write-wins, must replace all acknowledged values. With W + W > N, each
such value is on at least one of the W nodes that acknowledge the put. That node stores the put, and replies `Conflict`
with the versions that remain beside it, or have won over it by a later timestamp. Before it answers the client, the
coordinator then sends one of these (`node.available.plain.replacing`):

- *The same write with a larger clock*, if it is later than all that was reported.
- *A new write* with a later time and the put's next counter (`version_vectors.COUNTERS_PER_PUT`), because the first may
  have lost by timestamp and count as overwritten. The same applies if the put must *end* more operations, that is, hide
  their other attempts (`values.versions.attempts`).
- *Only the larger clock*, if a later write has replaced the put since. If that write is earlier than the reported
  values, or the put has merely lost by timestamp, the put is written again.
- *Nothing*, if a retry has overtaken the put, a write has ended another attempt at it, or a node held the put beside
  collection elements that may be newer. The put's outcome is then unknown, as it is if the second round fails.

A new write keeps the put's id (`name_of_put`). A command that reads or removes the put's value ends that id. So the
command hides the new write, whichever of the two arrives first. A second round never rewrites another put, because that
put may already have been replaced on another node.

A write is only ever replaced by a later one, so two puts cannot remove each other. One second round is enough: a value
that none of the W nodes held in the first round was not acknowledged when the put began, and is concurrent with it. For
the same reason, a `Conflict` after the client's answer is ignored. A fallback checks all its hints of the key for
conflicts.

A replica may receive the put indirectly first, and then store new elements beside it. It leaves those elements out of
its reply only if the coordinator had seen everything that the replica held before the put (`replica.arrivals`). A write
of elements that has not read first gets a `Conflict` too, with the replica's former record
(`node.available.merging.operation`).

Rejected: reading before each put without a context, which costs a round trip and still races. Conflicts are rare.
"""

from msgspec.structs import replace

from quorate.dynamo.versions.dotted_version_vectors import winner
from quorate.dynamo.versions.kinds import (
    ttl_changes,
)
from quorate.dynamo.versions.record import Context, Record, Sibling, VersionVector
from quorate.dynamo.versions.record_types import TOMBSTONE
from quorate.dynamo.versions.version_vectors import covers, descends
from quorate.dynamo.write_flags import FLAG_CHANGES_ELEMENTS, FLAG_KEEPS_ELEMENTS
from quorate.storage.element_types import CONTEXT_MARKS_MAX
from quorate.values.crdt.sums import observed_resets_for, observed_resets_in
from quorate.values.elements.elements import has_data_elements, latest_time
from quorate.values.elements.merge import clock_excluding
from quorate.values.versions.attempts import has_operation, is_retry_of, latest_of, lists_as_ended
from quorate.values.versions.contexts import context_of
from quorate.values.versions.ended_entries import is_forward_id, nothing_deleted_entry


def context_to_replace(own: Sibling, record: Record, last_write_wins: bool, elements_follow: bool) -> Context | None:
    """The context of the versions in `record` that the put `own` must still replace, even those with later timestamps.

    None if there are none, or if a writer has seen and replaced the put. `elements_follow` means that the record's
    collection elements are newer than the put, and must stay.
    """
    others = [sibling for sibling in record.siblings if sibling.dot != own.dot]
    if not others and own in record.siblings and elements_follow:
        return None
    has_elements = has_data_elements(record.elements)
    is_replaced = len(others) == len(record.siblings) and not last_write_wins
    if not (others or has_elements) or (is_replaced and (elements_follow or not has_elements)):
        return None
    ended = [operation for sibling in others for operation in sibling.ended if operation != own.operation]
    if lists_as_ended(record, own.operation) or any(_has_overtaken(one, own) for one in others):
        ended.append(own.operation)
    time = max([latest_time(record.elements), *[sibling.time for sibling in others]])
    resets = [observed for observed in observed_resets_in(record.elements) if observed.reset] + observed_resets_for(
        record.elements
    )
    return Context(record.clock, time, 0, latest_of(tuple(ended)), tuple(resets[:CONTEXT_MARKS_MAX]))


def _has_overtaken(other: Sibling, own: Sibling) -> bool:
    """True if `other` is another attempt at the put `own`, which may have been acknowledged. `own` must not replace it:
    a later EXPIRE or PERSIST changes that attempt in place, and would be undone."""
    if not own.operation or other.operation != own.operation:
        return False
    is_first_attempt = own.operation not in own.ended
    return (is_first_attempt and is_retry_of(other, own)) or ttl_changes(other.kind) > ttl_changes(own.kind)


ConflictReport = tuple[Context, bytes]
"""A replica's report to the coordinator: the fields `others` and `held` of a `Conflict`."""


def conflict_report(
    flags: int,
    own: Record,
    merged: Record,
    body: bytes,
    last_write_wins: bool,
    held: Record,
    known_before: VersionVector | None = None,
) -> ConflictReport | None:
    """Build the conflict report that a replica sends after merging the write `own` into its record `held`. Returns None
    if there is no conflict.

    `flags` are the flags of the write, and `body` is the encoding of `held`. `known_before` is the replica's clock from
    before the put first reached it, or None if that is unknown.
    """
    if flags & FLAG_CHANGES_ELEMENTS:
        return None if merged is own and not _drops_ttl(own, held) else (context_of(merged), body)
    if len(own.siblings) != 1:
        return None
    if flags & FLAG_KEEPS_ELEMENTS:
        merged = Record(clock_excluding(merged.elements, merged.clock), merged.siblings)
    put = own.siblings[0]
    if _has_rival_delete(own, held):
        return replace(context_of(merged), ended=(put.operation, nothing_deleted_entry(put.operation))), b""
    is_overtaken = covers(held.clock, *put.dot)
    elements_follow = is_overtaken and known_before is not None and descends(own.clock, known_before)
    others = context_to_replace(put, merged, last_write_wins, elements_follow)
    if others is None:
        return None
    if has_data_elements(merged.elements) and _may_be_built_on(put, held, last_write_wins):
        # Report the put's own operation id (even 0) as ended, so that its coordinator skips the second round.
        others = replace(others, ended=latest_of((*others.ended, put.operation)))
    return others, b""


def _has_rival_delete(own: Record, held: Record) -> bool:
    """True if `own` is a repeated DEL that has found its key, and `held` has another delete, which may have too.
    Its coordinator then skips the second round, and the DEL does not count the key."""
    put = own.siblings[0]
    if put.kind != TOMBSTONE or not is_forward_id(put.operation) or nothing_deleted_entry(put.operation) in put.ended:
        return False
    others = [one for one in held.siblings if one.kind == TOMBSTONE and one.operation != put.operation]
    return any(not covers(own.clock, *one.dot) for one in others)


def _may_be_built_on(own: Sibling, held: Record, last_write_wins: bool) -> bool:
    """True if elements in `held` may have been written after the put `own` took effect, so that the put must not remove
    them."""
    attempt = has_operation(held, own.operation)
    if attempt is not None and not (is_forward_id(own.operation) and attempt.dot == own.dot):
        return True
    if not last_write_wins and covers(held.clock, *own.dot) and all(one.dot != own.dot for one in held.siblings):
        return True  # A writer that had seen the put has replaced it.
    return bool(held.siblings) and winner(held.siblings).dot == own.dot and latest_time(held.elements) > own.time


def _drops_ttl(own: Record, held: Record) -> bool:
    """True if the new record `own` drops a string in `held` whose TTL may have changed without the writer seeing it."""
    for sibling in held.siblings:
        has_ttl = ttl_changes(sibling.kind) > 0 or (sibling.expiry_ms > 0 and sibling.kind != TOMBSTONE)
        if has_ttl and sibling not in own.siblings:
            return True
    return False
