"""Hashes a key's values, so that a row of a file and a read of the same values have the same digest.

A digest is a sum over siblings and members. So their order does not matter, and the parts of a collection add up.
"""

import json
from collections.abc import Iterator
from typing import Any

from xxhash import xxh3_128_intdigest

from quorate.cli.import_export.export_format import COLLECTION_TYPE_PREFIX, Value


def digest_of(value: Value, now_ms: float) -> int:
    """Return the digest of a value, or of a part of a collection. It is 0 if nothing is left at `now_ms`."""
    if value.deletes or has_expired(value, now_ms):
        return 0
    head = f"{value.content_type} {value.expires_ms} ".encode()
    if is_collection(value):
        try:
            members = sum(xxh3_128_intdigest(ascii(member).encode()) for member in _members_of(value, now_ms))
        except ValueError, RecursionError, LookupError, TypeError, AttributeError, OverflowError:
            pass  # The node reports what is wrong with the value.
        else:
            return members if value.members_before or not members else members + xxh3_128_intdigest(head)
    return xxh3_128_intdigest(head + value.data)


def is_collection(value: Value) -> bool:
    return value.content_type.startswith(COLLECTION_TYPE_PREFIX)


def has_expired(value: Value, now_ms: float) -> bool:
    return 0 < (value.expires_ms or 0) <= now_ms


def _members_of(value: Value, now_ms: float) -> Iterator[Any]:
    document = json.loads(value.data)
    match value.content_type.removeprefix(COLLECTION_TYPE_PREFIX).removesuffix("+json"):
        case "list":
            yield from enumerate(map(str, document), value.members_before)
        case "set":
            yield from set(map(str, document))
        case "sorted-set":
            yield from ((member, float(score)) for member, score in document.items())
        case "hash":
            for name, field in document.items():
                if not isinstance(field, dict):
                    yield name, str(field)
                elif field["expires_at_ms"] > now_ms:
                    yield name, str(field["value"]), field["expires_at_ms"]
        case "stream":
            yield from document.pop("entries")
            yield from document.pop("groups", ())
            if not value.members_before:  # Every part repeats the rest.
                yield sorted(document.items())
        case _:
            yield value.data
