"""The times of `restore --written-between`."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import NamedTuple

import click

from quorate.cli.common.options import duration_in_seconds
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS


class TimeWindow(NamedTuple):
    """A span of Unix time, including both ends."""

    start_ms: int
    end_ms: int

    def __str__(self) -> str:
        start, end = (datetime.fromtimestamp(one // 1000, UTC).astimezone().isoformat() for one in self)
        return f"between {start} and {end}"

    def ends_before(self, hlc_time: int) -> bool:
        return self.end_ms < hlc_time >> LOGICAL_BITS

    def includes(self, hlc_time: int) -> bool:
        return self.start_ms <= hlc_time >> LOGICAL_BITS <= self.end_ms


def parse_window(start: str, end: str, now_s: float) -> TimeWindow:
    """Raises `UsageError` if a time is malformed, or the window is empty."""
    start_s = _parse_time(start, now_s)
    end_s = min(_parse_time(end, now_s), now_s)
    if not 0 <= start_s < end_s:
        raise click.UsageError(
            "--written-between needs a FROM in the past, and before TO. A time without a zone is local time"
        )
    return TimeWindow(int(1000 * start_s), int(1000 * end_s))


def _parse_time(text: str, now_s: float) -> float:
    if text == "now":
        return now_s
    if (ago_s := duration_in_seconds(text)) != text:
        return now_s - float(ago_s)
    if re.fullmatch(r"[0-9]{10}(\.[0-9]+)?", text):
        return float(text)
    if text[1:2] == ":":
        text = f"0{text}"
    today = f"{datetime.fromtimestamp(now_s, UTC).astimezone().date()}T" if text[2:3] == ":" else ""
    try:
        return datetime.fromisoformat(today + text).timestamp()
    except (ValueError, OverflowError):
        raise click.UsageError(
            f"{text!r} is not a time. Use 2026-12-23T16:15:00Z, 16:15, Unix seconds, an age such as 90m, or now"
        ) from None
