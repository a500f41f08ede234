"""Converts imported rows into the items of a DynamoDB table. A row that cannot become an item is refused.

- DynamoDB JSON keeps its types.
- Plain JSON gets the types that correspond to JSON's.
- In CSV, the keys of the table and its indexes have their declared types, and the TTL attribute is a number. Other
  fields follow `csv_types`, and empty ones are left out.
- A file from `quorate export` is stored unchanged, so it must come from a table with the same key schema.
"""

import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from decimal import Decimal
from pathlib import Path
from typing import Any, BinaryIO, Final

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError, Unavailable
from quorate.base.keyspace import canonical_name
from quorate.base.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.cli.connections.link import Cluster, Link
from quorate.cli.connections.table_descriptions import decode_live_table, decode_table
from quorate.cli.import_export.csv_header import Layout, NoKeyColumn
from quorate.cli.import_export.csv_types import TYPED_COLUMN, ColumnTypes
from quorate.cli.import_export.dynamodb_items import (
    Write,
    begins_with_item,
    checked_attributes,
    is_change,
    to_attribute_value,
    write_in,
)
from quorate.cli.import_export.export_format import DELETION, JSON_TYPE, Value
from quorate.cli.import_export.export_periods import Position
from quorate.cli.import_export.row_keys import key_fields
from quorate.cli.import_export.rows import CsvRows, ExportRows, LineRows, Row, Rows, is_csv, open_export
from quorate.data.tables import limits
from quorate.data.tables.numbers import canonical_number
from quorate.data.tables.table import DESCRIPTION_KEY, Table, check_size
from quorate.data.tables.values import SCALAR_TYPES
from quorate.interface.calls.buckets import ShowBucket
from quorate.metadata.table_names import BUCKET_PREFIX, TABLE_KEY_PATTERN

_decode_json_row: Final = msgspec.json.Decoder(dict[str, Any], float_hook=Decimal).decode
_UPDATE_ATTEMPTS_MAX: Final = 20
IMPORTED_EXPORT_SETTING: Final = "ImportedExport"
"""The setting that holds a table's `Position`. Nodes of every release keep settings that they do not know."""


class TableTarget:
    """The DynamoDB table in `bucket`, as the target of an import. Raises `Unavailable` if no node answers."""

    def __init__(self, bucket: bytes, cluster: Cluster) -> None:
        self._cluster, self._bucket_bytes = cluster, bucket
        self._bucket = bucket.decode(errors="replace")
        self._table_name = bucket.removeprefix(BUCKET_PREFIX).decode(errors="replace")
        with cluster.link() as link:
            self._can_hold_table = link.call(ShowBucket(bucket)).uses_consensus
            name = canonical_name(bucket, DESCRIPTION_KEY)
            _, siblings, *_ = link.command("KV.GET", name, "TIMEOUT", REQUEST_TIMEOUT_MAX_MS)
        self._table = decode_live_table(siblings[-1][0]) if siblings and self._can_hold_table else None

    def rows_to_add(self, path: Path, file: BinaryIO, key_field: str | None, layout: Layout) -> Rows:
        """Return a reader for `quorate import`. Raises `CallerError` if the rows of `file` cannot become items of the
        table."""
        if (export := open_export(path, file, key_field)) and export.first_line():
            self._check_export_to_add(export)
            return export
        table = self._table
        if table is None:
            raise CallerError(
                f"there is no table '{self._table_name}'. Create it first, such as with `aws dynamodb create-table`"
            )
        if table.stream is not None:
            raise CallerError(
                f"the stream of '{self._table_name}' would lack the imported items. Disable it, import, and enable it "
                "again"
            )
        keys = [name for name, _ in table.key_schema]
        named = [] if key_field is None else key_fields(key_field, keys)
        if not set(map(str.casefold, named)) <= set(map(str.casefold, keys)):
            raise CallerError(f"the key of table '{self._table_name}' is {' and '.join(keys)}. Leave out --key")
        if not begins_with_item(file) and is_csv(path, file, layout):
            return _CsvItems(path, file, table, layout)
        refuse_types(layout)
        return _JsonItems(file, table)

    def rows_to_load(self, path: Path, file: BinaryIO, key_field: str | None) -> Rows:
        """Return a reader for `bucket load`. Raises `CallerError` if `file` is not the export of a table."""
        export = open_export(path, file, key_field)
        if export is None or (self._table and not export.values_of(DESCRIPTION_KEY)):
            raise CallerError(
                "`bucket load` replaces the table's definition too, so it needs the table's export in one file. To "
                "add rows, use `quorate import`"
            )
        self._exported_table(export)
        return export

    def position(self) -> Position | None:
        """How far DynamoDB's exports have been imported into the table."""
        stored = self._table and self._table.settings.get(IMPORTED_EXPORT_SETTING)
        return msgspec.convert(stored, Position) if stored else None

    def record_position(self, position: Position) -> None:
        def with_position(table: Table) -> Table | None:
            if self._table is None or table.id != self._table.id or table.deleting:
                raise CallerError(f"table '{self._table_name}' was deleted during the import")
            return replace(table, settings=table.settings | {IMPORTED_EXPORT_SETTING: msgspec.to_builtins(position)})

        _update_description(self._cluster, self._bucket_bytes, with_position, "the export's end could not be recorded")

    def _check_export_to_add(self, export: ExportRows) -> None:
        exported = self._exported_table(export)
        if exported and self._table and exported.key_schema != self._table.key_schema:
            raise CallerError(
                f"the exported table has a different key schema from table '{self._table_name}', whose items would "
                "become unreadable. Import it under another name, or replace the table with `quorate bucket load`"
            )

    def _exported_table(self, export: ExportRows) -> Table | None:
        """Return the table description in `export`, or None if it has none, as in a later part of a split file. Raises
        `CallerError`."""
        values = export.values_of(DESCRIPTION_KEY)
        exported = decode_live_table(values[-1].data) if values else None
        if exported and not self._can_hold_table:
            raise CallerError(f"a table needs conflicts=none. Run `quorate bucket set {self._bucket} conflicts=none`")
        first = next(iter(export), None)
        export.seek(0, 0)
        if self._table and not exported and isinstance(first, Row) and not TABLE_KEY_PATTERN.match(first.key):
            raise CallerError(
                f"this is the export of a bucket, so table '{self._table_name}' would not show its keys. To store its "
                "JSON values as items, import the output of `jq -c .value`"
            )
        return exported


def refuse_types(layout: Layout) -> None:
    if layout.types:
        raise CallerError("--types applies only to an import of CSV into a DynamoDB table. Remove it")


class _ItemConverter:
    """Converts rows into the keys and values that store a table's items."""

    def __init__(self, table: Table) -> None:
        self._table = table
        schemas = (table.schema, *[index.schema for index in table.indexes])
        self.kinds = {name: kind for schema in schemas for name, kind in schema.attributes}
        """The declared type of each key attribute."""

    def convert_json_row(self, row: dict[str, Any]) -> tuple[bytes, list[Value]]:
        partition_key = self._table.key_schema[0].name
        replaces = is_change(row)
        row, deletes = Write(row) if _is_key_value(row.get(partition_key)) else write_in(row)
        # In plain JSON, a key is never an object. So a row whose key is an object must be DynamoDB JSON.
        if not isinstance(row.get(partition_key), dict):
            row = {name: self._typed_value(name, one) for name, one in row.items() if self._keeps_attribute(name, one)}
        if not deletes:
            return self.convert_item(row, replaces)
        key = checked_attributes(row)
        self._table.check_key(key)
        return self._table.key_of(key)[1], [DELETION]

    def _keeps_attribute(self, name: str, value: Any) -> bool:
        """False for an index key that is null. Leaving that attribute out keeps the item out of the index."""
        return value is not None or name not in self.kinds

    def _typed_value(self, name: str, value: Any) -> dict[str, Any]:
        return {self.kinds[name]: value} if name in self.kinds and isinstance(value, str) else to_attribute_value(value)

    def convert_item(self, given: dict[str, Any], replaces: bool = False) -> tuple[bytes, list[Value]]:
        item = checked_attributes(given)
        check_size(item)
        self._table.check_item(item)
        return self._table.key_of(item)[1], [Value(msgspec.json.encode(item), JSON_TYPE, 0, is_change=replaces)]


def _is_key_value(value: Any) -> bool:
    """False if the field is missing, or is a wrapper such as "Item" that happens to have the key's name."""
    if not isinstance(value, dict):
        return value is not None
    return any(isinstance(value.get(kind), str) for kind in SCALAR_TYPES)


class _JsonItems(LineRows):
    def __init__(self, file: BinaryIO, table: Table) -> None:
        super().__init__(file)
        self._converter = _ItemConverter(table)

    def _parse(self, text: bytes) -> tuple[bytes, list[Value]]:
        try:
            return self._converter.convert_json_row(_decode_json_row(text))
        except (ValueError, ArithmeticError, RecursionError) as error:
            raise CallerError(f"the row is not a valid item of this table: {error}") from None


class _CsvItems(CsvRows):
    def __init__(self, path: Path, file: BinaryIO, table: Table, layout: Layout) -> None:
        key = table.key_schema[0]
        declared: dict[str, str] = {}
        try:
            super().__init__(path, file, key.name, layout)
        except NoKeyColumn as error:
            # Only the key's column proves that the names have types: "force (N)" can also be a name with a unit.
            try:
                super().__init__(path, file, f"{key.name} ({key.kind})", layout)
            except NoKeyColumn:
                raise error from None
            declared = self._take_types_from_names()
        self._converter = _ItemConverter(table)
        self._check_columns(table, layout)
        declared |= dict(layout.types) | self._converter.kinds
        self._ttl_attribute = "" if table.ttl_attribute in declared else table.ttl_attribute
        self._types = ColumnTypes(declared, self._survey())
        self.notes += self._types.notes(table.ttl_attribute)

    def _take_types_from_names(self) -> dict[str, str]:
        """Rename columns such as "total (N)", and return their types."""
        kinds = {}
        for index, column in enumerate(self._columns):
            if typed := TYPED_COLUMN.fullmatch(column):
                if typed[1] in self._columns:
                    raise CallerError(f"the header has several columns for '{typed[1]}'. Merge or rename them")
                self._columns[index] = typed[1]
                kinds[typed[1]] = typed[2]
        return kinds

    def _check_columns(self, table: Table, layout: Layout) -> None:
        for name, kind in layout.types:
            if name not in self._columns:
                raise CallerError(f"no column is named '{name}'. Check --types")
            if self._converter.kinds.get(name, kind) != kind:
                raise CallerError(f"the key '{name}' has the type {self._converter.kinds[name]}. Check --types")
        columns = {name.casefold(): name for name in self.header.columns}
        for name in self._converter.kinds:
            if name not in self.header.columns and name.casefold() in columns:
                raise CallerError(
                    f"the column '{columns[name.casefold()]}' differs in case from the table's key '{name}'. Rename "
                    "the column"
                )
        if missing := [name for name, _ in table.key_schema if name not in self.header.columns]:
            raise CallerError(f"no column is named '{missing[0]}', which is the table's sort key")

    def _parse(self, document: dict[str, str]) -> tuple[bytes, list[Value]]:
        item = {name: self._types.value_of(name, text) for name, text in document.items() if text}
        if self._ttl_attribute in item:
            # The TTL attribute may hold any value, so keep it as text if it is not a number.
            with suppress(CallerError):
                item[self._ttl_attribute] = {"N": canonical_number(document[self._ttl_attribute])}
        try:
            return self._converter.convert_item(item)
        except UnicodeError:
            raise CallerError("the JSON in a cell is not valid Unicode") from None


def renew_streams(buckets: Iterable[bytes], cluster: Cluster, staged: int = 0) -> None:
    """Replace the stream of each loaded table with a new one of the same view and shards. The old stays readable.

    A stream from a backup or export ends before the position that its readers have reached. If it continued, new
    changes would get sequence numbers that were used before, and these readers would skip them without an error.
    """
    for bucket in buckets:
        if bucket.startswith(BUCKET_PREFIX):
            _update_description(cluster, bucket, _with_new_stream, "its stream could not be replaced", staged)


def _update_description(
    cluster: Cluster, bucket: bytes, change: Callable[[Table], Table | None], failure: str, staged: int = 0
) -> None:
    """Store what `change` returns for the table in `bucket`, unless that is None."""
    with cluster.link(patience_ms=REQUEST_TIMEOUT_MAX_MS) as link:
        if not any(_try_update(link, bucket, change, staged) for _ in range(_UPDATE_ATTEMPTS_MAX)):
            raise Unavailable(
                f"the table was loaded, but {failure}, because clients keep changing the table. Try again"
            )


def _try_update(link: Link, bucket: bytes, change: Callable[[Table], Table | None], staged: int) -> bool:
    """Return False if a client changed the table's description concurrently."""
    name = canonical_name(bucket, DESCRIPTION_KEY)
    options: list[bytes | str | int] = ["TIMEOUT", REQUEST_TIMEOUT_MAX_MS]
    if staged:
        options += ["STAGED", staged]
    context, siblings, *_ = link.command("KV.GET", name, *options)
    table = decode_table(siblings[-1][0]) if siblings else None
    if table is None or (changed := change(table)) is None:
        return True
    if not staged and link.call(ShowBucket(bucket)).uses_consensus:
        options += ["IF", context]
    reply = link.command(
        "KV.PUT", name, msgspec.json.encode(changed), "TYPE", JSON_TYPE, "TTL", 0, *options, write=True
    )
    return not isinstance(reply, list)


def _with_new_stream(table: Table) -> Table | None:
    if (old := table.stream) is None:
        return None
    now_ms = max(int(time.time() * 1000), old.created_ms + 1)
    kept = [stream for stream in table.streams[:-1] if stream.is_kept(now_ms)]
    streams = (*kept, replace(old, disabled_ms=now_ms), replace(old, created_ms=now_ms))
    return replace(table, streams=streams[-limits.STREAMS_MAX :], settles_ms=now_ms + limits.SETTLING_MS)
