"""Keys in memory, for a transaction or a script: its commands read and change copies, and the store gets the outcome.

A `SnapshotStore` answers immediately, with the functions that decide the value of a register (`core.register_values`).
What the commands have made of a key is then written with one conditional put, `effects`, on the record that was read.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from quorate.core.buckets import BucketProperties
from quorate.core.causality.actor import make_actor
from quorate.core.causality.cells import differences
from quorate.core.causality.dotted_version_vectors import context_of
from quorate.core.causality.hybrid_logical_clock import HybridLogicalClock
from quorate.core.cells import EXPIRY, NUMBER_TYPE, assigned_again, cells_of
from quorate.core.changes import ASSIGN, CLEAR, DELETE, EXCHANGE, IF_UNCHANGED, REMOVE, Change
from quorate.core.limits import CHANGES_MAX
from quorate.core.record import Actor, Cell, Record, Sibling
from quorate.core.register_values import RegisterValue
from quorate.core.store import (
    Collection,
    Failure,
    GetRequest,
    GetResult,
    LifetimeRequest,
    LifetimeResult,
    PutRequest,
    PutResult,
    Store,
    got,
)

Key = tuple[bytes, bytes]
"""(bucket, key)"""
Listing = tuple[str, bytes]
"""(name of the user, pattern)"""
NOTHING_LISTED: Final[Mapping[Listing, Sequence[bytes]]] = {}
_NO_MEMBER: Final = (1 << 16) - 1
"""The events of snapshots are never stored. Each snapshot has an actor of its own, so that no two look alike."""
_EPOCHS: Final = 1 << 48


class Moment:
    """A clock that stands still: a script takes no time."""

    def __init__(self, wall_ms: int) -> None:
        self._wall_ms = wall_ms

    def wall_ms(self) -> int:
        return self._wall_ms

    def monotonic_ms(self) -> float:
        return 0.0


class SnapshotStore:
    """As much of a `Store` as commands on keys need."""

    def __init__(
        self,
        store: Store,
        found: Mapping[Key, GetResult],
        now_ms: int,
        number: int,
        listed: Mapping[Listing, Sequence[bytes]] = NOTHING_LISTED,
    ) -> None:
        """`number`: another one for each snapshot. `listed`: what KEYS has found."""
        self._store = store
        self._found = found
        self._clock = Moment(now_ms)
        self._hybrid_clock = HybridLogicalClock(0)
        self._actor = make_actor(_NO_MEMBER, number % _EPOCHS)
        self._values: dict[Key, RegisterValue] = {}
        """In the order in which they were used."""
        self.listed = listed
        self.unlisted: tuple[Listing, Any] | None = None
        """What a script wants to be listed, and the connection with the rights to it."""
        self.missing: dict[Key, None] = {}
        """Keys that were used and not read before: what the commands have replied counts for nothing."""

    def get(self, request: GetRequest, reply: Callable[[GetResult | Failure], None]) -> None:
        reply(self._apply(request))  # type: ignore[arg-type]

    def put(self, request: PutRequest, reply: Callable[[PutResult | Failure], None]) -> None:
        reply(self._apply(request))  # type: ignore[arg-type]

    def change_lifetime(self, request: LifetimeRequest, reply: Callable[[LifetimeResult | Failure], None]) -> None:
        bucket, key = request.bucket, request.key
        if request.strings_only:
            found = self._apply(GetRequest(bucket, key))
            if isinstance(found, GetResult) and found.collection is not None:
                reply(LifetimeResult([], found.collection))
                return
        change = Change(ASSIGN, EXPIRY, request.expiry_ms, request.conditions)
        result = self._apply(PutRequest(bucket, key, changes=(change,)))
        if isinstance(result, Failure):
            reply(result)
            return
        assert isinstance(result, PutResult) and result.before is not None, "a change of the lifetime says what was"
        reply(LifetimeResult(result.before.siblings, result.before.collection, result.done))

    def bucket_properties(self, bucket: bytes) -> BucketProperties:
        return self._store.bucket_properties(bucket)

    def count(self, event: str) -> None:
        self._store.count(event)

    def miss(self, keys: Iterable[Key]) -> bool:
        """Note those of these keys that were not read. Are there any?"""
        missing = [key for key in keys if key not in self._found]
        self.missing.update(dict.fromkeys(missing))
        return bool(missing)

    def changes_other_than(self, key: Key) -> bool:
        """True if a command has written any other key."""
        return any(value.dot is not None for other, value in self._values.items() if other != key)

    def effects(self) -> list[PutRequest]:
        """What is to be written, each on condition that the key has not changed since it was read."""
        now_ms = self._clock.wall_ms()
        effects = [_effect(key, self._found[key], value, now_ms) for key, value in self._values.items()]
        return [effect for effect in effects if effect is not None]

    def _apply(self, request: GetRequest | PutRequest) -> GetResult | PutResult | Failure:
        key = (request.bucket, request.key)
        value = self._values.get(key)
        if value is None:
            found = self._found.get(key)
            if found is None:
                self.miss([key])
                return Failure("caller", "the key was not read")
            ttl_ms = 1000 * self._store.bucket_properties(request.bucket).ttl
            value = RegisterValue(self._next_event, self._clock, request.key, _record_of(found), ttl_ms)
            self._values[key] = value
        return value.apply(request)

    def _next_event(self, record: Record | None) -> tuple[Actor, int]:
        return self._actor, self._hybrid_clock.tick(self._clock.wall_ms(), context_of(record).time)


def _record_of(found: GetResult) -> Record | None:
    """A record that readers see as `found`."""
    clock, collection = found.context.clock, found.collection
    if not clock:
        return None
    if collection is None:
        return Record(clock, found.siblings)
    cells = collection.cells
    if collection.expiry_ms:
        cells = (Cell(EXPIRY, *cells[0].dot, collection.time, collection.expiry_ms), *cells)
    return Record(clock, [], cells)


def _effect(key: Key, found: GetResult, value: RegisterValue, now_ms: int) -> PutRequest | None:
    """The put that makes of `found` what is in `value`. None: there is nothing to write."""
    if value.dot is None or value.record is None:
        return None
    after = got(value.record, 0, now_ms)
    changes: tuple[Change, ...] = ()
    if not after.found:
        changes = DELETE if found.found else ()
    elif after.collection is not None:
        changes = _changes_of_cells(found.collection, after.collection, value.record)
    else:
        string = after.siblings[-1]
        # An absolute expiry: a lifetime would be put off a little by each transaction.
        expires = Change(ASSIGN, EXPIRY, string.expiry_ms)
        if _same_value(found, string) and found.siblings[0].expiry_ms != string.expiry_ms:
            changes = (expires,)
        elif string.expiry_ms and string.content_type in ("", NUMBER_TYPE):
            clear = () if found.collection is None else (Change(CLEAR, b""),)
            changes = (*clear, Change(EXCHANGE, b"", string.value), expires)
        else:
            ttl_ms = max(1, string.expiry_ms - now_ms) if string.expiry_ms else 0
            return PutRequest(
                *key, string.value, string.content_type, found.context, ttl_ms=ttl_ms, condition=IF_UNCHANGED
            )
    return PutRequest(*key, context=found.context, changes=changes, condition=IF_UNCHANGED) if changes else None


def _same_value(found: GetResult, string: Sibling) -> bool:
    if len(found.siblings) != 1:
        return False
    before = found.siblings[0]
    return before.value == string.value and before.content_type == string.content_type


def _changes_of_cells(before: Collection | None, after: Collection, record: Record) -> tuple[Change, ...]:
    """What makes `after`, which `record` holds, of the collection that was there `before`."""
    by_bucket = any(isinstance(cell.value, int) and cell.value < 0 for cell in cells_of(record.cells, EXPIRY))
    changes: Sequence[Change] = ()
    same_type = before is not None and before.cells[0].name[:1] == after.cells[0].name[:1]
    if before is not None and same_type and not by_bucket:
        gone, new = differences(before.cells, after.cells)
        changes = [_change_of(after, name) for name in dict.fromkeys([cell.name for cell in gone + new])]
    if before is None or not same_type or by_bucket or len(changes) >= CHANGES_MAX:
        changes = [Change(CLEAR, b""), *[Change(ASSIGN, name, value) for name, value in assigned_again(after.cells)]]
        before = None
    if not by_bucket and after.expiry_ms != (0 if before is None else before.expiry_ms):
        changes = [*changes, Change(ASSIGN, EXPIRY, after.expiry_ms)]
    return tuple(changes)


def _change_of(after: Collection, name: bytes) -> Change:
    """What the cell called `name` needs to be as it is `after`."""
    cells = cells_of(after.cells, name)
    return Change(ASSIGN, *next(assigned_again(cells))) if cells else Change(REMOVE, name)
