"""All lines of all families."""

from __future__ import annotations

import importlib
import pkgutil

from tests.oracle import families
from tests.oracle.comparisons import Comparison
from tests.oracle.differences import DIFFERENCES
from tests.oracle.words import Line, Word, lines

_FAMILIES = [
    importlib.import_module(f"{families.__name__}.{found.name}") for found in pkgutil.iter_modules(families.__path__)
]
_WORDS: dict[str, Word] = {name: word for family in _FAMILIES for name, word in getattr(family, "WORDS", {}).items()}

LINES: list[Line] = [line for family in _FAMILIES for line in lines(family.COMMANDS, getattr(family, "WORDS", {}))]
CONDITIONAL_LINES: list[Line] = [
    line for family in _FAMILIES for line in lines(getattr(family, "CONDITIONAL", ""), _WORDS)
]
"""The lines for `conflicts=none` buckets."""
REDIS_8: list[Line] = [line for family in _FAMILIES for line in lines(getattr(family, "REDIS_8", ""), _WORDS)]
"""The lines for `conflicts=none` buckets that need Redis 8."""
REFUSED: list[Line] = [line for difference in DIFFERENCES for line in lines(difference.refused, _WORDS)]
REFUSED_ALWAYS: list[Line] = [
    line for difference in DIFFERENCES if not difference.conditional for line in lines(difference.refused, _WORDS)
]
"""The lines that Quorate refuses in every kind of bucket."""
COMPARED: dict[bytes, Comparison] = {
    name.encode(): comparison for family in _FAMILIES for name, comparison in getattr(family, "COMPARED", {}).items()
}
