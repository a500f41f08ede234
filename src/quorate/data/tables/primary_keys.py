"""Builds the key under which an item is stored (`table` shows the layout). Every request does that, and `table` cannot
be compiled."""

from typing import Final

from xxhash import xxh3_64_hexdigest

from quorate.data.tables import limits
from quorate.data.tables.values import Item
from quorate.values.indexes.item_keys import sortable_bytes

SORT_SEPARATOR: Final = b"/"
SHORT_KEY_CHARACTERS: Final = limits.SORT_KEY_BYTES_MAX // 4
"""A string of up to this many characters fits into any key, even at four bytes per character."""

KeyAttributes = tuple[tuple[str, str], ...]
"""The name and type of a table's partition key, and of its sort key if it has one."""


def collection_prefix(item_prefix: bytes, partition_key: bytes) -> bytes:
    tag = xxh3_64_hexdigest(partition_key)[:4].encode()
    return b"%b{%b}%b%b" % (item_prefix, tag, len(partition_key).to_bytes(2, "big"), partition_key)


def stored_key(item_prefix: bytes, attributes: KeyAttributes, item: Item) -> bytes:
    key = b""
    for name, kind in attributes:
        part = sortable_bytes(kind, item[name][kind])
        key = key + part if key else collection_prefix(item_prefix, part) + SORT_SEPARATOR
    return key


def has_short_key(item: Item, attributes: KeyAttributes) -> bool:
    """True if each key attribute has the right type, and is so short that it needs no further check."""
    for name, kind in attributes:
        value = item.get(name)
        if value is None or not 0 < len(value.get(kind, "")) <= SHORT_KEY_CHARACTERS:
            return False
    return True
