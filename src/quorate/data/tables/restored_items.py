"""Deletes and restores items for `quorate delete` and `quorate restore`, with records in the table's stream."""

from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.tables import writes
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.errors import TableError
from quorate.data.tables.limits import LONG_JSON_BYTES
from quorate.data.tables.storage import ITEM_DECODER, decoded, json_bytes, load, wait_to_decode
from quorate.data.tables.table import Table
from quorate.data.types.restored_keys import Outcome, read_staged_and_live


async def delete_item(session: Session, catalog: Catalog, table: Table, key: bytes, written: int | None) -> Outcome:
    """Like `restored_keys.delete_key`, for the item of a table."""
    item = await load(session, (table.bucket, key), ITEM_DECODER)
    if item is None:
        return "deleted"
    write = writes.Write(table, writes.DELETE_ITEM, table.key_attributes(item), last_written=written)
    return "deleted" if await _try_write(session, catalog, write) is None else "written_since"


async def restore_item(session: Session, catalog: Catalog, table: Table, source: Key, written: int | None) -> Outcome:
    """Like `restored_keys.restore_key`, for the item of a table."""
    old, _ = await read_staged_and_live(session, source, (table.bucket, source[1]))
    if json_bytes(old) > LONG_JSON_BYTES:
        await wait_to_decode(session, old)
    item = decoded(old, ITEM_DECODER)
    if item is None:
        return "missing"
    write = writes.Write(table, writes.PUT, item, reports_item=True, last_written=written)
    refusal = await _try_write(session, catalog, write)
    # An earlier attempt may have restored it.
    return "restored" if refusal is None or refusal.fields.get("Item") == item else "written_since"


async def _try_write(session: Session, catalog: Catalog, write: writes.Write) -> TableError | None:
    """Apply the write. Return its error if the condition has failed, and raise any other."""
    try:
        await writes.write_guarded(session, catalog, write, None)
    except TableError as error:
        if error.kind != writes.CONDITION_FAILED:
            raise
        return error
    return None
