"""Finds the header and delimiter of a CSV file. The header is the row that names the key column.

`csv.Sniffer` is not used, because it guesses from the data, and a wrong guess would store wrong values.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator
from itertools import islice, pairwise
from typing import NamedTuple

from quorate.base.errors import CallerError

HEAD_BYTES_MAX = 1024 * 1024
TITLE_ROWS_MAX = 30
DELIMITERS = ",;\t|"
_SEPARATOR_LINE_PATTERN = re.compile(rb'"?sep=([^\r\n"\x80-\xff])"?[,;\t]*\s*', re.IGNORECASE)


class Layout(NamedTuple):
    """The details of a file's format that the user has specified. All others are detected."""

    encoding: str | None = None
    delimiter: str | None = None
    header_line: int | None = None
    trim: bool = True


class Header(NamedTuple):
    """The header row of a CSV file, and the format that it implies."""

    columns: list[str]
    delimiter: str
    line: int
    """The number of the header's last line in the file."""
    size: int
    """The offset of the first row of data, in bytes."""
    spaced: bool = False
    """True if spaces after a delimiter are not part of the field."""
    padded: tuple[int, ...] = ()
    """The columns whose names are padded with trailing spaces. Their values are trimmed too."""


def find_header(head: bytes, key_field: str, layout: Layout) -> Header:
    """Find the header in `head`, the beginning of a file. Raises `CallerError` unless there is exactly one."""
    lines = head.splitlines(keepends=True)
    declared = _SEPARATOR_LINE_PATTERN.fullmatch(lines[0]) if lines else None
    delimiters = layout.delimiter or (declared[1].decode() if declared else DELIMITERS)
    skipped = layout.header_line - 1 if layout.header_line else int(declared is not None)
    count = 1 if layout.header_line else TITLE_ROWS_MAX
    readings = [list(islice(_header_candidates(lines, skipped, delimiter), count)) for delimiter in delimiters]
    if not readings[0]:
        raise CallerError("the file has no header line with column names. Add one, or choose it with --header-line")
    first = readings[0][0]
    if key_field in first.columns and first.delimiter == "," and not skipped:
        return _normalise_header(first, key_field, layout)
    found = [header for rows in readings if (header := _choose_header(rows, key_field))]
    if not found:
        names = max((rows[0].columns for rows in readings if rows), key=len)
        raise CallerError(
            f"no column is named '{key_field}'. The columns are: {', '.join(names)[:500]}. Choose one with --key, or "
            "describe the file with --delimiter and --header-line"
        )
    found = [header for header in found if len(header.columns) > 1] or found[:1]
    if len(found) > 1:
        choices = " or ".join(repr(header.delimiter) for header in found)
        raise CallerError(f"the delimiter may be {choices}. Choose one with --delimiter")
    return _normalise_header(found[0], key_field, layout)


def _header_candidates(lines: list[bytes], skipped: int, delimiter: str) -> Iterator[Header]:
    """Yield each non-empty row of `lines` as a candidate for the header."""
    texts = (line.decode("utf-8", "replace") for line in lines[skipped:])
    reader = csv.reader(texts, delimiter=delimiter)
    try:
        for fields in reader:
            if any(field.strip() for field in fields):
                line = skipped + reader.line_num
                yield Header(fields, delimiter, line, sum(map(len, lines[:line])))
    except csv.Error:
        return


def _choose_header(rows: list[Header], key_field: str) -> Header | None:
    """Return the first row that names the key column and has more fields than every row before it.

    Titles above a header have fewer fields. A match that follows an equally wide row may be ordinary data.
    """
    widest = 0
    for row in rows:
        width = sum(bool(name.strip()) for name in row.columns)
        if width > widest and _normalise_name(key_field) in map(_normalise_name, row.columns):
            return row
        widest = max(widest, width)
    return None


def _trim_name(name: str) -> str:
    text = name.strip()
    return text[1:-1] if text != name and len(text) > 1 and text[0] == text[-1] == '"' else text


def _normalise_name(name: str) -> str:
    return re.sub(r"[\s_-]+", " ", _trim_name(name)).casefold()


def _normalise_header(header: Header, key_field: str, layout: Layout) -> Header:
    """Return `header` with trimmed column names, and with the key column's name spelled as in `key_field`."""
    names = list(header.columns)
    if layout.trim and key_field == key_field.strip():
        padded = tuple(index for index, name in enumerate(names) if name.strip() and name.endswith(" "))
        header = header._replace(spaced=any(name.startswith(" ") for name in names[1:]), padded=padded)
        names = [_trim_name(name) for name in names]
    if key_field not in names:
        alike = [name for name in names if _normalise_name(name) == _normalise_name(key_field)]
        if len(alike) > 1:
            raise CallerError(f"the key may be in the column {' or '.join(alike)}. Choose one with --key")
        names[names.index(alike[0])] = key_field
    return _check_header(header._replace(columns=names))


def _check_header(header: Header) -> Header:
    names = sorted(name for name in header.columns if name)
    if repeated := sorted({name for name, following in pairwise(names) if name == following}):
        raise CallerError(f"the header has duplicate column names: {', '.join(repeated)}. Rename them")
    return header
