"""A file gives the same rows however it was saved, or is refused before any row is read."""

import bz2
import gzip
import json
import lzma
import os
import tarfile
from compression import zstd
from pathlib import Path
from typing import Any

import pytest

from quorate.base.errors import CallerError
from quorate.cli.import_export import json_stream
from quorate.cli.import_export.csv_header import Layout
from quorate.cli.import_export.rows import Row, open_rows
from quorate.cli.import_export.saved_files import open_import_file

pytestmark = pytest.mark.cheap_cases

ROWS = [{"sku": "a1", "city": "Köln"}, {"sku": "b2", "city": "Oslo"}]
CSV_TEXT = "sku,city\na1,Köln\nb2,Oslo\n"
JSON_LINES_TEXT = "".join(json.dumps(row, ensure_ascii=False) + "\n" for row in ROWS)
CSV_VARIANTS = [
    *[CSV_TEXT.replace(",", delimiter) for delimiter in ";\t|"],
    *[CSV_TEXT.replace("\n", end) for end in ("\r", "\r\n", "\r\r\n", ",\n", ",,\n", "\n,\n", "\n \n")],
    "sep=:\n" + CSV_TEXT.replace(",", ":"),
    "Stock by sku\n\n" + CSV_TEXT,
    "Stock,\n,\n" + CSV_TEXT,
    CSV_TEXT.replace("sku,city", " SKU , city "),
    "city, sku\nKöln, a1\nOslo, b2",
    'sku, city\na1, "Köln"\nb2, Oslo',
    CSV_TEXT.replace(",", " , "),
    CSV_TEXT.replace("\n", "  \n"),
    CSV_TEXT.replace("b2", "\ufeffsku,city\r\nb2"),
    ",,\n,sku,city\n,a1,Köln\n,b2,Oslo\n\x1a",
    'sku,city\r"a1",Köln\nb2,"Oslo",\r\n',
]
JSON_VARIANTS = [
    json.dumps(ROWS),
    json.dumps(ROWS, indent=2, ensure_ascii=False),
    "".join(json.dumps(row, indent=2) for row in ROWS),
    JSON_LINES_TEXT.replace("\n", "\r"),
    JSON_LINES_TEXT.replace("{", "\ufeff{"),
]


def read_rows(path: Path, data: bytes | None, **layout: Any) -> list[Any]:
    if data is not None:
        path.write_bytes(data)
    with open_import_file(path, Layout(**layout)) as file:
        rows = open_rows(path, file, "sku", Layout(**layout))
        return [json.loads(row.values[0].data) if isinstance(row, Row) else row.line for row in rows]


@pytest.mark.sample(8)
@pytest.mark.parametrize("text", [CSV_TEXT, JSON_LINES_TEXT, *CSV_VARIANTS, *JSON_VARIANTS])
def test_every_file_encoding_gives_the_same_rows(tmp_path: Path, text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_stream, "_READ_BYTES", 3)
    for encoding in ("utf-8", "utf-8-sig"):
        assert read_rows(tmp_path / "rows", text.encode(encoding)) == ROWS
    for encoding in ("utf-16", "utf-16-be"):
        assert read_rows(tmp_path / "rows", text.encode(encoding), encoding=encoding) == ROWS
    for compress in (gzip.compress, bz2.compress, zstd.compress):
        assert read_rows(tmp_path / "rows", compress(text.encode())) == ROWS


def test_a_truncated_zstd_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(CallerError, match="zstd data is truncated"):
        read_rows(tmp_path / "rows", zstd.compress(CSV_TEXT.encode())[:-3])


def test_a_pipe_is_read_like_a_file() -> None:
    reading, writing = os.pipe()
    os.write(writing, lzma.compress(CSV_TEXT.encode(), preset=0))
    os.close(writing)
    assert read_rows(Path(f"/dev/fd/{reading}"), None) == ROWS
    os.close(reading)


@pytest.mark.parametrize(
    ("data", "advice", "layout"),
    [
        (CSV_TEXT.encode("cp1252"), "line 2 .* --encoding", {"encoding": "cp1252"}),
        (CSV_TEXT.encode("utf-16"), "--encoding", {"encoding": "utf-16"}),
        ("sku,city\nb2,Oslo\n".encode("utf-16-le"), "--encoding", None),
        (b"Date,2030\n" + CSV_TEXT.encode(), "--header-line", {"header_line": 2}),
        (CSV_TEXT.replace(",", "^").encode(), "--delimiter", {"delimiter": "^"}),
        (b"a;sku;b|sku\n", "--delimiter", None),
        (b"SKU,Sku\n1,2\n", "--key", None),
        (b"name,kind\nx,sku\ny,z\n", "--key", None),
        (gzip.compress(CSV_TEXT.encode(), mtime=0)[:-5], "gzip", None),
        (json.dumps(ROWS, indent=1).encode()[:-9], "array", None),
        (tarfile.TarInfo("rows.csv").tobuf() + b"city,sku\nOslo,b2\n", "tar archive", None),
        (b"REDIS0011\xfa", "redis://", None),
    ],
)
def test_a_file_with_an_ambiguous_or_unsupported_format_is_refused_with_advice(
    tmp_path: Path, data: bytes, advice: str, layout: dict[str, Any] | None
) -> None:
    with pytest.raises(CallerError, match=advice):
        read_rows(tmp_path / "rows", data)
    assert layout is None or read_rows(tmp_path / "rows", data, **layout) == ROWS


def test_files_that_earlier_releases_could_read_still_give_the_same_rows(tmp_path: Path) -> None:
    path = tmp_path / "rows.csv"
    assert read_rows(path, b'sku,note\na ," x\ry"\n') == [{"sku": "a ", "note": " x\ry"}]
    assert read_rows(path, b"sku, note\na, x\n", trim=False) == [{"sku": "a", " note": " x"}]
    assert read_rows(path, b",sku\n,a\n1,b\n") == [{"": "", "sku": "a"}, {"": "1", "sku": "b"}]
    assert read_rows(path, b"sku\na;b\n") == [{"sku": "a;b"}]
    for bad in ("{oops", "[oops", "oops"):
        assert read_rows(tmp_path / "rows.txt", f"{bad}\n{JSON_LINES_TEXT}".encode()) == [1, *ROWS]


def test_one_damaged_row_stops_the_import_unless_the_encoding_is_named(tmp_path: Path) -> None:
    data = CSV_TEXT.encode() + b"c3,K\xf6ln\nd4,\xc3\xb6\n"
    with pytest.raises(CallerError, match="line 4 is not UTF-8"):
        read_rows(tmp_path / "rows", data)
    assert read_rows(tmp_path / "rows", data, encoding="utf-8") == [*ROWS, 4, {"sku": "d4", "city": "ö"}]


def test_json_in_a_csv_cell_stays_text(tmp_path: Path) -> None:
    assert read_rows(tmp_path / "rows.tsv", b'note\tsku\n{"a": 1}\ta1\n') == [{"note": '{"a": 1}', "sku": "a1"}]
