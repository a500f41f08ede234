"""Parses and formats sizes with a unit, such as 20GB."""

import re
from collections.abc import Mapping
from decimal import Decimal
from typing import Final

from quorate.base.errors import CallerError

SIZE_BYTES_MAX: Final = 10**15
UNITS: Final = {
    **{f"{letter}B": 1000**power for power, letter in enumerate("KMGT", 1)},
    **{f"{letter}iB": 1024**power for power, letter in enumerate("KMGT", 1)},
}
REDIS_UNITS: Final = {"k": 10**3, "m": 10**6, "g": 10**9, "kb": 1 << 10, "mb": 1 << 20, "gb": 1 << 30}
_SIZE: Final = re.compile(r"([0-9]{1,20}(?:\.[0-9]{1,9})?) ?([a-z]*)")


def parse_size(name: str, text: str, units: Mapping[str, int] = UNITS) -> int:
    """Return the number of bytes in the value of the setting `name`. Raises `CallerError`."""
    factors = {"": 1, "b": 1} | {unit.lower(): factor for unit, factor in units.items()}
    found = _SIZE.fullmatch(text.lower())
    size = Decimal(found[1]) * factors[found[2]] if found and found[2] in factors else None
    if size is None or 0 < size < 1 or size > SIZE_BYTES_MAX:
        raise CallerError(
            f"{name} must be 0 (no limit) or a size up to {format_size(SIZE_BYTES_MAX)}, in bytes or "
            f"{', '.join(units)}; got '{text[:32]}'"
        )
    return int(size)


def format_size(size_bytes: int, units: Mapping[str, int] = UNITS) -> str:
    """Return the shortest text that `parse_size` turns into exactly `size_bytes`."""
    texts = [f"{size_bytes // factor}{unit}" for unit, factor in units.items() if size_bytes % factor == 0]
    return min([str(size_bytes), *texts], key=len)
