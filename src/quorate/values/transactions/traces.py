"""A *trace* is a flag in a record, which shows that a multi-key transaction has written the key.

When members are lost, `interface.partial_transactions` must tell which buckets may hold half-applied transactions. So
an intent (pending write) or a commit record (`protocol`) sets the trace, and every later version of the key inherits
it. Each node notes the buckets in which it has stored a trace (`replica.consensus.traced_buckets`).

Rejected: a flag in the ring, because a bucket's first transaction would then need a majority of all members. Also
rejected: looking for intents and commit records, which would miss a replica that got only the final value, by repair.
"""

import re
from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

from quorate.base.keyspace import TOKEN_BUCKET, bucket_name, split_storage_key
from quorate.base.ranges import COUNT_MAX, Bucket, Count
from quorate.values.intent_types import KeyName, Pending, Trace

TRACED_BUCKETS_MAX: Final = 1_000
"""The most buckets with traces that one node tracks individually. With more, the node assumes that every bucket has
traces."""

# The bits of a trace. `values.consensus.records` uses a third bit of the same byte for another purpose.
WRITTEN: Final = 1
"""A transaction wrote this key together with others."""
ACROSS_BUCKETS: Final = 2
"""The transaction that wrote this key also wrote a key in another bucket. For a table, its token does not count."""
ANY: Final = WRITTEN | ACROSS_BUCKETS

_TABLE_PREFIX: Final = TOKEN_BUCKET + b"."
_UPDATE_RECORDS_KEY_PATTERN: Final = re.compile(rb"r[0-9a-f]{4}\{")


class Traces(msgspec.Struct, frozen=True, array_like=True):
    """The buckets in which one node has stored traces of transactions."""

    buckets: Annotated[dict[Bucket, Trace], msgspec.Meta(max_length=TRACED_BUCKETS_MAX)] = {}
    """Stored bucket name (`metadata.bucket_epochs`) → the union of the traces stored in that bucket."""
    all_before: Count = 0
    """Every bucket whose epoch (`metadata.bucket_epochs`) is below this number is assumed to have all kinds of
    traces."""
    emptied: Count = 0
    """If the sender has lost its disk, a ring version from that time. Otherwise 0
    (`node.consistent.transactions.emptied_check`). It is set only in replies."""


UNKNOWN_TRACES: Final = Traces({}, COUNT_MAX)


def is_token_of(bucket: bytes, other: bytes) -> bool:
    """True if `bucket` holds a table, and `other` the tokens of its transactions. A table is whole without them."""
    return bucket_name(other) == TOKEN_BUCKET and bucket.startswith(_TABLE_PREFIX)


def _holds_update_records(name: KeyName) -> bool:
    """True for the key of an item's update records (`data.tables.idempotency`)."""
    return name[0].startswith(_TABLE_PREFIX) and _UPDATE_RECORDS_KEY_PATTERN.match(name[1]) is not None


def is_single_write(name: KeyName, other: KeyName) -> bool:
    """True if a commit of only these two keys leaves no trace in `name`, because one of them just detects retries."""
    return is_token_of(name[0], other[0]) or _holds_update_records(name) or _holds_update_records(other)


def trace_in_bucket(bucket: bytes, written: Iterable[bytes]) -> int:
    """Return the trace that a transaction leaves in `bucket` if it writes keys in the buckets `written`."""
    return WRITTEN if all(other == bucket or is_token_of(bucket, other) for other in written) else ANY


def trace_left_by(pending: Pending, key: bytes) -> int:
    """Return the trace that `pending` leaves in `key`. A transaction that writes only one key leaves none.

    An intent names only its transaction's primary key, not the other keys. So a key with an intent may lack the flag
    `ACROSS_BUCKETS`, but the primary always gets it. If the primary is a token, which `protocol.primary_of` avoids, the
    intent cannot tell whether other tables were written.
    """
    _, bucket, key_in_bucket = split_storage_key(key)
    name = (bucket, key_in_bucket)
    others = [
        other[0]
        for commit_record in pending.commit_records
        for other in commit_record.keys
        if len(commit_record.keys) > 1 or not is_single_write(name, other)
    ]
    trace = trace_in_bucket(bucket, others) if others else 0
    if pending.intent is not None and pending.intent.write and not _holds_update_records(name):
        trace |= WRITTEN if pending.intent.primary[0] == bucket else ANY
    return trace
