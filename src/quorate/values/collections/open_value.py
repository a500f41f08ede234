"""An *open value* is a collection or counter of a `conflicts=none` bucket, in the form in which commands use it.

All changes to it become one version of the key. For example, a program batch with HSET, HINCRBY, EXPIRE and HGET opens
the hash once, and builds one record at its end. A large collection is never loaded whole (`edited_pages`).

A single change gives the same record as the code for concurrent versions (`partial_records.RecordWrite`), and a
property test compares them. That code also takes what is rare here: long writes, increments of scores, TTLs of fields,
and records with expired or hidden values.
"""

from collections.abc import Callable
from typing import Final

from quorate.base.errors import CallerError
from quorate.base.numbers import text_of, total
from quorate.dynamo.requests import Outcome
from quorate.dynamo.versions.record_types import TOMBSTONE, Actor, Record
from quorate.dynamo.versions.version_vectors import end_of_block
from quorate.storage.element_types import Element, Elements, Expiry, Paged, StoredValue, Sum
from quorate.values.collections.edited_pages import EditedPages, StoredPages
from quorate.values.collections.members import Members
from quorate.values.collections.partial_records import paged_if_large
from quorate.values.crdt.conditions import member_meets_conditions
from quorate.values.crdt.counter_writes import number_plus, stored_sum
from quorate.values.elements.changes import (
    ADD,
    ADDED,
    ASSIGN,
    CHANGED,
    CLEAR,
    IF_KEY_PRESENT,
    REMOVE,
    UNCHANGED,
    Change,
)
from quorate.values.elements.elements import (
    COUNTER,
    EXPIRY,
    HASH,
    LATEST,
    LIST,
    SET,
    SORTED_SET,
    STREAM,
    decode_score,
    index_of_name,
    value_of,
)
from quorate.values.elements.merge import element_sort_key
from quorate.values.expiry.fields import without_expired_fields
from quorate.values.pages.page_set import PageSet

NextEvent = Callable[[Record | None], tuple[Actor, int]]
"""Returns the actor and HLC time for the next version of a record."""

_CHANGES_MAX: Final = 96
"""The most changes in one version. The limit is low, because each read by position iterates over all edits."""
_KINDS: Final = frozenset([COUNTER, HASH, LIST, SET, SORTED_SET, STREAM])
_NO_RECORD: Final = Record({}, [])
_NO_LIFETIME: Final = Expiry(0, 0)
_NO_MEMBERS: Final = Members()


class NextVersion:
    """The version that will follow `record`. It gets its dot and time at the first change."""

    def __init__(self, record: Record | None, pages: PageSet, next_event: NextEvent, now_ms: int, ttl_ms: int) -> None:
        """`ttl_ms` is the bucket's TTL."""
        self.record = record
        self.pages = pages
        self.now_ms = now_ms
        self.bucket_expiry_ms = now_ms + ttl_ms if ttl_ms else 0
        self._next_event = next_event
        self.actor: Actor = 0
        self.counter = 0
        self.time = 0

    def begin(self) -> None:
        """Raises `Overloaded` if no actor is available."""
        if not self.actor:
            self.actor, self.time = self._next_event(self.record)
            self.counter = end_of_block((self.record or _NO_RECORD).clock.get(self.actor, 0)) + 1

    def element(self, name: bytes, value: StoredValue) -> Element:
        if not self.actor:
            self.begin()
        return Element(name, self.actor, self.counter, self.time, value)


class OpenValue:
    """One state of a key. `after` returns the next, so a savepoint only keeps an earlier object, and a change that
    meets a missing page (`PagesMissing`) has changed nothing."""

    def __init__(self, version: NextVersion, kind: bytes, members: Members, lifetime: Expiry, ttl: Elements) -> None:
        self.version = version
        self.kind = kind
        """The type, or empty if the key is absent."""
        self.members = members
        self._lifetime = lifetime
        self._ttl_elements = ttl
        """The element `EXPIRY`, if a command has set one."""
        self.changes: tuple[Change, ...] = ()
        """The changes since the record, even if they cancel each other out. Empty if nothing has to be written."""

    @property
    def own_expiry_ms(self) -> int:
        """The expiry that a client has set, in Unix milliseconds (0: never), or -1 if the bucket's TTL applies."""
        return self._lifetime.expiry_ms if self._lifetime.own else -1

    @property
    def time(self) -> int:
        """An HLC time that no member is newer than. The key must exist."""
        return self.version.time or (self.version.record or _NO_RECORD).elements[0].time

    def after(self, changes: tuple[Change, ...], outcomes: list[Outcome]) -> OpenValue | None:
        """Return the value after the `changes` of one command, and fill `outcomes`. Returns None if the changes must be
        applied to the record instead, as they must if they fail."""
        if len(self.changes) + len(changes) > _CHANGES_MAX:
            return None
        first = changes[0]
        kind = first.name[:1]
        if kind in _KINDS and (kind == self.kind or not self.kind):
            after = self._with_members(kind, changes, outcomes)
        elif len(changes) > 1 or first.conditions:
            return None
        elif first.action == CLEAR:
            outcomes.append(1 if self.kind else 0)
            after = _absent(self.version) if self.kind else self
        else:
            after = self._with_expiry(first, outcomes)
        if after is not None and after is not self:
            after.changes = self.changes + changes
        return after

    def _with_expiry(self, change: Change, outcomes: list[Outcome]) -> OpenValue | None:
        version = self.version
        expiry_ms = change.value
        if change.action != ASSIGN or change.name != EXPIRY or not self.kind or not isinstance(expiry_ms, int):
            return None
        if expiry_ms and expiry_ms <= version.now_ms:
            return None
        version.begin()
        outcomes.append(CHANGED)
        lifetime = Expiry(self._lifetime.since or version.time, expiry_ms, True)
        return OpenValue(version, self.kind, self.members, lifetime, (version.element(EXPIRY, lifetime),))

    def _with_members(self, kind: bytes, changes: tuple[Change, ...], outcomes: list[Outcome]) -> OpenValue | None:
        members = self.members
        elements = members.elements
        edited: EditedPages | None = None
        if self.kind and not elements:
            edited = members.copy() if isinstance(members, EditedPages) else EditedPages(_stored(members))
        has_changed = False
        for change in changes:
            name = change.name
            begin = end = index_of_name(elements, name)
            while end < len(elements) and elements[end].name == name:
                end += 1
            old = elements[begin:end] if edited is None else edited.named(name)
            new = self._member_after(kind, change, old, outcomes) if name.startswith(kind) else None
            if new is None:
                return None
            if new is not old:
                has_changed = True
                if edited is None:
                    elements = elements[:begin] + new + elements[end:]
                else:
                    edited.replace(name, old, new)
        if not has_changed:
            return self
        if edited is not None and edited.may_be_too_large():
            return None
        if not (elements or edited):
            return _absent(self.version)
        members = Members(elements) if edited is None else edited
        return OpenValue(self.version, kind, members, self._lifetime, self._ttl_elements)

    def _member_after(self, kind: bytes, change: Change, old: Elements, outcomes: list[Outcome]) -> Elements | None:
        """Return a member's elements after `change`, which are `old` itself if nothing has to be written."""
        action = change.action
        if action == ASSIGN and kind != COUNTER and change.conditions < IF_KEY_PRESENT:
            return self._assigned(kind, change, old, outcomes)
        if change.conditions:
            return None
        if action == REMOVE and kind != COUNTER:
            outcomes.append(1 if old else 0)
            return () if old else old
        if action == ADD and kind in (HASH, COUNTER):
            try:
                return self._incremented(kind, change, old, outcomes)
            except CallerError:
                return None
        return None

    def _assigned(self, kind: bytes, change: Change, old: Elements, outcomes: list[Outcome]) -> Elements:
        before = value_of(old) if old else None
        if change.conditions and not member_meets_conditions(change, len(old) > 0, before):
            outcomes.append(None)
            return old
        is_same = len(old) > 0 and before == (decode_score(change.value) if kind == SORTED_SET else change.value)
        outcomes.append(UNCHANGED if is_same else CHANGED if old else ADDED)
        # As in Redis, adding an existing member again is not a write, so it does not abort a WATCH.
        if is_same and kind in (SET, SORTED_SET) and (self.changes or self._expiry_ms() == self._lifetime.expiry_ms):
            return old
        return (self.version.element(change.name, change.value),)

    def _incremented(self, kind: bytes, change: Change, old: Elements, outcomes: list[Outcome]) -> Elements | None:
        """Add to this actor's shard (`values.crdt.sums`), which a bucket needs if it becomes always writable."""
        version = self.version
        amount = change.value
        assert isinstance(amount, (int, float))
        number = number_plus(kind, value_of(old) if old else None, amount)
        outcomes.append(number if isinstance(number, int) and isinstance(amount, int) else text_of(number))
        version.begin()
        own: int | float = 0
        elements: list[Element] = []
        for element in old:
            value = element.value
            if element.actor != version.actor:
                elements.append(element)
            elif isinstance(value, (int, float)):
                own = value
            elif element.counter == version.counter:  # This version has assigned the field, and has only one dot.
                return (version.element(change.name, text_of(number)),)
            elif isinstance(value, Sum):
                return None
            else:
                elements.append(element)
        elements.append(version.element(change.name, stored_sum(total([own, amount]), amount)))
        return tuple(sorted(elements, key=element_sort_key) if len(elements) > 1 else elements)

    def _expiry_ms(self) -> int:
        """The key's expiry after a write."""
        return self._lifetime.expiry_ms if self._lifetime.own else self.version.bucket_expiry_ms

    def record(self, fanout: int) -> Record:
        """Build the next version of a key that exists. Raises `CallerError`, `Overloaded`, `PagesMissing`."""
        version = self.version
        version.begin()
        before = version.record or _NO_RECORD
        clock = before.clock.copy()
        clock[version.actor] = version.counter
        lifetime = Expiry(self._lifetime.since or version.time, self._expiry_ms(), self._lifetime.own)
        heads = (version.element(LATEST, lifetime), *self._ttl_elements)
        members = self.members
        if members.elements:
            record = Record(clock, before.siblings, heads + members.elements)
            return paged_if_large(version.pages, record, fanout, self.changes)
        edited = members if isinstance(members, EditedPages) else EditedPages(_stored(members))
        return Record(clock, before.siblings, heads + edited.written())


def open_value(version: NextVersion) -> OpenValue | None:
    """Open the record before `version`, if the key is absent, or has only live elements of one type."""
    record = version.record or _NO_RECORD
    siblings = record.siblings
    elements = record.elements
    if siblings and (len(siblings) > 1 or siblings[0].kind != TOMBSTONE):
        return None
    if not elements:
        return _absent(version)
    heads = 2 if len(elements) > 1 and elements[1].name == EXPIRY else 1
    lifetime = _lifetime_in(elements, heads)
    kind = elements[-1].name[:1]
    if lifetime is None or 0 < lifetime.expiry_ms <= version.now_ms or kind not in _KINDS:
        return None
    values = elements[heads:]
    top = values[0].value
    if not values[0].name.startswith(kind):
        return None
    if type(top) is Paged:
        if kind == HASH and top.order:  # Some fields have TTLs.
            return None
        return OpenValue(version, kind, StoredPages(version.pages, values[0]), lifetime, elements[1:heads])
    if kind == HASH and without_expired_fields(values, version.now_ms) is not values:
        return None
    return OpenValue(version, kind, Members(values), lifetime, elements[1:heads])


def _absent(version: NextVersion) -> OpenValue:
    return OpenValue(version, b"", _NO_MEMBERS, _NO_LIFETIME, ())


def _stored(members: Members) -> StoredPages:
    assert isinstance(members, StoredPages), "a collection without elements in its record is in pages"
    return members


def _lifetime_in(elements: Elements, heads: int) -> Expiry | None:
    """Return the key's creation time and expiry. Returns None if the first `heads` elements disagree about them, or if
    the record still holds expired values."""
    first, last = elements[0].value, elements[heads - 1].value
    if type(first) is not Expiry or type(last) is not Expiry or elements[0].name != LATEST:
        return None
    if first.keeps_expired or last.keeps_expired or not first.since or first.since != last.since:
        return None
    return last if heads == 1 or (last.own and elements[1].time >= last.since) else None
