"""The times of `--written-between` and `--to`."""

import re
import time
from datetime import UTC, datetime, timedelta
from datetime import time as time_of_day
from typing import Final, NamedTuple

import click

from quorate.cli.common.options import duration_in_seconds
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.interface.backups.history import utc_text

_UNIX_SECONDS: Final = re.compile(r"[0-9]{10}(\.[0-9]+)?")
_DOT_BEFORE_SECONDS: Final = re.compile(r"(?<![0-9]{6})(?<![0-9]:[0-9]{2}:[0-9]{2})[.,]")
"""Python would read 16.59 as 16:00 and a fraction of a second."""
_YEAR_9999_S: Final = 253_370_764_800


class TimeWindow(NamedTuple):
    """A span of Unix time, including both ends."""

    start_ms: int
    end_ms: int

    def __str__(self) -> str:
        start, end = (datetime.fromtimestamp(one // 1000, UTC).astimezone().isoformat() for one in self)
        return f"between {start} and {end}"

    @property
    def seconds(self) -> tuple[int, int]:
        """The seconds of a history that enclose it."""
        return self.start_ms // 1000, -(-self.end_ms // 1000)

    def ends_before(self, hlc_time: int) -> bool:
        return self.end_ms < hlc_time >> LOGICAL_BITS

    def includes(self, hlc_time: int) -> bool:
        return self.start_ms <= hlc_time >> LOGICAL_BITS <= self.end_ms


def parse_window(start: str, end: str, now_s: float) -> TimeWindow:
    """Raises `UsageError` if a time is malformed, or the window is empty."""
    start_s = _parse_time(start, now_s)
    end_s = _parse_time(end, now_s)
    if end_s <= start_s:  # A time of day may be later today.
        end_s = _parse_time(end, now_s, may_be_yesterday=False)
    end_s = min(end_s, now_s)
    if not 0 <= start_s < end_s:
        raise click.UsageError(
            "--written-between needs a FROM in the past, and before TO. A time without a zone is local time"
        )
    return TimeWindow(int(1000 * start_s), int(1000 * end_s))


def parse_second(text: str, now_s: float) -> int:
    """Parse the time of `restore --to`. Raises `UsageError`."""
    second = _parse_time(text, now_s)
    if not 0 <= second < _YEAR_9999_S:
        raise click.UsageError(f"{text!r} is before 1970 or too far in the future")
    return int(second)


def zone_notice(texts: tuple[str, str], window: TimeWindow) -> str:
    """Name the zone that was assumed for these times. Empty if none was needed."""
    assumed = [time_ms for text, time_ms in zip(texts, window, strict=True) if _lacks_zone(text)]
    if not assumed:
        return ""
    start, end = (f"{datetime.fromtimestamp(one // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}" for one in window)
    return _assumed_zone_text(assumed[0] // 1000, f"the window is {start} to {end}")


def second_zone_notice(text: str, second: int) -> str:
    """The same for the time of `restore --to`."""
    return _assumed_zone_text(second, f"the time is {utc_text(second)}") if _lacks_zone(text) else ""


def _assumed_zone_text(second: int, meaning: str) -> str:
    local = datetime.fromtimestamp(second, UTC).astimezone()
    advice = ". The nodes log in UTC: for such a time, append Z" if local.utcoffset() else ""
    return f"assuming this machine's time zone, {local:%Z (%z)}: {meaning}{advice}"


def _lacks_zone(text: str) -> bool:
    is_written = text != "now" and duration_in_seconds(text) == text and not _UNIX_SECONDS.fullmatch(text)
    return is_written and _parse_written_time(text, time.time(), False).tzinfo is None


def _parse_time(text: str, now_s: float, may_be_yesterday: bool = True) -> float:
    if text == "now":
        return now_s
    if (ago_s := duration_in_seconds(text)) != text:
        return now_s - float(ago_s)
    if _UNIX_SECONDS.fullmatch(text):
        return float(text)
    try:
        return _parse_written_time(text, now_s, may_be_yesterday).timestamp()
    except ValueError, OverflowError:
        raise click.UsageError(
            f"{text!r} is not a time. Use 2026-12-23T16:15:00Z, 16:15, Unix seconds, an age such as 90m, or now"
        ) from None


def _parse_written_time(text: str, now_s: float, may_be_yesterday: bool) -> datetime:
    """A time without a date is today in the time's own zone, or yesterday if it has not come yet."""
    if text[1:2] == ":":
        text = f"0{text}"
    if _DOT_BEFORE_SECONDS.search(text):
        raise ValueError(text)
    if text[2:3] != ":":
        return datetime.fromisoformat(text)
    of_day = time_of_day.fromisoformat(text)
    today = datetime.combine(datetime.fromtimestamp(now_s, UTC).astimezone(of_day.tzinfo), of_day)
    return today - timedelta(days=1) if may_be_yesterday and today.timestamp() > now_s else today
