"""CSV with backslash escapes, without a header, or with a key of several columns is read exactly, or flagged."""

from __future__ import annotations

import csv
import gzip
import io
import json
from itertools import product
from pathlib import Path

import pytest

from quorate.base.errors import CallerError
from quorate.cli.import_export.csv_header import Layout
from quorate.cli.import_export.row_keys import key_of
from quorate.cli.import_export.rows import open_rows
from quorate.cli.import_export.saved_files import open_import_file

TEXTS = ["".join(letters) for letters in product('n"\\,\n\xa0', repeat=3)]
ESCAPED = {"escapechar": "\\", "doublequote": False}


def open_csv(text, key="id", **layout):
    return open_rows(Path("f.csv"), io.BytesIO(text.encode()), key, Layout(**layout))


def write_csv(texts, **dialect):
    out = io.StringIO()
    csv.writer(out, **dialect).writerows([("id", "text"), *enumerate(texts)])
    return out.getvalue()


def write_as_cqlsh(texts):
    return write_csv([text.encode("unicode_escape").decode() for text in texts], **ESCAPED)


def write_as_dsbulk(*rows):
    def encode(text):
        escaped = text.replace("\\", "\\\\").replace('"', '\\"')
        return f'"{escaped}"' if set(text) & set('",\n') else text

    lines = [f"{number},{encode(text)},{encode(other)}\n" for number, (text, other) in enumerate(rows)]
    return "".join(["id,text,other\n", *lines])


def texts_in(rows):
    return [json.loads(row.values[0].data)["text"] for row in rows]


def test_each_style_of_escapes_gives_the_original_text():
    assert texts_in(open_csv(write_as_cqlsh(TEXTS), escapes="cqlsh")) == TEXTS
    for style in ("backslash", "cqlsh", None):
        assert texts_in(open_csv(write_csv(TEXTS, **ESCAPED), escapes=style)) == TEXTS
    assert texts_in(open_csv('id,text\n1,"a\\nb"\n', escapes="cqlsh")) == ["a\nb"]
    assert texts_in(open_csv('id,text\n1,27\\"\n', escapes="none")) == ['27\\"']


def test_escaped_quotes_are_detected_anywhere_in_the_file():
    texts = ["cable"] * 100 + ['27" screen', '{"a":1,"b":2}']
    assert texts_in(open_csv(write_as_cqlsh(texts))) == texts


def test_standard_csv_keeps_its_backslashes():
    for text in TEXTS:
        assert texts_in(open_csv(write_csv([text, text]))) == [text, text]
    for text in (r"C:\Users\new", json.dumps({"a": '"\n'})):
        assert not any(open_csv(write_csv([text])).notes)


@pytest.mark.parametrize("row", [r'"1","C:\new\","a"', r"1,C:\new\,a", r'1,"C:\new\",27"'])
def test_a_path_that_ends_with_a_backslash_is_no_escape(row):
    rows = open_csv(f"id,text,size\r\n{row}\r\n2,D:\\temp,b\r\n")
    assert texts_in(rows) == ["C:\\new\\", "D:\\temp"]
    assert not any(rows.notes)


def test_one_such_path_does_not_hide_the_escapes_of_other_rows():
    assert "--escapes cqlsh" in "".join(open_csv('id,text,size\n1,a,27\\"\n2,C:\\,b\n').notes)


def test_a_file_from_cqlsh_is_exact_or_names_the_option():
    for text in TEXTS:
        try:
            rows = open_csv(write_as_cqlsh([text]))
            advice = "" if texts_in(rows) == [text] else f"misread: {rows.notes}"
        except CallerError as error:
            advice = str(error)
        assert not advice or "--escapes cqlsh" in advice, text


def test_a_file_from_dsbulk_is_exact_or_names_the_option():
    pairs = list(product(TEXTS[::7], TEXTS[::5]))
    assert texts_in(open_csv(write_as_dsbulk(*pairs), escapes="dsbulk")) == [text for text, _ in pairs]
    for text, other in product(TEXTS, ["", '"', "\\", "\\t", ",\\"]):
        try:
            rows = open_csv(write_as_dsbulk((text, other), (other, text)))
            advice = "" if texts_in(rows) == [text, other] else f"misread: {rows.notes}"
        except CallerError as error:
            advice = str(error)
        assert not advice or "--escapes dsbulk" in advice, (text, other)


@pytest.mark.parametrize("text", [r"^\+[0-9]$", r"C:\Users", "C:\\"])
def test_dsbulk_is_detected_by_a_backslash_that_no_other_style_writes(text):
    texts = ['{"a":1}', r"CORP\tom", text]
    assert texts_in(open_csv(write_as_dsbulk(*[(one, "") for one in texts]))) == texts


def test_a_folder_from_dsbulk_is_read_whole(tmp_path, capsys):
    def read(allow_lost_rows=False):
        with open_import_file(tmp_path, Layout(), "id", allow_lost_rows=allow_lost_rows) as file:
            return texts_in(open_rows(tmp_path, file, "id"))

    texts = ['{"a":1}', r"CORP\tom", "a,\\b"]
    bodies = [write_as_dsbulk((texts[0], "")).rstrip(), "", write_as_dsbulk((texts[1], ""), (texts[2], ""))]
    for number, body in enumerate(bodies, 1):
        (tmp_path / f"output-{number:06}.csv.gz").write_bytes(gzip.compress(body.encode()))
    assert read() == texts and not capsys.readouterr().err
    (tmp_path / "output-000002.csv.gz").rename(tmp_path / "more.csv.gz")
    with pytest.raises(CallerError, match="--allow-lost-rows"):
        read()
    assert read(True) == texts and capsys.readouterr().err.count("warning") == 2
    (tmp_path / "output-000002.csv.gz").write_bytes(gzip.compress(b"id,name\n"))
    with pytest.raises(CallerError, match="another header"):
        read(True)


@pytest.mark.parametrize("text", ['27" screen', 'Köln, "x"'])
def test_a_file_from_cqlsh_that_a_spreadsheet_has_saved_again_is_flagged(text):
    _, (_, cell) = csv.reader(write_as_cqlsh([text]).splitlines())
    assert "spreadsheet" in "".join(open_csv(write_csv([cell])).notes)
    with pytest.raises(CallerError, match="spreadsheet"):
        open_csv(write_csv([cell]), escapes="cqlsh")


@pytest.mark.parametrize(
    ("text", "layout"),
    [
        ("s1,1,a\ns1,2,b\n", {}),
        ("\ufeffs1;1;a;\r\n\ufeffs1;2;b;\r\n", {}),
        ('s1, 1, a\ns1, 2, "b"', {}),
        ("sep=|\ns1|1|a\ns1|2|b", {}),
        ("Sensor,At,Text\ns1,1,a\ns1,2,b\n", {}),
        ("x,y,z\ns1,1,a\ns1,2,b\n", {"header_line": 1}),
        ("Readings\n\nAT\tSensor\ttext\n1\ts1\ta\n2\ts1\tb\n", {"columns": ()}),
    ],
)
def test_a_key_of_two_columns_works_with_and_without_a_header(text, layout):
    rows = list(open_csv(text, "sensor,at", **{"columns": ("sensor", "at", "text"), **layout}))
    assert ([row.key for row in rows], texts_in(rows)) == ([b"s1:1", b"s1:2"], ["a", "b"])


@pytest.mark.parametrize(
    ("columns", "cause"), [((), "add --columns"), (("id", "a"), "3 fields"), (("a", "b", "c"), "key column 'id'")]
)
def test_a_file_without_a_header_needs_fitting_columns(columns, cause):
    with pytest.raises(CallerError, match=cause):
        open_csv("1,2,3\n", columns=columns)


def test_different_values_never_share_a_key():
    parts = ["".join(letters) for length in (1, 2, 3) for letters in product("a:\\", repeat=length)]
    assert len({key_of({"x": x, "y": y}, "x,y") for x in parts for y in parts}) == len(parts) ** 2


def test_a_column_with_a_comma_in_its_name_is_still_one_key():
    assert [row.key for row in open_csv('a,b,"a,b"\n1,2,3\n', "a,b")] == [b"3"]
