"""Turns the rows of `quorate bucket load` into records, which are then stored like those of a restore.

Each load has its own actor id in the vector clocks, and derives the counter from the sequence number of the request. So
a row in a later request replaces an earlier row with the same key, in whatever order they reach a replica.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.errors import CallerError
from quorate.base.limits import BLOCK_RECORDS_MAX
from quorate.base.ranges import Count, Hash
from quorate.dynamo.ring.buckets import TTL_S_MAX
from quorate.dynamo.versions.actor import memberless_actor
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.kinds import with_blind_flag
from quorate.dynamo.versions.record import Record, Sibling, encode_record
from quorate.dynamo.versions.version_vectors import COUNTERS_PER_PUT
from quorate.values.expiry.strings import resolve_expiry
from quorate.values.requests import PutRequest

LOAD_REQUESTS_MAX: Final = 1 << 40

LoadedRow = tuple[bytes, bytes, bytes, Count | None]
"""A row to load: key, value, content type, and expiry in Unix milliseconds (0: never; None: the bucket's `ttl`)."""
CheckedRow = tuple[bytes, Hash]
"""A row to verify: its key, and the XXH3 hash of its value."""


LOADED_ROWS_DECODER: Final = msgspec.msgpack.Decoder[list[LoadedRow]](
    Annotated[list[LoadedRow], Meta(max_length=BLOCK_RECORDS_MAX)]
)
CHECKED_ROWS_DECODER: Final = msgspec.msgpack.Decoder[list[CheckedRow]](
    Annotated[list[CheckedRow], Meta(max_length=BLOCK_RECORDS_MAX)]
)


def decode_rows[T](decoder: msgspec.msgpack.Decoder[T], packed: bytes) -> T:
    """Decode the rows of a request. Raises `CallerError` if they are malformed."""
    try:
        return decoder.decode(packed)
    except (msgspec.DecodeError, RecursionError) as error:
        raise CallerError(f"the rows cannot be read: {error}") from None


class RowEncoder:
    """Encodes the rows of one request as records."""

    def __init__(self, load: int, request: int, bucket_ttl_ms: int, now_ms: int) -> None:
        self._actor = memberless_actor(load)
        self._counter = (request - 1) * COUNTERS_PER_PUT + 1
        self._bucket_ttl_ms = bucket_ttl_ms
        self._now_ms = now_ms

    def record(self, value: bytes, content_type: str, expires_ms: int | None) -> bytes:
        """The record that a put without a context would store."""
        now_ms = self._now_ms
        put = PutRequest(
            b"", b"", ttl_ms=-1 if expires_ms is None else 0, expiry_ms=min(expires_ms or 0, now_ms + 1000 * TTL_S_MAX)
        )
        kind, expiry_ms = resolve_expiry(put, self._bucket_ttl_ms, now_ms)
        time = now_ms << LOGICAL_BITS
        sibling = Sibling(self._actor, self._counter, time, value, content_type, with_blind_flag(kind), expiry_ms)
        return encode_record(Record({self._actor: self._counter}, [sibling]))
