"""Durations on the command line: a number of seconds, or numbers with units, such as 90s, 15m, 1h30m or 7d."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Any, Final

import click

_UNIT_SECONDS: Final = {"s": 1, "m": 60, "h": 3_600, "d": 86_400, "w": 604_800}
_TERM: Final = r"([0-9]{1,12}(?:\.[0-9]{1,6})?)([smhdw])"


def in_seconds(text: str) -> str:
    """Convert a duration with units to a number of seconds. Return any other text unchanged."""
    if not re.fullmatch(f"(?:{_TERM})+", text):
        return text
    seconds = sum((Decimal(number) * _UNIT_SECONDS[unit] for number, unit in re.findall(_TERM, text)), Decimal())
    return f"{seconds.normalize():f}"


class Duration(click.ParamType):  # type: ignore[type-arg]  # Older versions of click have no type argument.
    """An option that takes a duration. `seconds` is the type that converts and checks the number of seconds."""

    name = "duration"

    def __init__(self, seconds: Any = click.INT) -> None:
        self._seconds = seconds

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return self._seconds.convert(in_seconds(value) if isinstance(value, str) else value, param, ctx)
        except click.BadParameter as error:
            self.fail(f"{error.message} Give seconds, or a duration such as 90s, 15m, 1h30m or 7d.", param, ctx)
