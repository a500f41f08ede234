"""Applies changes to a key's *elements* (its fields, members or counter), and computes their results, or *outcomes*.

The requests that were queued for one key are applied in order, and become one write, or *event* (`values.crdt.events`).
A *shard* is one actor's part of a counter, and an *observed reset* records how much of it was removed
(`values.crdt.sums`). Expired values can stay in the record, because another node may have extended their TTL
(`values.expiry`).
"""

from __future__ import annotations

from decimal import Decimal
from math import isinf, isnan
from operator import attrgetter
from typing import Final, cast

from quorate.base.errors import CallerError, WrongType
from quorate.base.hyperloglog import REGISTER_COUNT
from quorate.base.limits import BYTES_PAGED_MAX, ELEMENTS_BYTES_MAX, ELEMENTS_MAX, MEMBERS_PAGED_MAX
from quorate.base.numbers import amount_of, number_of, refuse_overflow, text_of, total
from quorate.base.ranges import COUNT_MAX
from quorate.base.reply_codes import describe_large_value
from quorate.dynamo.requests import Outcome
from quorate.dynamo.versions.record_types import VALUE, Actor, Context, Record, Sibling
from quorate.dynamo.versions.version_vectors import covers
from quorate.storage.element_types import Element, Elements, ElementValue, ObservedReset, StoredValue, Sum, SumWithReset
from quorate.values.crdt import seen, sketches
from quorate.values.crdt.events import NO_INHERITED_TTL, ElementEvent
from quorate.values.crdt.sums import is_shard, observed_resets_for, shard_of, without_reset_increments
from quorate.values.elements import elements as read
from quorate.values.elements import rescoring
from quorate.values.elements.changes import (
    ADD,
    ADDED,
    ADOPT,
    ASSIGN,
    ASSIGN_EXPIRING,
    CHANGED,
    CLEAR,
    CONTINUED,
    DROP_EXPIRED,
    EXCHANGE,
    GET_AND_EXPIRE,
    IF_ABSENT,
    IF_GREATER,
    IF_KEY_PRESENT,
    IF_LESS,
    IF_PRESENT,
    IF_SCORE_WITHIN,
    IF_UNCHANGED,
    KEEP_EXPIRY,
    LOCK_SOURCE,
    NO_RESETS_ERROR,
    NOT_CONTINUED_ERROR,
    PATCH,
    RAISE,
    RELEASE,
    REMOVE,
    REMOVE_SEEN,
    RESCORE,
    SWAP_EXPIRY,
    UNCHANGED,
    WITHDRAW,
    Change,
    content_type_in,
    continued_time,
    patch_arguments_in,
)
from quorate.values.elements.merge import element_sort_key
from quorate.values.expiry.fields import elements_after
from quorate.values.expiry.kept_expiry import KeptExpiry, expiry_to_keep
from quorate.values.expiry.key_epochs import holds_values, is_replaced_after
from quorate.values.expiry.strings import with_blind_flag
from quorate.values.versions.attempts import name_of_put
from quorate.values.versions.write_rules import WriteRules

_name: Final = attrgetter("name")
_ELEMENT_OVERHEAD_BYTES: Final = 40
"""The approximate size of an element without its name, and without a value of more than a few bytes."""
_FLOAT_INTEGERS_END: Final = 1 << 53
"""A float represents every integer below this exactly."""
_NOT_INTEGER_ERROR_BY_KIND: Final = {
    read.COUNTER: "value is not an integer or out of range",
    read.HASH: "hash value is not an integer",
}
_NOT_FLOAT_ERROR_BY_KIND: Final = {read.COUNTER: "value is not a valid float", read.HASH: "hash value is not a float"}


def _add_scores(score: float, amount: float) -> float:
    """Add `amount` to a score. Raises `CallerError` if they are infinities that cancel each other."""
    new = score + amount
    if isnan(new):
        raise CallerError("resulting score is not a number (NaN)")
    return new


def _stored_sum(sum_: int | Decimal, amount: int | float) -> int | float:
    """Convert a shard's total, after adding `amount`, to the type that is stored. Raises `CallerError` on overflow."""
    refuse_overflow(sum_)
    if isinstance(sum_, int):
        return sum_
    # A float this large would lose whole increments to rounding, so store an integer if possible.
    if abs(sum_) >= _FLOAT_INTEGERS_END:
        if sum_ == int(sum_) and abs(sum_) <= COUNT_MAX:
            return int(sum_)
        if isinstance(amount, int):
            raise CallerError("increment or decrement would overflow")
    return float(sum_)


def _size_of(name: bytes, value: StoredValue) -> int:
    return len(name) + _ELEMENT_OVERHEAD_BYTES + (len(value) if isinstance(value, bytes) else 0)


class ElementWrite:
    """Applies the changes of one or more requests to `record`. `result` returns the new record."""

    def __init__(
        self,
        record: Record | None,
        actor: Actor,
        time: int,
        now_ms: int,
        rules: WriteRules | None = None,
        size_bytes: int = -1,
        beside: tuple[int, int] | None = None,
    ) -> None:
        """`time` is an HLC time after everything in `record`. `size_bytes` is the record's encoded size (-1: unknown).

        For a collection that is stored in pages (`values.pages`), `record` holds only some members, and `beside` is the
        number and size of the others. `beside` is None if this key can never be stored in pages.
        """
        self._omitted_sizes = beside or (0, 0)
        self._limits = (ELEMENTS_MAX, ELEMENTS_BYTES_MAX) if beside is None else (MEMBERS_PAGED_MAX, BYTES_PAGED_MAX)
        self._record = record if record is not None else Record({}, [])
        self.event = event = ElementEvent(self._record, actor, time, now_ms, rules or WriteRules())
        self._is_conflicts_none = rules is not None and rules.linear
        self._actor = actor
        self._counter = event.counter
        self._last_counter = event.counter
        self._siblings = event.found.siblings
        self._elements = event.found.elements
        self._written_versions_by_name: dict[bytes, list[Element]] = {}
        """The current versions of each element that this write has changed."""
        self._reset_names: list[bytes] = []
        self.changed = False
        """True if there is a new record to store."""
        self.precomputed: list[Outcome] | CallerError | None = None
        """The result of `apply`, if a very large write has computed it in advance
        (`values.collections.long_writes`)."""
        self._visible_type: bytes | None = None
        """The type that readers see, or None if it must be computed again."""
        self._allowed_hidden_type: bytes | None = None
        self._growth = (0, 0)
        """Upper bounds on the number of elements and bytes that the current request adds."""
        self._unmeasured_room = (0, 0)
        """How many elements and bytes can still be added without measuring the collection again, which is slow."""
        if size_bytes >= 0:
            count = len(self._elements)
            size_bytes += _ELEMENT_OVERHEAD_BYTES * count + self._omitted_sizes[1]
            self._unmeasured_room = (self._limits[0] - count - self._omitted_sizes[0], self._limits[1] - size_bytes)

    @property
    def dot(self) -> tuple[Actor, int]:
        return (self._actor, self._counter)

    def apply(self, changes: tuple[Change, ...]) -> list[Outcome]:
        """Apply the changes of one request, all or none. Raises `CallerError` or `WrongType`."""
        event, precomputed = self.event, self.precomputed
        if precomputed is not None:
            if isinstance(precomputed, CallerError):
                raise precomputed
            return precomputed
        if LOCK_SOURCE <= changes[0].action <= RELEASE:
            # Locking or unlocking a key for a move such as RENAME writes nothing. The request is queued only to wait
            # for earlier writes.
            return [1]
        if changes[0].action != CLEAR and not (changes[0].action == REMOVE_SEEN and changes[0].name == read.COUNTER):
            self._refuse_other_type(read.COUNTER if changes[0].action == EXCHANGE else changes[0].name[:1])
        if changes[-1].action == KEEP_EXPIRY:
            return self._apply_keeping_expiry(changes[:-1])
        before = (
            dict(self._written_versions_by_name),
            self._elements,
            self._siblings,
            self.changed,
            event.cleared,
            event.may_keep_expired,
        )
        expiry = (event.since, event.expiry_ms, event.own, event.sets_expiry, event.drops_expiry, event.kept)
        self._growth, self._reset_names = (0, 0), []
        try:
            outcomes = [self._apply_change(change) for change in changes]
            self._check_size_limits()
        except CallerError:
            self._visible_type = None
            (
                self._written_versions_by_name,
                self._elements,
                self._siblings,
                self.changed,
                event.cleared,
                event.may_keep_expired,
            ) = before
            event.since, event.expiry_ms, event.own, event.sets_expiry, event.drops_expiry, event.kept = expiry
            raise
        event.reset_names.update(self._reset_names)
        return outcomes

    def _apply_keeping_expiry(self, changes: tuple[Change, ...]) -> list[Outcome]:
        """Apply changes that write a string, and keep the key's TTL. Unlike `apply`, this needs no rollback, because
        these changes can fail only before they modify anything."""
        event, kept, edited = self.event, self._expiry_to_keep(), [] if self._written_string() else self._siblings
        outcomes: list[Outcome] = [
            self._patch_string(one) if one.action == PATCH else self._apply_change(one) for one in changes
        ]
        event.kept, event.expiry_ms, event.own = kept, max(0, kept.expiry_ms), kept.expiry_ms >= 0
        event.note_edit_of(edited)
        outcomes.append(None)
        return outcomes

    def _expiry_to_keep(self) -> KeptExpiry:
        """The key's TTL after the earlier requests of this event."""
        event = self.event
        if not self.changed:
            return expiry_to_keep(self._record, event.now_ms)
        if not self._siblings and not self._current_elements():
            return NO_INHERITED_TTL
        kept = event.kept if event.cleared else expiry_to_keep(self._record, event.now_ms)
        if event.sets_expiry:
            kept = kept.changed(event.time, event.now_ms, event.expiry_ms)
        return KeptExpiry(kept.origin, kept.changes, event.expiry_ms if event.own else -1, kept.stamp)

    def _patch_string(self, change: Change) -> int:
        strings = self._visible_strings()
        old, content_type = (strings[-1].value, strings[-1].content_type) if strings else (b"", "")
        (offset, bytes_max), part = patch_arguments_in(change), change.value
        assert isinstance(part, bytes)
        offset = len(old) if offset < 0 else offset
        size = max(len(old), offset + len(part))
        if size > bytes_max:
            raise CallerError(describe_large_value(bytes_max, size))
        value = b"".join([old[:offset].ljust(offset, b"\0"), part, old[offset + len(part) :]])
        since = self._creation_time_after(value)
        self._clear_for_edit(size)
        self.event.since = since
        if content_type == read.NUMBER_TYPE and value != old:
            content_type = ""  # The edited value is unlikely to be a number still, so drop the JSON content type.
        self._write_string(value, content_type, blind=False)
        return size

    def undo_event(self, name: bytes, dot: tuple[Actor, int]) -> None:
        """Remove the version of the element `name` that the write `dot` created."""
        self._written_versions_by_name[name] = [element for element in self._versions_of(name) if element.dot != dot]
        self._visible_type = None

    def allow_hidden_type(self, kind: bytes) -> bool:
        """Allow changes to elements of the type `kind`, although a concurrent write of another type hides them from
        readers. Returns True if there are such elements."""
        elements = self._current_elements()
        is_hidden = (
            bool(kind and read.elements_of_type(elements, kind)) and read.shown_type(self._siblings, elements) != kind
        )
        if is_hidden:
            self._allowed_hidden_type = kind
        return is_hidden

    def _refuse_other_type(self, kind: bytes) -> None:
        if not self._visible_type:
            self._visible_type = read.shown_type(self._siblings, self._current_elements())
            if not self._visible_type:
                self.event.begin_key_epoch()
        if self._visible_type and kind not in (self._visible_type, read.EXPIRY) and kind != self._allowed_hidden_type:
            raise WrongType(read.wrong_type_message(self._visible_type, kind))

    def _current_elements(self) -> Elements:
        """All elements, including the changes so far."""
        if not self._written_versions_by_name:
            return self._elements
        elements: list[Element] = []
        at = 0
        for name in (
            sorted(self._written_versions_by_name)
            if len(self._written_versions_by_name) > 1
            else list(self._written_versions_by_name)
        ):
            begin = read.index_of_name(self._elements, name)
            elements += self._elements[at:begin]
            written = self._written_versions_by_name[name]
            elements += sorted(written, key=element_sort_key) if len(written) > 1 else written
            at = begin
            while at < len(self._elements) and self._elements[at].name == name:
                at += 1
        elements += self._elements[at:]
        return tuple(elements)

    def _versions_of(self, name: bytes) -> list[Element]:
        found = self._written_versions_by_name.get(name)
        return list(read.elements_of(self._elements, name)) if found is None else found

    def _without_reset_sums(self, elements: list[Element]) -> Elements:
        """The versions of one element, without the increments that were reset."""
        return without_reset_increments(tuple(elements), self.event.resets)

    def _visible_value(self, elements: list[Element]) -> ElementValue:
        counted = self._without_reset_sums(elements)
        return read.value_of(counted) if counted else None

    def _visible_strings(self) -> list[Sibling]:
        """The key's strings as readers see them, with any increments added."""
        return read.with_counter(self._siblings, self._without_reset_sums(self._versions_of(read.COUNTER)))

    def _replace_versions(self, name: bytes, elements: list[Element]) -> None:
        """Replace all versions of the element `name` with `elements`."""
        self._written_versions_by_name[name] = elements
        self._reset_names.append(name)
        self.changed = True
        if not elements:
            self._visible_type = None

    def _apply_change(self, change: Change) -> Outcome:
        name, action = change.name, change.action
        if action in (CLEAR, ADOPT):
            # For `ADOPT`, only clear the key. `values.collections.partial_records.RecordWrite` then installs the
            # prebuilt collection.
            self.changed |= action == ADOPT and bool(name)
            return self._clear_key()
        if action == EXCHANGE:
            return self._exchange_string(change)
        elements = self._versions_of(name)
        if change.conditions:
            if (time := continued_time(change)) >= 0:
                return self._require_same_collection(time)
            if not self._meets_conditions(change, elements):
                return None
        if name == read.EXPIRY and action == ASSIGN:
            return self._set_expiry(change.value)
        if action in (SWAP_EXPIRY, GET_AND_EXPIRE):
            return self._swap_expiry(change)
        if action == REMOVE:
            return self._remove(change, elements) if elements else 0
        if action == REMOVE_SEEN:
            assert isinstance(change.value, bytes)
            return self._remove_seen(name, elements, seen.decode(change.value))
        if action == WITHDRAW:
            return self._remove_moved_value(name, elements, change.value)
        return self._drop_expired() if action == DROP_EXPIRED else self._store_value(change, elements)

    def _drop_expired(self) -> int:
        dropped = len(read.value_elements(self._record.elements)) - len(self._elements)
        if dropped and not self.changed:
            self.changed, self.event.restarts_ttl = True, False
        return dropped

    def _store_value(self, change: Change, elements: list[Element]) -> Outcome:
        """Apply a change that stores a value. `elements` are the current versions of its element."""
        name, action = change.name, change.action
        if self._is_conflicts_none and elements and self._is_no_op(change, elements):
            return UNCHANGED if action == ASSIGN else read.encode_score(cast(float, self._visible_value(elements)))
        added = not elements or action not in (ASSIGN, RESCORE)
        if not self._written_versions_by_name and self.event.found.expired:
            self.event.require_room()
        self._growth = (self._growth[0] + added, self._growth[1] + _size_of(name, change.value))
        if action == ADD:
            return self._add_to_counter(name, elements, change.value)
        if action == RAISE:
            return self._raise_registers(name, elements, change.value)
        if action == RESCORE:
            return self._recompute_score(name, elements, change.value)
        if action == ASSIGN:
            self._replace_versions(name, [self.event.element(name, change.value)])
        elif action == ASSIGN_EXPIRING:
            self._replace_versions(name, list(elements_after(change, self._actor, self._counter, self.event.time)))
            self._last_counter = self._written_versions_by_name[name][-1].counter
        else:
            raise CallerError("a request that locks a key for a move cannot make other changes")
        if not elements:
            return ADDED
        return (
            CHANGED
            if read.value_of(self._written_versions_by_name[name]) != self._visible_value(elements)
            else UNCHANGED
        )

    def _is_no_op(self, change: Change, elements: list[Element]) -> bool:
        """True if a set or sorted set already has this member and score, and the TTL would stay. As in Redis, such a
        change does not count as a write, so it does not abort a WATCH."""
        kind, is_same = change.name[:1], False
        if kind == read.SORTED_SET and change.action in (ASSIGN, ADD):
            is_same = read.decode_score(change.value) == (0 if change.action == ADD else self._visible_value(elements))
        is_same = is_same or (kind == read.SET and change.action == ASSIGN)
        return is_same and self.event.expiry_after_write() == self.event.expiry_ms

    def _recompute_score(self, name: bytes, elements: list[Element], how: ElementValue) -> int:
        before = self._visible_value(elements)
        assert isinstance(how, bytes) and (before is None or isinstance(before, float))
        score = rescoring.apply_rescore(how, before)
        if score is None or (before is not None and read.encode_score(score) == read.encode_score(before)):
            return UNCHANGED  # Do not assign the same score again, because that would undo a concurrent removal.
        self._replace_versions(name, [self.event.element(name, read.encode_score(score))])
        return CHANGED

    def _remove(self, change: Change, elements: list[Element]) -> Outcome:
        score = self._visible_value(elements) if change.value == b"" else None
        if change.value == b"" and self._has_expired_versions(change.name):
            self._remove_live_value(change.name)
        else:
            self._replace_versions(change.name, [])
        return read.encode_score(score) if isinstance(score, float) else 1

    def _keeps_expired(self) -> bool:
        """True if the record has expired elements that this write may have to keep."""
        return self.event.merges and not self.event.cleared and bool(self.event.found.expired)

    def _has_expired_versions(self, name: bytes) -> bool:
        """True if the element `name` has expired versions that this write may have to keep."""
        return self._keeps_expired() and bool(read.elements_of(self.event.found.expired, name))

    def _remove_live_value(self, name: bytes) -> None:
        """Remove only the live value of `name`, which the command returns to its client. Expired values stay: no client
        has received them, and the other side of a partition may have extended their TTL."""
        event, elements = self.event, self._versions_of(name)
        event.new_resets += observed_resets_for([element for element in elements if element.actor != self._actor])
        event.mark_copies_for_removal(elements)
        if name == read.COUNTER:
            event.remove_strings([one.dot for one in self._siblings])
            self._siblings = []
        self._written_versions_by_name[name], self._visible_type, self.changed = [], None, True

    def _set_expiry(self, expiry_ms: ElementValue) -> int:
        assert isinstance(expiry_ms, int)
        event = self.event
        had_one = event.own or bool(event.expiry_ms)
        event.expiry_ms, event.own, event.sets_expiry = max(0, expiry_ms), expiry_ms >= 0, expiry_ms >= 0
        event.drops_expiry = expiry_ms < 0 and event.merges
        self.changed = True
        return CHANGED if had_one else ADDED

    def _swap_expiry(self, change: Change) -> Outcome:
        event = self.event
        found: Outcome = event.expiry_after_write() if self.changed else event.expiry_ms
        if change.action == GET_AND_EXPIRE:
            self._refuse_other_type(read.COUNTER)
            strings = self._visible_strings()
            if not strings:
                return None
            found = strings[-1].value
        self._set_expiry(change.value)
        return found

    def _require_same_collection(self, time: int) -> Outcome:
        """Check that the collection created at the HLC `time` still exists. Raises `CallerError` if it does not."""
        since = self.event.since
        if not self._visible_type or since > time or is_replaced_after(self._record, time):
            raise CallerError(NOT_CONTINUED_ERROR)
        # Old records, and copies made by a transaction, have no creation time. Return None to show that the check was
        # not possible.
        return CONTINUED if since else None

    def _meets_conditions(self, change: Change, elements: list[Element]) -> bool:
        conditions = change.conditions
        if conditions == IF_UNCHANGED:
            self._refuse_if_changed_since_read(change, elements)
            return False  # The guard has passed. It is encoded as a `REMOVE`, so return False to skip that removal.
        if conditions & IF_KEY_PRESENT:
            return bool(self._siblings) or read.has_data_elements(self._current_elements())
        if (conditions & IF_ABSENT and elements) or (conditions & IF_PRESENT and not elements):
            return False
        if elements and conditions & IF_SCORE_WITHIN:
            score, bounds = self._visible_value(elements) or 0.0, change.value
            assert isinstance(score, float) and isinstance(bounds, bytes)
            return read.decode_score(bounds[:8]) <= score <= read.decode_score(bounds[8:])
        if not elements or not conditions & (IF_GREATER | IF_LESS):
            return True
        old = self._visible_value(elements) or 0.0
        assert isinstance(old, float), "only scores are compared"
        given = read.decode_score(change.value)
        new = _add_scores(old, given) if change.action == ADD else given
        return new > old if conditions & IF_GREATER else new < old

    def _refuse_if_changed_since_read(self, change: Change, elements: list[Element]) -> None:
        read_clock = seen.decode(change.value if isinstance(change.value, bytes) else b"").clock
        dots = [element.dot for element in self._without_reset_sums(elements)]
        if change.name == read.COUNTER:
            dots += [one.dot for one in self._siblings]
        if not dots or not all(covers(read_clock, *dot) for dot in dots):
            raise WrongType("the value has changed since it was read; read it again")

    def _add_to_counter(self, name: bytes, elements: list[Element], amount: ElementValue) -> Outcome:
        """Add `amount` to this actor's counter shard of the element."""
        if name[:1] == read.SORTED_SET:
            return self._add_to_score(name, elements, read.decode_score(amount))
        assert isinstance(amount, (int, float))
        own = self._own_sum(elements)
        number = self._compute_sum(name, elements, amount)
        if name == read.COUNTER and not self.event.merges and self._written_string() is not None:
            self._write_string(text_of(number))
        elif not self.event.merges and own is None and self._is_assigned_by_event(elements):
            self._written_versions_by_name[name] = [self.event.element(name, text_of(number))]
        else:
            sum_ = total([0 if own is None else read.amount_in(own.value) or 0, amount])
            self._write_sum(name, elements, own, _stored_sum(sum_, amount))
        self.changed = True
        return number if isinstance(number, int) and isinstance(amount, int) else text_of(number)

    def _add_to_score(self, name: bytes, elements: list[Element], amount: float) -> bytes:
        """Add `amount` to a member's score. An infinite result is stored as an assignment rather than in a shard, since
        no increment can change it."""
        before = self._visible_value(elements) or 0.0
        assert isinstance(before, float)
        score = _add_scores(before, amount)
        own = self._own_sum(elements)
        added = amount if own is None else amount + float(read.amount_in(own.value) or 0)
        if (
            isinf(score)
            or isinf(added)
            or (not self.event.merges and own is None and self._is_assigned_by_event(elements))
        ):
            self._replace_versions(name, [self.event.element(name, read.encode_score(score))])
        else:
            self._write_sum(name, elements, own, added)
            # The sum of the shards rounds differently from Redis's single addition, so assign the exact score.
            if self._is_conflicts_none and self._visible_value(self._written_versions_by_name[name]) != score:
                self._replace_versions(name, [self.event.element(name, read.encode_score(score))])
                # Add a shard of 0, to record that this score was incremented and not only assigned.
                self._write_sum(name, self._written_versions_by_name[name], None, 0)
        self.changed = True
        # Return what readers will see, which may differ from `score` in the last digit.
        after = self._visible_value(self._written_versions_by_name[name])
        assert isinstance(after, float)
        return read.encode_score(after)

    def _write_sum(self, name: bytes, elements: list[Element], own: Element | None, amount: int | float) -> None:
        """Store the new total `amount` in the shard `own`, or begin a shard if that is None."""
        event = self.event
        others = [element for element in elements if element is not own]
        counter = self._counter
        if any(element.actor == self._actor and element.counter == counter for element in others):
            # This event has already used its dot to assign the element, so give the shard the next dot.
            counter = self._last_counter = counter + 1
        value = Sum(self._counter if own is None else shard_of(own)[2], amount) if event.merges else amount
        self._written_versions_by_name[name] = [*others, Element(name, self._actor, counter, event.time, value)]

    def _own_sum(self, elements: list[Element]) -> Element | None:
        """Return this actor's counter shard among `elements`, or None if the actor must begin a new shard. The actor
        also begins a new shard if its old one was partly reset, or dates from when the bucket had `conflicts=none`."""
        resets, merges = self.event.resets, self.event.merges
        for element in elements:
            value = element.value
            if element.actor != self._actor or read.amount_in(value) is None:
                continue
            if merges and not (isinstance(value, Sum) and value.run):
                continue
            if not (resets and shard_of(element) in resets) and not (type(value) is SumWithReset and value.reset):
                return element
        return None

    def _is_assigned_by_event(self, elements: list[Element]) -> bool:
        """True if this event has replaced all versions of the element."""
        return len(elements) == 1 and elements[0].dot == self.dot

    def _compute_sum(self, name: bytes, elements: list[Element], amount: int | float) -> int | Decimal:
        """Return the number in a string or hash field plus `amount`. Raises `CallerError` if the value is not a
        number."""
        kind = name[:1]
        value: ElementValue
        if kind == read.COUNTER:
            text = self._siblings[-1].value if self._siblings else None
            value = (
                read.number_text_plus_sums(text, read.amounts_in(self._without_reset_sums(elements)))
                if elements
                else text
            )
        else:
            value = self._visible_value(elements)
        assert value is None or isinstance(value, bytes)
        before = 0 if value is None else number_of(value)
        if isinstance(amount, int) and not isinstance(before, int):
            raise CallerError(_NOT_INTEGER_ERROR_BY_KIND[kind])
        if before is None:
            raise CallerError(_NOT_FLOAT_ERROR_BY_KIND[kind])
        result = total([before, amount])
        refuse_overflow(result)
        return result

    def _raise_registers(self, name: bytes, elements: list[Element], registers: ElementValue) -> int:
        """Merge `registers` into the key's HyperLogLog. Returns 1 if any register rose, else 0."""
        assert isinstance(registers, bytes)
        event, counted = self.event, self._without_reset_sums(elements)
        raises = not counted or not sketches.includes_registers(counted, registers)
        own = [element for element in counted if element.actor == self._actor]
        if event.merges and len(registers) == REGISTER_COUNT:
            after = sketches.add(own, event.element(name, registers), raises, event.now_ms, event.rules)
        else:
            after = [event.element(name, sketches.union_of_registers(own, registers))] if raises else None
        if after is None:
            # No HyperLogLog register changes, but the record must still be stored if the write restarts the bucket's
            # `ttl`.
            self.changed |= event.expiry_after_write() != event.expiry_ms
            return 0
        self._last_counter = max(self._last_counter, after[-1].counter)
        # Keep the older sketches as they are stored. Do not store their copies in `after`, from which the reset items
        # have been removed.
        staying = [element.dot for element in after[:-1]]
        self._written_versions_by_name[name] = [
            *[one for one in elements if one.actor != self._actor or one.dot in staying],
            after[-1],
        ]
        self.changed = True
        return int(raises)

    def _clear_key(self) -> int:
        had = bool(self._siblings) or bool(self._current_elements())
        self._written_versions_by_name = {}
        self._elements = ()
        self._siblings = []
        self._visible_type = None
        self.event.cleared, self.event.may_keep_expired, self.event.kept = True, False, NO_INHERITED_TTL
        self.event.begin_key_epoch()
        # Store the delete even if all values have expired. Another node may have extended their TTL, which would bring
        # them back.
        self.changed |= had or holds_values(self._record)
        return int(had)

    def _clear_for_edit(self, new_bytes: int) -> None:
        """Clear the key before an edited string is written, but keep expired strings whose TTL another node may have
        extended. Raises `CallerError`."""
        event, may_spare = self.event, self.event.may_keep_expired
        event.keep_expired_strings(new_bytes)
        self._clear_key()
        event.may_keep_expired = may_spare

    def _exchange_string(self, change: Change) -> bytes | None:
        strings = self._visible_strings()
        self.event.taken += map(name_of_put, self._siblings[-1:])
        if change.value is None:
            self._clear_taken()
            return strings[-1].value if strings else None
        assert isinstance(change.value, bytes)
        self.event.note_edit_of([])  # If the key was deleted, keep a late retry of that delete from undoing this write.
        spares = self._has_expired_versions(read.COUNTER) or (bool(change.name) and self._keeps_expired())
        if spares and len(self._current_elements()) == len(self._versions_of(read.COUNTER)):
            self._remove_live_value(read.COUNTER)
            self.event.forget_expiry()
        elif change.name:
            self._clear_for_edit(len(change.value))
        else:
            since = self._creation_time_after(change.value)
            self._clear_key()
            self.event.since = since
        self._write_string(change.value, content_type_in(change), blind=not change.name)
        return strings[-1].value if strings else None

    def _creation_time_after(self, value: bytes) -> int:
        """Return the key's creation time (HLC) after `value` replaces its string. If `value` is a number, the key may
        keep its old creation time, so that concurrent increments still count: readers ignore increments older than the
        key."""
        return self.event.time if number_of(value) is None else self.event.since_after_read_and_reset()

    def _clear_taken(self) -> None:
        """Remove the string or counter that GETDEL returns."""
        event, sums = self.event, self._versions_of(read.COUNTER)
        if not event.merges or event.cleared or len(self._current_elements()) > len(sums):
            self._clear_key()
        elif not self._siblings and not sums:
            return
        elif not event.found.expired and not event.expired_strings():
            self._clear_key()
        else:
            self._remove_live_value(read.COUNTER)

    def _remove_seen(self, name: bytes, elements: list[Element], context: Context) -> int:
        event, clock = self.event, context.clock
        strings = [one for one in self._siblings if name == read.COUNTER and seen.includes(context, one)]
        gone = [element for element in elements if covers(clock, *element.dot) and element.time >= context.since]
        copies = event.mark_copies_for_removal(gone)
        kept = [element for element in elements if element not in gone and element_sort_key(element) not in copies]
        resets = observed_resets_for(gone) + self._resets_of_grown_shards(name, kept, context)
        if not strings and not gone and not resets:
            self._note_taken(context.ended)
            return 0
        if not event.merges and (gone or resets):
            raise CallerError(NO_RESETS_ERROR)
        event.new_resets += resets
        event.taken += map(name_of_put, strings)
        for observed in resets:
            shard = (name, observed.actor, observed.run)
            if shard not in event.resets or event.resets[shard].counter < observed.counter:
                event.resets[shard] = observed
        event.remove_strings([one.dot for one in strings])
        self._siblings = [one for one in self._siblings if one not in strings]
        self._written_versions_by_name[name] = kept if self._without_reset_sums(kept) else []
        self._visible_type = None
        self.changed = True
        is_empty = name == read.COUNTER and not self._siblings and not read.has_data_elements(self._current_elements())
        if is_empty and not (event.merges and (event.found.expired or event.expired_strings())):
            self._clear_key()  # No expired value has to stay, so the key is deleted.
        return 1

    def _note_taken(self, puts: tuple[int, ...]) -> None:
        """Record that the puts with these ids were removed, so that a late retry of one cannot restore its value."""
        event = self.event
        # Record nothing if the key holds only expired values, because another node may yet extend their TTL.
        if event.found.lives or not holds_values(self._record):
            event.taken += puts
            self.changed |= bool(puts) and event.must_list_taken_puts()

    def _resets_of_grown_shards(self, name: bytes, elements: list[Element], context: Context) -> list[ObservedReset]:
        """Build resets for the counter shards among `elements` that have grown since `context` was read. They remove
        only the increments that were read."""
        shards = [shard_of(element) for element in elements if is_shard(element)]
        resets = []
        for observed in context.marks:
            shard = (name, observed.actor, observed.run)
            earlier = self.event.resets.get(shard)
            if shard not in shards or (earlier is not None and earlier.counter >= observed.counter):
                continue
            amount = observed.amount
            # For a member of a collection, the earlier reset was already subtracted from the amount that the client
            # read. Add it back, because the new reset must cover both amounts.
            if earlier is not None and name != read.COUNTER:
                amount = amount_of(total([amount, earlier.amount]))
            resets.append(
                ObservedReset(name, observed.actor, observed.run, observed.counter, observed.time, amount, True)
            )
        return resets

    def _remove_moved_value(self, name: bytes, elements: list[Element], value: ElementValue) -> int:
        """Apply a `WITHDRAW`: remove the element if it still equals `value`, or else subtract `value` from its
        counter."""
        if name == read.COUNTER:
            strings = self._visible_strings()
            if strings and strings[-1].value == value:
                return self._clear_key()
        elif elements:
            now = self._visible_value(elements)
            if value == (read.encode_score(now) if isinstance(now, float) else now):
                self._replace_versions(name, [])
                return 1
        if not isinstance(value, bytes) or not read.amounts_in(elements):
            return 0
        if name[:1] == read.SORTED_SET:
            self._add_to_counter(name, elements, read.encode_score(-read.decode_score(value)))
            return 1
        number = number_of(value)
        if number is not None:
            self._add_to_counter(name, elements, amount_of(-number))
        return int(number is not None)

    def _write_string(self, value: bytes, content_type: str = "", blind: bool = True) -> None:
        """Make `value` the key's only string. Pass `blind=False` if it derives from the value that it replaces."""
        kind = with_blind_flag(VALUE) if blind else VALUE
        self._siblings = [Sibling(self._actor, self._counter, self.event.time, value, content_type, kind)]
        self.changed = True

    def _written_string(self) -> Sibling | None:
        """The string that this event has written, if any."""
        return self._siblings[0] if self._siblings and self._siblings[0].dot == self.dot else None

    def _check_size_limits(self) -> None:
        """Raise `CallerError` if the request grows the collection beyond its limits. Shrinking it is always allowed."""
        added, added_bytes = self._growth
        self._unmeasured_room = (self._unmeasured_room[0] - added, self._unmeasured_room[1] - added_bytes)
        if not added_bytes or min(self._unmeasured_room[0], self._unmeasured_room[1]) >= 0:
            return
        elements = self._current_elements()
        size_bytes = sum(map(len, map(_name, elements))) + _ELEMENT_OVERHEAD_BYTES * len(elements)
        if elements and elements[-1].name[:1] not in (read.SET, read.SORTED_SET):
            size_bytes += sum([len(element.value) for element in elements if isinstance(element.value, bytes)])
        count, (count_max, bytes_max) = len(elements), self._limits
        if not self.event.cleared:
            count, size_bytes = count + self._omitted_sizes[0], size_bytes + self._omitted_sizes[1]
        self._unmeasured_room = (count_max - count, bytes_max - size_bytes)
        if min(self._unmeasured_room) < 0:
            raise CallerError(
                f"a collection can hold at most {count_max} members or {bytes_max} bytes, but this one would have "
                f"{count} members and {size_bytes} bytes; use several keys"
            )

    def result(self) -> Record:
        """The record after the event; the original object if nothing has changed."""
        if not self.changed:
            return self._record
        return self.event.result(self._written_string(), self._current_elements(), self._last_counter)
