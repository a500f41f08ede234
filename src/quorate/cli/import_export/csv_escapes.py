r"""Detects and removes backslash escapes in CSV, which Cassandra's cqlsh and DSBulk write instead of doubled quotes.

cqlsh escapes text twice: for display, and then as CSV. Before Python 3.10, the second step left backslashes alone.
DSBulk escapes only inside quoted fields, and quotes each field that has a quote, a delimiter or a line break.

    text         one layer    two layers    DSBulk, quoted    DSBulk, unquoted
    "            \"           \"            \"
    line break   \n           \\n           itself
    \            \\           \\\\          \\                \

A backslash is also an ordinary character in CSV. So without an option, escapes are removed only if the whole file is
valid with them, and some row is invalid without them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from quorate.base.errors import CallerError

ESCAPE_STYLES: Final = ("cqlsh", "dsbulk", "backslash", "none")
_ESCAPE: Final = re.compile(r"\\(x[0-9a-f]{2}|[nrt]|\W)")
_DISPLAY_ESCAPE: Final = re.compile(r"\\(x[0-9a-f]{2}|[nrt\\])")
_CSV_ESCAPE: Final = re.compile(r'\\([\\"])')
_DSBULK_QUOTED: Final = re.compile(r'"(?:[^"\\]++|\\[\\"])*+"')
_DOUBLED_QUOTE: Final = re.compile(r'(?<![\\"])""')
_RESAVED_TEXT: Final = (
    "a spreadsheet seems to have saved this file again, which damages escaped quotes. Import the original file with "
    "--escapes cqlsh, or this one with --escapes none"
)
_CONTROL_CHARACTERS: Final = {"n": "\n", "r": "\r", "t": "\t"}


class Escapes(NamedTuple):
    layers: int = 0
    """How many times each field is unescaped."""
    note: str = ""
    only_in_quotes: bool = False
    """True for DSBulk's style, which has no `layers`."""


@dataclass
class _Evidence:
    needs_escapes: bool = False
    """True if some row is valid only with escapes."""
    has_invalid_row: bool = False
    """True if some row is invalid with escapes."""
    has_stray_backslash: bool = False
    """True if some backslash cannot be an escape."""
    has_doubled_quote: bool = False
    """True if a doubled quote has no backslash before it."""
    has_requoted_escape: bool = False
    """True if the quote of an escape is doubled, as when a spreadsheet has saved the file again."""
    fits_two_layers: bool = True
    has_doubled_backslash: bool = False
    is_standard: bool = True
    """True if the file is valid without escapes."""
    fits_dsbulk: bool = True
    has_quoted_backslash: bool = False
    has_unquoted_backslash: bool = False
    has_needless_escape: bool = False
    r"""True if a backslash precedes a character that no program escapes, as in \+."""


def detect_escapes(
    lines: Iterable[bytes],
    delimiter: str,
    columns: int,
    style: str | None,
    row_bytes_max: int,
    is_named_by_dsbulk: bool,
) -> Escapes:
    """Decide how to read a file that has backslashes. Raises `CallerError` if the user must choose a style."""
    if style in ("none", "backslash"):
        return Escapes(int(style == "backslash"))
    if style == "dsbulk":
        return Escapes(only_in_quotes=True)
    found = _gather_evidence(_join_rows(lines, row_bytes_max), delimiter, columns)
    if not style and found.fits_dsbulk and (escapes := _judge_dsbulk(found, is_named_by_dsbulk)):
        return escapes
    if found.has_requoted_escape and not (found.has_doubled_quote or found.needs_escapes):
        if style:
            raise CallerError(_RESAVED_TEXT)
        return Escapes(note=f"warning: backslashes are stored as they are, and {_RESAVED_TEXT}")
    if style == "cqlsh":
        return Escapes(2 if found.fits_two_layers else 1)
    if found.needs_escapes and not (found.has_invalid_row or found.has_stray_backslash):
        if found.fits_two_layers and found.has_doubled_backslash:
            raise CallerError(
                r"the file has backslash escapes, which can be read in two ways. Add --escapes cqlsh if a backslash "
                r"is written as \\\\, as by cqlsh. If it is written as \\, add --escapes backslash or --escapes dsbulk"
            )
        return Escapes(1, r"Backslash escapes, such as \", are decoded. To keep them, add --escapes none")
    if (found.has_stray_backslash or found.has_doubled_quote) and not found.needs_escapes:
        return Escapes()
    return Escapes(
        note="warning: backslashes are stored as they are, but look like escapes. To decode them, import with "
        "--escapes cqlsh or --escapes backslash"
    )


def _judge_dsbulk(found: _Evidence, is_named_by_dsbulk: bool) -> Escapes | None:
    """Decide how to read a file that DSBulk could have written. None leaves that to the rules for the other styles."""
    if not found.has_quoted_backslash:
        return Escapes() if is_named_by_dsbulk else None
    fits_layers = not (found.has_invalid_row or found.has_stray_backslash or found.has_needless_escape)
    if is_named_by_dsbulk or not (found.is_standard or fits_layers):
        note = "Backslash escapes are decoded in quoted fields, as DSBulk writes them. To keep them, add --escapes none"
        return Escapes(note=note, only_in_quotes=True)
    if found.is_standard:
        return Escapes(
            note="warning: backslashes are stored as they are, but look like escapes. To decode them, import with "
            + ("--escapes cqlsh, --escapes backslash or " if fits_layers else "")
            + "--escapes dsbulk"
        )
    if found.has_unquoted_backslash:
        raise CallerError(
            "the file has backslash escapes, which can be read in two ways. Add --escapes dsbulk if only quoted fields "
            "have escapes, or else --escapes cqlsh or --escapes backslash"
        )
    return None


def _join_rows(lines: Iterable[bytes], row_bytes_max: int) -> Iterator[str]:
    """Yield the rows that have quotes or backslashes. A row continues while an unescaped quote is open."""
    row = bytearray()
    quotes = 0
    for line in lines:
        if row or b'"' in line or b"\\" in line:
            row += line
            quotes += line.count(b'"') - line.replace(b"\\\\", b"").count(b'\\"')
            if quotes % 2 == 0 or len(row) > row_bytes_max:
                yield row.decode(errors="replace").rstrip("\r\n")
                row.clear()
                quotes = 0
    yield row.decode(errors="replace")


def _gather_evidence(rows: Iterable[str], delimiter: str, columns: int) -> _Evidence:
    mark = re.escape(delimiter)
    escaped_field = rf'(?: *"(?:[^"\\]++|\\.)*+" *|(?:[^"\\{mark}]++|\\.)*+)'
    plain_field = rf'(?: *"(?:[^"]++|"")*+" *|[^"\r\n{mark}]*+)'
    is_escaped = re.compile(rf"{escaped_field}(?:{mark}{escaped_field})*+", re.DOTALL).fullmatch
    # One row with escapes can be several rows without them.
    is_plain = re.compile(rf"{plain_field}(?:[\r\n{mark}]{plain_field})*+").fullmatch
    lenient_field = rf'(?:"(?:[^"]++|"")*+"|(?!")[^\r\n{mark}]*+)'
    fits_as_plain = re.compile(rf"(?:{lenient_field}{mark}){{{columns - 1}}}{lenient_field}(?![^\r\n])").match
    fits_as_escaped = re.compile(rf"(?:{escaped_field}{mark}){{{columns - 1}}}{escaped_field}", re.DOTALL).fullmatch
    dsbulk_field = rf'(?:{_DSBULK_QUOTED.pattern}|[^"\r\n{mark}]*+)'
    fits_dsbulk = re.compile(rf"(?:{dsbulk_field}{mark}){{0,{columns - 1}}}{dsbulk_field}").fullmatch
    needless_escape = re.compile(rf"""\\[^\w\s\\"'{mark}]""")
    found = _Evidence()
    open_quote = ""  # Without escapes, a quoted field can also continue in the next of these rows.
    for row in rows:
        plain = open_quote + row
        open_quote = '"' * (plain.count('"') % 2)
        # As an escape, the last backslash of a path such as C:\temp\ would swallow the end of its field.
        loses_field = "\\" in row and not fits_as_escaped(row) and bool(fits_as_plain(row))
        if loses_field or not is_escaped(row):
            found.has_invalid_row = True
            found.has_doubled_quote |= bool(_DOUBLED_QUOTE.search(row))
            if is_plain(plain + open_quote):
                found.has_requoted_escape |= '\\""' in row.replace("\\\\", "")
        elif not is_plain(plain + open_quote):
            found.needs_escapes = True
        found.is_standard &= bool(is_plain(plain + open_quote))
        found.fits_dsbulk &= not row or bool(fits_dsbulk(row))
        if found.fits_dsbulk:
            unquoted = _DSBULK_QUOTED.sub("", row)
            found.has_unquoted_backslash |= "\\" in unquoted
            found.has_quoted_backslash |= row.count("\\") > unquoted.count("\\")
            found.has_needless_escape |= bool(needless_escape.search(unquoted.replace("\\\\", "")))
        found.has_stray_backslash |= loses_field or "\\" in _ESCAPE.sub("", row)
        found.has_doubled_backslash |= "\\\\" in row
        left_over = _CSV_ESCAPE.sub("", row) + _DISPLAY_ESCAPE.sub("", _CSV_ESCAPE.sub(r"\1", row))
        found.fits_two_layers &= "\\" not in left_over
    found.needs_escapes |= bool(open_quote) and not found.has_invalid_row
    found.is_standard &= not open_quote
    return found


def standardise_quoted_fields(lines: Iterable[str], delimiter: str, spaced: bool) -> Iterator[str]:
    """Rewrite the lines of one record from DSBulk's style to standard CSV, in which a quote is doubled."""
    start = rf"(?:^|(?<={re.escape(delimiter)})){' *' if spaced else ''}"
    quoted = re.compile(rf'({start}")((?:[^"\\]++|\\.|"")*+)("?)', re.DOTALL)
    open_quote = ""

    def standardise(field: re.Match[str]) -> str:
        nonlocal open_quote
        open_quote = "" if field[3] else '"'
        return field[1] + _CSV_ESCAPE.sub(lambda escape: '""' if escape[1] == '"' else "\\", field[2]) + field[3]

    for line in lines:
        added = len(open_quote)
        yield quoted.sub(standardise, open_quote + line)[added:]


def protect_escapes(line: str) -> str:
    r"""Prepare a line for `csv.reader`, so that its escapes reach the fields. The reader would turn \n into n."""
    return re.sub(r"(?s)\\.", r"\\\\\g<0>", line)


def unescape(field: str, layers: int) -> str:
    for _ in range(layers):
        field = _ESCAPE.sub(_escaped_character, field)
    return field


def _escaped_character(escape: re.Match[str]) -> str:
    code = escape[1]
    return chr(int(code[1:], 16)) if len(code) > 1 else _CONTROL_CHARACTERS.get(code, code)
