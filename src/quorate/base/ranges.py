"""Ranges of what nodes send each other, as types: the decoder refuses a message with anything outside of them.

Each number, text, list and map in a message between nodes has one of these types, and so have those in the records
that messages carry. `tests/unit/net/test_message_ranges.py` fails for one that has not. What depends on the ring
(partitions, keys) is checked in `net.checks`.

Invariants:
- No node sends what another one refuses: what a client chooses is checked before it is sent, and what grows by counting
  stops below the end of its range, or has more room than counting ever uses up.
- So a number at the end of its range does no harm: a node that goes on from it still says what others accept.

Rejected: checks in the handlers of the messages. Each has to be remembered, and some were not.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from quorate.base.keyspace import BUCKET_SUFFIX_BYTES
from quorate.base.limits import (
    BUCKET_NAME_BYTES_MAX,
    KEY_BYTES_MAX,
    KIB,
    MEMBER_TEXT_CHARACTERS_MAX,
    REPLICAS_MAX,
    REQUEST_TIMEOUT_MAX_MS,
    SLOTS,
)

COUNT_MAX: Final = 2**63 - 1
FLOAT_MAX: Final = float.fromhex("0x1.fffffffffffffp+1023")
CLOCKS_APART_MAX_MS: Final = 100 * 366 * 86_400_000
"""No clock is further ahead of another one. What peers say of times that only ever grow is held to that: else one
message could use them up."""
NUMBER_MAX: Final = 2**16 - 1
"""Of members: actors and hints have two bytes for it."""
STORED_BUCKET_BYTES_MAX: Final = BUCKET_NAME_BYTES_MAX + BUCKET_SUFFIX_BYTES
STORAGE_KEY_BYTES_MAX: Final = 3 + STORED_BUCKET_BYTES_MAX + KEY_BYTES_MAX

Hash = Annotated[int, Meta(ge=0)]
"""Any 64 bits: a digest, a checksum, an operation id."""
Count = Annotated[int, Meta(ge=0, le=COUNT_MAX)]
"""Of requests, versions, frames; also times in milliseconds."""
Small = Annotated[int, Meta(ge=0, le=2**16 - 1)]
"""A status, flags, or how many replicas."""
Amount = Annotated[int, Meta(ge=-(2**63), le=COUNT_MAX)] | Annotated[float, Meta(ge=-FLOAT_MAX, le=FLOAT_MAX)]
"""What is added to a counter, or has been; no infinity, and nothing that is no number."""
WaitMs = Annotated[int, Meta(ge=0, le=REQUEST_TIMEOUT_MAX_MS)]
"""The time that a request has left."""
Number = Annotated[int, Meta(ge=1, le=NUMBER_MAX)]
"""Of a member."""
Numbers = Annotated[list[Number], Meta(max_length=NUMBER_MAX)]
ReplicaNumbers = Annotated[list[Number], Meta(max_length=2 * REPLICAS_MAX)]
"""Of one key, on both sides of a plan."""
Partition = Annotated[int, Meta(ge=0, lt=SLOTS)]
Partitions = Annotated[list[Partition], Meta(max_length=SLOTS)]
"""Also nodes and leaves of a hash tree, of which there are fewer."""
Sums = Annotated[bytes, Meta(max_length=8 * SLOTS)]
"""8 bytes for each of as many."""
Bucket = Annotated[bytes, Meta(min_length=1, max_length=STORED_BUCKET_BYTES_MAX)]
Key = Annotated[bytes, Meta(max_length=KEY_BYTES_MAX)]
KeyPart = Annotated[bytes, Meta(max_length=KEY_BYTES_MAX)]
"""What a key begins with, or empty."""
BucketOrAll = Annotated[bytes, Meta(max_length=STORED_BUCKET_BYTES_MAX)]
ListedKey = Annotated[bytes, Meta(max_length=STORAGE_KEY_BYTES_MAX)]
"""A key in a listing of one bucket, or of all (`keyspace.listed_key`)."""
KeyBegin = Annotated[bytes, Meta(max_length=STORAGE_KEY_BYTES_MAX + 1)]
"""Where a range of such keys begins: the smallest byte string after a key has one byte more than it."""
StorageKey = Annotated[bytes, Meta(min_length=3, max_length=STORAGE_KEY_BYTES_MAX)]
"""It has a partition and the length of a name at least. Whether it is a key, `keyspace.is_storage_key` says."""
Bound = Annotated[bytes, Meta(max_length=STORAGE_KEY_BYTES_MAX)]
"""Where a range of storage keys begins or ends; empty: there is no bound."""
Text = Annotated[str, Meta(max_length=MEMBER_TEXT_CHARACTERS_MAX)]
"""What a node says about itself."""
Reason = Annotated[str, Meta(max_length=64 * KIB)]
"""For people."""
Body = Annotated[bytes, Meta(min_length=0)]
"""A whole record, or another document that is checked for itself. Only the size of a frame limits it."""
