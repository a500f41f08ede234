"""The stored forms of DynamoDB's tables and items, and their checks. `data.tables` has the operations."""

from typing import Final

BUCKET_PREFIX: Final = b"dynamodb."
