"""Determines which stored versions a client's request *takes*: removes, and returns or moves to another key.

`values.crdt.takes` uses the result. An *event* is one write to a record, and may apply several requests. A *shard* is
one actor's part of a counter.
"""

from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from quorate.base.numbers import amount_of, number_of
from quorate.dynamo.requests import Outcome
from quorate.dynamo.versions.record_types import Context, Record, Sibling
from quorate.dynamo.versions.version_vectors import covers
from quorate.storage.element_types import Element
from quorate.values.crdt import seen
from quorate.values.crdt.events import ElementEvent
from quorate.values.crdt.sums import observed_resets_for, shard_of, without_reset_increments
from quorate.values.crdt.takes import Take, TakeRecord
from quorate.values.elements.changes import (
    CLEAR,
    EXCHANGE,
    GUARDS,
    PATCH,
    POP,
    REMOVE,
    REMOVE_SEEN,
    Change,
    VersionRange,
    adopts_tree,
)
from quorate.values.elements.elements import COUNTER, SET, SORTED_SET, amount_in, elements_of
from quorate.values.elements.shard_resets import amount_after_reset, as_resettable
from quorate.values.versions.attempts import name_of_put
from quorate.values.versions.contexts import with_shown


def returns_or_moves_data(changes: Sequence[Change]) -> bool:
    """True if these changes return, edit or move data that a concurrent pop or GETDEL could also return."""
    first = changes[0]
    if first.action in (REMOVE, POP, REMOVE_SEEN) or first.action in GUARDS:
        return first.name[:1] in (SET, SORTED_SET, COUNTER)
    return first.action in (EXCHANGE, PATCH)


def shows_increments(event: ElementEvent) -> bool:
    """True if the value that `event` has read includes counter increments. Readers ignore increments if the key's
    string is not a number."""
    if not without_reset_increments(elements_of(event.found.elements, COUNTER), event.resets):
        return False
    return all(number_of(one.value) is not None for one in event.found.siblings[-1:])


def versions_removed(
    event: ElementEvent, changes: Sequence[Change], outcomes: Sequence[Outcome]
) -> Iterator[VersionRange]:
    """Yield the versions of members that `changes` have removed."""
    for change, outcome in zip(changes, outcomes, strict=True):
        if change.action in (REMOVE, POP) and outcome:
            yield from _versions_of(event, elements_of(event.found.elements, change.name))
        elif change.action == REMOVE_SEEN and isinstance(change.value, bytes):
            yield from _moved_member_versions(event, change.name, seen.decode(change.value))


class TakeTracker:
    """Tracks what the requests of one event take from `record`. Create it before they are applied."""

    def __init__(self, event: ElementEvent, record: Record | None, precomputed: Sequence[VersionRange] | None) -> None:
        """`precomputed` lists the removed versions, if they were found in advance because the write is very large
        (`values.collections.long_writes`)."""
        self._event = event
        self._clock = {} if record is None else record.clock
        self._precomputed_versions = precomputed
        self._strings = list(event.found.siblings)
        self._counter_elements = elements_of(event.found.elements, COUNTER)
        self._counter_versions = list(_versions_of(event, self._counter_elements))
        self._removed_names: set[bytes] = set()
        self._is_cleared = False

    def next(self, changes: tuple[Change, ...], outcomes: Sequence[Outcome]) -> tuple[Take, bool]:
        """Return the versions that the next request removes, and whether that list may be incomplete. Call it in order,
        for each request that was not refused."""
        first, was_cleared = changes[0], self._is_cleared
        self._is_cleared |= first.action in (CLEAR, EXCHANGE, PATCH)
        if not returns_or_moves_data(changes):
            return Take(()), adopts_tree(changes) and not changes[1].name
        if first.action == REMOVE_SEEN and first.name == COUNTER and isinstance(first.value, bytes):
            return self._moved_string_versions(seen.decode(first.value))
        if first.action in (EXCHANGE, PATCH):
            read = with_shown(
                Context(self._clock, marks=tuple(observed_resets_for(self._counter_elements))), self._strings
            )
            versions = seen.of_string(read, self._strings)
            return Take(() if was_cleared else self._visible_versions(), versions), False
        found = (
            versions_removed(self._event, changes, outcomes)
            if self._precomputed_versions is None
            else self._precomputed_versions
        )
        if first.action != REMOVE_SEEN and (was_cleared or self._removed_names):
            found = [
                replace(one, is_handed_out=not was_cleared and one.name not in self._removed_names) for one in found
            ]
        ranges = tuple(found)
        if self._precomputed_versions is None:  # A precomputed write has no later request that needs these names.
            self._removed_names.update([one.name for one in ranges])
        return Take(ranges), False

    def _visible_versions(self) -> tuple[VersionRange, ...]:
        """The versions that make up the key's value: the latest string and, unless that is non-numeric, the counter."""
        latest = self._strings[-1:]
        is_text = bool(latest) and number_of(latest[0].value) is None
        return (*map(_version_of_string, latest), *(() if is_text else self._counter_versions))

    def _moved_string_versions(self, read: Context) -> tuple[Take, bool]:
        """Return the versions of a string or counter that a move such as RENAME removes, and whether that list may be
        incomplete. `read` is the context of the move's read. It does not list all versions of a counter, so those come
        from the record."""
        ranges = [VersionRange(COUNTER, name, 0, 1) for name in read.ended]
        ranges += [_version_of_string(one) for one in self._strings if seen.includes(read, one)]
        is_unchanged = read.clock == self._clock
        return Take((*ranges, *(self._counter_versions if is_unchanged else ()))), bool(read.marks) and not is_unchanged


def take_record_of(take: Take, is_vague: bool) -> TakeRecord | None:
    """Return the take record for `take`, or None if there is nothing to record."""
    ranges = tuple([one for one in take.ranges if one.is_handed_out])
    return TakeRecord(ranges, is_vague=is_vague) if ranges or is_vague else None


def _version_of_string(string: Sibling) -> VersionRange:
    return VersionRange(COUNTER, name_of_put(string), 0, 1, 0, amount_of(number_of(string.value) or 0))


def _versions_of(event: ElementEvent, elements: Iterable[Element]) -> Iterator[VersionRange]:
    for element in elements:
        if amount_in(element.value) is None or (shard := as_resettable(element.value)) is None:
            yield VersionRange(element.name, element.actor, element.counter - 1, element.counter)
            continue
        begin, before = max(0, shard.run - 1, shard.reset), amount_after_reset(shard.total, shard.amount)
        reset = event.resets.get(shard_of(element))
        if reset is not None and reset.counter > begin:
            begin, before = reset.counter, reset.amount
        if begin < element.counter:
            yield VersionRange(
                element.name, element.actor, begin, element.counter, before, shard.total, (shard.run, element.time)
            )


def _moved_member_versions(event: ElementEvent, name: bytes, read: Context) -> Iterator[VersionRange]:
    """Yield the versions of the member `name` that a move, such as SMOVE, takes. `read` is the context of the move's
    read. The move takes every version that it saw, even one that has been removed since."""
    yield from _versions_of(
        event, [one for one in elements_of(event.found.elements, name) if covers(read.clock, *one.dot)]
    )
    for actor, counter in read.clock.items():
        yield VersionRange(name, actor, counter - 1, counter)
    for reset in read.marks:
        yield VersionRange(name, reset.actor, max(0, reset.run - 1), reset.counter, shard=(reset.run, reset.time))
