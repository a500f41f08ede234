"""Converts the records, hints and storage keys of data format 1."""

from typing import Final

import msgspec
import xxhash

from quorate.base.keyspace import DEFAULT_BUCKET, canonical_name, slot_of_name, split_storage_key, storage_key
from quorate.base.ranges import COUNT_MAX
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.store.hint import Hint
from quorate.dynamo.versions.aliases import alias_of
from quorate.dynamo.versions.record import Record, Sibling, decode_record, encode_record
from quorate.values.versions.old_numbers import is_format_1, renumbered_actor, renumbered_clock, renumbered_counter

_CHECK_BYTES: Final = 8

_OldSibling = tuple[int, int, int, bytes, str, int, int, int]
"""A sibling of format 1: actor, counter, time, value, content type, kind, expiry and operation id."""
_decode_record: Final = msgspec.msgpack.Decoder(tuple[dict[int, int], list[_OldSibling]]).decode
_decode_hint: Final = msgspec.msgpack.Decoder(tuple[int, int, int, bytes]).decode
"""Decodes a hint of format 1 into (creation time, flags, actor, encoded record)."""


def converted_record(body: bytes) -> bytes | None:
    """Convert the encoded record `body` from format 1 to format 2. Returns None if it is not a record of format 1."""
    if not is_format_1(body):
        return None
    try:
        old_clock, old_siblings = _decode_record(body)
        clock, siblings = renumbered_clock(old_clock), []
        for old_actor, old_counter, old_time, value, content_type, kind, old_expiry_ms, operation in old_siblings:
            actor, counter = renumbered_actor(old_actor), renumbered_counter(old_counter)
            time, expiry_ms = min(old_time, COUNT_MAX), min(old_expiry_ms, COUNT_MAX)
            siblings.append(Sibling(actor, counter, time, value, content_type, kind, expiry_ms, operation))
            if counter < clock.get(actor, 0):
                clock[alias_of(actor, counter)] = counter
        converted = encode_record(Record(clock, sorted(siblings, key=lambda sibling: sibling.dot)))
        decode_record(converted)
    except ValueError, RecursionError:
        return None
    return converted


def converted_hint(stored_key: bytes, stored: bytes) -> Hint | None:
    """Convert the hint in `stored` from format 1 to format 2. Returns None if it is damaged or already converted."""
    encoded = stored[_CHECK_BYTES:]
    if xxhash.xxh3_64_digest(encoded, xxhash.xxh3_64_intdigest(stored_key)) != stored[:_CHECK_BYTES]:
        return None
    try:
        _, flags, _, old_body = _decode_hint(encoded)
    except ValueError, RecursionError:
        return None
    body = converted_record(old_body)
    return None if body is None else Hint(flags, 0, body)


def converted_key(stored_key: bytes, ring: Ring) -> bytes:
    """Convert a storage key from format 1 to format 2.

    In format 1, every key of the default bucket that contains a colon had `default:` in front of its Redis name. Now
    `:1:cache` and `default:x` need no such prefix. The name determines the partition, so these keys may move.
    """
    _, bucket, key = split_storage_key(stored_key)
    if bucket != DEFAULT_BUCKET or b":" not in key:
        return stored_key
    return storage_key(ring.partition_of_slot(slot_of_name(canonical_name(bucket, key))), bucket, key)
