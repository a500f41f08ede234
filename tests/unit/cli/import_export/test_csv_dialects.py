"""CSV with backslash escapes, without a header, or with a key of several columns is read exactly, or flagged."""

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


def advice_for(text, wanted, **layout):
    """Return the error or the notes for a file that is not read as `wanted`, and nothing if it is."""
    try:
        rows = open_csv(text, **layout)
        return "" if texts_in(rows) == wanted else f"misread: {rows.notes}"
    except CallerError as error:
        return str(error)


def test_each_style_of_escapes_gives_the_original_text():
    assert texts_in(open_csv(write_as_cqlsh(TEXTS), escapes="cqlsh")) == TEXTS
    assert texts_in(open_csv(write_csv(TEXTS, **ESCAPED), escapes="backslash")) == TEXTS
    assert texts_in(open_csv('id,text\n1,27\\"\n', escapes="none")) == ['27\\"']
    pairs = list(product(TEXTS[::7], TEXTS[::5]))
    assert texts_in(open_csv(write_as_dsbulk(*pairs), escapes="dsbulk")) == [text for text, _ in pairs]
    with pytest.raises(CallerError, match=r"line 2 .* --escapes backslash"):
        open_csv('id,text\n1,"a\\nb"\n', escapes="cqlsh")


@pytest.mark.parametrize("text", ['27" screen', '{"a":1,"b":2}', 'a, 27"'])
def test_an_escaped_quote_anywhere_in_the_file_stops_the_import(text):
    with pytest.raises(CallerError, match=r"line 102 .* --escapes cqlsh"):
        open_csv(write_as_cqlsh(["cable"] * 100 + [text]))


@pytest.mark.parametrize("delimiter", ",;\t|")
def test_standard_csv_is_read_exactly(delimiter):
    for text in TEXTS:
        assert texts_in(open_csv(write_csv([text, text], delimiter=delimiter))) == [text, text]
    assert texts_in(open_csv(write_csv(["a", "b"], delimiter=delimiter, quoting=csv.QUOTE_ALL))) == ["a", "b"]
    for text in (r"C:\Users\new", json.dumps({"a": '"\n'}), "Dear Ann,\nthanks, bye"):
        assert not any(open_csv(write_csv([text], delimiter=delimiter)).notes)


@pytest.mark.parametrize("row", [r'"1","C:\new\","a"', r"1,C:\new\,a"])
def test_a_path_that_ends_with_a_backslash_is_no_escape(row):
    rows = open_csv(f"id,text,size\r\n{row}\r\n2,D:\\temp,b\r\n")
    assert texts_in(rows) == ["C:\\new\\", "D:\\temp"]
    assert not any(rows.notes)


def test_a_file_from_cqlsh_is_exact_or_names_the_option():
    for text in TEXTS:
        advice = advice_for(write_as_cqlsh([text]), [text])
        assert not advice or "--escapes cqlsh" in advice, text


def test_a_file_from_dsbulk_is_exact_or_names_the_option():
    for text, other in product(TEXTS, ["", '"', "\\", "\\t", ",\\"]):
        advice = advice_for(write_as_dsbulk((text, other), (other, text)), [text, other])
        assert not advice or "--escapes dsbulk" in advice, (text, other)


@pytest.mark.parametrize("delimiter", "\t|")
def test_a_file_without_quoting_is_read_exactly_or_refused(delimiter):
    titles = ["Song", '"Night Shift', 'Mix 12"', '"Heroes"', '"Weird Al" sings', '"', '""', 'a "b" c']
    for texts in product(titles, repeat=3):
        rows = [("id", "text", "year"), *[(str(number), text, "1999") for number, text in enumerate(texts)]]
        file = "".join(delimiter.join(row) + "\n" for row in rows)
        assert texts_in(open_csv(file, quotes=False)) == list(texts)
        advice = advice_for(file, list(texts))
        assert not advice or ("--no-quotes" in advice and "misread" not in advice), texts


def test_stray_quotes_that_join_rows_of_csv_give_a_warning():
    file = 'id,text,year\n1,"Night,1999\n2,Song,1999\n3,Mix 12",1999\n'
    assert "--no-quotes" in "".join(open_csv(file).notes) and not any(open_csv(file, quotes=True).notes)


def test_needless_quotes_in_a_tsv_need_the_option():
    file = 'id\ttext\n1\t"Smith, Ann"\n'
    assert "--quotes" in advice_for(file, ["Smith, Ann"]) and not advice_for(file, ["Smith, Ann"], quotes=True)


def test_a_null_shows_that_a_file_has_escapes():
    file = "id\ttext\tclosed\n1\tDear Ann,\\nthanks\t2026\n2\tC:\\\\files\t\\N\n"
    with pytest.raises(CallerError, match=r"line 3 .* --escapes backslash"):
        open_csv(file)
    assert texts_in(open_csv(file, escapes="backslash")) == ["Dear Ann,\nthanks", "C:\\files"]
    assert "--escapes" in "".join(open_csv(file.replace("\\N", "2027")).notes)
    assert texts_in(open_csv("id\ttext\n1\t\\N\n")) == ["\\N"], "without other backslashes, both readings agree"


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
