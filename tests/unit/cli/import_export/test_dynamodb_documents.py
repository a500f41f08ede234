"""The documents of DynamoDB's tools give their items and deletes, and ordinary rows are not taken for documents."""

import json
import tracemalloc

import pytest

from quorate.base.errors import CallerError
from quorate.cli.import_export import json_stream
from quorate.cli.import_export.csv_header import Layout
from quorate.cli.import_export.dynamodb_items import checked_attributes
from quorate.cli.import_export.file_import import open_any_rows
from quorate.cli.import_export.rows import Rejected
from quorate.cli.import_export.saved_files import open_import_file
from tests.support.clusters.table_cluster import item

ROWS = [{"id": "Zoë", "Items": [1]}, {"id": "b", "note": '"]}'}]
FIRST, SECOND = ITEMS = [item(**row) for row in ROWS]
OTHER = item(id="other")
PUTS = [{"PutRequest": {"Item": one}} for one in ITEMS]
ACTIONS = [{"Put": {"TableName": "arn:aws:dynamodb:eu:1:table/orders", "Item": one}} for one in ITEMS]
PAGES = [{"Items": [FIRST], "LastEvaluatedKey": item(id="Zoë")}, {"Items": []}, {"Items": [SECOND], "Count": 1}]
MODEL_TABLE = {"TableName": "orders", "TableData": [FIRST], "TableFacets": [{"FacetName": "f", "TableData": [SECOND]}]}
DOCUMENTS = {
    "scan": [{"Items": ITEMS, "Count": 2, "ScannedCount": 2, "ConsumedCapacity": None}],
    "plain scan": [{"Items": ROWS, "$metadata": {}}],
    "pages": PAGES,
    "array of pages": [PAGES],
    "only the items": [ITEMS],
    "gets": [{"Item": one, "ConsumedCapacity": {}} for one in ITEMS],
    "batch get": [{"Responses": {"other": [OTHER], "orders": ITEMS}, "UnprocessedKeys": {}}],
    "transaction get": [{"Responses": [{"Item": FIRST}, {}, {"Item": SECOND}]}],
    "batch write": [{"AnotherName": PUTS}],
    "table named Items": [{"Items": [{"PutRequest": {"Item": OTHER}}], "orders": PUTS}],
    "whole batch request": [{"RequestItems": {"orders": PUTS}, "ReturnConsumedCapacity": "NONE"}],
    "transaction": [[{"Put": {"TableName": "other", "Item": OTHER}}, *ACTIONS]],
    "whole transaction request": [{"TransactItems": ACTIONS}],
    "puts": [{"Item": OTHER, "TableName": "other"}, *[one["Put"] for one in ACTIONS]],
    "array of puts": [[ACTIONS[0]["Put"], {"Put": {"TableName": "other", "Item": OTHER}}, ACTIONS[1]]],
    "model": [{"ModelName": "m", "DataModel": [{"TableName": "other", "TableData": [OTHER]}, MODEL_TABLE]}],
}


@pytest.fixture
def read(tmp_path):
    """Returns a function that gives each row's value, the key that it deletes, or the line on which it was rejected."""

    def read_text(text, encoding="utf-8", key="id", replaces_bucket=False, **layout):
        path = tmp_path / "file"
        path.write_bytes(text.encode(encoding))
        with open_import_file(path, Layout(**layout), key, "orders") as file:
            return [summarise(row) for row in open_any_rows(path, file, key, Layout(**layout), replaces_bucket)]

    return read_text


def summarise(row):
    if isinstance(row, Rejected):
        return row.line
    return row.key if row.values[0].deletes else json.loads(row.values[0].data)


@pytest.mark.parametrize("name", DOCUMENTS)
def test_a_document_gives_the_same_items_however_it_is_saved(read, name, monkeypatch, capsys):
    monkeypatch.setattr(json_stream, "_READ_BYTES", 7)
    for style in ({}, {"indent": 4, "sort_keys": True}):
        text = "\n".join(json.dumps(one, ensure_ascii=False, **style) for one in DOCUMENTS[name])
        assert read(text) == read(text, "utf-8-sig") == read(text.replace("\n", "\r\n")) == ROWS
    assert "warning" not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("row", "key"),
    [
        ({"Items": ITEMS, "id": "a"}, "id"),
        ({"log": PUTS, "id": "a"}, "id"),
        ({"Item": FIRST, "id": "a"}, "id"),
        ({"Put": 1, "id": "a"}, "id"),
        ({"DataModel": [MODEL_TABLE], "ModelName": "a"}, "ModelName"),
    ],
)
def test_an_ordinary_row_with_the_fields_of_a_document_stays_whole(read, row, key):
    assert read(json.dumps(row), key=key) == read(json.dumps([row], indent=1), key=key) == [row]


def test_a_truncated_scan_is_refused(read):
    text = json.dumps({"Items": ITEMS, "Count": 2})
    for length in range(text.index("[") + 1, len(text)):
        with pytest.raises(CallerError, match="line 1"):
            read(text[:length])


def test_a_scan_that_stops_early_is_refused(read):
    with pytest.raises(CallerError, match=r"NextToken.*--allow-lost-rows"):
        read(json.dumps({"Items": [], "NextToken": "abc"}))


@pytest.mark.parametrize("text", ["ConsumedCapacity: null\nCount: 1\nItems:\n- id:\n", "None\t1\t1\nID\ta\n"])
def test_a_scan_in_another_output_format_is_refused_with_advice(read, text):
    with pytest.raises(CallerError, match="--output json"):
        read(text)


def test_one_of_several_tables_must_be_chosen(read):
    text = json.dumps({"north": PUTS[:1], "south": PUTS[1:]})
    assert read(text, table="south") == ROWS[1:]
    for table in (None, "west"):
        with pytest.raises(CallerError, match=r"north, south.*--table"):
            read(text, table=table)


def test_deletes_apply_and_requests_that_need_evaluation_are_rejected_on_their_lines(read):
    delete = {"TableName": "orders", "Key": OTHER}
    actions = [
        {"Delete": delete},
        {"Delete": {**delete, "ConditionExpression": "a = b"}},
        {"Update": {**delete, "UpdateExpression": "REMOVE a"}},
        {"Delete": {**delete, "Key": item(id="a", sort=1)}},
    ]
    assert read("[\n" + ",\n".join(map(json.dumps, actions)) + "]") == [b"other", 3, 4, 5]


def test_changes_apply_to_a_bucket_but_cannot_replace_it(read):
    change = {"Metadata": {"WriteTimestampMicros": {"N": "1"}}, "Keys": item(id="b")}
    stream_record = {"Keys": item(id="b"), "SequenceNumber": "1"}
    text = "\n".join(
        map(json.dumps, [change, {**change, "NewImage": SECOND}, {**change, "OldImage": SECOND}, stream_record])
    )
    assert read(text) == [b"b", ROWS[1], b"b", 4]
    assert read(text, replaces_bucket=True) == [1, 2, 3, 4]


def test_a_scan_on_one_line_is_not_held_in_memory(tmp_path):
    path = tmp_path / "scan.json"
    path.write_text(json.dumps({"Items": [item(id="x" * 40_000)] * 400}))
    tracemalloc.start()
    try:
        with open_import_file(path, Layout()) as file:
            assert sum(1 for _ in file) == 400
        assert tracemalloc.get_traced_memory()[1] < path.stat().st_size / 3
    finally:
        tracemalloc.stop()


def test_puts_for_one_other_table_load_only_if_no_table_is_chosen(read):
    text = json.dumps({"TableName": "other", "Item": OTHER})
    assert read(text) == [{"id": "other"}]
    with pytest.raises(CallerError, match="no table orders; its tables are other"):
        read(text, table="orders")


def test_a_model_may_have_plain_json_in_its_maps_and_lists(read):
    plain = {"on": True, "size": {"M": 4, "L": 4.5}, "tags": ["a", None, {}]}
    row = {"id": {"S": "a"}, "map": {"M": plain | {"n": {"N": "1"}}}, "list": {"L": [1, {"S": "x"}]}, "n": {"N": 2}}
    model = {"DataModel": [{"TableName": "orders", "TableData": [row]}]}
    assert read(json.dumps(model)) == [{"id": "a", "map": plain | {"n": 1}, "list": [1, "x"], "n": 2}]


def test_an_invalid_attribute_is_named():
    with pytest.raises(CallerError, match="'total'"):
        checked_attributes({"id": {"S": "a"}, "total": {"M": {"net": {"N": "x"}}}})


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('$ion_1_0 {Item:{id:"a",n:1.}}', "Ion"),
        ('{"id":{"s":"a"},"on":{"bOOL":true}}', "Data Pipeline"),
        ('id\x03{"s":"a"}\x02n\x03{"n":"1"}', "Data Pipeline"),
    ],
)
def test_other_formats_of_aws_are_refused_by_name(read, text, cause):
    with pytest.raises(CallerError, match=cause):
        read(text)
