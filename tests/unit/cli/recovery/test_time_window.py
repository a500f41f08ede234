"""The times that `restore --written-between` accepts."""

from __future__ import annotations

import click
import pytest

from quorate.cli.recovery.time_window import parse_window

NOW_S = 1_800_000_000


@pytest.mark.parametrize("start", ["1h", "1799996400", "2027-01-15T07:00Z", "20270115T070000Z", "2027-01-15 09:00+02"])
@pytest.mark.parametrize("end", ["now", "2030-01-01"])
def test_a_window_has_many_spellings_and_never_ends_in_the_future(start, end):
    assert parse_window(start, end, NOW_S) == (1000 * (NOW_S - 3_600), 1000 * NOW_S)


@pytest.mark.parametrize("times", [("1h", "2h"), ("30", "now"), ("", "now"), ("25:00", "now"), ("99999w", "now")])
def test_a_reversed_or_malformed_window_is_refused(times):
    with pytest.raises(click.UsageError):
        parse_window(*times, NOW_S)
