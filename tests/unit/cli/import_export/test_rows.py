"""Rows of import files: no invalid row ends an import, and an import can resume at any row."""

import csv
import io
import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.errors import CallerError
from quorate.cli.import_export.export_format import Value, write_line
from quorate.cli.import_export.rows import Rejected, Row, Rows, open_rows
from tests.support.project.sampling import examples


def open_text(name: str, text: str | bytes) -> Rows:
    return open_rows(Path(name), io.BytesIO(text.encode() if isinstance(text, str) else text), "id")


def read_json(text: str | bytes) -> list[Row | Rejected]:
    return list(open_text("f.jsonl", text))


def read_csv(text: str | bytes) -> list[Row | Rejected]:
    return list(open_text("f.csv", text))


def check_resuming(name: str, body: bytes) -> None:
    """Check that a new reader, started at the position after any row, returns the remaining rows."""
    rows = open_text(name, body)
    positions = [(rows.offset, rows.line)]
    whole = []
    for row in rows:
        whole.append(row)
        positions.append((rows.offset, rows.line))
    assert positions == sorted(positions)
    for count, position in enumerate(positions):
        rows = open_text(name, body)
        rows.seek(*position)
        assert list(rows) == whole[count:]


def summarise_rows(rows: list[Row | Rejected]) -> list[tuple[int, str]]:
    return [(row.line, row.key.decode() if isinstance(row, Row) else row.reason) for row in rows]


def test_json_rows_keep_their_bytes() -> None:
    (row,) = read_json('  {"id": "a", "big": 123456789012345678901234567890.50, "id2": 1e400}  \n')
    assert isinstance(row, Row)
    assert (row.key, row.values[0].data) == (
        b"a",
        b'{"id": "a", "big": 123456789012345678901234567890.50, "id2": 1e400}',
    )


def test_the_ids_of_mongoexport_are_keys_and_stay_in_the_value() -> None:
    ids = [{"$oid": "65a1f0c2e4b0a1b2c3d4e5f6"}, {"$numberLong": "7"}, {"$oid": {}}, {"$oid": "a", "b": 1}, {"c": "d"}]
    lines = [json.dumps({"_id": one}).encode() for one in ids]
    rows = list(open_rows(Path("f.json"), io.BytesIO(b"\n".join(lines)), "_id"))
    stored = [(row.key, row.values[0].data) for row in rows if isinstance(row, Row)]
    assert (len(rows), stored) == (5, [(b"65a1f0c2e4b0a1b2c3d4e5f6", lines[0]), (b"7", lines[1])])


def test_invalid_json_rows_are_rejected_by_line_number_and_the_import_continues() -> None:
    text = (
        b'{"id": 7}\n\nnot json\n[1]\n"x"\n{"no": 1}\n{"id": true}\n{"id": null}\n{"id": ""}\n{"id": "%b"}\n'
        b'{"id": "\xff"}\n{"id": "last"}' % (b"k" * 4097)
    )
    found = summarise_rows(read_json(text))
    assert [line for line, _ in found] == [1, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]
    assert found[0] == (1, "7")
    assert found[-1] == (12, "last")
    reasons = [reason for _, reason in found[1:-1]]
    kind = "text or an integer"
    expected = ["not valid JSON", "not a JSON object", "not a JSON object", "no field", kind, kind, "is empty", "4097"]
    for reason, words in zip(reasons, [*expected, "not UTF-8"], strict=True):
        assert words in reason


def test_an_endless_line_is_skipped_within_bounded_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Rows, "bytes_max", 64)
    text = '{"id": "a"}\n' + '{"id": "' + "x" * 500 + '"}\n{"id": "b"}\n'
    assert summarise_rows(read_json(text)) == [(1, "a"), (2, "the row exceeds the limit of 64 bytes"), (3, "b")]


def test_a_byte_order_mark_is_not_part_of_the_first_row() -> None:
    assert summarise_rows(read_json(b'\xef\xbb\xbf{"id": "a"}')) == [(1, "a")]
    assert summarise_rows(read_csv(b"\xef\xbb\xbfid,x\na,1\n")) == [(2, "a")]


def test_csv_rows_are_imported_as_json_objects() -> None:
    first, second = read_csv('id,name\r\na,"Al\nice, ""A"""\nb,Bé\n')
    assert isinstance(first, Row)
    assert isinstance(second, Row)
    assert (first.line, json.loads(first.values[0].data)) == (2, {"id": "a", "name": 'Al\nice, "A"'})
    assert (second.line, json.loads(second.values[0].data)) == (4, {"id": "b", "name": "Bé"})


def test_each_malformed_csv_row_is_rejected_individually() -> None:
    text = b'id,name\na,1\nb,"x"y\nc,1,2\nd\n\n\xff,1\n,1\ne,"never closed\nf,1\n'
    found = summarise_rows(read_csv(text))
    assert [line for line, _ in found] == [2, 3, 4, 5, 7, 8, 9, 10]
    assert found[0] == (2, "a")
    assert found[-1] == (10, "f")
    for (_, reason), words in zip(
        found[1:-1], ("expected after", "3 fields", "1 fields", "not UTF-8", "is empty", "unexpected end"), strict=True
    ):
        assert words in reason


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "no header"),
        ("name,x\n", "no column is named 'id'. The columns are: name, x"),
        ("id,id\n", "duplicate column names: id"),
    ],
)
def test_a_csv_without_a_proper_header_is_refused(text: str, message: str) -> None:
    with pytest.raises(CallerError, match=message):
        read_csv(text)


def test_an_export_file_is_recognised_and_other_files_need_a_key_field_option() -> None:
    line = write_line(b"a", [Value(b"x", "", 0)])
    for key_field in (None, "key"):
        (row,) = open_rows(Path("f.csv"), io.BytesIO(line), key_field)
        assert isinstance(row, Row) and row.values == [Value(b"x", "", 0)]
    (other,) = open_rows(Path("f"), io.BytesIO(b'{"key": "a", "value": "x"}'), "key")
    assert isinstance(other, Row) and other.values == [Value(b'{"key": "a", "value": "x"}', "application/json")]
    for text in (b'{"key": "a", "value": "x"}', b"id,x\na,1\n", b"\xff\x00"):
        with pytest.raises(CallerError, match=r"f was not written by `quorate export`\. .*: --key FIELD"):
            open_rows(Path("f"), io.BytesIO(text), None)


def test_each_damaged_line_of_an_export_rejects_one_row() -> None:
    good = write_line(b"a", [Value(b"x", "", 0)])
    bad = [
        good[:-9] + b"\n",
        b'{"content_type": "", "value": "x"}\n',
        b'{"key": "a", "value": "x"}\n',
        b'{"key": "a", "content_type": ""}\n',
        b'{"key": "a", "content_type": "", "value": 7}\n',
        b'{"key": "a", "content_type": "", "value": "x", "more": 1}\n',
        b'{"key": "%b", "content_type": "", "value": "x"}\n' % (b"k" * 4097),
        b'{"key": "a", "content_type": "", "value_base64": "?"}\n',
        b'{"key": "a", "siblings": [{"key": "a"}]}\n',
    ]
    found = list(open_rows(Path("f"), io.BytesIO(good + b"".join(bad) + good), None))
    assert [type(row) for row in found] == [Row, *[Rejected] * len(bad), Row]


texts = st.text(max_size=9).map(str.encode)
json_documents = st.recursive(
    st.none() | st.integers() | st.text(max_size=3), lambda inner: st.lists(inner, max_size=3)
)
export_values = st.builds(
    Value,
    st.one_of(
        st.binary(max_size=9),
        texts,
        json_documents.map(lambda found: json.dumps(found).encode()),
        json_documents.map(lambda found: json.dumps(found, indent=1).encode()),
    ),
    st.sampled_from(["", "text/plain", "application/json"]),
    st.just(0) | st.integers(1, 1 << 46),
)


@pytest.mark.slow
@given(
    st.lists(
        st.tuples(
            st.binary(min_size=1, max_size=5) | texts.filter(bool), st.lists(export_values, min_size=1, max_size=3)
        ),
        max_size=3,
    )
)
@examples(25)
def test_import_reads_what_export_writes(exported: list[tuple[bytes, list[Value]]]) -> None:
    body = b"".join(write_line(key, held) for key, held in exported)
    assert body.count(b"\n") == len(exported)
    found = list(open_rows(Path("f"), io.BytesIO(body), None))
    assert [(row.key, row.values) for row in found if isinstance(row, Row)] == exported


input_lines = st.lists(
    st.one_of(
        st.builds(lambda key: json.dumps({"id": key}), st.text(max_size=5)),
        st.text('{}[]",a1\r', max_size=12),
    ),
    max_size=12,
)


@pytest.mark.extended
@given(input_lines, st.sampled_from(["\n", "\r\n"]), st.booleans(), st.sampled_from(["", "\ufeff"]))
@examples(40)
def test_a_json_import_can_resume_at_any_row(written: list[str], end: str, final: bool, mark: str) -> None:
    check_resuming("f.jsonl", (mark + end.join(written) + (end if final else "")).encode())


@pytest.mark.extended
@given(st.text('ab,"\n\r', max_size=40), st.sampled_from(["", "\ufeff"]))
@examples(75)
def test_a_csv_import_can_resume_at_any_row(text: str, mark: str) -> None:
    check_resuming("f.csv", (mark + "id,x\n" + text).encode())


csv_fields = st.text('ab," \n', max_size=6)


@pytest.mark.extended
@given(st.lists(st.tuples(st.text("kl", min_size=1, max_size=3), csv_fields), max_size=8))
@examples(40)
def test_valid_csv_is_parsed_as_the_standard_csv_reader_parses_it(table: list[tuple[str, str]]) -> None:
    """The reference is the standard CSV reader on the whole text."""
    written = io.StringIO(newline="")
    csv.writer(written).writerows([("id", "x"), *table])
    found = read_csv(written.getvalue())
    assert all(isinstance(row, Row) for row in found)
    assert [tuple(json.loads(row.values[0].data).values()) for row in found if isinstance(row, Row)] == table
