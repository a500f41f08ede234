"""Rows of a file that DynamoDB has exported in its format "DynamoDB JSON": one `{"Item": {…}}` on each line.

In an ordinary bucket, each row becomes plain JSON, without the types. `table_rows` reads them for a table.
"""

from __future__ import annotations

from decimal import Decimal
from typing import Any, BinaryIO, Final

import msgspec

from quorate.base.errors import CallerError
from quorate.base.keyspace import check_key
from quorate.cli.import_export.export_format import JSON_TYPE, Value
from quorate.cli.import_export.rows import BYTE_ORDER_MARK, ROW_BYTES_MAX, LineRows, Rows
from quorate.data.tables.values import SCALARS, SETS, Item, checked_item, kind_of


class _Line(msgspec.Struct, forbid_unknown_fields=True):
    item: dict[str, Any] = msgspec.field(name="Item")


_decode: Final = msgspec.json.Decoder(_Line).decode
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode


def begins_with_item(file: BinaryIO) -> bool:
    file.seek(0)
    try:
        _item_on(file.readline(ROW_BYTES_MAX).removeprefix(BYTE_ORDER_MARK))
    except CallerError:
        return False
    return True


def open_items(file: BinaryIO, key_field: str | None) -> Rows | None:
    """Return a reader for `file`, or None if its first line is not a DynamoDB item. Raises `CallerError`."""
    if not begins_with_item(file):
        return None
    if key_field is None:
        raise CallerError(
            "this is an export of DynamoDB. To load a table, import it into the bucket dynamodb.NAME. To store plain "
            "JSON, name the attribute that contains the keys: --key FIELD"
        )
    return PlainRows(file, key_field)


def _item_on(line: bytes) -> Item:
    try:
        return checked_item(_decode(line).item)
    except (ValueError, RecursionError) as error:
        raise CallerError(f"the row is no item of DynamoDB: {error}") from None


class PlainRows(LineRows):
    """Reads DynamoDB items as plain JSON. Sets become arrays, and binary values stay in Base64."""

    def __init__(self, file: BinaryIO, key_field: str) -> None:
        super().__init__(file)
        self._key_field = key_field

    def _parse(self, text: bytes) -> tuple[bytes, list[Value]]:
        item = _item_on(text)
        value = item.get(self._key_field)
        if value is None or kind_of(value) not in SCALARS:
            raise CallerError(f"the item has no string, number or binary in '{self._key_field}'")
        key = value[kind_of(value)].encode()
        check_key(key)
        return key, [Value(_encode(_plain({"M": item})), JSON_TYPE)]


def _plain(value: dict[str, Any]) -> Any:
    ((kind, content),) = value.items()
    if kind == "M":
        return {name: _plain(one) for name, one in content.items()}
    if kind == "L" or kind in SETS:
        return [_plain(one if kind == "L" else {kind[0]: one}) for one in content]
    return Decimal(content) if kind == "N" else None if kind == "NULL" else content
