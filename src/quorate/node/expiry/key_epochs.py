"""The one lifetime of a key with elements, and the generation that it belongs to.

A *generation* lasts from the write that creates a key to the end of its lifetime. It consists of the siblings and
elements that were written in that time. A write after the end begins the next generation, and leaves the old elements
in the record: the other side of a partition may have extended their lifetime.

The record holds *claims* of the form "the generation that began at `since` ends at `expiry_ms`":

- each string, with its own expiry;
- the element `EXPIRY`, which commands such as EXPIRE and PERSIST write;
- the element `LATEST`, in which every write repeats the lifetime that it saw, or renews the bucket's.

Claims that overlap in time are about the same generation. The longest one of a command counts, and otherwise the
longest of all. A concurrent string that outlasts the command keeps its lifetime, and if that is the bucket's, later
writes renew it. Claims merge as siblings and elements do, so all replicas come to the same result.

Elements do not show where one expired generation ends and the next begins. So a key that keeps several has
*boundaries*: further elements `LATEST` that claim a generation of no length. They extend no lifetime, and tell a later
write where it can cut without splitting a value.

Plain strings without elements have no generations: each sibling expires by itself.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Final

from quorate.compat.elements import counts_on_permanent_string, shared_lifetime
from quorate.dynamo.versions.dotted_version_vectors import own_expiry_ms
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record_types import TOMBSTONE, Record, Sibling
from quorate.node.crdt.elements import EXPIRY, LATEST, expiry_elements, has_names, value_elements
from quorate.node.crdt.shard_resets import without_expired
from quorate.node.versions.algebra import live_siblings
from quorate.storage.element_types import Element, Elements, Expiry

_since: Final = attrgetter("since")


class _Claim:
    __slots__ = ("by_command", "expiry_ms", "is_string", "own", "since", "time")

    def __init__(self, since: int, time: int, expiry_ms: int, own: bool, by_command: bool, is_string: bool) -> None:
        self.since = since
        self.time = time
        self.expiry_ms = expiry_ms
        self.own = own
        self.by_command = by_command
        self.is_string = is_string

    def outlasts(self, other: _Claim) -> bool:
        if self.expiry_ms == other.expiry_ms:
            return self.own and not other.own
        return not self.expiry_ms or 0 < other.expiry_ms < self.expiry_ms


class KeyEpoch:
    """What lives in a record at one moment."""

    __slots__ = ("elements", "expired", "expiry_ms", "own", "previous", "siblings", "since")

    def __init__(self, siblings: list[Sibling], elements: Elements) -> None:
        self.siblings = siblings
        """The oldest first."""
        self.elements = elements
        """Of values. Marks are not subtracted yet (`node.crdt.sums`)."""
        self.expired: Elements = ()
        """The elements of values of earlier generations."""
        self.since = 0
        """HLC time of its beginning. Everything earlier has expired."""
        self.previous = 0
        """The beginning of the last generation that has ended, if a claim tells it."""
        self.expiry_ms = 0
        """Unix milliseconds; 0: never."""
        self.own = False
        """A command has set the lifetime, so the bucket's `ttl` does not apply."""

    @property
    def lives(self) -> bool:
        return bool(self.siblings) or bool(self.elements)


def has_generations(elements: Elements) -> bool:
    """False for elements in the old form (`compat.elements`)."""
    return any(isinstance(element.value, Expiry) for element in expiry_elements(elements))


def boundary_at(time: int) -> Expiry:
    """The value of a boundary. Its element has the same HLC `time`."""
    return Expiry(time, time >> LOGICAL_BITS, False, True)


def is_boundary(element: Element) -> bool:
    value = element.value
    if element.name != LATEST or not isinstance(value, Expiry):
        return False
    return value.since == element.time and 0 < value.expiry_ms <= element.time >> LOGICAL_BITS and value.keeps_expired


def holds_values(record: Record) -> bool:
    """Is there a value in it, even an expired one?"""
    return has_names(record.elements) or any(sibling.kind != TOMBSTONE for sibling in record.siblings)


def lives(record: Record, now_ms: int) -> bool:
    """Does a reader find a value?"""
    return key_epoch_of(record, now_ms).lives if record.elements else bool(live_siblings(record, now_ms))


def has_expired(record: Record, now_ms: int) -> bool:
    """Does it hold values, of which none lives?"""
    return not lives(record, now_ms) and holds_values(record)


def is_replaced_after(record: Record, time: int) -> bool:
    """True if a delete, a string or a new generation is later than this HLC time, even beside concurrent members."""
    begins = [element.value.since for element in expiry_elements(record.elements) if isinstance(element.value, Expiry)]
    return any(one > time for one in begins) or any(sibling.time > time for sibling in record.siblings)


def key_epoch_of(record: Record, now_ms: int) -> KeyEpoch:
    """What readers see at `now_ms`."""
    elements = record.elements
    if not has_names(elements):
        return KeyEpoch(live_siblings(record, now_ms), ())
    heads = expiry_elements(elements)
    for element in heads:
        if isinstance(element.value, Expiry):
            return claimed(live_siblings(record, 0), heads, value_elements(elements), now_ms)
    return _without_generations(record, now_ms)


def claimed(siblings: list[Sibling], heads: Elements, values: Elements, now_ms: int) -> KeyEpoch:
    """The generation that strings and the elements `LATEST` and `EXPIRY` (`heads`) claim, with what lives of
    `values`."""
    found = KeyEpoch(siblings, values)
    only = None if siblings else _undisputed(heads)
    if only is not None and not 0 < (expiry_ms := only.expiry_ms) <= now_ms:
        found.since, found.expiry_ms, found.own = only.since, expiry_ms, only.own or heads[0].name == EXPIRY
        return found
    claims = [_claim_of(element, heads) for element in heads]
    for one in siblings:
        own = own_expiry_ms(one.kind, one.expiry_ms) >= 0
        claims.append(_Claim(one.time, one.time, one.expiry_ms, own, own, True))
    if len(claims) > 1:
        claims.sort(key=_since)
    any_ended = False
    while claims:
        found.since = max(found.since, claims[0].since)
        count = 1
        expiry_ms, own, end = _decide(claims[:1])
        while count < len(claims) and (not expiry_ms or claims[count].since < max(end, found.since + 1)):
            count += 1
            expiry_ms, own, end = _decide(claims[:count])
        # If a later generation has begun, its writer saw this one end, whatever this node's clock shows.
        if not expiry_ms or (expiry_ms > now_ms and count == len(claims)):
            found.expiry_ms, found.own = expiry_ms, own
            break
        any_ended = True
        found.previous, found.since = found.since, max(found.since, end)
        claims = [claim for claim in claims if claim.time >= found.since]
    since = found.since
    if siblings:
        found.siblings = [one for one in siblings if one.time >= since]
    if any_ended or any(isinstance(element.value, Expiry) and element.value.keeps_expired for element in heads):
        found.expired = tuple([element for element in values if element.time < since])
        found.elements = without_expired(values, since)
    return found


def _undisputed(heads: Elements) -> Expiry | None:
    """The claim of a usual collection: the only one, or that of a command on the same generation."""
    last = heads[-1].value if heads else None
    if not isinstance(last, Expiry) or last.keeps_expired:
        return None
    if len(heads) == 1:
        return last
    first = heads[0].value
    if len(heads) > 2 or heads[0].name == EXPIRY or heads[1].name != EXPIRY or not isinstance(first, Expiry):
        return None
    return last if last.own and first.since == last.since and not first.keeps_expired else None


def _claim_of(element: Element, heads: Elements) -> _Claim:
    value = element.value
    if isinstance(value, Expiry):
        return _Claim(value.since, element.time, value.expiry_ms, value.own, element.name == EXPIRY, False)
    if isinstance(value, int):
        return _Claim(0, element.time, abs(value), value >= 0, value >= 0, False)
    return _Claim(0, element.time, shared_lifetime(heads)[0], False, False, False)


def _decide(claims: list[_Claim]) -> tuple[int, bool, int]:
    """The expiry of one generation, whether it is the key's own, and the HLC time at which the generation ends."""
    by_command = False
    for claim in claims:
        by_command = by_command or claim.by_command
    longest: _Claim | None = None
    for claim in claims:
        # A command changes the strings that it sees. Another string is concurrent, and does not expire early for it.
        if (claim.by_command or claim.is_string or not by_command) and (longest is None or claim.outlasts(longest)):
            longest = claim
    assert longest is not None
    if by_command and not longest.own:  # That string has the bucket's `ttl`, which later writes renew.
        for claim in claims:
            if not claim.own and claim.outlasts(longest):
                longest = claim
    expiry_ms, own = longest.expiry_ms, longest.own
    if not expiry_ms:
        return 0, own, 0
    end = expiry_ms << LOGICAL_BITS
    for claim in claims:
        if claim.expiry_ms == expiry_ms:  # A write that knew the lifetime is within it, even if its clock is ahead.
            end = max(end, claim.time + 1)
    return expiry_ms, own, end


def _without_generations(record: Record, now_ms: int) -> KeyEpoch:
    """A record in the form of `compat.elements` has one lifetime for all elements, and one for each string."""
    found = KeyEpoch(live_siblings(record, now_ms), value_elements(record.elements))
    expiry_ms, own = shared_lifetime(record.elements)
    if not own and counts_on_permanent_string(found.siblings, found.elements):
        expiry_ms, own = 0, own_expiry_ms(found.siblings[-1].kind, 0) == 0
    if 0 < expiry_ms <= now_ms:
        found.expired, found.elements = found.elements, ()
    else:
        found.expiry_ms, found.own = expiry_ms, own
    return found
