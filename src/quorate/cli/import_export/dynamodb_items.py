"""Interprets one row of a DynamoDB file, which is an item, a write request, or a change in an incremental export.

In an ordinary bucket, an item becomes plain JSON, without the types. `table_rows` stores items in tables.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any, BinaryIO, Final, NamedTuple

import msgspec

from quorate.base.errors import CallerError
from quorate.cli.import_export.export_format import DELETION, JSON_TYPE, Value
from quorate.cli.import_export.row_keys import key_fields, key_of
from quorate.cli.import_export.rows import BYTE_ORDER_MARK, ROW_BYTES_MAX, LineRows, Rows
from quorate.cli.output.plain_values import to_plain_json
from quorate.data.tables.values import SCALAR_TYPES, checked_item, kind_of

BATCH_REQUESTS: Final = ("PutRequest", "DeleteRequest")
TRANSACTION_ACTIONS: Final = ("Put", "Delete", "Update", "ConditionCheck")
_CHANGE_FIELDS: Final = frozenset(("Metadata", "Keys", "NewImage", "OldImage"))
_EVALUATED_FIELDS: Final = frozenset(("ConditionExpression", "Expected", "UpdateExpression", "Statement"))

_decode_row: Final = msgspec.json.Decoder(dict[str, Any]).decode
_encode_json: Final = msgspec.json.Encoder(decimal_format="number").encode


class Write(NamedTuple):
    attributes: dict[str, Any]
    """The item to put, or the key to delete. They are not validated yet."""
    deletes: bool = False


def write_in(row: dict[str, Any]) -> Write:
    """Unwrap a row that lacks the key at its top level. Raises `CallerError` if an import cannot apply it."""
    if is_change(row):
        return Write(_object_in(row, "NewImage")) if "NewImage" in row else Write(_object_in(row, "Keys"), True)
    action = next(iter(row)) if len(row) == 1 else ""
    if action in BATCH_REQUESTS + TRANSACTION_ACTIONS:
        row = _object_in(row, action)
    if not _EVALUATED_FIELDS.isdisjoint(row):
        raise CallerError("an import runs no conditions, updates or statements. Send this request with `aws dynamodb`")
    if action in ("Delete", "DeleteRequest"):
        return Write(_object_in(row, "Key"), True)
    return Write(row["Item"] if isinstance(row.get("Item"), dict) else row)


def is_change(row: dict[str, Any]) -> bool:
    # `Metadata` rules out the record of a stream, which can lack `NewImage` without being a delete.
    return {"Metadata", "Keys"} <= row.keys() <= _CHANGE_FIELDS


def _object_in(row: dict[str, Any], field: str) -> dict[str, Any]:
    found = row.get(field)
    if not isinstance(found, dict):
        raise CallerError(f"the row needs a JSON object in '{field}'")
    return found


def checked_attributes(item: dict[str, Any]) -> dict[str, Any]:
    """Return the canonical form of an item. Raises `CallerError` with the name of an invalid attribute."""
    try:
        return checked_item(item)
    except CallerError as error:
        name = next(name for name, value in item.items() if not _is_valid({name: value}))
        raise CallerError(f"attribute '{name[:200]}': {error}") from None


def _is_valid(item: dict[str, Any]) -> bool:
    try:
        checked_item(item)
    except CallerError:
        return False
    return True


def to_attribute_value(value: Any) -> dict[str, Any]:
    """Give plain JSON the types that correspond to JSON's."""
    match value:
        case None:
            return {"NULL": True}
        case bool():
            return {"BOOL": value}
        case str():
            return {"S": value}
        case list():
            return {"L": [to_attribute_value(one) for one in value]}
        case dict():
            return {"M": {name: to_attribute_value(one) for name, one in value.items()}}
        case _:
            return {"N": str(value)}


def _write_for_bucket(row: dict[str, Any], key_field: str | None) -> Write:
    is_bare = key_field is not None and all(name in row for name in key_fields(key_field, row))
    write = Write(row) if is_bare and list(row) != ["Item"] else write_in(row)
    return Write(checked_attributes(write.attributes), write.deletes)


def begins_with_item(file: BinaryIO, key_field: str | None = None) -> bool:
    """True if the first row is in DynamoDB JSON."""
    file.seek(0)
    line = next(filter(bytes.strip, iter(partial(file.readline, ROW_BYTES_MAX), b"")), b"")
    try:
        return bool(_write_for_bucket(_decode_row(line.removeprefix(BYTE_ORDER_MARK)), key_field).attributes)
    except CallerError, ValueError, RecursionError:
        return False


def open_items(file: BinaryIO, key_field: str | None, replaces_bucket: bool) -> Rows | None:
    """Return a reader for `file`, or None if its first row is not a DynamoDB item. Raises `CallerError`."""
    if not begins_with_item(file, key_field):
        return None
    if key_field is None:
        raise CallerError(
            "this is a DynamoDB export. To load a table, import it into the bucket dynamodb.NAME. To store plain "
            "JSON, name the attribute that contains the keys: --key FIELD"
        )
    return PlainRows(file, key_field, replaces_bucket)


class PlainRows(LineRows):
    """Reads DynamoDB items as plain JSON. Sets become arrays, and binary values stay in Base64."""

    def __init__(self, file: BinaryIO, key_field: str, replaces_bucket: bool) -> None:
        super().__init__(file)
        self._key_field = key_field
        self._replaces_bucket = replaces_bucket

    def _parse(self, text: bytes) -> tuple[bytes, list[Value]]:
        try:
            row = _decode_row(text)
            item, deletes = _write_for_bucket(row, self._key_field)
        except (ValueError, RecursionError) as error:
            raise CallerError(f"the row is not a valid DynamoDB item: {error}") from None
        if self._replaces_bucket and (deletes or is_change(row)):
            raise CallerError("the file has changes, and a load needs all keys. Apply it with `quorate import`")
        names = key_fields(self._key_field, item)
        if deletes and item.keys() != set(names):  # The bucket's key might hold another item.
            raise CallerError(f"a delete needs the table's whole key: --key {','.join(item)}")
        key = key_of(_scalars_of(item, names), self._key_field)
        if deletes:
            return key, [DELETION]
        # With only a part of the table's key, a change may replace another item.
        is_own_change = is_change(row) and _object_in(row, "Keys").keys() <= set(names)
        return key, [Value(_encode_json(to_plain_json({"M": item})), JSON_TYPE, is_change=is_own_change)]


def _scalars_of(item: dict[str, Any], names: Sequence[str]) -> dict[str, str]:
    for name in names:
        if name not in item or kind_of(item[name]) not in SCALAR_TYPES:
            raise CallerError(f"the item has no string, number or binary in '{name}'")
    return {name: item[name][kind_of(item[name])] for name in names}
