"""DynamoDB's limits, from its API reference, and the bounds of this implementation."""

from __future__ import annotations

from typing import Final

from quorate.base.limits import KIB, MIB

ITEM_BYTES_MAX: Final = 400 * KIB
PARTITION_KEY_BYTES_MAX: Final = 2 * KIB
SORT_KEY_BYTES_MAX: Final = KIB
ATTRIBUTE_NAME_BYTES_MAX: Final = 64 * KIB - 1
NESTING_MAX: Final = 32
DIGITS_MAX: Final = 38
EXPRESSION_BYTES_MAX: Final = 4 * KIB
PLACEHOLDER_BYTES_MAX: Final = 255
SUBSTITUTED_BYTES_MAX: Final = 2 * MIB
OPERATORS_MAX: Final = 300
IN_OPERANDS_MAX: Final = 100
PAGE_BYTES_MAX: Final = MIB
REQUEST_BYTES_MAX: Final = 16 * MIB
BATCH_GETS_MAX: Final = 100
BATCH_WRITES_MAX: Final = 25
BATCH_REPLY_BYTES_MAX: Final = 16 * MIB
TRANSACTION_ITEMS_MAX: Final = 100
TRANSACTION_BYTES_MAX: Final = 4 * MIB
TOKEN_LIFETIME_MS: Final = 10 * 60_000
LOCAL_INDEXES_MAX: Final = 5
GLOBAL_INDEXES_MAX: Final = 20
PROJECTED_ATTRIBUTES_MAX: Final = 100
TAGS_MAX: Final = 50
STREAM_RETENTION_MS: Final = 24 * 3_600_000
ITERATOR_LIFETIME_MS: Final = 15 * 60_000
RECORDS_MAX: Final = 1_000
COUNT_INTERVAL_MS: Final = 6 * 3_600_000
"""How often the items of a table are counted."""
EXPIRED_MS_MAX: Final = 5 * 365 * 86_400_000
"""An item whose time to live is longer ago is kept: the number is probably no Unix time."""

PARENTHESES_MAX: Final = 200
"""Levels of an expression. It keeps the parser within Python's recursion limit."""
DESCRIPTION_LEASE_MS: Final = 1_000
"""How long a node uses a table's description before it reads it again."""
SETTLING_MS: Final = 2 * DESCRIPTION_LEASE_MS
"""After this time, all nodes use a changed description."""
RESOLVE_MS: Final = 5_000
"""How long a node tries to learn the outcome of a write that got no answer, before it replies with a 500."""
LISTED_ITEMS_MAX: Final = 250
"""Items that one request to the store lists."""
LONG_JSON_BYTES: Final = 32 * KIB
"""A request or stored item with more JSON counts in the clients' memory, and is decoded in an iteration of its own."""
REQUEST_VALUES_MAX: Final = 2_000_000
REQUEST_DECODED_BYTES_MAX: Final = 448 * MIB
"""The memory of a decoded request. A batch of 16 MiB that has nothing but one-digit numbers fits."""
REQUEST_MEMORY_BYTES_MAX: Final = REQUEST_DECODED_BYTES_MAX + 128 * MIB
"""The same with the stored items that it reads. Further items of a batch stay unprocessed."""
REQUEST_ELEMENTS_MAX: Final = 10_000
"""Keys, names, conditions and updates in one request. The values inside attributes do not count."""
RESERVED_BYTES_MAX: Final = 160 * MIB
"""What one request counts at most in the clients' memory. So the largest ones can run, one at a time."""
PAGE_DECODED_BYTES_MAX: Final = 32 * MIB
"""A page ends early if its items take this much memory."""
TRANSACTION_DECODED_BYTES: Final = 128 * MIB
"""If the stored items of a transaction take more memory, `TRANSACTION_BYTES_MAX` applies to them too."""
BATCH_JSON_BYTES_MAX: Final = 48 * MIB
"""The JSON of all items in the reply to a batch. Lists of small values take several times their size."""
ITEM_BYTES_PER_PAGE_BYTE: Final = 16
"""A page of an index ends early if its whole items take so many times the size of a page."""
STREAM_PAGE_BYTES: Final = 16 * KIB
STREAM_HASHES_BYTES_MAX: Final = 32 * MIB
"""What a node remembers of the pages that it has searched for an item's record. It reads further pages each time."""
STREAMS_MAX: Final = 16
"""Of one table, including those that were disabled in the last 24 hours."""
SHARDS_MAX: Final = 16
