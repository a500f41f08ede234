"""Applies changes to a key's elements, and computes their results, or *outcomes*.

The requests that were queued for one key are applied in order, and become one write, or *event* (`values.crdt.events`).
A *shard* is one actor's part of a counter, and an *observed reset* records how much of it was removed
(`values.crdt.sums`). Expired values can stay in the record, because another node may have extended their TTL
(`values.expiry`).
"""

from operator import attrgetter
from typing import Final, cast

from quorate.base.errors import CallerError
from quorate.base.limits import BYTES_PAGED_MAX, ELEMENTS_BYTES_MAX, ELEMENTS_MAX, MEMBERS_PAGED_MAX
from quorate.dynamo.requests import Outcome
from quorate.dynamo.versions.record_types import Actor, Record
from quorate.storage.element_types import Element, StoredValue
from quorate.values.crdt import seen
from quorate.values.crdt.conditions import check_guard, meets_conditions
from quorate.values.crdt.counter_writes import add_to_counter, raise_registers, recompute_score
from quorate.values.crdt.edit_buffer import EditBuffer, Savepoint
from quorate.values.crdt.events import ElementEvent
from quorate.values.crdt.expiry_writes import current_expiry, set_expiry, swap_expiry
from quorate.values.crdt.removal_writes import drop_expired, remove, remove_moved_value, remove_seen
from quorate.values.crdt.string_writes import exchange_string, patch_string, save_string
from quorate.values.elements import elements as read
from quorate.values.elements.changes import (
    ADD,
    ADDED,
    ADOPT,
    ASSIGN,
    ASSIGN_EXPIRING,
    CHANGED,
    CLEAR,
    DROP_EXPIRED,
    EXCHANGE,
    GET_AND_EXPIRE,
    GUARDS,
    KEEP_EXPIRY,
    LOCK_ACTIONS,
    PATCH,
    POP,
    RAISE,
    REMOVE,
    REMOVE_SEEN,
    REQUIRE_ABSENT,
    RESCORE,
    SAVE_STRING,
    SWAP_EXPIRY,
    UNCHANGED,
    WITHDRAW,
    Change,
    guards_whole_key,
)
from quorate.values.expiry.fields import elements_after
from quorate.values.versions.write_rules import WriteRules

_name: Final = attrgetter("name")
_ELEMENT_OVERHEAD_BYTES: Final = 40
"""The approximate size of an element without its name, and without a value of more than a few bytes."""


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
        found = record if record is not None else Record({}, [])
        self.event = ElementEvent(found, actor, time, now_ms, rules or WriteRules())
        self.buffer = EditBuffer(found, self.event, actor)
        self.precomputed: list[Outcome] | CallerError | None = None
        """The result of `apply`, if a very large write has computed it in advance
        (`values.collections.long_writes`)."""
        self._growth = (0, 0)
        """Upper bounds on the number of elements and bytes that the current request adds."""
        self._unmeasured_room = (0, 0)
        """How many elements and bytes can still be added without measuring the collection again, which is slow."""
        if size_bytes >= 0:
            count = len(self.buffer.elements)
            size_bytes += _ELEMENT_OVERHEAD_BYTES * count + self._omitted_sizes[1]
            self._unmeasured_room = (self._limits[0] - count - self._omitted_sizes[0], self._limits[1] - size_bytes)

    @property
    def dot(self) -> tuple[Actor, int]:
        return self.buffer.dot

    @property
    def changed(self) -> bool:
        """True if there is a new record to store."""
        return self.buffer.changed

    def apply(self, changes: tuple[Change, ...]) -> list[Outcome]:
        """Apply the changes of one request, all or none. Raises `CallerError` or `WrongType`."""
        buffer = self.buffer
        event = self.event
        precomputed = self.precomputed
        if precomputed is not None:
            if isinstance(precomputed, CallerError):
                raise precomputed
            return precomputed
        action = changes[0].action
        if action in LOCK_ACTIONS:
            # Locking or unlocking a key for a move such as RENAME writes nothing. The request is queued only to wait
            # for earlier writes.
            return [1]
        fits_any_type = action in (CLEAR, REQUIRE_ABSENT) or (action in GUARDS and guards_whole_key(changes[0]))
        if not fits_any_type and not (action == REMOVE_SEEN and changes[0].name == read.COUNTER):
            buffer.refuse_other_type(read.COUNTER if action == EXCHANGE else changes[0].name[:1])
        if changes[-1].action == KEEP_EXPIRY:
            return self._apply_keeping_expiry(changes[:-1])
        savepoint = Savepoint(buffer)
        self._growth = (0, 0)
        buffer.reset_names = []
        try:
            outcomes = [self._apply_change(change) for change in changes]
            self._check_size_limits()
        except CallerError:
            savepoint.restore(buffer)
            raise
        event.reset_names.update(buffer.reset_names)
        return outcomes

    def _apply_keeping_expiry(self, changes: tuple[Change, ...]) -> list[Outcome]:
        """Apply changes that write a string, and keep the key's TTL. Unlike `apply`, this needs no rollback, because
        these changes can fail only before they modify anything."""
        buffer = self.buffer
        event = self.event
        kept = current_expiry(buffer)
        edited = [] if buffer.written_string() else buffer.siblings
        outcomes: list[Outcome] = [
            patch_string(buffer, one) if one.action == PATCH else self._apply_change(one) for one in changes
        ]
        event.kept = kept
        event.expiry_ms = max(0, kept.expiry_ms)
        event.own = kept.expiry_ms >= 0
        event.note_edit_of(edited)
        outcomes.append(None)
        return outcomes

    def _apply_change(self, change: Change) -> Outcome:
        buffer = self.buffer
        name = change.name
        action = change.action
        if action in (CLEAR, ADOPT):
            # For `ADOPT`, only clear the key. `values.collections.partial_records.RecordWrite` then installs the
            # prebuilt collection.
            buffer.changed |= action == ADOPT and bool(name)
            return buffer.clear_key()
        if action == EXCHANGE:
            return exchange_string(buffer, change)
        if action == SAVE_STRING:
            return save_string(buffer, change)
        if action in GUARDS:
            return check_guard(buffer, change)
        elements = buffer.versions_of(name)
        if change.conditions and not meets_conditions(buffer, change, elements):
            return None
        if name == read.EXPIRY and action == ASSIGN:
            return set_expiry(buffer, change.value)
        if action in (SWAP_EXPIRY, GET_AND_EXPIRE):
            return swap_expiry(buffer, change)
        if action in (REMOVE, POP):
            return remove(buffer, change, elements) if elements else 0
        if action == REMOVE_SEEN:
            assert isinstance(change.value, bytes)
            return remove_seen(buffer, name, elements, seen.decode(change.value))
        if action == WITHDRAW:
            return remove_moved_value(buffer, name, elements, change.value)
        return drop_expired(buffer) if action == DROP_EXPIRED else self._store_value(change, elements)

    def _store_value(self, change: Change, elements: list[Element]) -> Outcome:
        """Apply a change that stores a value. `elements` are the current versions of its element."""
        buffer = self.buffer
        name = change.name
        action = change.action
        if buffer.is_conflicts_none and elements and self._is_no_op(change, elements):
            return UNCHANGED if action == ASSIGN else read.encode_score(cast(float, buffer.visible_value(elements)))
        added = not elements or action not in (ASSIGN, RESCORE)
        if not buffer.written and self.event.found.expired:
            self.event.require_room()
        self._growth = (self._growth[0] + added, self._growth[1] + _size_of(name, change.value))
        if action == ADD:
            return add_to_counter(buffer, name, elements, change.value)
        if action == RAISE:
            return raise_registers(buffer, name, elements, change.value)
        if action == RESCORE:
            return recompute_score(buffer, name, elements, change.value)
        if action == ASSIGN:
            buffer.replace_versions(name, [self.event.element(name, change.value)])
        elif action == ASSIGN_EXPIRING:
            buffer.replace_versions(name, list(elements_after(change, buffer.actor, buffer.counter, self.event.time)))
            buffer.last_counter = buffer.written[name][-1].counter
        else:
            raise CallerError("a request that locks a key for a move cannot make other changes")
        if not elements:
            return ADDED
        return CHANGED if read.value_of(buffer.written[name]) != buffer.visible_value(elements) else UNCHANGED

    def _is_no_op(self, change: Change, elements: list[Element]) -> bool:
        """True if a set or sorted set already has this member and score, and the TTL would stay. As in Redis, such a
        change does not count as a write, so it does not abort a WATCH."""
        kind = change.name[:1]
        is_same = False
        if kind == read.SORTED_SET and change.action in (ASSIGN, ADD):
            is_same = read.decode_score(change.value) == (
                0 if change.action == ADD else self.buffer.visible_value(elements)
            )
        is_same = is_same or (kind == read.SET and change.action == ASSIGN)
        return is_same and self.event.expiry_after_write() == self.event.expiry_ms

    def _check_size_limits(self) -> None:
        """Raise `CallerError` if the request grows the collection beyond its limits. Shrinking it is always allowed."""
        added, added_bytes = self._growth
        self._unmeasured_room = (self._unmeasured_room[0] - added, self._unmeasured_room[1] - added_bytes)
        if not added_bytes or min(self._unmeasured_room[0], self._unmeasured_room[1]) >= 0:
            return
        elements = self.buffer.current_elements()
        size_bytes = sum(map(len, map(_name, elements))) + _ELEMENT_OVERHEAD_BYTES * len(elements)
        if elements and elements[-1].name[:1] not in (read.SET, read.SORTED_SET):
            size_bytes += sum([len(element.value) for element in elements if isinstance(element.value, bytes)])
        count = len(elements)
        count_max, bytes_max = self._limits
        if not self.event.cleared:
            count += self._omitted_sizes[0]
            size_bytes += self._omitted_sizes[1]
        self._unmeasured_room = (count_max - count, bytes_max - size_bytes)
        if min(self._unmeasured_room) < 0:
            raise CallerError(
                f"a collection can hold at most {count_max} members or {bytes_max} bytes, but this one would have "
                f"{count} members and {size_bytes} bytes; use several keys"
            )

    def result(self) -> Record:
        """The record after the event; the original object if nothing has changed."""
        buffer = self.buffer
        if not buffer.changed:
            return buffer.record
        return self.event.result(buffer.written_string(), buffer.current_elements(), buffer.last_counter)
