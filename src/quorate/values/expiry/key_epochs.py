"""Decides which elements of a collection or counter are alive: those of the current key epoch.

A write after the key's expiry begins the next epoch. It leaves the old elements in the record, because the other
side of a partition may have extended their TTL.

The record holds *intervals*, each stating that the epoch that began at `since` ends at `expiry_ms`. Intervals come from
three sources. Each string has its own expiry. Commands such as EXPIRE and PERSIST write the element `EXPIRY`. Every
write sets the element `LATEST` to the expiry that it saw, or to the bucket's renewed TTL.

Overlapping intervals belong to one epoch. The epoch ends with the longest interval that a command has set or, if there
is none, with the longest of all. The exception is a concurrent string with a later expiry, which extends the epoch.
Intervals merge like all siblings and elements, so replicas agree.

*Boundaries* separate a record's expired epochs, so that a later write can drop a whole epoch. They are `LATEST`
elements with intervals of length zero.

Strings without elements have no epochs: each sibling expires on its own.
"""

from operator import attrgetter
from typing import Final

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.kinds import own_expiry_ms
from quorate.dynamo.versions.record_types import TOMBSTONE, Record, Sibling
from quorate.storage.element_types import Element, Elements, Expiry
from quorate.values.elements.elements import EXPIRY, LATEST, expiry_elements, has_data_elements, value_elements
from quorate.values.elements.shard_resets import without_expired
from quorate.values.expiry.fields import without_expired_fields
from quorate.values.expiry.old_elements import counts_on_permanent_string, shared_expiry
from quorate.values.versions.algebra import live_siblings

_since: Final = attrgetter("since")


class _Lifetime:
    """One *interval*: a key's creation time (`since`) and expiry, as the write at the HLC `time` recorded them."""

    __slots__ = ("by_command", "expiry_ms", "is_string", "own", "since", "time")

    def __init__(self, since: int, time: int, expiry_ms: int, own: bool, by_command: bool, is_string: bool) -> None:
        self.since = since
        self.time = time
        self.expiry_ms = expiry_ms
        self.own = own
        self.by_command = by_command
        self.is_string = is_string

    def outlasts(self, other: _Lifetime) -> bool:
        if self.expiry_ms == other.expiry_ms:
            return self.own and not other.own
        return not self.expiry_ms or 0 < other.expiry_ms < self.expiry_ms


class KeyEpoch:
    """The part of a record that is alive at one moment."""

    __slots__ = ("elements", "expired", "expiry_ms", "hides_fields", "own", "previous", "siblings", "since")

    def __init__(self, siblings: list[Sibling], elements: Elements) -> None:
        self.siblings = siblings
        """The live strings, oldest first."""
        self.elements = elements
        """The live elements that hold values. Counter resets are not yet subtracted (`values.crdt.sums`)."""
        self.expired: Elements = ()
        """The elements that hold values of earlier, expired epochs."""
        self.since = 0
        """The HLC time at which the epoch began. Everything older has expired."""
        self.previous = 0
        """The HLC time at which the last expired epoch began, or 0 if the record does not show it."""
        self.expiry_ms = 0
        """The Unix time at which the epoch ends; 0: never."""
        self.own = False
        """True if a command has set the expiry, so that the bucket's TTL does not apply."""
        self.hides_fields = False
        """True if expired hash fields were left out of `elements`."""

    @property
    def lives(self) -> bool:
        """True if the epoch holds any value."""
        return bool(self.siblings) or bool(self.elements)


def has_key_epochs(elements: Elements) -> bool:
    """False if the elements are in the old form without key epochs (`values.expiry.old_elements`)."""
    return any(isinstance(element.value, Expiry) for element in expiry_elements(elements))


def boundary_at(time: int) -> Expiry:
    """Build the value of a marker that separates two key epochs at the HLC `time`. The element that holds it must have
    that time too."""
    return Expiry(time, time >> LOGICAL_BITS, False, True)


def is_boundary(element: Element) -> bool:
    value = element.value
    if element.name != LATEST or not isinstance(value, Expiry):
        return False
    return value.since == element.time and 0 < value.expiry_ms <= element.time >> LOGICAL_BITS and value.keeps_expired


def holds_values(record: Record) -> bool:
    return has_data_elements(record.elements) or any(sibling.kind != TOMBSTONE for sibling in record.siblings)


def has_live_value(record: Record, now_ms: int) -> bool:
    """True if a get at the Unix time `now_ms` finds a value in `record`."""
    return key_epoch_of(record, now_ms).lives if record.elements else bool(live_siblings(record, now_ms))


def has_expired(record: Record, now_ms: int) -> bool:
    return not has_live_value(record, now_ms) and holds_values(record)


def is_replaced_after(record: Record, time: int) -> bool:
    """True if the key was deleted, set to a string or created again after the HLC `time`, even if members from
    concurrent writes remain."""
    begins = [element.value.since for element in expiry_elements(record.elements) if isinstance(element.value, Expiry)]
    return any(one > time for one in begins) or any(sibling.time > time for sibling in record.siblings)


def key_epoch_of(record: Record, now_ms: int) -> KeyEpoch:
    """Return the part of `record` that is live at the Unix time `now_ms`."""
    elements = record.elements
    if not has_data_elements(elements):
        return KeyEpoch(live_siblings(record, now_ms), ())
    heads = expiry_elements(elements)
    for element in heads:
        if isinstance(element.value, Expiry):
            stored = value_elements(elements)
            values = without_expired_fields(stored, now_ms)
            found = current_key_epoch(live_siblings(record, 0), heads, values, now_ms)
            found.hides_fields = len(values) < len(stored)
            return found
    return _without_key_epochs(record, now_ms)


def current_key_epoch(siblings: list[Sibling], heads: Elements, values: Elements, now_ms: int) -> KeyEpoch:
    """Compute the key's current epoch, and select the `siblings` and `values` that are live in it. `heads` are the
    record's `LATEST` and `EXPIRY` elements."""
    found = KeyEpoch(siblings, values)
    only = None if siblings else _only_deciding_interval(heads)
    if only is not None and not 0 < (expiry_ms := only.expiry_ms) <= now_ms:
        found.since, found.expiry_ms, found.own = only.since, expiry_ms, only.own or heads[0].name == EXPIRY
        return found
    intervals = [_lifetime_of(element, heads) for element in heads]
    for one in siblings:
        own = own_expiry_ms(one.kind, one.expiry_ms) >= 0
        intervals.append(_Lifetime(one.time, one.time, one.expiry_ms, own, own, True))
    if len(intervals) > 1:
        intervals.sort(key=_since)
    any_ended = False
    while intervals:
        found.since = max(found.since, intervals[0].since)
        count = 1
        expiry_ms, own, end = _resolve_epoch_expiry(intervals[:1])
        while count < len(intervals) and (not expiry_ms or intervals[count].since < max(end, found.since + 1)):
            count += 1
            expiry_ms, own, end = _resolve_epoch_expiry(intervals[:count])
        # Only the last epoch can be live. If a later epoch has begun, its writer saw this one expire. So this one has
        # ended, whatever this node's clock shows.
        if not expiry_ms or (expiry_ms > now_ms and count == len(intervals)):
            found.expiry_ms, found.own = expiry_ms, own
            break
        any_ended = True
        found.previous, found.since = found.since, max(found.since, end)
        intervals = [interval for interval in intervals if interval.time >= found.since]
    since = found.since
    if siblings:
        found.siblings = [one for one in siblings if one.time >= since]
    if any_ended or any(isinstance(element.value, Expiry) and element.value.keeps_expired for element in heads):
        found.expired = tuple([element for element in values if element.time < since])
        found.elements = without_expired(values, since)
    return found


def _only_deciding_interval(heads: Elements) -> Expiry | None:
    """Fast path: return the key's expiry if `heads` is a single element, or just an `EXPIRY` and a `LATEST` of the same
    epoch. None means that the caller must compare all intervals."""
    last = heads[-1].value if heads else None
    if not isinstance(last, Expiry) or last.keeps_expired:
        return None
    if len(heads) == 1:
        return last
    first = heads[0].value
    if len(heads) > 2 or heads[0].name == EXPIRY or heads[1].name != EXPIRY or not isinstance(first, Expiry):
        return None
    return last if last.own and first.since == last.since and not first.keeps_expired else None


def _lifetime_of(element: Element, heads: Elements) -> _Lifetime:
    value = element.value
    if isinstance(value, Expiry):
        return _Lifetime(value.since, element.time, value.expiry_ms, value.own, element.name == EXPIRY, False)
    if isinstance(value, int):
        return _Lifetime(0, element.time, abs(value), value >= 0, value >= 0, False)
    return _Lifetime(0, element.time, shared_expiry(heads)[0], False, False, False)


def _resolve_epoch_expiry(intervals: list[_Lifetime]) -> tuple[int, bool, int]:
    """The expiry of one key epoch, whether a command has set it, and the HLC time at which the epoch ends."""
    by_command = False
    for interval in intervals:
        by_command = by_command or interval.by_command
    longest: _Lifetime | None = None
    for interval in intervals:
        # If a command has set a TTL, ignore `LATEST`. Strings still count: a string with a different expiry was written
        # concurrently with the command, and must not expire early.
        if (interval.by_command or interval.is_string or not by_command) and (
            longest is None or interval.outlasts(longest)
        ):
            longest = interval
    assert longest is not None
    # The longest interval is a string with the bucket's TTL. Later writes renew that TTL, so use the longest renewal.
    if by_command and not longest.own:
        for interval in intervals:
            if not interval.own and interval.outlasts(longest):
                longest = interval
    expiry_ms, own = longest.expiry_ms, longest.own
    if not expiry_ms:
        return 0, own, 0
    end = expiry_ms << LOGICAL_BITS
    for interval in intervals:
        # A write that recorded this same expiry belongs to the epoch, even if a fast clock gave it a timestamp past the
        # expiry. So end the epoch after that write.
        if interval.expiry_ms == expiry_ms:
            end = max(end, interval.time + 1)
    return expiry_ms, own, end


def _without_key_epochs(record: Record, now_ms: int) -> KeyEpoch:
    """The live part of a record in the old format, where all elements share one expiry
    (`values.expiry.old_elements`)."""
    found = KeyEpoch(live_siblings(record, now_ms), value_elements(record.elements))
    expiry_ms, own = shared_expiry(record.elements)
    if not own and counts_on_permanent_string(found.siblings, found.elements):
        expiry_ms, own = 0, own_expiry_ms(found.siblings[-1].kind, 0) == 0
    if 0 < expiry_ms <= now_ms:
        found.expired, found.elements = found.elements, ()
    else:
        found.expiry_ms, found.own = expiry_ms, own
    return found
