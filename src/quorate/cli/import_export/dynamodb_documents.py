"""Extracts the rows from the JSON documents of DynamoDB's tools, without holding a whole document in memory.

    {"Items": [item, …]}                                scan, query, execute-statement
    {"Responses": {table: [item, …]}}                   batch-get-item
    {"Responses": [{"Item": item}, …]}                  transact-get-items, batch-execute-statement
    {table: [{"PutRequest": …}, …]}                     batch-write-item, also inside "RequestItems"
    [{"Put": {"TableName": table, …}}, …]               transact-write-items, also inside "TransactItems"
    {"TableName": table, "Item": item}                  put-item, which `keep_requests_for_one_table` reads
    {"DataModel": [{"TableData": [item, …], …}, …]}     NoSQL Workbench

A file may have several documents, such as the pages of a scan. An ordinary row can have a field `Items` too, so an
object is a document only if all its fields are known. `dynamodb_items` interprets the extracted rows.
"""

import json
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, BinaryIO, Final

from quorate.base.errors import CallerError
from quorate.cli.import_export.dynamodb_items import BATCH_REQUESTS, TRANSACTION_ACTIONS
from quorate.cli.import_export.json_stream import JsonStream, LineWriter
from quorate.cli.import_export.lost_rows import LostRows, Note
from quorate.cli.import_export.row_keys import key_fields
from quorate.cli.import_export.rows import BYTE_ORDER_MARK, ROW_BYTES_MAX
from quorate.cli.import_export.workbench_items import with_all_types

_CONTINUATION_FIELDS: Final = ("LastEvaluatedKey", "NextToken", "UnprocessedKeys")
_IGNORED_FIELDS: Final = (
    "$metadata",
    "ClientRequestToken",
    "ConsumedCapacity",
    "Count",
    "ItemCollectionMetrics",
    "ModelMetadata",
    "ModelName",
    "ResponseMetadata",
    "ReturnConsumedCapacity",
    "ReturnItemCollectionMetrics",
    "ScannedCount",
)
_TABLES_MAX: Final = 10_000


class NotADocument(Exception):
    """The file does not begin with a document of DynamoDB's tools."""


def extract_rows(source: BinaryIO, out: BinaryIO, chosen: str | None, target: str, key_field: str | None) -> list[Note]:
    """Write the rows of one table as JSON Lines, and return notes for the user. Raises `NotADocument`, `CallerError`.

    That table is `chosen`, or else the file's only one, or else `target`.
    """
    found = _Extractor(source, out, key_field)
    found.read_file()
    notes: list[Note] = []
    if found.continuation:
        notes.append(LostRows(f"the file's last page has {found.continuation}, so DynamoDB may have more items"))
    wanted, note = _choose_table(found.tables, chosen, target)
    if wanted is not None:
        out.seek(0)
        out.truncate()
        _Extractor(source, out, key_field, wanted, found.model_tables).read_file()
        notes.append(note)
    return notes


def keep_requests_for_one_table(
    source: BinaryIO, out: BinaryIO, chosen: str | None, target: str, key_field: str | None
) -> list[str]:
    """Copy JSON Lines without the requests for other tables, and return notes. Raises `NotADocument` if there are none.

    The table is chosen as in `extract_rows`.
    """
    tables: dict[str, None] = {}
    for _, table in _lines_with_tables(source, key_field):
        if table is not None:
            _add_table(tables, table)
    wanted, note = _choose_table(tables, chosen, target)
    if wanted is None:
        raise NotADocument
    for line, table in _lines_with_tables(source, key_field):
        out.write(line if table in (None, wanted) else b"\n")  # The other rows keep their line numbers.
    return [note]


def _lines_with_tables(source: BinaryIO, key_field: str | None) -> Iterator[tuple[bytes, str | None]]:
    source.seek(0)
    for line in iter(partial(source.readline, ROW_BYTES_MAX), b""):
        yield line, _table_of_request(line, key_field) if b'"TableName"' in line else None


def _table_of_request(line: bytes, key_field: str | None) -> str | None:
    """Return the table that a request for one item names, or None for any other row."""
    try:
        row = _decode(line.removeprefix(BYTE_ORDER_MARK))
    except ValueError, RecursionError:
        return None
    if not isinstance(row, dict) or (key_field and all(name in row for name in key_fields(key_field, row))):
        return None
    match next(iter(row.values())) if len(row) == 1 and next(iter(row)) in TRANSACTION_ACTIONS else row:
        case {"TableName": str() as table, "Item": dict()} | {"TableName": str() as table, "Key": dict()}:
            return _table_name(table)
        case _:
            return None


def _choose_table(tables: dict[str, None], chosen: str | None, target: str) -> tuple[str | None, str]:
    """Return the table to import and a note, or None if no rows are left out. Raises `CallerError`."""
    if not tables or (chosen is None and len(tables) == 1):
        return None, ""
    wanted = chosen or target
    if wanted not in tables:
        names = ", ".join(tables)[:500]
        raise CallerError(f"it has no table {wanted}; its tables are {names}. Choose one of them with --table")
    others = ", ".join(name for name in tables if name != wanted)
    return (wanted, f"Only table {wanted} is imported. The file also has {others[:500]}") if others else (None, "")


def _table_name(name_or_arn: object) -> str:
    return str(name_or_arn).rpartition(":table/")[2]


def _add_table(tables: dict[str, None], name: str, repeats: int = 0) -> None:
    tables[name] = None
    if max(len(tables), repeats) > _TABLES_MAX:
        raise CallerError(f"it has more than {_TABLES_MAX} tables. Split it")


class _Extractor:
    """One pass over a file. It copies the rows of the table `wanted`, or all rows if that is None."""

    def __init__(
        self,
        source: BinaryIO,
        out: BinaryIO,
        key_field: str | None,
        wanted: str | None = None,
        model_tables: list[str] | None = None,
    ) -> None:
        source.seek(0)
        self._json = JsonStream(source)
        self._writer = LineWriter(out)
        self._key_field = key_field
        self._wanted = wanted
        self._earlier_model_tables = iter(model_tables or ())
        self._is_recognised = False
        self._documents = 0
        self.tables: dict[str, None] = {}
        self.model_tables: list[str] = []
        """The names of Workbench's tables in order, for the second pass: a name may come after the table's items."""
        self.continuation = ""
        """The field by which the last document shows that it is incomplete."""

    def read_file(self) -> None:
        try:
            while mark := self._json.peek():
                for _ in self._json.elements() if mark == "[" else [None]:
                    self._read_document()
        except NotADocument:
            if not self._documents:
                raise
            raise CallerError(
                f"line {self._json.line}: other JSON follows DynamoDB's documents. Put it in a file of its own"
            ) from None
        except CallerError:
            if self._is_recognised:
                raise
        if not self._is_recognised:
            raise NotADocument

    def _read_document(self) -> None:
        self.continuation = ""
        for name in self._fields():
            if name == self._key_field:
                raise NotADocument
            if name in _CONTINUATION_FIELDS:
                self.continuation = name if self._take_decoded() else self.continuation
            elif name in _IGNORED_FIELDS:
                self._json.take_value()
            elif self._json.peek() == "[":
                self._read_array(name)
            else:
                self._read_object(name)
        if not self._is_recognised:
            raise NotADocument
        self._documents += 1

    def _read_array(self, name: str) -> None:
        if name == "Items":
            self._is_recognised = True
        for _ in self._json.elements():
            if name == "DataModel":
                self._read_model_table()
            elif name == "TransactItems":
                for action in self._fields():
                    self._copy_action(action)
            else:
                self._copy_element(name)

    def _copy_element(self, array: str) -> None:
        line = self._json.line
        text = self._json.take_value()
        # A table may itself be named Items or Responses. Do not decode each item of a scan only to find that out.
        row = _decode_object(text) if array != "Items" or b'Request"' in text else {}
        if len(row) == 1 and next(iter(row)) in BATCH_REQUESTS:
            self._write_row(line, text, array)
        elif array == "Items":
            self._write_row(line, text, None)
        elif array != "Responses":
            raise NotADocument
        elif row.keys() - {"TableName"}:  # Otherwise DynamoDB did not find the item.
            self._write_row(line, text, row.get("TableName"))

    def _read_object(self, name: str) -> None:
        if name in ("Responses", "RequestItems", "UnprocessedItems"):
            for table in self._fields():
                self._copy_rows(self._note_table(table))
        else:
            self._copy_action(name)

    def _copy_action(self, action: str) -> None:
        if action not in TRANSACTION_ACTIONS:
            raise NotADocument
        line = self._json.line
        text = self._json.take_value()
        table = _decode_object(text).get("TableName")
        if table is None:
            raise NotADocument
        self._write_row(line, b'{"%b":%b}' % (action.encode(), text), table)

    def _read_model_table(self) -> None:
        table = next(self._earlier_model_tables, None)
        name = None
        for field in self._fields():
            if field == "TableName":
                name = self._note_table(self._take_decoded())
            elif field == "TableFacets" and self._json.peek() == "[":
                for _ in self._json.elements():
                    for facet_field in self._fields():
                        self._read_model_field(facet_field, table)
            else:
                self._read_model_field(field, table)
        if name is None:
            raise NotADocument
        self.model_tables.append(name)
        self._is_recognised = True

    def _read_model_field(self, field: str, table: str | None) -> None:
        if field == "TableData" and self._json.peek() == "[":
            self._copy_rows(table, with_all_types)
        else:
            self._json.take_value()

    def _copy_rows(self, table: str | None, convert: Callable[[bytes], bytes] = bytes) -> None:
        if self._json.peek() != "[":
            raise NotADocument
        self._is_recognised = True
        for _ in self._json.elements():
            self._write_row(self._json.line, convert(self._json.take_value()), table)

    def _write_row(self, line: int, text: bytes, table: object) -> None:
        self._is_recognised = True
        if table is None or self._wanted in (None, self._note_table(table)):
            self._writer.write(line, text)

    def _note_table(self, name_or_arn: object) -> str:
        name = _table_name(name_or_arn)
        _add_table(self.tables, name, len(self.model_tables))
        return name

    def _fields(self) -> Iterator[str]:
        if self._json.peek() not in ("{", ""):
            raise NotADocument
        return self._json.fields()

    def _take_decoded(self) -> Any:
        return _decode(self._json.take_value())


def _decode(text: bytes) -> Any:
    return json.loads(text.decode(errors="replace"), parse_int=str)


def _decode_object(text: bytes) -> dict[str, Any]:
    found = _decode(text)
    if not isinstance(found, dict):
        raise NotADocument
    return found
