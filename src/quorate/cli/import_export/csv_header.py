"""Finds the header and delimiter of a CSV file. The header is the row that names the key column.

`csv.Sniffer` is not used, because it guesses from the data, and a wrong guess would store wrong values.
"""

import csv
import re
from collections.abc import Iterator
from itertools import islice, pairwise
from typing import Literal, NamedTuple

from quorate.base.errors import CallerError
from quorate.cli.import_export.printed_tables import (
    ALIGNED_ADVICE,
    EXPANDED_ADVICE,
    is_aligned_without_delimiter,
    is_border,
    is_expanded,
    is_rule,
)
from quorate.cli.import_export.row_keys import key_fields

HEAD_BYTES_MAX = 1024 * 1024
TITLE_ROWS_MAX = 30
DELIMITERS = ",;\t|"
_SEPARATOR_LINE_PATTERN = re.compile(rb'"?sep=([^\r\n"\x80-\xff])"?[,;\t]*\s*', re.IGNORECASE)


class NoKeyColumn(CallerError):
    """No row of the file names the key column."""


class Layout(NamedTuple):
    """The details of a file's format that the user has specified. The delimiter and the header are found."""

    encoding: str | None = None
    delimiter: str | None = None
    header_line: int | None = None
    trim: bool = True
    columns: tuple[str, ...] = ()
    escapes: str | None = None
    quotes: bool | None = None
    """False if quotes are ordinary characters. None if the user has not said."""
    types: tuple[tuple[str, str], ...] = ()
    """Pairs of a column and its DynamoDB type."""
    table: str | None = None

    @property
    def quoting(self) -> Literal[0, 3]:
        """The argument `quoting` of `csv.reader`."""
        return csv.QUOTE_NONE if self.quotes is False else csv.QUOTE_MINIMAL


class Rule(NamedTuple):
    """The row of dashes below a header."""

    line: int
    end: int
    """The offset of the next line, in bytes."""


class Header(NamedTuple):
    """The header row of a CSV file, and the format that it implies."""

    columns: list[str]
    delimiter: str
    line: int
    """The number of the header's last line in the file."""
    size: int
    """The offset of the next line, in bytes."""
    spaced: bool = False
    """True if spaces after a delimiter are not part of the field."""
    padded: tuple[int, ...] = ()
    """The columns whose names are padded with trailing spaces. Their values are trimmed too."""
    rule: Rule | None = None


def find_header(head: bytes, key_field: str, layout: Layout) -> Header:
    """Find the header in `head`, the beginning of a file. Raises `CallerError` unless there is exactly one."""
    lines = head.splitlines(keepends=True)
    header = _find_names(lines, key_field, layout)
    if is_expanded(lines[: header.line]):
        raise CallerError(EXPANDED_ADVICE)
    blank = f" \t\r\n{header.delimiter}".encode()
    below = next((at for at in range(header.line, len(lines)) if lines[at].strip(blank)), None)
    if header.line and below and is_rule(lines[below].decode(errors="replace"), header.columns, header.delimiter):
        return header._replace(rule=Rule(below + 1, sum(map(len, lines[: below + 1]))))
    return header


def _find_names(lines: list[bytes], key_field: str, layout: Layout) -> Header:
    declared = _SEPARATOR_LINE_PATTERN.fullmatch(lines[0]) if lines else None
    delimiters = layout.delimiter or (declared[1].decode() if declared else DELIMITERS)
    skipped = layout.header_line - 1 if layout.header_line else int(declared is not None)
    if layout.columns:
        return _header_from_option(lines, layout.header_line or skipped, delimiters, key_field, layout)
    count = 1 if layout.header_line else TITLE_ROWS_MAX
    readings = [list(islice(_header_candidates(lines, skipped, delimiter, layout), count)) for delimiter in delimiters]
    if not readings[0]:
        raise CallerError("the file has no header line with column names. Add one, or choose it with --header-line")
    first = readings[0][0]
    if set(key_fields(key_field, first.columns)) <= set(first.columns) and first.delimiter == "," and not skipped:
        return _normalise_header(first, key_field, layout)
    found = [header for rows in readings if (header := _choose_header(rows, key_field))]
    if not found:
        if is_aligned_without_delimiter(lines[:TITLE_ROWS_MAX]):
            raise NoKeyColumn(ALIGNED_ADVICE)
        names = max((rows[0].columns for rows in readings if rows), key=len)
        missing = _missing_key_column(names, key_field) or key_field
        raise NoKeyColumn(
            f"no column is named '{missing}'. The columns are: {', '.join(names)[:500]}. Choose one with --key, or "
            "describe the file with --delimiter and --header-line. If it has no header, add --columns NAME,NAME,…"
        )
    found = [header for header in found if len(header.columns) > 1] or found[:1]
    if len(found) > 1:
        choices = " or ".join(repr(header.delimiter) for header in found)
        raise CallerError(f"the delimiter may be {choices}. Choose one with --delimiter")
    return _normalise_header(found[0], key_field, layout)


def _header_from_option(lines: list[bytes], skipped: int, delimiters: str, key_field: str, layout: Layout) -> Header:
    """Return a header with the names of --columns. Its delimiter gives the first row as many fields."""
    names = list(layout.columns)
    if (missing := _missing_key_column(names, key_field)) is not None:
        raise NoKeyColumn(f"--columns lacks the key column '{missing}'. Add it")
    first_rows = [
        row
        for delimiter in delimiters
        for escape in (None, "\\")
        for row in islice(_header_candidates(lines, skipped, delimiter, layout, escape), 1)
    ]
    fitting = {
        row.delimiter: row
        for row in first_rows
        if len(row.columns) >= len(names) and not any(row.columns[len(names) :])
    }
    if first_rows and not fitting and not layout.delimiter:
        width = max(len(row.columns) for row in first_rows)
        raise CallerError(
            f"--columns has {len(names)} names, but the first row has {width} fields. Correct it, or add --delimiter. "
            "To skip titles, give the number of their last line with --header-line"
        )
    if len(fitting) > 1 and len(names) > 1:
        raise CallerError(f"the delimiter may be {' or '.join(map(repr, fitting))}. Choose one with --delimiter")
    delimiter = next(iter(fitting)) if fitting and len(names) > 1 else delimiters[0]
    first = fitting.get(delimiter)
    if first and list(map(_normalise_name, first.columns[: len(names)])) == list(map(_normalise_name, names)):
        skipped = first.line  # The file has this header after all.
    header = _normalise_header(Header(names, delimiter, skipped, sum(map(len, lines[:skipped]))), key_field, layout)
    later_fields = first.columns[1 : len(names)] if first and layout.trim else []
    return header._replace(spaced=bool(later_fields) and all(field.startswith(" ") for field in later_fields))


def _key_columns(names: list[str], key_field: str) -> list[str]:
    return [key_field] if _normalise_name(key_field) in map(_normalise_name, names) else key_fields(key_field)


def _missing_key_column(names: list[str], key_field: str) -> str | None:
    present = set(map(_normalise_name, names))
    return next((key for key in _key_columns(names, key_field) if _normalise_name(key) not in present), None)


def _header_candidates(
    lines: list[bytes], skipped: int, delimiter: str, layout: Layout, escape: str | None = None
) -> Iterator[Header]:
    """Yield each row of `lines` that is neither empty nor a border as a candidate for the header."""
    texts = (line.decode("utf-8", "replace") for line in lines[skipped:])
    escape = None if escape == delimiter else escape
    reader = csv.reader(texts, delimiter=delimiter, escapechar=escape, quoting=layout.quoting)
    try:
        for fields in reader:
            if any(field.strip() for field in fields) and not is_border(delimiter.join(fields)):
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
        if width > widest and _missing_key_column(row.columns, key_field) is None:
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
    for key in _key_columns(names, key_field):
        alike = [key] if key in names else [name for name in names if _normalise_name(name) == _normalise_name(key)]
        if len(alike) > 1:
            raise CallerError(f"the key may be in the column {' or '.join(alike)}. Choose one with --key")
        names[names.index(alike[0])] = key
    return _check_header(header._replace(columns=names))


def _check_header(header: Header) -> Header:
    names = sorted(name for name in header.columns if name)
    if repeated := sorted({name for name, following in pairwise(names) if name == following}):
        raise CallerError(f"the header has duplicate column names: {', '.join(repeated)}. Rename them")
    return header
