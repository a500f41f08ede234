"""The rules of a *conversion*, which changes the `conflicts` mode of a bucket that holds data.

A key whose live siblings differ aborts the conversion. A put that would add a sibling is refused, or aborts it too
(`node.common.buckets.new_siblings`). Only if the operator allows it, such a key keeps its latest live sibling. A
tombstone or an expired value never wins over a live sibling, even with a later timestamp.

Each mode resolves differing copies in its own way, so a *plan* (a ring change in stages) makes all copies equal before
the mode changes:

1. READ_OLD. The bucket keeps its mode, but writes need a majority without fallbacks, or all replicas in a
   `conflicts=none` bucket. In a *walk*, each member sends its records and hints to all their replicas
   (`node.upkeep.buckets.conversion`).
2. READ_NEW, once every member has finished. The bucket has its new mode.

This is enough because a node refuses writes from an older ring. A node's walk therefore sees every copy from before the
plan, and all replicas end up with their merge. With `conflicts=none` that is the highest ballot, which includes every
decided write. A write made during the plan is safe too. Either a majority stores it, so that the first proposer finds
it, or it has replaced all undecided proposals on all replicas. Records lose their ballots before a bucket returns to
`conflicts=none`.

Four cases need more care:

- A delete's tombstone could beat a concurrent value in the new mode. So its timestamp is set to just after the writes
  that its context covers. The actual time of the delete goes into `expiry_ms`, and the grace period counts from it.
- A retried put can leave one sibling for each attempt. All of these siblings stay, with the TTL that readers see,
  because one attempt's follow-up write (`values.plain.second_round`) may remove the others. If a late attempt would
  beat the latest value, that value's timestamp is raised. During the plan, a follow-up write therefore always creates a
  new version.
- A record can hold *strings* (plain values, as siblings) and elements, which share one
  TTL. Elements that have expired through a string's TTL would reappear if that string were dropped. So the conversion
  makes that string win over a tombstone. If the string loses to another string, the walk (or a restore from a backup)
  removes those elements.
- A concurrent string can also extend the TTL of elements. That TTL is then copied into their `Expiry` entries and the
  latest string. This needs no new version, because a merge of two copies of an entry keeps the longer TTL. To shorten
  an entry's TTL, its timestamp is raised by one.

An empty bucket can change without a plan. The ring lists it as `switching`, and its writes then follow the rules of
READ_OLD. If the bucket is still empty when every member uses that ring, it gets the new mode.
"""

from operator import attrgetter

from msgspec.structs import replace

from quorate.base.limits import ENDED_MAX
from quorate.dynamo.ring.buckets import Conflicts
from quorate.dynamo.versions.dotted_version_vectors import winner
from quorate.dynamo.versions.hybrid_logical_clock import TIME_MAX
from quorate.dynamo.versions.record import TOMBSTONE, Record, Sibling
from quorate.storage.element_types import Element, Expiry
from quorate.values.elements.elements import COUNTER, expiry_elements, has_data_elements, shown_type
from quorate.values.expiry.key_epochs import KeyEpoch, current_key_epoch, has_key_epochs, is_boundary, key_epoch_of
from quorate.values.expiry.strings import with_bucket_expiry
from quorate.values.pages.layout import hidden_before, is_paged
from quorate.values.versions.algebra import resolve_last_write_wins
from quorate.values.versions.attempts import representatives
from quorate.values.versions.conflicts import have_different_values


def converted_record(record: Record, conflicts: Conflicts, now_ms: int) -> Record:
    """Rewrite `record`, whose bucket has the mode `conflicts`, so that every mode reads the same latest value from it.

    Returns `record` itself if nothing has to change. Live siblings stay, because the conversion can still be aborted.
    """
    if conflicts != "siblings":
        return resolve_last_write_wins(record)
    return _with_one_ttl(_with_latest_winning(record, now_ms), now_ms)


def would_drop_siblings(record: Record, now_ms: int) -> bool:
    """True if a mode that keeps one sibling would lose a live value of `record`."""
    return len(record.siblings) > 1 and have_different_values(key_epoch_of(record, now_ms).siblings)


def _with_latest_winning(record: Record, now_ms: int) -> Record:
    """Rewrite `record` so that its latest live sibling also wins under last-write-wins."""
    if len(record.siblings) < 2:
        return record
    found = key_epoch_of(record, now_ms)
    if not found.siblings:
        return _without_tombstones(record) if has_data_elements(record.elements) else record
    if winner(record.siblings).dot == found.siblings[-1].dot:
        return record
    dots = [sibling.dot for sibling in found.siblings]
    shows_string = shown_type(found.siblings, found.elements) == COUNTER
    kept: list[Sibling] = []
    dropped: list[Sibling] = []
    latest: list[Sibling] = []
    for one, shown in zip(record.siblings, representatives(record.siblings), strict=True):
        # Keep this expired sibling: its TTL may be the only evidence that older collection elements have expired.
        if one.time < found.since:
            kept.append(one)
        elif shown.dot in dots and (one is shown or (shows_string and 0 < one.operation == shown.operation)):
            attempt = replace(one, kind=shown.kind, expiry_ms=shown.expiry_ms)
            (latest if shown.dot == dots[-1] else kept).append(attempt)
        else:
            dropped.append(one)
    if shows_string and winner(kept + latest) in kept:
        latest[0] = replace(latest[0], time=min(winner(kept).time + 1, TIME_MAX))
    siblings = sorted(
        kept + [_inherit_operation_ids(one, dropped, found.siblings) for one in latest], key=attrgetter("dot")
    )
    return record if siblings == record.siblings else Record(record.clock, siblings, record.elements)


def _with_one_ttl(record: Record, now_ms: int) -> Record:
    """Rewrite `record` so that its collection keeps the same TTL after last-write-wins drops the older siblings."""
    if not record.siblings or not has_data_elements(record.elements) or not has_key_epochs(record.elements):
        return record
    found = key_epoch_of(record, now_ms)
    if not found.siblings:
        return record
    elements, siblings, latest = record.elements, record.siblings, found.siblings[-1]
    alone = current_key_epoch([], expiry_elements(elements), (), now_ms)
    if alone.since > found.since or _ends_before(alone.expiry_ms, found):
        elements = tuple([_extend_to_key_expiry(element, found) for element in elements])
    if _ends_before(current_key_epoch([latest], expiry_elements(elements), (), now_ms).expiry_ms, found):
        siblings = [_give_key_ttl_to_attempt(one, latest, found) for one in siblings]
        latest = _give_key_ttl_to_attempt(latest, latest, found)
    left = current_key_epoch([latest], expiry_elements(elements), (), now_ms)
    if left.expiry_ms != found.expiry_ms or left.own != found.own:
        elements = tuple([_set_to_key_expiry(element, found) for element in elements])
    return (
        record
        if (siblings, elements) == (record.siblings, record.elements)
        else Record(record.clock, siblings, elements)
    )


def _ends_before(expiry_ms: int, found: KeyEpoch) -> bool:
    """True if `expiry_ms` (0: never) is earlier than the expiry of the key epoch `found`."""
    return expiry_ms > 0 and not 0 < found.expiry_ms <= expiry_ms


def _present_expiry(element: Element, found: KeyEpoch) -> Expiry | None:
    """The TTL entry (`Expiry`) that `element` holds. None if it holds no such entry, or if the entry dates from before
    the key last expired (`values.expiry.key_epochs`)."""
    expiry = element.value
    return expiry if isinstance(expiry, Expiry) and element.time >= found.since and not is_boundary(element) else None


def _extend_to_key_expiry(element: Element, found: KeyEpoch) -> Element:
    if (expiry := _present_expiry(element, found)) is None:
        return element
    if _ends_before(expiry.expiry_ms, found):
        expiry = replace(expiry, expiry_ms=found.expiry_ms, own=found.own)
    return replace(element, value=replace(expiry, since=min(expiry.since, found.since)))


def _set_to_key_expiry(element: Element, found: KeyEpoch) -> Element:
    if (expiry := _present_expiry(element, found)) is None:
        return element
    exact = replace(expiry, expiry_ms=found.expiry_ms, own=found.own)
    return element if exact == expiry else replace(element, value=exact, time=min(element.time + 1, TIME_MAX))


def _give_key_ttl_to_attempt(one: Sibling, latest: Sibling, found: KeyEpoch) -> Sibling:
    """Give the key's TTL to the sibling `one`, if it is `latest` or a retry of the same put. A later EXPIRE still
    overrides that TTL."""
    if one.dot != latest.dot and not 0 < one.operation == latest.operation:
        return one
    return replace(one, expiry_ms=found.expiry_ms) if found.own else with_bucket_expiry(one, found.expiry_ms)


def without_revived_elements(record: Record, now_ms: int) -> Record:
    """Remove the expired collection elements that would reappear once last-write-wins keeps only one sibling.

    `record` must be the result of `converted_record`. It must also be the merge of all replicas, because any replica
    may know a longer TTL. A large collection in separate pages is removed here only if all its members have expired;
    `revived_members_before` handles the rest.
    """
    if len(record.siblings) < 2 or not has_data_elements(record.elements):
        return record
    still_expired = set(key_epoch_of(resolve_last_write_wins(record), now_ms).expired)
    revived = set(key_epoch_of(record, now_ms).expired) - still_expired
    elements = tuple([element for element in record.elements if element not in revived])
    return Record(record.clock, record.siblings, elements) if revived else record


def revived_members_before(record: Record, now_ms: int) -> int:
    """Return the HLC time before which a large collection's members must be removed, or 0. They have expired, but would
    reappear once last-write-wins keeps only one sibling."""
    if len(record.siblings) < 2 or not is_paged(record):
        return 0
    since = hidden_before(record, now_ms)
    return since if since > hidden_before(resolve_last_write_wins(record), now_ms) else 0


def revives_elements(record: Record, now_ms: int) -> bool:
    """True if expired collection elements would reappear once last-write-wins keeps only one sibling. `record` must be
    the result of `converted_record`."""
    return without_revived_elements(record, now_ms) is not record or revived_members_before(record, now_ms) > 0


def _without_tombstones(record: Record) -> Record:
    """Drop the record's tombstones if one of them would win last-write-wins over its expired values. An expired value
    must stay, because its TTL also keeps the record's collection elements expired."""
    shown = representatives(record.siblings)
    strings = [one for one, other in zip(record.siblings, shown, strict=True) if other.kind != TOMBSTONE]
    strings = [one for one in strings if one.kind != TOMBSTONE]
    if not strings or winner(record.siblings) in strings:
        return record
    latest = winner(strings)
    dropped = [one for one in record.siblings if one not in strings]
    siblings = [_inherit_operation_ids(one, dropped, []) if one is latest else one for one in strings]
    return Record(record.clock, siblings, record.elements)


def _inherit_operation_ids(heir: Sibling, dropped: list[Sibling], live: list[Sibling]) -> Sibling:
    """Copy the operation ids of the `dropped` siblings to the surviving sibling `heir`, so that a late retry of a
    dropped write is still recognised.

    The ids of `live` siblings are not copied. New ids go after those that `heir` already has, so that the result wins a
    merge with an older copy of `heir`.
    """
    standing = {0, *[one.operation for one in live]}
    operations = [one for sibling in dropped for one in (*sibling.ends, sibling.operation) if one not in standing]
    ended = dict.fromkeys([*heir.ended, *operations])
    return replace(heir, ended=tuple(ended)[: max(ENDED_MAX, len(heir.ended))])
