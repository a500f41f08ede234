"""DynamoDB's limits, from its API reference, and the bounds of this implementation."""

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
"""The limit on the total size of the names and values that replace a request's placeholders."""
OPERATORS_MAX: Final = 300
IN_OPERANDS_MAX: Final = 100
STATEMENT_CHARACTERS_MAX: Final = 8_192
PAGE_BYTES_MAX: Final = MIB
REQUEST_BYTES_MAX: Final = 16 * MIB
BATCH_GETS_MAX: Final = 100
BATCH_WRITES_MAX: Final = 25
BATCH_REPLY_BYTES_MAX: Final = 16 * MIB
TRANSACTION_ITEMS_MAX: Final = 100
TRANSACTION_BYTES_MAX: Final = 4 * MIB
TOKEN_TTL_MS: Final = 10 * 60_000
"""How long a `ClientRequestToken` identifies its transaction. Retries of a write are expected within this time."""
LOCAL_INDEXES_MAX: Final = 5
GLOBAL_INDEXES_MAX: Final = 20
PROJECTED_ATTRIBUTES_MAX: Final = 100
TAGS_MAX: Final = 50
STREAM_RETENTION_MS: Final = 24 * 3_600_000
ITERATOR_TTL_MS: Final = 15 * 60_000
STREAM_RECORDS_PER_READ_MAX: Final = 1_000
"""The most stream records that one GetRecords request returns."""
COUNT_INTERVAL_MS: Final = 6 * 3_600_000
"""How often the items of a table are counted."""

PARENTHESES_MAX: Final = 200
"""The maximum nesting depth of an expression. It keeps the parser within Python's recursion limit."""
DESCRIPTION_LEASE_MS: Final = 1_000
"""How long a node uses a table's description before it reads it again."""
SETTLING_MS: Final = 2 * DESCRIPTION_LEASE_MS
"""After this time, all nodes use a table's changed description."""
RESOLVE_MS: Final = 5_000
"""How long a node tries to learn the outcome of a write that got no answer, before it replies with a 500."""
LISTED_ITEMS_MAX: Final = 250
"""The most items that one listing request fetches from the store."""
LONG_JSON_BYTES: Final = 32 * KIB
"""JSON above this size is charged to the clients' memory budget, and decoded in its own iteration of the event loop."""
REQUEST_VALUES_MAX: Final = 2_000_000
REQUEST_DECODED_BYTES_MAX: Final = 448 * MIB
"""The limit on the memory of a decoded request. It is high enough even for a 16 MiB batch that has only one-digit
numbers."""
REQUEST_MEMORY_BYTES_MAX: Final = REQUEST_DECODED_BYTES_MAX + 128 * MIB
"""The memory limit for a request plus the items that it reads. A batch that reaches the limit returns its remaining
items as unprocessed."""
REQUEST_ELEMENTS_MAX: Final = 10_000
"""The limit on keys, names, conditions and updates in one request. Values inside attributes do not count."""
RESERVED_BYTES_MAX: Final = 160 * MIB
"""The most that one request is charged to the clients' memory budget. The cap lets even the largest request run."""
PAGE_DECODED_BYTES_MAX: Final = 32 * MIB
"""A page ends early if its items take this much memory."""
BATCH_JSON_BYTES_MAX: Final = 48 * MIB
"""The limit on the JSON in a batch's reply. Lists of small values take several times their item size as JSON."""
ITEM_BYTES_PER_PAGE_BYTE: Final = 16
"""A page of an index query also ends when its items, before projection, exceed this multiple of `PAGE_BYTES_MAX`."""
STREAM_PAGE_BYTES: Final = 16 * KIB
STREAM_HASHES_BYTES_MAX: Final = 32 * MIB
"""The memory that a node spends on remembering which items each page of a stream has (`stream_search`)."""
STREAMS_MAX: Final = 16
"""The limit on the streams of one table, including those that were disabled in the last 24 hours."""
SHARDS_MAX: Final = 16
