"""Builds the new record after an *event*: one write to a counter or collection. `values.crdt.writes` applies the
event's commands.

The values of expired key epochs may stay in the record, because another node may have extended their TTL. A
*boundary* is an element that separates two epochs (`values.expiry.key_epochs`).

A *shard* is one actor's part of a counter, and an *observed reset* records how much of it was removed
(`values.crdt.sums`). A *read-and-reset* is a GETSET of a counter. A *patch* is an APPEND or SETRANGE. A sibling's
`ended` list holds the ids of replaced puts, so that readers ignore late retries of them (`values.versions.attempts`).
"""

from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.kinds import (
    has_blind_flag,
    own_expiry_ms,
    ttl_changes,
)
from quorate.dynamo.versions.record_types import TOMBSTONE, Actor, Dot, Record, Sibling
from quorate.dynamo.versions.version_vectors import end_of_block
from quorate.storage.element_types import Element, Elements, Expiry, ObservedReset, StoredValue
from quorate.values.crdt.sums import (
    Shard,
    effective_resets,
    fold_resets_into_values,
    is_shard,
    observed_resets_for,
    reset_elements,
    resets_after,
)
from quorate.values.elements.elements import EXPIRY, LATEST, elements_of, expiry_elements, has_data_elements
from quorate.values.elements.merge import element_sort_key
from quorate.values.expiry.kept_expiry import KeptExpiry
from quorate.values.expiry.key_epochs import (
    KeyEpoch,
    boundary_at,
    current_key_epoch,
    has_key_epochs,
    is_boundary,
    key_epoch_of,
)
from quorate.values.expiry.late_extensions import (
    BOUNDARIES_MAX,
    expired_strings_to_keep,
    first_gap,
    limit_boundaries,
    require_room_for_elements,
    strings_that_fit,
)
from quorate.values.expiry.strings import with_bucket_expiry, with_own_expiry
from quorate.values.versions.algebra import update
from quorate.values.versions.attempts import latest_of, unfinished_puts, with_needed_retries
from quorate.values.versions.contexts import context_of
from quorate.values.versions.ended_entries import as_operation_hashes
from quorate.values.versions.losers import is_loser, without_losers
from quorate.values.versions.write_rules import EXPIRED_KEPT_MS, SUPERSEDED_KEPT_MS, WriteRules

NO_INHERITED_TTL: Final = KeptExpiry()
EXPIRED_ELEMENTS_MAX: Final = 128
"""Limits a record's growth during a network partition. Once its expired epochs hold more elements than this, the epochs
that began during the partition are dropped soon after they expire."""

_time: Final = attrgetter("time")


class ElementEvent:
    """One write to the counter or collection in `record`. The caller changes the public attributes, and then calls
    `result`."""

    def __init__(self, record: Record, actor: Actor, time: int, now_ms: int, rules: WriteRules) -> None:
        self._record = record
        self.rules = rules
        self.actor = actor
        self.counter = end_of_block(record.clock.get(actor, 0)) + 1
        self.time = time
        self.now_ms = now_ms
        self.merges = not rules.linear
        """True if concurrent writes can occur and must merge, that is, unless the bucket has `conflicts=none`."""
        self.found = found = self._current_epoch()  # The part of the record that was alive before the event.
        self.resets: dict[Shard, ObservedReset] = (
            effective_resets(record.elements, found.since) if found.elements else {}
        )
        # A `conflicts=none` bucket stores no resets. Apply and drop any that date from before it had that setting.
        if rules.linear and self.resets:
            found.elements = fold_resets_into_values(found.elements, self.resets)
            self.resets = {}
        self.since = found.since  # The HLC time at which the key's epoch began.
        self.expiry_ms = found.expiry_ms
        self.own = found.own  # True if a command has set the key's expiry, so that the bucket's TTL does not apply.
        self.sets_expiry = False
        self.drops_expiry = False
        """True if the event removes the key's own TTL, so that the bucket's `ttl` applies again."""
        self.kept: KeptExpiry = NO_INHERITED_TTL
        """The TTL that the new string inherits from the value that it replaces."""
        self.restarts_ttl = True
        """True if the event restarts the bucket's `ttl` for this key. False if the event only undoes a write that
        should have been refused."""
        self.reset_names: set[bytes] = set()
        """The names of the elements that the event has assigned or removed."""
        self.new_resets: list[ObservedReset] = []
        """The counter resets that the event adds. Each records how much of one actor's increments was removed."""
        self.removed_strings: set[Dot] = set()
        self._removed_copies: set[tuple[bytes, Actor, int]] = set()
        self.taken: list[int] = []
        """The ids of the puts whose values the event returns or edits. They are added to `Sibling.ended`, so that
        readers ignore late retries of those puts."""
        self.cleared = False
        """True if the event has removed the key's whole value."""
        self.may_keep_expired = self.merges
        """True if expired strings may stay in the record. False once the event has deleted or replaced the value."""
        self.kept_expired: list[Sibling] = []
        """The expired strings to keep when the event patches or copies a string. Set by `keep_expired_strings`."""
        self.keeps_from = 0
        """Set by `result`: expired values stay in the record if they were written at or after this HLC time."""
        self.gap = (0, 0)
        """Set by `result`: a range of HLC times whose expired values were dropped to save room, as an exception to
        `keeps_from`."""
        if not found.lives:
            self.begin_key_epoch()

    def _current_epoch(self) -> KeyEpoch:
        record = self._record
        found = key_epoch_of(record, self.now_ms)
        if found.since or not found.lives:
            return found
        # The record stores no epoch start: it has only strings, or elements in the old format
        # (`values.expiry.old_elements`). Treat its live values as one epoch, with one TTL.
        if found.elements and has_key_epochs(record.elements):
            return found
        heads = expiry_elements(record.elements) if found.elements else ()
        found = current_key_epoch(found.siblings, heads, found.elements, self.now_ms)
        if record.elements and self.merges:
            found.since = _since_of_strings(record, found)
        return found

    def begin_key_epoch(self) -> None:
        """Begin a new epoch: the key is empty, so the next write creates it."""
        self.since = self.time
        self.expiry_ms = 0
        self.own = False
        self.sets_expiry = False

    def forget_expiry(self) -> None:
        """Remove the key's TTL, because the event replaces its value without beginning a new epoch."""
        self.expiry_ms = 0
        self.own = False
        self.sets_expiry = False
        self.drops_expiry = True
        self.kept = NO_INHERITED_TTL

    def since_after_read_and_reset(self) -> int:
        """The HLC time at which the key's epoch starts, if this event reads a counter and replaces it with a number."""
        if not self.merges:
            return self.time
        if self.cleared or self.sets_expiry or self.since != self.found.since:
            return self.since  # The key is new, or an earlier request of this event has changed it.
        return since_after_read_and_reset(self._record, self.found, self.time)

    def remove_strings(self, dots: list[Dot]) -> None:
        self.removed_strings.update(dots)
        self.found.siblings = [one for one in self.found.siblings if one.dot not in dots]

    def mark_copies_for_removal(self, elements: list[Element]) -> list[tuple[bytes, Actor, int]]:
        """Make `result` leave out any copies of `elements` that an earlier write put into an expired epoch
        (`_copies_for_replaced`). Returns the sort keys that such copies would have."""
        places = [(element.name, element.actor, element.counter + 2) for element in elements]
        if self.found.expired:
            self._removed_copies.update(places)
        return places

    def note_edit_of(self, strings: list[Sibling]) -> None:
        """Record that the event edits `strings`, so that a late retry of an earlier put or delete cannot undo the
        edit."""
        read = strings + [one for one in self._record.siblings if one.kind == TOMBSTONE]
        self.taken += unfinished_puts(read, self.now_ms, self.rules.last_write_wins)

    def keep_expired_strings(self, new_bytes: int) -> None:
        """Choose which expired strings stay beside a new string of `new_bytes`, in case another node has extended their
        TTL. Raises `CallerError` if the record has no room for those that must stay."""
        record = self._record
        now_ms = self.now_ms
        rules = self.rules
        expired = expired_strings_to_keep(record, now_ms, rules) if self.may_keep_expired else []
        self.kept_expired = [
            one for one in strings_that_fit(expired, record, new_bytes, now_ms, rules) if one.actor != self.actor
        ]

    def require_room(self) -> None:
        """Raise `CallerError` if the event recreates the key during a network partition, and the record would have to
        keep too many expired elements."""
        if self.rules.apart_since_ms and not self.found.lives and not self.cleared:
            require_room_for_elements(self._expired_elements_to_keep(self._oldest_kept_time()))

    def element(self, name: bytes, value: StoredValue) -> Element:
        """Build an element with this event's dot and time."""
        return Element(name, self.actor, self.counter, self.time, value)

    def expiry_after_write(self) -> int:
        """The key's expiry after this event: the one that a command has set, or else the bucket's `ttl` counted from
        now."""
        if self.own or not self.restarts_ttl:
            return self.expiry_ms
        return self.now_ms + self.rules.ttl_ms if self.rules.ttl_ms else 0

    def result(self, string: Sibling | None, elements: Elements, counter: int) -> Record:
        """Build the new record from the live `elements` and the `string` that the event wrote, if any. `counter` is the
        highest counter among the event's dots."""
        record = self._record
        found = self.found
        lives = string is not None or bool(elements) or (bool(found.siblings) and not self.cleared)
        self.expiry_ms = self.expiry_after_write()
        self.keeps_from = keeps_from = self._oldest_kept_time()
        expired = self._expired_elements_to_keep(keeps_from)
        if (
            self.reset_names
            and self.rules.apart_since_ms
            and (copies := self._copies_for_replaced(elements, keeps_from))
        ):
            expired = tuple(sorted(expired + copies, key=element_sort_key))
            counter = self.counter + 2
        spared = [] if lives or expired else self.expired_strings()
        if string is not None:
            siblings = self._siblings_with(string)
        elif spared:
            siblings = self._with_taken_put_ids(spared) if self.must_list_taken_puts() else spared
        elif not lives and not expired:
            siblings = [self._new_sibling(b"", "", TOMBSTONE, 0)]
        else:
            siblings = (
                [] if self.cleared else self._surviving_siblings(keeps_from if elements or expired else self.time)
            )
            if self.must_list_taken_puts() or (elements and self._clears_replaced_put_ids()):
                siblings = self._with_taken_put_ids(siblings)
        values = tuple(sorted(elements + expired, key=element_sort_key)) if expired else elements
        boundaries = self._boundaries_for_new_record(keeps_from) if found.expired else []
        if any(element.dot == (self.actor, self.counter + 1) for element in boundaries):
            counter = max(counter, self.counter + 1)
        clock = {**record.clock, self.actor: counter if values else self.counter}
        resets = self._reset_elements_after(elements, values) if self.merges else []
        if not values and not spared and (string is not None or not lives):
            return Record(clock, siblings, (*self._epoch_start_element(string), *resets))
        if lives:
            expiry = Expiry(self.since, self.expiry_ms, self.own, bool(expired))
        else:
            expiry = Expiry(self.time, self.now_ms, False, True)
        own_expiry = self._own_expiry_elements(lives, keeps_from) if values else []
        latest = [self.element(LATEST, expiry)]
        if boundaries and expired:
            latest = sorted(latest + boundaries, key=element_sort_key)
        return Record(clock, siblings, (*latest, *resets, *own_expiry) + values)  # noqa: RUF005

    def _epoch_start_element(self, string: Sibling | None) -> Elements:
        """If a GETSET has replaced a counter with `string`, return an element that records when the counter's epoch
        began. Otherwise return no elements.

        The element expires immediately instead of carrying the string's TTL. The reason is that the string can lose
        under last-write-wins, and its TTL must then stop applying.
        """
        if string is None or not self.merges or self.since >= self.time:
            return ()
        return (self.element(LATEST, Expiry(self.since, self.time >> LOGICAL_BITS)),)

    def expired_strings(self) -> list[Sibling]:
        """The expired strings to keep when the key has no live value. Another node may have extended their TTL."""
        if self.cleared or not self.merges:
            return []
        after_ms = 0 if self.rules.apart_since_ms else max(0, self.now_ms - EXPIRED_KEPT_MS)
        siblings = without_losers(self._record.siblings)
        strings = [one for one in siblings if one.kind != TOMBSTONE and one.time < self.found.since]
        return [one for one in strings if after_ms < one.expiry_ms <= self.now_ms]

    def _siblings_with(self, string: Sibling) -> list[Sibling]:
        """Return the siblings after the event has written `string`, which replaces all others. If `string` derives from
        the old value, as after APPEND, the expired strings in `kept_expired` stay too, because another node may have
        extended their TTL."""
        kept = self.kept if self.merges else NO_INHERITED_TTL
        kept = kept.changed(self.time, self.now_ms, self.expiry_ms) if self.sets_expiry else kept
        blind = has_blind_flag(string.kind)
        kind = kept.kind(self.expiry_ms, self.own, blind and self.merges)
        new = self._new_sibling(string.value, string.content_type, kind, self.expiry_ms)
        if kept.origin:
            new = new.with_origin(kept.origin, kept.stamp or ())
        siblings = [new if has_blind_flag(kind) else new.as_edit(self.rules.edit)]
        if not blind:
            siblings += self.kept_expired
        return sorted(siblings, key=lambda one: one.dot)

    def _new_sibling(self, value: bytes, content_type: str, kind: int, expiry_ms: int) -> Sibling:
        record = Record(self._record.clock, self._record.siblings)
        seen = context_of(record)
        if self.must_list_taken_puts():
            seen = replace(seen, ended=(*seen.ended, *as_operation_hashes(self.taken)))
        new = update(record, seen, self.actor, self.time, value, content_type, kind, expiry_ms, 0).siblings[0]
        return with_needed_retries(new, self.now_ms, self.rules)

    def _with_taken_put_ids(self, siblings: list[Sibling]) -> list[Sibling]:
        """Return `siblings`, with the ids in `taken` added to their `ended` lists. If no sibling holds a value, return
        a new tombstone with those ids instead. A tombstone is never added beside a value, because the tombstone could
        win."""
        shown = without_losers(siblings)
        if all(one.kind == TOMBSTONE for one in shown):
            return [self._new_sibling(b"", "", TOMBSTONE, 0)]
        names = as_operation_hashes(self.taken)
        return [replace(one, ended=latest_of((*one.ended, *names))) if one in shown else one for one in siblings]

    def must_list_taken_puts(self) -> bool:
        """True if the new record must list the ids in `taken`, so that late retries of those puts are ignored."""
        return bool(self.taken) and self.merges

    def _clears_replaced_put_ids(self) -> bool:
        """True if the event removes siblings that list the ids of replaced puts (`ended`). A new sibling must inherit
        those ids, or late retries of the puts would reappear."""
        return self.cleared and self.merges and any(one.ended for one in self._record.siblings)

    def _oldest_kept_time(self) -> int:
        """Return the HLC time from which expired values stay in the record. Older ones are dropped."""
        found = self.found
        if self.cleared or not self.merges:
            return self.time
        if not found.lives:
            return 0 if self.rules.apart_since_ms else self._last_old_boundary()
        is_young = self.now_ms < (found.since >> LOGICAL_BITS) + EXPIRED_KEPT_MS
        return 0 if found.since and (self.rules.apart_since_ms or is_young) else self.time

    def _last_old_boundary(self) -> int:
        """Return the HLC time before which epochs can be dropped, because no extension of their TTL can still arrive.
        Returns 0 if there is no such time."""
        previous = self.found.previous
        old_before = (self.now_ms - SUPERSEDED_KEPT_MS) << LOGICAL_BITS
        if previous < old_before:
            return previous
        times = [element.time for element in self._boundaries_before(previous)]
        return max([0, *times[:-BOUNDARIES_MAX], *[time for time in times if time < old_before]])

    def _boundaries_before(self, before: int) -> list[Element]:
        """The record's epoch boundaries before the HLC time `before`, oldest first."""
        found: list[Element] = []
        elements = [
            element
            for element in expiry_elements(self._record.elements)
            if element.time < before and is_boundary(element)
        ]
        for element in sorted(elements, key=_time):
            if not found or self._time_slot_of(found[-1].time) < self._time_slot_of(element.time):
                found.append(element)
        return found

    def _time_slot_of(self, time: int) -> int:
        """The number of the time slot that contains the HLC `time`. A key keeps at most one boundary per slot."""
        return (time >> LOGICAL_BITS) * (BOUNDARIES_MAX - 1) // self.rules.in_flight_max_ms

    def _has_too_many_expired(self) -> bool:
        """True if the key was created and expired again during a network partition, and its earlier epochs hold more
        than `EXPIRED_ELEMENTS_MAX` elements."""
        found = self.found
        if found.lives or not 0 < self.rules.apart_since_ms <= found.previous >> LOGICAL_BITS:
            return False
        return len([element for element in found.expired if element.time < found.previous]) > EXPIRED_ELEMENTS_MAX

    def _dropped_range(self) -> tuple[int, int]:
        """Return the range of HLC times whose expired epochs are dropped to save room during a partition, or (0, 0).
        Epochs before the range stay, because an unreachable replica may extend their TTL. Epochs after the range stay,
        because a reachable replica may extend theirs."""
        if not self._has_too_many_expired():
            return 0, 0
        end = self._last_old_boundary()
        return first_gap([*[element.time for element in self._boundaries_before(end)], end], self.rules)

    def _boundaries_for_new_record(self, keeps_from: int) -> list[Element]:
        """The epoch boundaries for the new record. One may be added to separate the epoch that has just expired from
        older ones."""
        if self.cleared or not self.merges:
            return []
        found = self.found
        previous = self.found.previous
        begin, end = self.gap
        held = self._boundaries_before(found.since if found.lives else previous)
        kept = [element for element in held if element.time > keeps_from and not begin < element.time <= end]
        if found.lives or keeps_from >= previous or (self.rules.apart_since_ms and not self._has_too_many_expired()):
            return kept
        is_due = not kept or self._time_slot_of(kept[-1].time) < self._time_slot_of(previous)
        if is_due and any(element.time < previous for element in found.expired):
            # The event's own `LATEST` element already has the dot with `self.counter`, so use the next counter.
            kept.append(Element(LATEST, self.actor, self.counter + 1, previous, boundary_at(previous)))
        return limit_boundaries(kept)

    def _expired_elements_to_keep(self, keeps_from: int) -> Elements:
        if not self.found.expired:
            return ()
        begin, end = self.gap = self._dropped_range()
        kept = [
            element
            for element in self.found.expired
            if element.time >= keeps_from and element.name not in self.reset_names
        ]
        if self._removed_copies:
            kept = [element for element in kept if element_sort_key(element) not in self._removed_copies]
        return tuple([element for element in kept if not begin <= element.time < end] if end else kept)

    def _copies_for_replaced(self, elements: Elements, keeps_from: int) -> Elements:
        """Copy the new value of each assigned member that also exists in an expired epoch. The copy gets the expired
        value's time, so it belongs to that epoch.

        Without the copy, the member would be missing if the current epoch is dropped (`_dropped_range`) while another
        node extends the expired epoch's TTL.
        """
        copies = []
        for name in sorted(self.reset_names):
            times = [element.time for element in elements_of(self.found.expired, name) if element.time >= keeps_from]
            for new in elements_of(elements, name) if times else ():
                if new.dot == (self.actor, self.counter) and not is_shard(new):
                    copies.append(Element(name, self.actor, self.counter + 2, min(times), new.value))
        return tuple(copies)

    def _surviving_siblings(self, keeps_from: int) -> list[Sibling]:
        """Return the strings and tombstones that survive this event, updated to the key's current TTL."""
        record = self._record
        found = self.found
        if not record.siblings:
            return []
        live = [one.dot for one in found.siblings]
        # A retried put can have several siblings with one operation id. If one of them is live, keep them all, because
        # one of the others may still replace the live one (`values.plain.second_round`).
        operations = [one.operation for one in found.siblings if one.operation]
        # Keep expired strings only if epochs separate them from the live values. Otherwise they would share the live
        # TTL, and reappear.
        in_epochs = not found.lives or has_data_elements(record.elements) and has_key_epochs(record.elements)  # noqa: RUF021
        siblings = []
        standing = without_losers(record.siblings)
        for one in standing:
            if one.dot in self.removed_strings:
                continue
            if one.dot in live or one.operation in operations:
                siblings.append(self._with_expiry(one))
            elif one.kind == TOMBSTONE or (in_epochs and keeps_from <= one.time < self.since):
                siblings.append(one)
        # Siblings that lost under last-write-wins stay only if all winners do (`values.versions.losers`).
        if len(standing) < len(record.siblings) and len(siblings) == len(standing):
            return sorted(siblings + [one for one in record.siblings if is_loser(one)], key=lambda one: one.dot)
        return siblings

    def _with_expiry(self, string: Sibling) -> Sibling:
        expiry_ms = self.expiry_ms
        if self.sets_expiry:
            return with_own_expiry(string, expiry_ms, self.now_ms)
        outlives = expiry_ms and not 0 < string.expiry_ms <= expiry_ms
        if outlives and not self.own and own_expiry_ms(string.kind, string.expiry_ms) < 0:
            # The bucket's `ttl` was set or shortened after this string was written.
            return with_bucket_expiry(string, expiry_ms)
        return string

    def _own_expiry_elements(self, lives: bool, keeps_from: int) -> list[Element]:
        """Return the elements that hold the key's own TTL (`EXPIRY`) in the new record. The last expired epoch keeps
        its `EXPIRY` element, so that this TTL also applies to concurrent writes."""
        kept: list[Element] = []
        ended: Element | None = None
        if not self.cleared and has_data_elements(self._record.elements):
            for element in expiry_elements(self._record.elements):
                if element.name != EXPIRY:
                    continue
                if isinstance(element.value, int) and (element.value < 0 or self._outlives_old_elements()):
                    continue
                if not self.found.lives or element.time < self.found.since:
                    if keeps_from <= element.time < self.since and (
                        ended is None or _expiry_in(ended) < _expiry_in(element)
                    ):
                        ended = element if 0 < _expiry_in(element) <= self.since >> LOGICAL_BITS else ended
                elif lives and not (self.sets_expiry or self.drops_expiry) and self.since == self.found.since:
                    kept.append(element)
        if ended is not None:
            kept.append(ended)
        if lives and self.sets_expiry:
            kept.append(self.element(EXPIRY, Expiry(self.since, self.expiry_ms, True)))
        return sorted(kept, key=element_sort_key) if len(kept) > 1 else kept

    def _outlives_old_elements(self) -> bool:
        """True if the record is in the old format, and its string is still live although its elements have expired."""
        return bool(self.found.siblings) and not self.found.elements and not has_key_epochs(self._record.elements)

    def _reset_elements_after(self, live: Elements, values: Elements) -> list[Element]:
        elements = self._record.elements
        new = list(self.new_resets)
        if self.cleared:
            new += observed_resets_for(elements)
        elif self.reset_names:
            for name in sorted(self.reset_names):
                new += observed_resets_for(elements_of(elements, name))
        if self.sets_expiry and self.expiry_ms:
            new += observed_resets_for([element for element in live if element.actor != self.actor], reset=False)
        dot = (self.actor, self.counter)
        in_touch_ms = self.rules.in_touch_ms(self.now_ms)
        return resets_after(reset_elements(elements), new, values, dot, self.time, self.found.since, in_touch_ms)


def _expiry_in(element: Element) -> int:
    value = element.value
    return value.expiry_ms if isinstance(value, Expiry) else value if isinstance(value, int) else 0


def _since_of_strings(record: Record, found: KeyEpoch) -> int:
    """The HLC time at which the epoch of the plain strings in `found` began."""
    since = found.since
    for element in elements_of(record.elements, LATEST) if found.siblings else ():
        # Ignore elements older than the string: they belong to a value that it replaced.
        if isinstance(element.value, Expiry) and element.time >= found.since and not is_boundary(element):
            since = min(since, element.value.since)
    return since


def since_after_read_and_reset(record: Record, found: KeyEpoch, time: int) -> int:
    """Return the HLC time at which the key's epoch starts, after a GETSET at `time` replaces the counter `found`.

    If the counter has never had a TTL, a new epoch starts at `time`. Otherwise the old epoch continues, because a
    replica that missed the reset may keep counting until the old TTL expires. A new epoch would hide those increments
    in the merge, although no client has read them.

    The new value must store the epoch's start, because that replica forgets it when the old TTL expires.
    """
    strings = found.siblings
    is_continued = bool(strings) and found.since < strings[0].time
    return found.since if is_continued or found.expiry_ms or _has_changed_expiry(record, found) else time


def _has_changed_expiry(record: Record, found: KeyEpoch) -> bool:
    """True if a command has changed the TTL in this epoch."""
    if any(element.time >= found.since for element in elements_of(record.elements, EXPIRY)):
        return True
    return any(ttl_changes(one.kind) > 1 for one in found.siblings)
