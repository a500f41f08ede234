"""The rules of a *conversion*, which changes `conflicts` of a bucket that holds data.

Each key keeps the value that a plain read returned before: the latest live sibling. A tombstone or an expired value
does not win over it, however late it is. Each mode resolves differing copies in its own way, so a plan makes all copies
equal before the mode changes:

1. READ_OLD. The bucket keeps its mode, but writes need a majority without fallbacks, or all replicas in a
   `conflicts=none` bucket. Each member sends its records and hints to all their replicas (`node.buckets.conversion`).
2. READ_NEW, once every member has finished. The bucket has its new mode.

This is enough because a node refuses writes from an older ring. Its walk therefore sees every copy from before the
plan, and all replicas end up with their merge. With `conflicts=none` that is the highest ballot, which includes every
decided write. A write during the plan is on a majority, where the first proposer finds it, or has replaced all
undecided proposals on all replicas. Records lose their ballots before a bucket returns to `conflicts=none`.

Four cases need more care:

- A delete with a context can miss a value that the walk has passed, and its tombstone would win in the new mode. So it
  is backdated to just after what its context covers. Its `expiry_ms` holds the real time, from which `grace` counts.
- A retried put can have several attempts. All stay, with the TTL that readers see, because the second round of one may
  remove the others. If a late attempt would beat the latest value, that value gets a later time. A second round during
  the plan is therefore always a new event.
- Elements can have expired through the TTL of a concurrent string, and would return if that string lost. So it beats a
  tombstone. If it loses to another string, the walk or the restore removes those elements.
- A concurrent string can also extend the TTL of elements. Their `Expiry` entries and the latest string then get the
  key's TTL without a new event, since the longer form of an entry wins a merge. An entry that must become shorter gets
  a time one tick later.

An empty bucket can change without a plan. The ring lists it as `switching`, which gives its writes the rules of
READ_OLD. If it is still empty when every member uses that ring, it switches.
"""

from __future__ import annotations

from operator import attrgetter

from msgspec.structs import replace

from quorate.base.limits import ENDED_MAX
from quorate.dynamo.ring.buckets import Conflicts
from quorate.dynamo.versions.dotted_version_vectors import winner
from quorate.dynamo.versions.hybrid_logical_clock import TIME_MAX
from quorate.dynamo.versions.record import TOMBSTONE, Record, Sibling
from quorate.node.crdt.elements import COUNTER, expiry_elements, has_names, shown_type
from quorate.node.expiry.key_epochs import KeyEpoch, current_key_epoch, has_key_epochs, is_boundary, key_epoch_of
from quorate.node.expiry.strings import with_bucket_expiry
from quorate.node.pages.layout import hidden_before, is_paged
from quorate.node.retries.attempts import representatives
from quorate.node.versions.algebra import resolve_last_write_wins
from quorate.storage.element_types import Element, Expiry


def settled(record: Record, conflicts: Conflicts, now_ms: int) -> Record:
    """Rewrite a record of a bucket with this mode, so that every mode shows the same latest value.

    Returns `record` itself if nothing has to change. Live siblings stay, because the conversion can still be aborted.
    """
    if conflicts != "siblings":
        return resolve_last_write_wins(record)
    return _with_one_ttl(_with_latest_winning(record, now_ms), now_ms)


def _with_latest_winning(record: Record, now_ms: int) -> Record:
    if len(record.siblings) < 2:
        return record
    found = key_epoch_of(record, now_ms)
    if not found.siblings:
        return _without_tombstones(record) if has_names(record.elements) else record
    if winner(record.siblings).dot == found.siblings[-1].dot:
        return record
    dots = [sibling.dot for sibling in found.siblings]
    shows_string = shown_type(found.siblings, found.elements) == COUNTER
    kept: list[Sibling] = []
    dropped: list[Sibling] = []
    latest: list[Sibling] = []
    for one, shown in zip(record.siblings, representatives(record.siblings), strict=True):
        if one.time < found.since:  # Keep an expired string: it may be what marks older elements as expired.
            kept.append(one)
        elif shown.dot in dots and (one is shown or (shows_string and 0 < one.operation == shown.operation)):
            attempt = replace(one, kind=shown.kind, expiry_ms=shown.expiry_ms)
            (latest if shown.dot == dots[-1] else kept).append(attempt)
        else:
            dropped.append(one)
    if shows_string and winner(kept + latest) in kept:
        latest[0] = replace(latest[0], time=min(winner(kept).time + 1, TIME_MAX))
    siblings = sorted(kept + [_inheriting(one, dropped, found.siblings) for one in latest], key=attrgetter("dot"))
    return record if siblings == record.siblings else Record(record.clock, siblings, record.elements)


def _with_one_ttl(record: Record, now_ms: int) -> Record:
    """Rewrite `record` so that its elements keep their TTL when all strings but the latest are dropped."""
    if not record.siblings or not has_names(record.elements) or not has_key_epochs(record.elements):
        return record
    found = key_epoch_of(record, now_ms)
    if not found.siblings:
        return record
    elements, siblings, latest = record.elements, record.siblings, found.siblings[-1]
    alone = current_key_epoch([], expiry_elements(elements), (), now_ms)
    if alone.since > found.since or _ends_before(alone.expiry_ms, found):
        elements = tuple([_prolonged_expiry(element, found) for element in elements])
    if _ends_before(current_key_epoch([latest], expiry_elements(elements), (), now_ms).expiry_ms, found):
        siblings = [_prolonged_attempt(one, latest, found) for one in siblings]
        latest = _prolonged_attempt(latest, latest, found)
    left = current_key_epoch([latest], expiry_elements(elements), (), now_ms)
    if left.expiry_ms != found.expiry_ms or left.own != found.own:
        elements = tuple([_exact_expiry(element, found) for element in elements])
    return (
        record
        if (siblings, elements) == (record.siblings, record.elements)
        else Record(record.clock, siblings, elements)
    )


def _ends_before(expiry_ms: int, found: KeyEpoch) -> bool:
    return expiry_ms > 0 and not 0 < found.expiry_ms <= expiry_ms


def _present_expiry(element: Element, found: KeyEpoch) -> Expiry | None:
    """The `Expiry` in `element`, if it applies to the key's current lifetime (`node.expiry.key_epochs`)."""
    expiry = element.value
    return expiry if isinstance(expiry, Expiry) and element.time >= found.since and not is_boundary(element) else None


def _prolonged_expiry(element: Element, found: KeyEpoch) -> Element:
    if (expiry := _present_expiry(element, found)) is None:
        return element
    if _ends_before(expiry.expiry_ms, found):
        expiry = replace(expiry, expiry_ms=found.expiry_ms, own=found.own)
    return replace(element, value=replace(expiry, since=min(expiry.since, found.since)))


def _exact_expiry(element: Element, found: KeyEpoch) -> Element:
    if (expiry := _present_expiry(element, found)) is None:
        return element
    exact = replace(expiry, expiry_ms=found.expiry_ms, own=found.own)
    return element if exact == expiry else replace(element, value=exact, time=min(element.time + 1, TIME_MAX))


def _prolonged_attempt(one: Sibling, latest: Sibling, found: KeyEpoch) -> Sibling:
    """Give `one` the key's TTL if it is `latest` or a retry of the same write. A later EXPIRE still wins over it."""
    if one.dot != latest.dot and not 0 < one.operation == latest.operation:
        return one
    return replace(one, expiry_ms=found.expiry_ms) if found.own else with_bucket_expiry(one, found.expiry_ms)


def without_revived_elements(record: Record, now_ms: int) -> Record:
    """Remove from a `settled` record the expired elements that would return if only its winning sibling stayed.

    `record` must be the merge of all replicas, because another may know a longer TTL. A tree of paged members is
    removed only if all of them have expired; see `revived_members_before`.
    """
    if len(record.siblings) < 2 or not has_names(record.elements):
        return record
    still_expired = set(key_epoch_of(resolve_last_write_wins(record), now_ms).expired)
    revived = set(key_epoch_of(record, now_ms).expired) - still_expired
    elements = tuple([element for element in record.elements if element not in revived])
    return Record(record.clock, record.siblings, elements) if revived else record


def revived_members_before(record: Record, now_ms: int) -> int:
    """The HLC time before which a large collection's members must be removed, or they would reappear. 0 if none."""
    if len(record.siblings) < 2 or not is_paged(record):
        return 0
    since = hidden_before(record, now_ms)
    return since if since > hidden_before(resolve_last_write_wins(record), now_ms) else 0


def revives_elements(record: Record, now_ms: int) -> bool:
    """True if expired elements of a `settled` record would return if only its winning sibling stayed."""
    return without_revived_elements(record, now_ms) is not record or revived_members_before(record, now_ms) > 0


def _without_tombstones(record: Record) -> Record:
    """Drop the tombstones of a record without a live string, if one of them would win over an expired string."""
    shown = representatives(record.siblings)
    strings = [one for one, other in zip(record.siblings, shown, strict=True) if other.kind != TOMBSTONE]
    strings = [one for one in strings if one.kind != TOMBSTONE]
    if not strings or winner(record.siblings) in strings:
        return record
    latest = winner(strings)
    dropped = [one for one in record.siblings if one not in strings]
    siblings = [_inheriting(one, dropped, []) if one is latest else one for one in strings]
    return Record(record.clock, siblings, record.elements)


def _inheriting(heir: Sibling, dropped: list[Sibling], live: list[Sibling]) -> Sibling:
    """Add the operation ids of `dropped` siblings to `heir`, so that a late retry of those writes is still recognised.

    The ids of `live` siblings are left out. The heir's own ids stay in front, so that this form of it wins a merge with
    the earlier one.
    """
    standing = {0, *[one.operation for one in live]}
    operations = [one for sibling in dropped for one in (*sibling.ends, sibling.operation) if one not in standing]
    ended = dict.fromkeys([*heir.ended, *operations])
    return replace(heir, ended=tuple(ended)[: max(ENDED_MAX, len(heir.ended))])
