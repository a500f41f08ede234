"""Collects the command templates (*lines*) from all files in `families/`."""

import importlib
import pkgutil

from tests.oracle import families
from tests.oracle.comparisons import Comparison
from tests.oracle.differences import KNOWN_DIFFERENCES
from tests.oracle.words import Line, Word, parse_lines

_FAMILY_MODULES = [
    importlib.import_module(f"{families.__name__}.{found.name}") for found in pkgutil.iter_modules(families.__path__)
]
_PLACEHOLDERS: dict[str, Word] = {
    name: word for family in _FAMILY_MODULES for name, word in getattr(family, "WORDS", {}).items()
}

SUPPORTED_LINES: list[Line] = [
    line for family in _FAMILY_MODULES for line in parse_lines(family.COMMANDS, getattr(family, "WORDS", {}))
]
CONDITIONAL_LINES: list[Line] = [
    line for family in _FAMILY_MODULES for line in parse_lines(getattr(family, "CONDITIONAL", ""), _PLACEHOLDERS)
]
"""The lines for `conflicts=none` buckets."""
REDIS_8: list[Line] = [
    line for family in _FAMILY_MODULES for line in parse_lines(getattr(family, "REDIS_8", ""), _PLACEHOLDERS)
]
"""The lines for `conflicts=none` buckets that need Redis 8."""
REFUSED_LINES: list[Line] = [
    line for difference in KNOWN_DIFFERENCES for line in parse_lines(difference.refused, _PLACEHOLDERS)
]
REFUSED_ALWAYS: list[Line] = [
    line
    for difference in KNOWN_DIFFERENCES
    if not difference.conditional
    for line in parse_lines(difference.refused, _PLACEHOLDERS)
]
"""The lines that Quorate refuses in every kind of bucket."""
COMPARED: dict[bytes, Comparison] = {
    name.encode(): comparison
    for family in _FAMILY_MODULES
    for name, comparison in getattr(family, "COMPARED", {}).items()
}
