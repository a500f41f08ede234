"""The option `backup --keep`, which takes a number of backups or a period."""

from typing import Final, NamedTuple

import click

from quorate.cli.common.options import duration_in_seconds
from quorate.interface.backups.backups import KEPT_BACKUPS_MAX
from quorate.interface.calls.backups import PruneBackups
from quorate.server.backups.parts import id_at, second_of_id

_PERIOD_S_MIN: Final = 3_600
"""Shorter periods are refused, because `--keep 6m` probably means months, and not minutes."""


class Keep(NamedTuple):
    backups: int
    period_s: int = 0
    """The backups of this period stay too, and do not count."""

    def call(self, folder: str, new_id: str, is_good: bool) -> PruneBackups:
        since_id = id_at(max(0, second_of_id(new_id) - self.period_s)) if self.period_s else ""
        return PruneBackups(folder, self.backups, new_id, since_id, usable=not is_good)


def parse_keep(text: str) -> Keep:
    """Raises `click.BadParameter`."""
    seconds = duration_in_seconds(text)
    if seconds != text and _PERIOD_S_MIN <= float(seconds) < float("inf"):
        return Keep(1, int(float(seconds)))
    if text.isascii() and text.isdigit() and 1 <= float(text) <= KEPT_BACKUPS_MAX:
        return Keep(int(float(text)))
    raise click.BadParameter(f"give 1 to {KEPT_BACKUPS_MAX} backups, or a period of at least 1h, such as 30d")


keep_option = click.option(
    "--keep",
    metavar="N|AGE",
    callback=lambda ctx, param, text: None if text is None else parse_keep(text),
    help="Afterwards, keep only the latest N good backups, or those needed to go back AGE, such as 30d.",
)
