"""Deletes an item by its stored key, for `quorate delete` and `quorate restore`."""

from __future__ import annotations

from quorate.data.session import Session
from quorate.data.tables import completions, writes
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.errors import TableError
from quorate.data.tables.storage import ITEM_DECODER, load
from quorate.data.tables.table import Table
from quorate.data.types.restored_keys import Outcome


async def delete_item(session: Session, catalog: Catalog, table: Table, key: bytes, written: int | None) -> Outcome:
    """Like `restored_keys.delete_key`, for the item of a table. Its stream gets a record, as from DeleteItem."""
    item = await load(session, (table.bucket, key), ITEM_DECODER)
    if item is None:
        return "deleted"
    write = writes.Write(table, writes.DELETE_ITEM, table.key_attributes(item), last_written=written)
    try:
        await writes.write_guarded(session, catalog, write, None)
    except TableError as error:
        if error.kind != writes.CONDITION_FAILED:
            raise
        return "written_since"
    await completions.erase_replies(session, write.key)
    return "deleted"
