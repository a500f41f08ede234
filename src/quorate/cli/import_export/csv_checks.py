"""Finds the signs that a file is not the RFC 4180 that it is read as, so that no row is merged or altered silently.

Nothing here chooses a dialect. A file that shows another one is refused with the option to add, and a doubt that leaves
RFC 4180 the likelier reading gives a warning.
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from quorate.base.errors import CallerError
from quorate.cli.import_export.csv_escapes import fits_two_layers, has_only_escapes
from quorate.cli.import_export.csv_header import Header

_USUALLY_QUOTED_DELIMITERS: Final = ",;"
"""Files with other delimiters often have no quoting, like those of PostgreSQL's COPY."""
_QUOTES_ADVICE: Final = "If quotes are ordinary characters in this file, add --no-quotes. Otherwise add --quotes"
_ESCAPES_ADVICE: Final = (
    "To decode backslash escapes, add --escapes cqlsh, --escapes dsbulk or --escapes backslash. To keep the "
    "backslashes, add --escapes none"
)


class Record(NamedTuple):
    line: int
    """The number of the record's first line."""
    text: str
    """The lines that the reader has consumed for it."""
    fields: list[str] | None
    """None if the record is unreadable, or does not fit the header."""


def check_escapes(records: Iterable[Record]) -> str:
    """Check a file that is read without escapes. Return a warning, or nothing. Raises `CallerError`."""
    null_line = escape_line = 0
    has_other_backslash = has_doubled_backslash = False
    for record in records:
        if "\\" not in record.text:
            continue
        if '\\"' in record.text and not _is_standard(record):
            raise CallerError(f'line {record.line} has \\", where standard CSV has "". {_ESCAPES_ADVICE}')
        for field in record.fields or ():
            if field == "\\N":
                null_line = null_line or record.line
            elif "\\" in field:
                escape_line = escape_line or record.line
                # JSON in a field has quotes, and escapes of its own.
                may_be_escaped = has_only_escapes(field) and '"' not in field
                has_other_backslash |= not may_be_escaped
                has_doubled_backslash |= may_be_escaped and "\\\\" in field
    if null_line and escape_line:
        raise CallerError(
            f"line {null_line} has \\N, the null of files with backslash escapes. To decode the backslashes, as in "
            f"line {escape_line}, add --escapes backslash. To keep them, add --escapes none"
        )
    if has_doubled_backslash or (escape_line and not has_other_backslash):
        return f"warning: the backslashes in line {escape_line} look like escapes, and are stored. {_ESCAPES_ADVICE}"
    return ""


def check_cqlsh_escapes(records: Iterable[Record]) -> None:
    """Raise `CallerError` if a file that is read with --escapes cqlsh has other escapes."""
    for record in records:
        if not fits_two_layers(record.text):
            raise CallerError(
                f"line {record.line} has a backslash that cqlsh on Python 3.10 or later does not write. For an older "
                "cqlsh, use --escapes backslash"
            )


def check_quotes(records: Iterable[Record], header: Header, header_text: str) -> str:
    """Check that the file's quotes enclose fields. Return a warning, or nothing. Raises `CallerError`."""
    is_usually_quoted = header.delimiter in _USUALLY_QUOTED_DELIMITERS
    find_opening_quote = re.compile(rf'(?:^|{re.escape(header.delimiter)}){" *" * header.spaced}"').search
    uses_quotes = is_usually_quoted or bool(find_opening_quote(header_text))
    quoted_line = 0
    for record in records:
        if not find_opening_quote(record.text):
            continue
        if record.fields is None and not uses_quotes:
            raise CallerError(f"line {record.line} has a quote that encloses no field. {_QUOTES_ADVICE}")
        if record.fields is not None and _joins_whole_rows(record, header):
            doubt = f"a quote in line {record.line} joins lines that look like whole rows"
            if not is_usually_quoted:
                raise CallerError(f"{doubt}. {_QUOTES_ADVICE}")
            return f"warning: {doubt}. {_QUOTES_ADVICE}"
        quoted_line = quoted_line or record.line
        uses_quotes = uses_quotes or _needs_quotes(record, header)
    if quoted_line and not uses_quotes:
        raise CallerError(f"line {quoted_line} has quotes that may be part of a value. {_QUOTES_ADVICE}")
    return ""


def _is_standard(record: Record) -> bool:
    """True if RFC 4180 allows each quote of the record: it encloses a field, or is doubled within one."""
    return record.fields is not None and all(_quote(field) in record.text for field in record.fields if '"' in field)


def _joins_whole_rows(record: Record, header: Header) -> bool:
    counts = [line.count(header.delimiter) for line in re.split("\r\n?|\n", record.text.strip("\r\n"))]
    wanted = len(header.columns) - 1
    if header.delimiter in _USUALLY_QUOTED_DELIMITERS:  # Prose has these characters too, so every line must fit.
        return wanted > 0 and len(counts) > 1 and all(count == wanted for count in counts)
    return wanted > 0 and sum(count >= wanted for count in counts) > 1


def _needs_quotes(record: Record, header: Header) -> bool:
    """True if the record has a quoted field that could not be written without quotes."""
    special = re.compile(rf'["\r\n{re.escape(header.delimiter)}]').search
    return any(special(field) and _quote(field) in record.text for field in record.fields or ())


def _quote(field: str) -> str:
    return '"' + field.replace('"', '""') + '"'
