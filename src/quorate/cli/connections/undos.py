"""Fetches and prints the flushes and deletions that can be undone."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from quorate.base.errors import CallerError
from quorate.base.reply_codes import ReplyCode, code_of
from quorate.cli.connections.link import Link
from quorate.cli.output.json_values import iso_time
from quorate.cli.output.tables import names_text, show_line

UNDOS_SHOWN_MAX: Final = 5


def ask_about_undo(link: Link, *arguments: bytes | int) -> Any:
    """Return the reply to `KV.UNDO`, or None from a node before 0.14.0."""
    try:
        return link.document("KV.UNDO", *arguments)
    except CallerError as error:
        if code_of(error) is not ReplyCode.UNKNOWN_COMMAND:
            raise
        return None


def fetch_undos(link: Link) -> list[dict[str, Any]]:
    """Return an `UndoDocument` for each, newest first."""
    found = ask_about_undo(link)
    return [] if found is None else list(found["undo"])


def fetch_kept(link: Link, bucket: bytes) -> dict[str, Any] | None:
    """Return the `RollbackPreview` of a bucket, or None if it keeps no earlier version."""
    try:
        found: dict[str, Any] | None = ask_about_undo(link, bucket)
    except CallerError:
        return None
    return found


def keys_text(count: int, is_complete: bool = True) -> str:
    if not is_complete and not count:
        return "an unknown number of keys"
    return f"{'' if is_complete else 'at least '}{count:,} {'key' if count == 1 else 'keys'}"


def time_text(unix_ms: int) -> str:
    return iso_time(unix_ms - unix_ms % 1000).replace(".000", "")


def undo_text(undo: Mapping[str, Any]) -> str:
    """For example, "FLUSHDB of shop* by user alice from 10.0.0.7:5123 at 2026-05-04T10:00:00Z"."""
    buckets = "" if "*" in undo["buckets"] else f" of {names_text(undo['buckets'])}"
    user = f" by user {undo['user']}" if undo["user"] else ""
    address = f" from {undo['address']}" if undo["address"] else ""
    return f"{undo['command']}{buckets}{user}{address} at {time_text(undo['at_ms'])}"


def print_undos(undos: Sequence[Mapping[str, Any]], count_max: int = UNDOS_SHOWN_MAX) -> None:
    """Print a line for each. If they are too many, prefer the largest, so that a test suite cannot hide a mistake."""
    largest = sorted(
        undos, key=lambda undo: (undo["keys"] is None, undo.get("size_bytes") or 0, undo["keys"]), reverse=True
    )[:count_max]
    for undo in sorted(largest, key=lambda undo: -undo["id"]):
        keys = "" if undo["keys"] is None else f", {keys_text(undo['keys'])}"
        keys += f", {undo['size_bytes']:,} bytes" if undo.get("size_bytes") else ""
        command = f"`quorate bucket rollback --id {undo['id']}`"
        show_line(f"can be undone until {time_text(undo['until_ms'])}: {undo_text(undo)}{keys}: {command}")
    if len(undos) > count_max:
        show_line(f"and {len(undos) - count_max} more: `quorate bucket list --undo`")
