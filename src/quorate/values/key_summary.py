"""The type, size and TTL of a key. `MEMORY USAGE`, `quorate top` and the dashboard all show these figures."""

from typing import Final, NamedTuple

from quorate.dynamo.requests import GetResult
from quorate.values.elements.elements import HASH, HYPERLOGLOG, LIST, SET, SORTED_SET, STREAM
from quorate.values.pages.layout import paged_in

TYPE_NAME_BY_KIND: Final = {
    HASH: "hash",
    HYPERLOGLOG: "hyperloglog",
    LIST: "list",
    SET: "set",
    SORTED_SET: "sorted-set",
    STREAM: "stream",
}
_NUMBER_BYTES: Final = 8


class KeySummary(NamedTuple):
    type: str
    """`none`, `string`, or one of `TYPE_NAME_BY_KIND`."""
    size_bytes: int
    """The size of one copy of the key and its values, before compression. For a large collection that is stored in
    pages, it includes the members' version metadata."""
    expiry_ms: int
    """When the key expires, in Unix milliseconds; 0 means never."""


def summary_of(key: bytes, found: GetResult) -> KeySummary:
    collection = found.collection
    if collection is None:
        if not found.siblings:
            return KeySummary("none", 0, 0)
        size_bytes = sum([len(sibling.value) for sibling in found.siblings])
        return KeySummary("string", len(key) + size_bytes, found.siblings[-1].expiry_ms)
    if collection.is_paged:
        size_bytes = paged_in(collection.elements[0]).size_bytes
    else:
        size_bytes = sum([len(element.name) + _value_bytes(element.value) for element in collection.elements])
    return KeySummary(TYPE_NAME_BY_KIND[collection.elements[0].name[:1]], len(key) + size_bytes, collection.expiry_ms)


def _value_bytes(value: object) -> int:
    return len(value) if isinstance(value, bytes) else 0 if value is None else _NUMBER_BYTES
