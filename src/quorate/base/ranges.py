"""Bounded types for the fields of messages between nodes. The decoder refuses any value that is out of range.

Every field of a message or record has such a type, which a test checks. So no handler can forget a check. Checks that
depend on the ring are in `net.checks`.

A correct node never sends a value that is out of range: clients' values are checked before they are sent, and counters
cannot reach the end of their range.
"""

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
"""Times more than a century ahead are refused. Otherwise one bad message could push a logical clock to its maximum."""
NUMBER_MAX: Final = 2**16 - 1
"""The largest member number. Version vectors and hints store it in two bytes."""
STORED_BUCKET_BYTES_MAX: Final = BUCKET_NAME_BYTES_MAX + BUCKET_SUFFIX_BYTES
STORAGE_KEY_BYTES_MAX: Final = 3 + STORED_BUCKET_BYTES_MAX + KEY_BYTES_MAX

Hash = Annotated[int, Meta(ge=0)]
"""Any 64 bits: a digest, a checksum, an operation id."""
Count = Annotated[int, Meta(ge=0, le=COUNT_MAX)]
"""A request id, a version, a counter, or a time in milliseconds."""
Small = Annotated[int, Meta(ge=0, le=2**16 - 1)]
"""A status, a set of flags, or a number of replicas."""
Amount = Annotated[int, Meta(ge=-(2**63), le=COUNT_MAX)] | Annotated[float, Meta(ge=-FLOAT_MAX, le=FLOAT_MAX)]
"""An increment or a total of a counter. It is never infinite or NaN."""
WaitMs = Annotated[int, Meta(ge=0, le=REQUEST_TIMEOUT_MAX_MS)]
"""The milliseconds that remain until a request's deadline."""
Number = Annotated[int, Meta(ge=1, le=NUMBER_MAX)]
"""A member's number."""
Numbers = Annotated[list[Number], Meta(max_length=NUMBER_MAX)]
ReplicaNumbers = Annotated[list[Number], Meta(max_length=2 * REPLICAS_MAX)]
"""The member numbers of one key's replicas. During a membership change, it holds both the old and the new ones."""
Partition = Annotated[int, Meta(ge=0, lt=SLOTS)]
Partitions = Annotated[list[Partition], Meta(max_length=SLOTS)]
"""A list of partitions, or of nodes of a Merkle tree."""
Sums = Annotated[bytes, Meta(max_length=8 * SLOTS)]
"""Merkle tree hashes of 8 bytes each."""
Bucket = Annotated[bytes, Meta(min_length=1, max_length=STORED_BUCKET_BYTES_MAX)]
Key = Annotated[bytes, Meta(max_length=KEY_BYTES_MAX)]
KeyPart = Annotated[bytes, Meta(max_length=KEY_BYTES_MAX)]
"""A prefix of a key, which may be empty."""
BucketOrAll = Annotated[bytes, Meta(max_length=STORED_BUCKET_BYTES_MAX)]
ListedKey = Annotated[bytes, Meta(max_length=STORAGE_KEY_BYTES_MAX)]
"""A key in a listing of one bucket, or of all (`keyspace.listed_key`)."""
KeyBegin = Annotated[bytes, Meta(max_length=STORAGE_KEY_BYTES_MAX + 1)]
"""The start of a range of listed keys. It may be one byte longer than a key, to express "just after that key"."""
StorageKey = Annotated[bytes, Meta(min_length=3, max_length=STORAGE_KEY_BYTES_MAX)]
"""A storage key. `keyspace.is_storage_key` checks its structure."""
Bound = Annotated[bytes, Meta(max_length=STORAGE_KEY_BYTES_MAX)]
"""The start or end of a range of storage keys. Empty means unbounded."""
Text = Annotated[str, Meta(max_length=MEMBER_TEXT_CHARACTERS_MAX)]
"""A member's name, host or address."""
Reason = Annotated[str, Meta(max_length=64 * KIB)]
"""A human-readable explanation, such as an error message."""
Body = Annotated[bytes, Meta(min_length=0)]
"""An encoded record, or another document with its own validation. Only the size of a frame limits it."""
