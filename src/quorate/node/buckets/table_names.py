"""The names of the buckets that hold DynamoDB's tables."""

from typing import Final

BUCKET_PREFIX: Final = b"dynamodb."
TOKEN_BUCKET: Final = b"dynamodb"
"""Holds the tokens of recent transactions, of all tables."""


def is_for_tables(bucket: bytes) -> bool:
    return bucket == TOKEN_BUCKET or bucket.startswith(BUCKET_PREFIX)
