"""Gives the cells of a CSV file their DynamoDB types.

DynamoDB's console writes lists and maps in DynamoDB JSON, and sets as `{"a","b"}`. Its older version adds each type to
the column's name, as in `total (N)`. Without that, the number 12 and the string "12" look the same. Such cells stay
strings, and the user gets the option that converts them.
"""

import json
import re
import shlex
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from quorate.base.errors import CallerError
from quorate.data.tables.values import SET_TYPES, TYPES, Value, canonical_value

TYPED_COLUMN: Final = re.compile(rf"(?s)(.+) \(({'|'.join(TYPES)})\)")
_NUMBER: Final = r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-][0-9]+)?"
_APPEARANCES: Final = {
    "N": re.compile(f"('(?=-))?{_NUMBER}"),
    "BOOL": re.compile("(?i)true|false"),
    "NULL": re.compile("null"),
    "SS": re.compile(r'\{( *"([^"\\]|\\.)*+" *,?)++\} *'),
    "NS": re.compile(rf"\{{( *{_NUMBER} *,?)++\}} *"),
    "L": re.compile(r"\[ *\]"),
    "M": re.compile(r"\{ *\}"),
}
_ROUNDED_NUMBER: Final = re.compile(r"-?[1-9]([.,][0-9]{1,5})?E\+[0-9]{2}")
_FLAGS: Final = {"true": True, "false": False}


class ColumnTypes:
    """Converts cells to attribute values. It first surveys all `rows` for the columns without a `declared` type."""

    def __init__(self, declared: Mapping[str, str], rows: Iterable[dict[str, str]]) -> None:
        self._declared = declared
        self._nested: dict[str, None] = {}
        """The columns in which some cell is a list or map in DynamoDB JSON."""
        self._appearances: dict[str, set[str]] = {}
        self._rounded: dict[str, str] = {}
        for row in rows:
            for name, text in row.items():
                self._survey_cell(name, text)

    def _survey_cell(self, name: str, text: str) -> None:
        if _ROUNDED_NUMBER.fullmatch(text):
            self._rounded.setdefault(name, text)
        if not text or name in self._declared or name in self._nested:
            return
        seen = self._appearances.setdefault(name, set())
        if (value := _parse_nested(text)) and any(value.values()):
            self._nested[name] = None
            del self._appearances[name]
        elif "S" not in seen:
            seen.add(next((kind for kind, pattern in _APPEARANCES.items() if pattern.fullmatch(text)), "S"))

    def notes(self, ttl_attribute: str) -> list[str]:
        notes = [
            f"warning: column '{name}' has {text}, which a spreadsheet may have rounded. Check the original file"
            for name, text in self._rounded.items()
        ]
        if self._nested:
            notes.append(
                "Cells in DynamoDB JSON become lists and maps. To keep them as strings, add "
                + _types_option(dict.fromkeys(self._nested, "S"))
            )
        likely = {}
        for name, seen in self._appearances.items():
            kind, *others = seen - {"NULL"} or seen
            if kind != "S" and not others and name != ttl_attribute:
                likely[name] = kind
        if likely:
            notes.append(
                "warning: CSV has no types, so these columns are stored as strings. To convert them, import with "
                + _types_option(likely)
            )
        return notes

    def value_of(self, name: str, text: str) -> Value:
        """Raises `CallerError` if the cell does not have its column's declared type."""
        kind = self._declared.get(name)
        if kind is None:
            return (_parse_nested(text) if name in self._nested else None) or {"S": text}
        if text == "null" and kind not in ("S", "B"):
            return {"NULL": True}
        try:
            return canonical_value({kind: _parse_content(kind, text)})
        except (CallerError, ValueError, RecursionError) as error:
            raise CallerError(f"column '{name}' needs the type {kind}, but has '{text[:40]}': {error}") from None


def _types_option(kinds: Mapping[str, str]) -> str:
    return "--types " + shlex.quote(",".join(f"{name}={kind}" for name, kind in kinds.items()))


def _parse_content(kind: str, text: str) -> Any:
    if kind in ("BOOL", "NULL"):
        return _FLAGS.get(text.strip().lower(), text)
    if kind == "N" and text.startswith("'-"):  # Exporters add an apostrophe, or a spreadsheet could see a formula.
        return text[1:]
    if kind in SET_TYPES:
        members = re.fullmatch(r"(?s)\s*[{[](.*)[]}]\s*", text)
        if members is None:
            raise CallerError('write a set as {"a","b"} or {1,2}')
        return json.loads(f"[{members[1]}]", parse_int=str, parse_float=str)
    return json.loads(text) if kind in ("L", "M") else text


def _parse_nested(text: str) -> Value | None:
    """Return the list or map that `text` holds in DynamoDB JSON, or None."""
    if text.startswith(("[", "{")):
        with suppress(CallerError, ValueError, RecursionError):
            value = {"L" if text[0] == "[" else "M": json.loads(text)}
            if _has_only_types(value):
                return canonical_value(value)
    return None


def _has_only_types(value: Any) -> bool:
    """False for plain JSON such as {"S": "3", "XL": "1"}, whose other fields DynamoDB's validation would drop."""
    if not isinstance(value, dict) or len(value) != 1:
        return False
    ((kind, content),) = value.items()
    if kind == "M" and isinstance(content, dict):
        return all(map(_has_only_types, content.values()))
    return kind != "L" or (isinstance(content, list) and all(map(_has_only_types, content)))
