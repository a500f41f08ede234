"""Recognises the lines that database shells and Markdown put around a table's rows.

+----+------+    a border
| id | name |
|:---|-----:|    a rule
|  1 | Ann  |
(1 row)          a footer
"""

import re
from collections.abc import Iterable
from typing import Final

ALIGNED_ADVICE: Final = (
    "the columns are aligned with spaces or drawn as a box, and have no delimiter. Save the table as CSV, such as with "
    "`sqlite3 -csv -header` or `sqlcmd -s, -W`"
)
EXPANDED_ADVICE: Final = "the file has one line for each field. Save the table as CSV, such as with `psql --csv`"
_BORDER: Final = re.compile(r"\+[-=+]*[-=]\+|-+(\+-+)+")
_RULE_CELL: Final = re.compile(r":?(-+|=+):?")
_RULE_WITHOUT_DELIMITER: Final = re.compile(r"[-=]+( +[-=]+)+|[┌├─][─┬┼]+[┐┤]?")
_FIRST_EXPANDED_ROW: Final = re.compile(rb"\+?-\[ RECORD 1 \]|@ Row 1\s")
_FOOTER: Final = re.compile(
    r"\((\d{1,18}) row(?:s|\(s\))?(?: affected)?\)"
    r"|(\d{1,18}) rows? (?:in set(?:, \d+ warnings?)?(?: \(.*\))?|selected\.)"
)


def is_border(line: str) -> bool:
    return bool(_BORDER.fullmatch(line.strip()))


def is_rule(line: str, names: list[str], delimiter: str) -> bool:
    """True if `line` underlines the header `names`."""
    cells = [cell.strip(' \t\r\n"') for cell in line.split(delimiter)]
    if sum(len(cell) > 1 and cell == "-" * len(name.strip()) for cell, name in zip(cells, names, strict=False)) > 1:
        return True  # Even if a column was added later, and filled in every row.
    if delimiter == "|":
        cells = [part for cell in cells for part in cell.split("+")]
    cells = [cell for cell in cells if cell]
    if not (cells and all(map(_RULE_CELL.fullmatch, cells))):
        return False
    # In CSV, single dashes usually stand for missing values. But sqlcmd writes as many dashes as a name has letters.
    return delimiter == "|" or max(map(len, cells)) > 1 or max(map(len, names)) == 1


def is_aligned_without_delimiter(lines: Iterable[bytes]) -> bool:
    return any(_RULE_WITHOUT_DELIMITER.fullmatch(line.decode(errors="replace").strip()) for line in lines)


def is_expanded(lines: Iterable[bytes]) -> bool:
    """True for the output of `psql -x`, or of cqlsh after `EXPAND ON`."""
    return any(map(_FIRST_EXPANDED_ROW.match, lines))


def rows_in_footer(line: str, delimiter: str) -> int | None:
    """Return the number in a footer such as "(3 rows affected)", or None for any other line."""
    found = _FOOTER.fullmatch(line.strip(f' \t\r\n\x1a"{delimiter}'))
    return int(found[1] or found[2]) if found else None
