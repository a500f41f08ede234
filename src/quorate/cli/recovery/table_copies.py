"""Describes the copy of a DynamoDB table that `restore --as` makes. As in DynamoDB, it has no TTL."""

from collections.abc import Iterable, Iterator
from contextlib import closing

import msgspec
from msgspec.structs import replace

from quorate.base.keyspace import canonical_name, split_storage_key
from quorate.cli.connections.link import Link
from quorate.cli.connections.table_descriptions import decode_live_table
from quorate.cli.recovery.saved_keys import SavedBucket, began_ms
from quorate.data.tables.table import JSON_TYPE, Table
from quorate.dynamo.versions.record import Sibling, decode_record, encode_record
from quorate.interface.backups.merged_records import StoredRecord
from quorate.metadata.table_names import BUCKET_PREFIX, DESCRIPTION_KEY
from quorate.server.backups.parts import Backup


def saved_table(backup: Backup, bucket: bytes) -> Table | None:
    if not bucket.startswith(BUCKET_PREFIX):
        return None
    with closing(SavedBucket(backup, bucket, lambda: began_ms(backup))) as saved:
        siblings = saved.look_up([DESCRIPTION_KEY])[0].found.siblings
    return decode_live_table(siblings[-1].value) if siblings else None


def create_copy_of_table(backup: Backup, source: bytes, target: bytes, link: Link) -> None:
    """If `source` holds a table, make the empty bucket `target` hold an empty one like it, without a stream."""
    if table := saved_table(backup, source):
        description = _encode_copy(replace(table, streams=(), counts={}))
        link.command(
            "KV.PUT", canonical_name(target, DESCRIPTION_KEY), description, "TYPE", JSON_TYPE, "TTL", 0, write=True
        )


def without_table_ttl(records: Iterable[StoredRecord]) -> Iterator[StoredRecord]:
    """Yield the records of a table's bucket for its copy."""
    for stored_key, body in records:
        if split_storage_key(stored_key)[2] != DESCRIPTION_KEY:
            yield stored_key, body
            continue
        record = decode_record(body)
        yield stored_key, encode_record(replace(record, siblings=list(map(_describe_copy, record.siblings))))


def _describe_copy(description: Sibling) -> Sibling:
    table = decode_live_table(description.value)
    return description if table is None else replace(description, value=_encode_copy(table))


def _encode_copy(table: Table) -> bytes:
    return msgspec.json.encode(replace(table, ttl_attribute=""))
