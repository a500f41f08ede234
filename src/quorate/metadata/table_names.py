"""The names of the buckets that hold DynamoDB's tables."""

import re
from typing import Final

from quorate.base.databases import FUNCTIONS_BUCKET
from quorate.base.errors import CallerError
from quorate.base.keyspace import TOKEN_BUCKET, bucket_name
from quorate.dynamo.ring.buckets import BucketTable

BUCKET_PREFIX: Final = b"dynamodb."
DESCRIPTION_KEY: Final = b"table"
"""The key, in a table's bucket, of the table's description."""
ITEM_PREFIX: Final = b"i"
"""The start of the keys of a table's items."""
TABLE_KEY_PATTERN: Final = re.compile(rb"[ir][0-9a-f]{4}\{|s\d+\.")
"""Matches the start of the keys in a table's bucket: those of items, idempotency records and stream records."""
RESPONSE_RECORD_PREFIX: Final = b"http "
_RESPONSE_RECORD_PATTERN: Final = re.compile(RESPONSE_RECORD_PREFIX + rb"[0-9a-f]{32}\Z")
_UPDATE_RECORDS_PATTERN: Final = re.compile(rb"r[0-9a-f]{4}\{")


def is_dynamodb_bucket(bucket: bytes) -> bool:
    return bucket == TOKEN_BUCKET or bucket.startswith(BUCKET_PREFIX)


def is_reply_key(bucket: bytes, key: bytes) -> bool:
    """True if the key holds the replies to an item's updates, or to an HTTP request. No client may list or read it,
    because the replies may quote deleted values, and may belong to other users."""
    if bucket.startswith(BUCKET_PREFIX):
        return _UPDATE_RECORDS_PATTERN.match(key) is not None
    return bucket_name(bucket) == TOKEN_BUCKET and _RESPONSE_RECORD_PATTERN.match(key) is not None


def refuse_reply_key(bucket: bytes, key: bytes) -> None:
    """Raise `CallerError` if a client has named a key that it may not read."""
    if is_reply_key(bucket, key):
        raise CallerError("this key is reserved for the replies to retries of DynamoDB's and HTTP requests")


def is_table_bookkeeping(bucket: bytes, key: bytes) -> bool:
    """True for a table's description, stream and tokens. Even deleting an item or the table may write them."""
    return is_dynamodb_bucket(bucket) and not key.startswith(ITEM_PREFIX)


def table_buckets(buckets: BucketTable) -> dict[bytes, None]:
    """The buckets that are prepared for a table, and that of the tokens. Others may merely have such a name."""
    found = [
        name
        for name, one in buckets.buckets.items()
        if is_dynamodb_bucket(name) and (one.conflicts == "none" or buckets.properties(name).uses_consensus)
    ]
    return dict.fromkeys([*found, TOKEN_BUCKET] if found else [])


def internal_buckets(buckets: BucketTable) -> list[bytes]:
    """The buckets of tables and of Redis's functions, which no flush deletes."""
    functions = [FUNCTIONS_BUCKET] if FUNCTIONS_BUCKET in buckets.buckets else []
    return [*functions, *table_buckets(buckets)]
