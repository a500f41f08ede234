"""Reads the rows of an import file: an export, JSON Lines, or CSV.

An unusable row becomes a `Rejected` row, and reading continues after it. Between two rows, `offset` and `line` are a
position from which another reader can continue.

- Export: see `export_format`.
- JSON Lines: each line is an object. Its bytes are stored unchanged, so no number loses a digit.
- CSV: each row becomes a JSON object of strings. A quoted field may span lines. If a quote is never closed, its row is
  rejected, and reading continues on the next line. `csv_checks` first refuses a file of another dialect.
"""

import csv
import os
import re
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.limits import ELEMENTS_BYTES_MAX, RECORD_BYTES_MAX, VALUE_BYTES_MAX_DEFAULT
from quorate.cli.import_export.csv_checks import Record, check_cqlsh_escapes, check_escapes, check_quotes
from quorate.cli.import_export.csv_escapes import LAYERS_BY_STYLE, protect_escapes, standardise_quoted_fields, unescape
from quorate.cli.import_export.csv_header import HEAD_BYTES_MAX, Layout, find_header
from quorate.cli.import_export.dsbulk_folder import is_named_by_dsbulk
from quorate.cli.import_export.export_format import JSON_TYPE, Value, read_line, refuse_newer_export, shows_expiries
from quorate.cli.import_export.lost_rows import LostRows, Note
from quorate.cli.import_export.printed_tables import is_border, is_rule, rows_in_footer
from quorate.cli.import_export.row_keys import key_fields, key_of

ROW_BYTES_MAX = 2 * VALUE_BYTES_MAX_DEFAULT
"""The size limit of a row in a JSON or CSV file. The reader never buffers more than this."""
EXPORT_ROW_BYTES_MAX = 7 * max(RECORD_BYTES_MAX, 5 * ELEMENTS_BYTES_MAX)
"""The size limit of an export line. It allows for four members of maximum size, at up to six JSON bytes per byte."""
EXCERPT_CHARACTERS = 200
BYTE_ORDER_MARK = b"\xef\xbb\xbf"
DETECT_LAYOUT = Layout()
_READ_PIECE_BYTES = 1024
_QUOTE_REASON = "a quote encloses no field ({}). If quotes are ordinary characters in this file, add --no-quotes"
_LINE_END = re.compile(rb"\r\n?|\n")

csv.field_size_limit(ROW_BYTES_MAX)


class Row(msgspec.Struct, frozen=True, gc=False):
    """One row of an import file: a key and its values."""

    line: int
    """The number of the row's first line in the file, counted from 1."""
    key: bytes
    values: list[Value]


class Rejected(msgspec.Struct, frozen=True, gc=False):
    """A row that cannot be stored, and why."""

    line: int
    reason: str
    excerpt: str


def open_rows(path: Path, file: BinaryIO, key_field: str | None, layout: Layout = DETECT_LAYOUT) -> Rows:
    """Return a reader for `file`: an export, or CSV or JSON Lines whose keys are in `key_field`.

    Raises `CallerError` for any other format, and `NewerFormat` if a newer version has exported it.
    """
    if export := open_export(path, file, key_field):
        return export
    if key_field is None:
        raise CallerError(
            f"{path} was not written by `quorate export`. To import rows of another program, name the field that "
            "contains their keys: --key FIELD"
        )
    return CsvRows(path, file, key_field, layout) if is_csv(path, file, layout) else JsonRows(file, key_field)


def open_export(path: Path, file: BinaryIO, key_field: str | None) -> ExportRows | None:
    """Return a reader if `quorate export` has written `file`, or else None. Raises `NewerFormat` for a newer format."""
    # An export has its keys in the field "key", so `--key key` is also right for it.
    if key_field not in (None, "key"):
        return None
    rows = ExportRows(file)
    refuse_newer_export(path, rows.first_line())
    is_export = not isinstance(next(iter(rows), None), Rejected)
    rows.seek(0, 0)
    return rows if is_export else None


def is_csv(path: Path, file: BinaryIO, layout: Layout) -> bool:
    """True if the file is CSV, judged by the options, or else by its name, or else by its first lines."""
    name = re.sub(r"\.(gz|bz2|xz|zst)$", "", path.name.lower())
    if layout.delimiter or layout.header_line or layout.columns or name.endswith((".csv", ".tsv")):
        return True
    file.seek(0)
    head = file.read(64 * 1024).replace(BYTE_ORDER_MARK, b"").strip()
    return bool(head) and not (
        name.endswith((".json", ".jsonl", ".ndjson"))
        or re.search(rb'\A\[\s*[]{]|^[ \t\x1e]*\{\s*"', head, re.MULTILINE)
    )


class Rows(ABC):
    """An iterator over the rows of a file, which can report and restore its position."""

    bytes_max = ROW_BYTES_MAX

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.notes: list[Note] = []
        """What the user should know about the way in which the file is read."""
        self.seek(0, 0)

    @property
    def offset(self) -> int:
        """The byte offset just after the last row that was read."""
        return self._file.tell()

    def seek(self, offset: int, line: int) -> None:
        """Continue reading at byte `offset`. `line` is the number of lines before it."""
        self.line = line
        self._file.seek(offset)
        if offset == 0 and self._file.read(len(BYTE_ORDER_MARK)) != BYTE_ORDER_MARK:
            self._file.seek(0)

    @abstractmethod
    def __iter__(self) -> Iterator[Row | Rejected]: ...

    def _next_line(self) -> bytes:
        """Read the next line with its newline, truncated to the size limit. Return empty bytes at the end of the
        file."""
        body = rest = self._file.readline(self.bytes_max)
        while len(rest) == self.bytes_max and not rest.endswith(b"\n"):
            rest = self._file.readline(self.bytes_max)
        self.line += bool(body)
        return body

    def _check_length(self, length: int, question: str = "") -> None:
        if length >= self.bytes_max:
            raise CallerError(f"the row exceeds the limit of {self.bytes_max} bytes{question}")


class LineRows(Rows):
    """Reads a file in which each non-blank line is one row."""

    def __iter__(self) -> Iterator[Row | Rejected]:
        while body := self._next_line():
            if text := body.removeprefix(BYTE_ORDER_MARK).strip():
                try:
                    self._check_length(len(body))
                    yield Row(self.line, *self._parse(text))
                except CallerError as error:
                    yield Rejected(self.line, str(error), excerpt(text))

    @abstractmethod
    def _parse(self, text: bytes) -> tuple[bytes, list[Value]]:
        """Parse one line into its key and values. Raises `CallerError` to reject the row."""


class ExportRows(LineRows):
    """Reads a file that `quorate export` has written."""

    bytes_max = EXPORT_ROW_BYTES_MAX
    bucket_ttl = False
    """True if values without an expiry get the bucket's `ttl`, false if they never expire."""

    def first_line(self) -> bytes:
        line = self._next_line()
        self.seek(0, 0)
        return line

    def values_of(self, key: bytes) -> list[Value]:
        """Find the first row of `key`, return its values, and rewind. `key` must need no escapes in JSON."""
        values: list[Value] = []
        while not values and (line := self._next_line()):
            if b'"%b"' % key in line:
                with suppress(CallerError):  # Skip an invalid row here. The import rejects it later.
                    found, held = read_line(line.removeprefix(BYTE_ORDER_MARK))
                    values = held if found == key else []
        self.seek(0, 0)
        return values

    def has_expiries(self) -> bool:
        """True if some line proves that the export has format 2 or later, which records expiry times. Rewinds the
        file afterwards."""
        found = any(map(shows_expiries, iter(self._next_line, b"")))
        self.seek(0, 0)
        return found

    def _parse(self, text: bytes) -> tuple[bytes, list[Value]]:
        key, values = read_line(text)
        if self.bucket_ttl:
            values = [value if value.expires_ms else replace(value, expires_ms=None) for value in values]
        return key, values


class JsonRows(LineRows):
    """Reads JSON Lines, and stores each object unchanged under the value of its key field."""

    def __init__(self, file: BinaryIO, key_field: str) -> None:
        super().__init__(file)
        self._key_field = key_field
        # `Raw` checks only the syntax of values, so no number is too large, and no objects are built.
        self._decode_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode

    def _parse(self, text: bytes) -> tuple[bytes, list[Value]]:
        try:
            text.decode("utf-8")
            fields = self._decode_fields(text)
            names = key_fields(self._key_field, fields)
            document = {name: msgspec.json.decode(fields[name]) for name in names if name in fields}
        except UnicodeDecodeError:
            raise CallerError("not UTF-8 text") from None
        except msgspec.ValidationError as error:
            raise CallerError(f"not a JSON object: {error}") from None
        except (msgspec.DecodeError, RecursionError) as error:
            raise CallerError(f"not valid JSON, which has no NaN, Infinity or comments: {error}") from None
        return key_of(document, self._key_field), [Value(text, JSON_TYPE)]


class CsvRows(Rows):
    """Delimited values as in RFC 4180, or with backslash escapes.

    Empty rows, empty columns without a name, and repeats of the header (in concatenated files) are left out. So are
    the lines that `printed_tables` describes.
    """

    def __init__(self, path: Path, file: BinaryIO, key_field: str, layout: Layout = DETECT_LAYOUT) -> None:
        super().__init__(file)
        if layout.escapes is None and is_named_by_dsbulk(path):
            layout = layout._replace(escapes="dsbulk")
        self._key_field = key_field
        self._position_after_first_line = (0, 0)
        self._record_lines: list[bytes] = []
        """The lines that the reader has consumed for the current record."""
        start, head = self.offset, file.read(HEAD_BYTES_MAX)
        self.header = find_header(head, key_field, layout)
        self._columns = self.header.columns
        rule = self.header.rule
        is_drawn = rule is not None and self.header.delimiter == "|"
        if rule and is_drawn and layout.quotes is None and b'"' not in head[self.header.size : rule.end]:
            layout = layout._replace(quotes=False)
        self._quoting = layout.quoting
        self._is_aligned = layout.trim and (is_drawn or bool(rule and (self.header.spaced or self.header.padded)))
        """True if values have spaces on either side, to align them."""
        self._footer_offset = self._offset_of_last_line()
        self._footer_numbers: dict[int, int] = {}
        """The number of rows that each footer gives, by its line."""
        text = b"".join(head[: self.header.size].strip().splitlines()[-1:])
        self._header_lines = (self._without_alignment(text),) if len(self._columns) > 1 else ()
        self._required_field_count = (
            max(index for index, name in enumerate(self._columns) if name or name == key_field) + 1
        )
        self._first_row_position = (
            (start + rule.end, rule.line) if rule else (start + self.header.size, self.header.line)
        )
        self._escapes = "none" if self.header.delimiter == "\\" else layout.escapes or "none"
        self._check_dialect(layout, text.decode(errors="replace"))
        if rule:
            self.notes.append(f"Line {rule.line} is skipped, because it underlines the header")
        self._check_footer()
        if self.header.spaced or self.header.padded or self._is_aligned:
            self.notes.append("Spaces around column names and values are removed. To keep them, add --no-trim")
        self.seek(*self._first_row_position)
        self._empty_column_indexes = self._find_empty_columns()
        self.seek(*self._first_row_position)

    def _check_dialect(self, layout: Layout, header_text: str) -> None:
        if self._escapes == "cqlsh":
            check_cqlsh_escapes(self._records_if_any_has(b"\\"))
        elif layout.escapes is None and self.header.delimiter != "\\":
            self.notes.append(check_escapes(self._records_if_any_has(b"\\")))
        if layout.quotes is None and self._escapes in ("none", "backslash"):
            self.notes.append(check_quotes(self._records_if_any_has(b'"'), self.header, header_text))

    def _offset_of_last_line(self) -> int:
        """Return where the last line that is not empty begins."""
        start = self._file.seek(max(0, self._file.seek(0, os.SEEK_END) - _READ_PIECE_BYTES))
        tail = self._file.read().rstrip(b" \t\r\n\x1a" + self.header.delimiter.encode())
        return start + max(tail.rfind(b"\n"), tail.rfind(b"\r")) + 1

    def _check_footer(self) -> None:
        """If the file ends with a footer, compare its number with the rows."""
        self.seek(max(self._footer_offset, self._first_row_position[0]), 0)
        last_line = self._next_line()
        if rows_in_footer(last_line.decode(errors="replace"), self.header.delimiter) is None:
            return
        self.seek(*self._first_row_position)
        count = sum(1 for _ in self._read_records())
        listed = sum(self._footer_numbers.values())
        if not self._footer_numbers:
            return  # The last line belongs to a quoted field.
        if listed == count:
            self.notes.append(f"The footer '{excerpt(last_line)}' is skipped")
        else:
            self.notes.append(
                LostRows(
                    f"the footer counts {listed} rows, but the file has {count}. It may be incomplete, "
                    "or a value may span lines. Save the table as CSV"
                )
            )

    def _records_if_any_has(self, character: bytes) -> Iterator[Record]:
        """Yield all records, or none if the file lacks `character`, which is much quicker to find out."""
        self.seek(*self._first_row_position)
        if any(character in piece for piece in iter(partial(self._file.read, HEAD_BYTES_MAX), b"")):
            self.seek(*self._first_row_position)
            for line, fields in self._read_records():
                text = b"".join(self._record_lines).decode(errors="replace")
                yield Record(line, text, None if isinstance(fields, Rejected) or not self._fits(fields) else fields)

    def _survey(self) -> Iterator[dict[str, str]]:
        """Yield the fields of all readable rows, and then return to the first row."""
        for _, fields in self._read_records():
            if not isinstance(fields, Rejected):
                with suppress(CallerError):
                    yield self._fields_by_column(fields)
        self.seek(*self._first_row_position)

    def __iter__(self) -> Iterator[Row | Rejected]:
        for line, fields in self._read_records():
            if isinstance(fields, Rejected):
                yield fields
                continue
            try:
                yield Row(line, *self._parse(self._fields_by_column(fields)))
            except CallerError as error:
                yield Rejected(line, str(error), excerpt(self.header.delimiter.join(fields).encode()))

    def _parse(self, document: dict[str, str]) -> tuple[bytes, list[Value]]:
        """Convert one CSV row into its key and values. Raises `CallerError` to reject the row."""
        return key_of(document, self._key_field), [Value(msgspec.json.encode(document), JSON_TYPE)]

    def _fits(self, fields: list[str]) -> bool:
        extra = fields[len(self._columns) :]
        # A printed table has no quotes, so even an empty extra field comes from a delimiter within a value.
        return len(fields) >= self._required_field_count and not (extra if self._is_aligned else any(extra))

    def _fields_by_column(self, fields: list[str]) -> dict[str, str]:
        if not self._fits(fields):
            raise CallerError(f"the row has {len(fields)} fields, but the header has {len(self._columns)} columns")
        if self._is_aligned:
            fields = [field.strip(" ") for field in fields]
        for index in self.header.padded:
            fields[index] = fields[index].rstrip(" ")
        document: dict[str, str] = {}
        for index, (name, field) in enumerate(zip(self._columns, fields, strict=False)):
            if index not in self._empty_column_indexes:
                document[f"column {index + 1}" if name in document else name] = field
        return document

    def _find_empty_columns(self) -> set[int]:
        """Return the indexes of the unnamed columns that are empty in every row."""
        empty = {index for index, name in enumerate(self._columns) if not name}
        records = self._read_records()
        while empty and (record := next(records, None)):
            if not isinstance(fields := record[1], Rejected) and self._fits(fields):
                texts = [field.strip(" ") for field in fields] if self._is_aligned else fields
                empty -= {index for index in empty if index < len(texts) and texts[index]}
        return empty

    def _next_line(self) -> bytes:
        """Read the next line, as `Rows` does, except that a lone carriage return also ends a line."""
        line = bytearray()
        while piece := self._file.readline(_READ_PIECE_BYTES):
            if piece.endswith(b"\r"):
                piece += self._file.read(1)
            end = _LINE_END.search(piece)
            if len(line) < self.bytes_max:
                line += piece[: end.end()] if end else piece
            if end:
                self._file.seek(end.end() - len(piece), os.SEEK_CUR)
                break
        self.line += bool(line)
        return bytes(line)

    def _read_records(self) -> Iterator[tuple[int, list[str] | Rejected]]:
        """Yield each CSV record's first line number with its fields, or with a `Rejected` if it is unreadable."""
        follows_header = False
        while True:
            line = self.line + 1
            try:
                fields = self._read_fields()
            except (csv.Error, CallerError) as error:
                self.seek(*self._position_after_first_line)
                reason = _QUOTE_REASON.format(error) if isinstance(error, csv.Error) else str(error)
                yield line, Rejected(line, reason, excerpt(self._record_lines[0]))
                continue
            if fields is None:
                return
            if not any(field.strip(" \t\x1a") for field in fields):
                continue
            is_header = self._without_alignment(self._record_lines[0].strip()) in self._header_lines
            if not (is_header or self._skips_decoration(fields, follows_header)):
                yield line, fields
            follows_header = is_header

    def _without_alignment(self, line: bytes) -> bytes:
        return line.replace(b" ", b"") if self._is_aligned else line

    def _skips_decoration(self, fields: list[str], follows_header: bool) -> bool:
        """True if the record that was just read is a rule, a border or a footer. Notes a footer's number."""
        is_last = self._position_after_first_line[0] > self._footer_offset
        if not (follows_header or is_last) and self._fits(fields):
            return False
        text, delimiter = self._record_lines[0].decode(), self.header.delimiter
        if (count := rows_in_footer(text, delimiter)) is not None:
            self._footer_numbers[self.line] = count
            return True
        if self.header.rule is None:
            return False
        return is_rule(text, self._columns, delimiter) if follows_header else is_border(text) and not self._fits(fields)

    def _read_fields(self) -> list[str] | None:
        """Read one record, or return None at the end of the file."""
        header, layers, lines = self.header, LAYERS_BY_STYLE[self._escapes], self._lines_of_record()
        read = partial(
            csv.reader, delimiter=header.delimiter, quoting=self._quoting, skipinitialspace=header.spaced, strict=True
        )
        if self._escapes == "dsbulk" and self._quoting != csv.QUOTE_NONE:
            lines = standardise_quoted_fields(lines, header.delimiter, header.spaced)
        if not layers:
            return next(read(lines), None)
        fields = next(read(map(protect_escapes, lines), escapechar="\\"), None)
        return fields and [unescape(field, layers) for field in fields]

    def _lines_of_record(self) -> Iterator[str]:
        """Yield the following lines one at a time, so that the CSV reader consumes only those of one record."""
        length = 0
        while body := self._next_line():
            if not length:
                body = body.removeprefix(BYTE_ORDER_MARK)  # Each of several concatenated files may have one.
                self._record_lines, self._position_after_first_line = [], (self.offset, self.line)
            self._record_lines.append(body)
            length += len(body)
            self._check_length(length, "; is a closing quote missing?")
            try:
                yield body.decode("utf-8")
            except UnicodeDecodeError:
                raise CallerError("not UTF-8 text") from None


def excerpt(body: bytes) -> str:
    """Return the beginning of a row as text, for the report of rejected rows."""
    text = body[: 4 * EXCERPT_CHARACTERS].decode("utf-8", "backslashreplace").strip()
    return text if len(text) <= EXCERPT_CHARACTERS else text[:EXCERPT_CHARACTERS] + "…"
