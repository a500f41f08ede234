"""Guards the keys of tables, and the libraries of functions, against plain writes.

The front ends check this, and not the write gate, which cannot tell a table's own delete from a DEL. The guard prevents
mistakes. Only rights restrain a user who imitates an import.
"""

from typing import Final

import msgspec

from quorate.base.databases import FUNCTIONS_BUCKET
from quorate.base.errors import CallerError
from quorate.base.keyspace import TOKEN_BUCKET
from quorate.base.plain_text import printable
from quorate.data.keys import Key
from quorate.data.tables.table import JSON_TYPE, Table
from quorate.interface.store import Store
from quorate.metadata.table_names import BUCKET_PREFIX, DESCRIPTION_KEY, ITEM_PREFIX, TABLE_KEY_PATTERN
from quorate.values.elements.elements import HASH
from quorate.values.elements.media_types import MEDIA_TYPES

_decode_item: Final = msgspec.json.Decoder(dict[str, dict[str, msgspec.Raw]]).decode


def check_plain_write(node: Store, key: Key, is_delete: bool = False) -> None:
    """Raise `CallerError` if the key is internal. A stray key in a table's bucket may be deleted."""
    if key[0] == FUNCTIONS_BUCKET:
        raise CallerError("bucket 'redis-functions' holds the libraries of functions. Change them with FUNCTION")
    if key[0] != TOKEN_BUCKET and key[0] in node.gate.table_buckets() and (not is_delete or _is_table_key(key)):
        raise CallerError(
            f"bucket '{printable(key[0])}' is reserved for a DynamoDB table. Write through DynamoDB's API, or use "
            "`quorate import`"
        )


def is_imported_value(key: Key, value: bytes, content_type: bytes, expires: bool) -> bool:
    """True if `quorate import`, of any release, could send this put of an internal key."""
    if key[0] == FUNCTIONS_BUCKET:
        return not expires and content_type == MEDIA_TYPES[HASH].encode()
    if content_type != JSON_TYPE.encode() or not _is_table_key(key):
        return False
    if key[0] == BUCKET_PREFIX or not key[1].startswith((ITEM_PREFIX, DESCRIPTION_KEY)):
        return _is_json(value)
    try:
        document = msgspec.json.decode(value, type=Table) if key[1] == DESCRIPTION_KEY else _decode_item(value)
    except ValueError, RecursionError:
        return False
    return bool(document) and not expires


def _is_json(value: bytes) -> bool:
    try:
        msgspec.json.decode(value, type=msgspec.Raw)
    except ValueError, RecursionError:
        return False
    return True


def _is_table_key(key: Key) -> bool:
    return key[0] == BUCKET_PREFIX or key[1] == DESCRIPTION_KEY or TABLE_KEY_PATTERN.match(key[1]) is not None
