"""Refuses an import or load that would lose rows, unless the user allows that."""

from collections.abc import Iterable
from typing import NamedTuple

import click

from quorate.base.errors import CallerError
from quorate.cli.output.tables import show_message

allow_lost_rows_option = click.option(
    "--allow-lost-rows", is_flag=True, help="Go on if rows have the same key, or the input may be incomplete."
)


class LostRows(NamedTuple):
    """A note that says why the bucket may get fewer rows than their source had."""

    reason: str


Note = str | LostRows


def show_notes(notes: Iterable[Note], allow_lost_rows: bool = False) -> None:
    """Print `notes`. Raises `CallerError` for `LostRows`, unless they are allowed."""
    for note in [one for one in notes if one]:
        if isinstance(note, str):
            show_message(note, err=True)
        elif allow_lost_rows:
            show_message(f"warning: {note.reason}", err=True)
        else:
            raise CallerError(f"{note.reason}. To go on anyway, add --allow-lost-rows")
