"""Fetches and prints the flushes and deletions that can be undone."""

from collections.abc import Sequence
from typing import Final

from quorate.base.errors import CallerError
from quorate.cli.connections.link import Link
from quorate.cli.output.json_values import iso_time
from quorate.cli.output.tables import names_text, show_line
from quorate.interface.calls.buckets import ListUndos, PreviewRollback
from quorate.interface.undo import RollbackPreview, UndoDocument

UNDOS_SHOWN_MAX: Final = 5


def fetch_undos(link: Link) -> list[UndoDocument]:
    return link.call(ListUndos()).undo


def fetch_kept(link: Link, bucket: bytes) -> RollbackPreview | None:
    """Return None if the bucket keeps no earlier version."""
    try:
        return link.call(PreviewRollback(bucket))
    except CallerError:
        return None


def keys_text(count: int, is_complete: bool = True) -> str:
    if not is_complete and not count:
        return "an unknown number of keys"
    return f"{'' if is_complete else 'at least '}{count:,} {'key' if count == 1 else 'keys'}"


def time_text(unix_ms: int) -> str:
    return iso_time(unix_ms - unix_ms % 1000).replace(".000", "")


def undo_text(undo: UndoDocument) -> str:
    """For example, "FLUSHDB of shop* by user alice from 10.0.0.7:5123 at 2026-05-04T10:00:00Z"."""
    buckets = "" if "*" in undo.buckets else f" of {names_text(undo.buckets)}"
    user = f" by user {undo.user}" if undo.user else ""
    address = f" from {undo.address}" if undo.address else ""
    return f"{undo.command}{buckets}{user}{address} at {time_text(undo.at_ms)}"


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
