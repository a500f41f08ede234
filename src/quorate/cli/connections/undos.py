"""Fetches and prints the flushes and deletions that can be undone."""

from collections.abc import Sequence
from typing import Final

from quorate.base.plain_text import keys_text
from quorate.cli.connections.link import Link
from quorate.cli.connections.previews import read_over
from quorate.cli.output.tables import show_line
from quorate.interface.calls.buckets import ListUndos
from quorate.interface.previews.stored_keys import read_kept
from quorate.interface.undo import RollbackPreview, UndoDocument, undo_text
from quorate.metadata.undo_losses import time_text

UNDOS_SHOWN_MAX: Final = 5


def fetch_undos(link: Link) -> list[UndoDocument]:
    return link.call(ListUndos()).undo


def fetch_kept(link: Link, bucket: bytes) -> RollbackPreview | None:
    """Return None if the bucket keeps no earlier version."""
    return read_over(link, read_kept, bucket)


def print_undos(undos: Sequence[UndoDocument], count_max: int = UNDOS_SHOWN_MAX) -> None:
    """Print a line for each. If they are too many, prefer the largest, so that a test suite cannot hide a mistake."""
    largest = sorted(undos, key=lambda undo: (undo.keys is None, undo.size_bytes or 0, undo.keys), reverse=True)[
        :count_max
    ]
    for undo in sorted(largest, key=lambda undo: -undo.id):
        keys = "" if undo.keys is None else f", {keys_text(undo.keys)}"
        keys += f", {undo.size_bytes:,} bytes" if undo.size_bytes else ""
        command = f"`quorate bucket rollback --id {undo.id}`"
        show_line(f"can be undone until {time_text(undo.until_ms)}: {undo_text(undo)}{keys}: {command}")
    if len(undos) > count_max:
        show_line(f"and {len(undos) - count_max} more: `quorate bucket list --undo`")
