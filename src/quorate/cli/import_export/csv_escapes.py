r"""Decodes backslash escapes in CSV, which Cassandra's cqlsh and DSBulk write instead of doubled quotes.

cqlsh escapes text twice: for display, and then as CSV. Before Python 3.10, the second step left backslashes alone.
DSBulk escapes only inside quoted fields, and quotes each field that has a quote, a delimiter or a line break.

    text         one layer    two layers    DSBulk, quoted    DSBulk, unquoted
    "            \"           \"            \"
    line break   \n           \\n           itself
    \            \\           \\\\          \\                \

A backslash is also an ordinary character in CSV, so the user must name the style.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final

LAYERS_BY_STYLE: Final = {"cqlsh": 2, "dsbulk": 0, "backslash": 1, "none": 0}
"""How many times each style's fields are unescaped. DSBulk's are rewritten to standard CSV instead."""
ESCAPE_STYLES: Final = tuple(LAYERS_BY_STYLE)
_ESCAPE: Final = re.compile(r"\\(x[0-9a-f]{2}|[bfnrtv]|\W)")
_DISPLAY_ESCAPE: Final = re.compile(r"\\(x[0-9a-f]{2}|[nrt\\])")
_CSV_ESCAPE: Final = re.compile(r'\\([\\"])')
_CONTROL_CHARACTERS: Final = {"b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}


def has_only_escapes(text: str) -> bool:
    """True if each backslash in `text` can begin an escape."""
    return "\\" not in _ESCAPE.sub("", text)


def fits_two_layers(text: str) -> bool:
    """True if each backslash in `text` is one that cqlsh writes."""
    return "\\" not in _CSV_ESCAPE.sub("", text) + _DISPLAY_ESCAPE.sub("", _CSV_ESCAPE.sub(r"\1", text))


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
