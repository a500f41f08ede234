"""The stored form of an item's update records (`idempotency`), and how their replies are erased.

A reply may have the item's attributes, so each delete of the item erases it. The request's id stays, and a late retry
still does not run twice.
"""

from typing import Final

import msgspec
from msgspec.structs import replace
from xxhash import xxh3_128_hexdigest

from quorate.data.keys import Key
from quorate.data.tables.storage import encode, put_request
from quorate.dynamo.requests import GetResult
from quorate.values.requests import PutRequest

RECORD_TTL_MS: Final = 24 * 3_600_000
NO_REPLY: Final = msgspec.Raw(b"null")


class UpdateRecord(msgspec.Struct, array_like=True, gc=False):
    """Records that one request has updated an item, with the reply to send to its retries."""

    request_id: str
    at_ms: int
    by_retry: bool
    """True if a retry applied the update, and not the first attempt."""
    reply: msgspec.Raw


class Page(msgspec.Struct, array_like=True, frozen=True):
    """The ids of records that were evicted early."""

    ids: bytes
    """A hash of four bytes for each. A chance match only makes an outcome unknown."""
    earlier: str
    """The name of the page before this one, if there is one."""
    earlier_ms: int
    """No record that was evicted before those in `ids` is newer than this."""

    def name(self) -> str:
        return xxh3_128_hexdigest(encode(self))


class UpdateRecords(msgspec.Struct, omit_defaults=True):
    """The update records of one item."""

    lost_ms: int = 0
    """The time of the newest record that was evicted for lack of room."""
    kept: list[UpdateRecord] = []
    """The update records, oldest first."""
    evicted: Page | None = None
    """Nodes before 0.17.0 drop this field, and the chain then begins anew."""


UPDATE_RECORDS_DECODER: Final = msgspec.json.Decoder(UpdateRecords)


def update_records_key(item_key: Key) -> Key:
    return item_key[0], b"r" + item_key[1][1:]


def put_update_records(key: Key, records: UpdateRecords, now_ms: int) -> PutRequest:
    return replace(put_request(key, records, RECORD_TTL_MS), expiry_ms=now_ms + RECORD_TTL_MS)


def erasing_puts(key: Key, found: GetResult, now_ms: int) -> list[PutRequest]:
    """Return the put that erases the attributes in `found`, the value of `key`, or no put if it has none."""
    stored = found.siblings[-1].value if found.found and found.siblings else b""
    erased = without_attributes(stored, stored)
    return [] if erased == stored else [put_update_records(key, UPDATE_RECORDS_DECODER.decode(erased), now_ms)]


def without_attributes(stored: bytes, earlier: bytes) -> bytes:
    """Return `stored` without those replies with attributes that `earlier`, a version of the same key, has too."""
    if not _has_attributes(stored):
        return stored
    try:
        records, old = UPDATE_RECORDS_DECODER.decode(stored), UPDATE_RECORDS_DECODER.decode(earlier)
    except ValueError, RecursionError:
        return stored  # An imported value that is no list of records must not prevent a delete.
    erased = {(one.request_id, one.at_ms) for one in old.kept if _has_attributes(bytes(one.reply))}
    kept = [replace(one, reply=NO_REPLY) if (one.request_id, one.at_ms) in erased else one for one in records.kept]
    return stored if kept == records.kept else encode(replace(records, kept=kept))


def _has_attributes(text: bytes) -> bool:
    return b'"Attributes"' in text
