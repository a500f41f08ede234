"""Rows for a table become its items, or are refused."""

import io
import json
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.cli.import_export import table_rows
from quorate.cli.import_export.csv_header import Layout
from quorate.cli.import_export.export_format import JSON_TYPE, Value, write_line
from quorate.cli.import_export.rows import Row
from quorate.data.tables.table import DESCRIPTION_KEY, Attribute, Index, KeySchema, Stream, Table
from quorate.interface.reports.buckets import ShownProperties
from tests.support.protocols.partial_replies import typed

KEY_SCHEMA = KeySchema((Attribute("id", "S"),), (Attribute("n", "N"),))
BY_AGE = Index("by_age", KeySchema((Attribute("age", "N"),)), False, "ALL")
TABLE = Table("t", "1", 0, KEY_SCHEMA, (BY_AGE,), ttl_attribute="ends")
KEY = {"id": {"S": "a"}, "n": {"N": "1"}}


@pytest.fixture
def target():
    """Returns a function that creates the target of an import into a table."""

    def make(table=TABLE, conflicts="none"):
        siblings = [[msgspec.json.encode(table)]] if table else []
        properties = typed(ShownProperties, {"conflicts": conflicts})
        link = SimpleNamespace(call=lambda _: properties, command=lambda *_: [b"", siblings])
        return table_rows.TableTarget(TABLE.bucket, SimpleNamespace(link=lambda: nullcontext(link)))

    return make


def read_rows_to_add(target, name, body, key_field=None):
    return list(target.rows_to_add(Path(name), io.BytesIO(body), key_field, Layout()))


def make_table_export(table):
    item = write_line(table.key_of({**KEY, "other": {"S": "x"}})[1], [Value(b"{}", JSON_TYPE, 0)])
    return item + write_line(DESCRIPTION_KEY, [Value(msgspec.json.encode(table), JSON_TYPE, 0)])


@pytest.mark.parametrize(
    ("name", "body", "attributes"),
    [
        ("f.csv", "id,n,zip,age\na,1.0,007,30\n", {"zip": {"S": "007"}, "age": {"N": "30"}}),
        ("f.csv", "n;ID;age;ends\n1;a;;17\n", {"ends": {"N": "17"}}),
        ("f.csv", "id,n,ends\na,1,never\n", {"ends": {"S": "never"}}),
        ("f.json", '{"id": "a", "n": "1", "age": null, "x": null}', {"x": {"NULL": True}}),
        ("f.json", '{"id": "a", "n": 1, "x": 0.10000000000000000001}', {"x": {"N": "0.10000000000000000001"}}),
        ("f.json", '{"id": "a", "n": 1, "x": [{"S": true}]}', {"x": {"L": [{"M": {"S": {"BOOL": True}}}]}}),
        ("f.json", json.dumps({**KEY, "x": {"SS": ["b", "a"]}}), {"x": {"SS": ["a", "b"]}}),
        ("exported.csv", json.dumps({"Item": KEY}), {}),
    ],
)
def test_an_imported_row_becomes_a_table_item(target, name, body, attributes):
    (row,) = read_rows_to_add(target(), name, body.encode())
    assert row.key == TABLE.key_of(KEY)[1]
    assert json.loads(row.values[0].data) == {**KEY, **attributes}


def test_rows_that_are_not_items_are_rejected_one_by_one(target):
    rows = ['{"id": "a"}', '{"id": 1, "n": 1}', '{"id": "a", "n": "x"}', '{"id": "a", "n": 1e999}', "[]", "{"]
    found = read_rows_to_add(target(), "f.jsonl", "\n".join([*rows, '{"id": "a", "n": 1}']).encode())
    assert [isinstance(row, Row) for row in found] == [False] * len(rows) + [True]


@pytest.mark.parametrize(
    ("table", "body", "key_field", "cause"),
    [
        (None, b"id,n\na,1\n", "id", "no table"),
        (replace(TABLE, streams=(Stream(1, "KEYS_ONLY", 1),)), b"id,n\na,1\n", None, "stream"),
        (TABLE, b"id,n,email\na,1,x\n", "email", "--key"),
        (None, b"", None, "no table"),
        (TABLE, b"id,n,AGE\na,1,30\n", None, "Rename"),
        (TABLE, b"id,email\na,x\n", None, "sort key"),
        (TABLE, write_line(b"a", [Value(b"{}", JSON_TYPE, 0)]), None, "export of a bucket"),
        (
            TABLE,
            make_table_export(replace(TABLE, schema=KeySchema((Attribute("other", "S"),)))),
            None,
            "a different key schema",
        ),
    ],
)
def test_an_import_into_a_table_is_refused_if_the_file_or_the_table_is_unsuitable(
    target, table, body, key_field, cause
):
    with pytest.raises(CallerError, match=cause):
        read_rows_to_add(target(table), "f", body, key_field)


def test_a_table_export_can_be_imported_only_into_a_bucket_that_can_hold_a_table(target):
    body = make_table_export(TABLE)
    assert len(read_rows_to_add(target(None), "f", body)) == len(read_rows_to_add(target(), "f", body)) == 2
    assert len(read_rows_to_add(target(), "f", body.splitlines()[0])) == 1
    with pytest.raises(CallerError, match="conflicts=none"):
        read_rows_to_add(target(None, "siblings"), "f", body)


def test_only_a_table_export_can_replace_a_table(target):
    assert len(list(target().rows_to_load(Path("f"), io.BytesIO(make_table_export(TABLE)), None))) == 2
    without_description = make_table_export(TABLE).splitlines()[0]
    for body, key_field in ((b"id,n\na,1\n", "id"), (without_description, None), (b"", None)):
        with pytest.raises(CallerError, match="replaces the table's definition"):
            target().rows_to_load(Path("f"), io.BytesIO(body), key_field)


def read_cell(target, header, cell, **layout):
    """Return the value of the column `x` or the reason for its rejection, and the notes for the user."""
    quoted = cell.replace('"', '""')
    body = f'{header}\r\n"a","1","{quoted}"\r\n'.encode()
    rows = target().rows_to_add(Path("results.csv"), io.BytesIO(body), None, Layout(**layout))
    (row,) = rows
    return json.loads(row.values[0].data)["x"] if isinstance(row, Row) else row.reason, "".join(rows.notes)


@pytest.mark.parametrize(
    ("cell", "kind", "content"),
    [
        ("19.90", "N", "19.9"),
        ("'-122.3", "N", "-122.3"),
        ("TRUE", "BOOL", True),
        ("null", "NULL", True),
        ('{ "b", "a" } ', "SS", ["a", "b"]),
        ("{1,2.5}", "NS", ["1", "2.5"]),
        ("[]", "L", []),
    ],
)
def test_an_ambiguous_cell_stays_a_string_unless_its_type_is_named(target, cell, kind, content):
    value, notes = read_cell(target, "id,n,x", cell)
    assert value == {"S": cell} and f"--types x={kind}" in notes
    assert read_cell(target, "id,n,x", cell, types=(("x", kind),)) == ({kind: content}, "")
    assert read_cell(target, f'"id (S)","n (N)","x ({kind})"', cell) == ({kind: content}, "")
    assert "column 'x'" in read_cell(target, "id,n,x", "oops", types=(("x", kind),))[0]


def test_only_cells_in_dynamodb_json_become_lists_and_maps(target):
    for kind, content in (("L", [{"N": "1"}]), ("M", {"a": {"L": [{"S": '"'}]}})):
        cell = json.dumps(content)
        assert read_cell(target, "id,n,x", cell)[0] == {kind: content}
        assert read_cell(target, "id,n,x", cell, types=(("x", "S"),))[0] == {"S": cell}
    for cell in ('{"a": 1}', '[{"S": "3", "XL": "1"}]', "[draft]", "007"):
        assert read_cell(target, "id,n,x", cell) == ({"S": cell}, "")


def test_a_number_that_a_spreadsheet_may_have_rounded_gives_a_warning(target):
    assert "rounded" in read_cell(target, "id,n,x", "1.23457E+17", types=(("x", "N"),))[1]


@pytest.mark.parametrize("pair", [("y", "N"), ("id", "N")])
def test_types_must_fit_the_columns_and_the_keys(target, pair):
    with pytest.raises(CallerError, match="--types"):
        read_cell(target, "id,n,x", "1", types=(pair,))


@pytest.mark.parametrize("name", ["id", "Item", "Keys", "Metadata"])
def test_wrapped_rows_are_recognised_whatever_the_key_is_named(target, name):
    table = Table("t", "1", 0, KeySchema((Attribute(name, "S"),)))
    key = {name: {"S": "a"}}
    lines = [key, {"Item": key}, {"Metadata": {}, "Keys": key}, {"DeleteRequest": {"Key": key}}]
    rows = read_rows_to_add(target(table), "f", "\n".join(map(json.dumps, lines)).encode())
    assert {row.key for row in rows} == {table.key_of(key)[1]}
    assert [row.values[0].deletes for row in rows] == [False, False, True, True]
