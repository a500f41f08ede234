"""Observes every record that reaches a disk, to learn which dots each write got.

An acknowledgement gives a client only a context, but the checks need the dots. The observer reads them from records and
hints as they are stored. It also checks each record's invariants, and that a dot of a key always identifies the same
event, on every disk and in every hint.
"""

from collections.abc import Callable

import msgspec

from quorate.base.errors import DamagedRecord
from quorate.base.ports import Space
from quorate.dynamo.store.hint import Hint, split_hint_key, unpack_hint
from quorate.dynamo.versions.actor import member_of
from quorate.dynamo.versions.record import TOMBSTONE, Dot, Record, Sibling, VersionVector, decode_record
from quorate.dynamo.versions.version_vectors import join
from quorate.storage.envelope import unpack
from quorate.values.versions.ended_entries import is_derived, is_forward_id
from quorate_testing.sim.base.history import Violation, WriteEntry, covers, same_event
from quorate_testing.sim.observers.record_invariants import check
from quorate_testing.sim.observers.tombstones import CollectedTombstones


class Observer:
    """Tracks the dots of each key and their writes, and collects `violations`."""

    def __init__(self, judges: bool = True) -> None:
        """If `judges` is false, the observer checks nothing, and only passes writes to `on_write`."""
        self._checks_writes = judges
        self.dots: dict[bytes, dict[Dot, Sibling]] = {}
        self.violations: list[Violation] = []
        self.lifetimes_changed: dict[tuple[bytes, Dot], bool] = {}
        """(storage key, dot) of values whose lifetime was changed after they had been written."""
        self._coordinator_clocks: dict[tuple[bytes, Dot], VersionVector] = {}
        self._replaced_in_second_round: dict[tuple[bytes, Dot], VersionVector] = {}
        """For each (storage key, dot), a clock that covers the versions which the put's second round replaced."""
        self._dots_of_value: dict[tuple[bytes, bytes], list[Dot]] = {}
        self._dots_of_operation: dict[tuple[bytes, int], list[Dot]] = {}
        self._seen_bodies_by_key: dict[bytes, dict[bytes, None]] = {}
        self._acked_clocks: dict[bytes, VersionVector] = {}
        self.other_hints: Callable[[int, int, bytes], VersionVector] = lambda member, home, key: {}
        """Called with (member, home, storage key). Returns the clock of the member's hints for replicas other than
        `home`."""
        self.on_hint_removed: Callable[[int, int, bytes, VersionVector], None] = lambda *hint: None
        """Called when a hint is deleted, with (its holder, its target replica, storage key, its clock)."""
        self.tombstones: CollectedTombstones | None = None
        self.on_write: Callable[[int, Space, bytes, bytes | None], None] | None = None
        """Called with (member, space, key, value) before any check. The value is None for a deletion."""

    def of_member(self, member: int) -> Callable[[Space, bytes, bytes | None, bytes | None], None]:
        """Return the callback that observes one member's disk."""

        def observe(space: Space, key: bytes, old: bytes | None, new: bytes | None) -> None:
            if self.on_write is not None:
                self.on_write(member, space, key, new)
            if not self._checks_writes:
                return
            if space == Space.DATA:
                self._on_record_changed(member, key, old, new)
            elif space == Space.HINTS:
                self._on_hint_changed(member, key, old, new)

        return observe

    def _on_record_changed(self, member: int, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Handle the write of a record, or its removal if `new` is None."""
        tombstones = self.tombstones
        if new is None:
            before = readable_record(key, old)
            if tombstones is not None and before is not None:
                tombstones.check_shrunk_record(member, key, before, None)
            return
        body = unpack(key, new)[2]
        if tombstones is not None and key in tombstones.clocks:
            tombstones.stored(member, key, decode_record(body))
        self.stored(member, key, body, lambda: known_clock(key, old))
        if tombstones is not None and old is not None and len(new) < len(old):
            self._on_record_shrunk(tombstones, member, key, old, body)

    def _on_record_shrunk(
        self, tombstones: CollectedTombstones, member: int, key: bytes, old: bytes, body: bytes
    ) -> None:
        before, after = readable_record(key, old), decode_record(body)
        if before is not None and before.clock == after.clock and len(after.siblings) < len(before.siblings):
            replaced: VersionVector = {}
            for (of_key, dot), learned in self._replaced_in_second_round.items():
                if of_key == key and covers(after.clock, dot):
                    replaced = join(replaced, learned)
            tombstones.check_shrunk_record(member, key, before, after, replaced)

    def _on_hint_changed(self, member: int, stored_key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Handle the write of a hint, or its removal if `new` is None."""
        home, key = split_hint_key(stored_key)
        hint = readable_hint(stored_key, old)
        before = hinted_clock(hint)
        if new is None and hint is not None:
            self.on_hint_removed(member, home, key, before)
        elif new is not None:
            body = unpack_hint(stored_key, new).body
            self.stored(member, key, body, lambda: join(before, self.other_hints(member, home, key)))

    def dots_of(self, write: WriteEntry) -> list[Dot]:
        """Return every dot that `write` has so far. Retries through different coordinators create several."""
        if write.operation:
            return self._dots_of_operation.get((write.storage_key, write.operation), [])
        return self._dots_of_value.get((write.storage_key, write.value), [])

    def acked_dots(self, write: WriteEntry, clock: VersionVector) -> list[Dot]:
        """Return the dots of `write` that an acknowledgement's clock covers. One of them is the acknowledged event."""
        return [dot for dot in self.dots_of(write) if covers(clock, dot)]

    def seen_clock(self, storage_key: bytes, dot: Dot) -> VersionVector:
        """Return the clock that the coordinator of `dot` knew. A write without a context replaces all of it."""
        return self._coordinator_clocks.get((storage_key, dot), {})

    def second_round(self, key: bytes, dot: Dot, clock: VersionVector) -> None:
        """Record that the second round of the put `dot` also replaces what `clock` covers."""
        others = {**clock, dot[0]: min(clock.get(dot[0], 0), dot[1] - 1)}
        for known in (self._replaced_in_second_round, self._coordinator_clocks):
            known[key, dot] = join(known.get((key, dot), {}), others)

    def acknowledged(self, write: WriteEntry, clock: VersionVector) -> None:
        """Record an acknowledgement. From now on, no fault may destroy the last copy of the write."""
        acked = self._acked_clocks.setdefault(write.storage_key, {})
        dots = self.acked_dots(write, clock) or list(clock.items())
        for actor, counter in dots:
            acked[actor] = max(acked.get(actor, 0), counter)

    def record_acknowledged_clock(self, key: bytes, clock: VersionVector) -> None:
        """Record an acknowledged write to a counter or collection. No fault may now destroy anything that `clock`
        covers.
        """
        self._acked_clocks[key] = join(self._acked_clocks.get(key, {}), clock)

    def collected(self, key: bytes, clock: VersionVector) -> None:
        """Record that everything that `clock` covers was garbage-collected, so no disk needs to hold it any more."""
        acked = self._acked_clocks.get(key)
        if acked is not None:
            self._acked_clocks[key] = {actor: last for actor, last in acked.items() if not covers(clock, (actor, last))}

    def acked_clocks(self) -> dict[bytes, VersionVector]:
        """Return, for each storage key, a clock that covers every acknowledged event."""
        return self._acked_clocks

    def stored(self, member: int, key: bytes, body: bytes, before: Callable[[], VersionVector]) -> None:
        """Record that `member` has stored the record `body`. `before` gives the key's previous clock on that member."""
        seen = self._seen_bodies_by_key.setdefault(key, {})
        if body in seen:
            return
        seen[body] = None
        try:
            record = decode_record(body)
            check(record)
        except (AssertionError, msgspec.DecodeError) as error:
            self.violations.append(Violation("record", f"n{member} stored a bad record of {key!r}: {error}"))
            return
        dots = self.dots.setdefault(key, {})
        for sibling in record.siblings:
            known = dots.get(sibling.dot)
            if known is None:
                self._record_new_dot(member, key, sibling, record, before)
            elif known != sibling and same_event(known, sibling):
                self.lifetimes_changed[key, sibling.dot] = True
            elif known != sibling:
                self.violations.append(
                    Violation(
                        "dot", f"{key!r}: the dot {sibling.dot} identifies two different writes, {known} and {sibling}"
                    )
                )

    def _record_new_dot(
        self, member: int, key: bytes, sibling: Sibling, record: Record, before: Callable[[], VersionVector]
    ) -> None:
        """Record a sibling that has reached a disk for the first time."""
        dot = sibling.dot
        self.dots[key][dot] = sibling
        if sibling.operation and not (is_derived(sibling.operation) or is_forward_id(sibling.operation)):
            self._dots_of_operation.setdefault((key, sibling.operation), []).append(dot)
        elif sibling.kind != TOMBSTONE:
            self._dots_of_value.setdefault((key, sibling.value), []).append(dot)
        if member_of(sibling.actor) == member:
            self._coordinator_clocks[key, dot] = join(before(), clock_seen_by_coordinator(record, dot))


def clock_seen_by_coordinator(record: Record, dot: Dot) -> VersionVector:
    """Return a clock that the coordinator of `dot` had certainly seen: the events that `record` covers, but does not
    hold as siblings.

    The disk's previous record cannot be used instead, because it lacks the events that were stored in the same write
    batch. Siblings do not count, because they may have arrived after `dot`.
    """
    seen = dict(record.clock)
    seen[dot[0]] = dot[1] - 1
    for sibling in record.siblings:
        seen[sibling.actor] = min(seen[sibling.actor], sibling.counter - 1)
    return seen


def stored_record(key: bytes, stored: bytes) -> Record:
    """Decode the record from the bytes that a disk stores."""
    return decode_record(unpack(key, stored)[2])


def readable_record(key: bytes, stored: bytes | None) -> Record | None:
    """Decode the record from the bytes that a disk stores. Returns None if there is none, or it is damaged."""
    try:
        return None if stored is None else stored_record(key, stored)
    except DamagedRecord:
        return None


def known_clock(key: bytes, stored: bytes | None) -> VersionVector:
    """Return the clock of a stored record. Empty if the record is damaged."""
    record = readable_record(key, stored)
    return {} if record is None else record.clock


def readable_hint(stored_key: bytes, stored: bytes | None) -> Hint | None:
    """Decode the hint from the bytes that a disk stores. Returns None if there is none, or it is damaged."""
    try:
        return None if stored is None else unpack_hint(stored_key, stored)
    except DamagedRecord:
        return None


def hinted_clock(hint: Hint | None) -> VersionVector:
    """Return the clock of a hint. Empty if the hint is damaged."""
    return {} if hint is None else decode_record(hint.body).clock
