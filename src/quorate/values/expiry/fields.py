"""TTLs of single hash fields.

A field's TTL is stored as a second element with the field's name, written together with the value. So assigning or
removing the field clears the TTL, and an increment keeps it. Readers and writers skip expired fields, and the next
write drops them.

A large hash has a second tree, which lists the fields with a TTL by expiry. `Paged.order` then holds that tree's root,
followed by a `_TTL_SUMMARY`.
"""

from collections.abc import Iterator
from itertools import groupby
from operator import attrgetter
from struct import Struct
from typing import Final

from quorate.storage.element_types import Element, Elements, Expiry, Paged
from quorate.values.elements.changes import ASSIGN, ASSIGN_EXPIRING, Change
from quorate.values.elements.elements import HASH, amount_in, elements_of, encode_score, value_of

EXPIRY_MS_MAX: Final = (1 << 46) - 1
"""The latest possible expiry, which is in the year 4199, as in Redis."""
_TTL_SUMMARY: Final = Struct(">QQQ")
"""Encodes how many fields of a large hash have a TTL, and the earliest and latest of their expiries."""
_name: Final = attrgetter("name")


def expiry_of(versions: Elements) -> int:
    """The Unix time in milliseconds at which the field with these elements expires, or 0 for never."""
    if len(versions) < 2:
        return 0
    # After a change of `conflicts`, a TTL can be concurrent with a later value. It does not apply to that value.
    value = max(versions, key=_version_sort_key).value
    return value.expiry_ms if type(value) is Expiry else 0


def _version_sort_key(element: Element) -> tuple[bool, int, int, int]:
    return amount_in(element.value) is None, element.time, element.actor, element.counter


def summary_of(paged: Paged) -> tuple[int, int, int]:
    """Return how many fields of a large hash have a TTL, and their earliest and latest expiry. All three numbers are 0
    if no field has a TTL."""
    return _TTL_SUMMARY.unpack(paged.order[-_TTL_SUMMARY.size :]) if len(paged.order) > _TTL_SUMMARY.size else (0, 0, 0)


def field_expiries(elements: Elements) -> list[int]:
    """When the fields among a record's data `elements` expire. For a large hash, only the earliest time is known."""
    if elements and isinstance(elements[0].value, Paged):
        return [summary_of(elements[0].value)[1]] if elements[0].name.startswith(HASH) else []
    return [one.value.expiry_ms for one in elements if type(one.value) is Expiry]


def second_root(paged: Paged) -> bytes:
    """The root of the tree that orders members by score or fields by expiry, or b"" if there is none."""
    return paged.order[: -_TTL_SUMMARY.size] if len(paged.order) > _TTL_SUMMARY.size else paged.order


def pack_expiry_tree(root: bytes, count: int, earliest_ms: int, latest_ms: int) -> bytes:
    """The `Paged.order` of a hash in which `count` fields have a TTL."""
    return root + _TTL_SUMMARY.pack(count, earliest_ms, latest_ms)


def without_expired_fields(elements: Elements, now_ms: int) -> Elements:
    """Drop the expired hash fields from a record's data `elements`. A large hash is dropped once all its fields have
    expired.

    Returns `elements` itself if nothing is dropped.
    """
    if not elements or not elements[0].name.startswith(HASH):
        return elements
    top = elements[0].value
    if type(top) is Paged:
        count, _, last_ms = summary_of(top)
        return elements[1:] if count == top.count and last_ms <= now_ms else elements
    due = [one.name for one in elements if type(one.value) is Expiry and one.value.expiry_ms <= now_ms]
    if not due:
        return elements
    expired = {name for name in due if 0 < expiry_of(elements_of(elements, name)) <= now_ms}
    return tuple([one for one in elements if one.name not in expired]) if expired else elements


def assignment(name: bytes, value: bytes, expiry_ms: int) -> Change:
    """The change that gives a field this value and expiry. With an expiry of 0, the field has no TTL."""
    if not expiry_ms:
        return Change(ASSIGN, name, value)
    return Change(ASSIGN_EXPIRING, name, expiry_ms.to_bytes(8, "big") + value)


def assignments(elements: Elements) -> Iterator[Change]:
    """Yield the changes that would copy `elements` to another key, with their increments and the TTLs of fields."""
    for name, group in groupby(elements, _name):
        versions = tuple(group)
        value = value_of(versions)
        if isinstance(value, bytes):
            yield assignment(name, value, expiry_of(versions))
        else:
            yield Change(ASSIGN, name, encode_score(value) if isinstance(value, float) else value)


def elements_after(change: Change, actor: int, counter: int, time: int) -> Elements:
    """Return the elements that an assignment stores: the value, and its TTL if it has one. The TTL's dot uses
    `counter + 2`, because a counter shard may need `counter + 1`."""
    name = change.name
    value = change.value
    if change.action == ASSIGN:
        return (Element(name, actor, counter, time, value),)
    assert isinstance(value, bytes)
    expiry = Expiry(0, int.from_bytes(value[:8], "big"))
    return Element(name, actor, counter, time, value[8:]), Element(name, actor, counter + 2, time, expiry)
