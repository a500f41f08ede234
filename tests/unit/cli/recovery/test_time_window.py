"""The times that `restore --written-between` accepts."""

import time

import click
import pytest

from quorate.cli.selection.time_window import parse_second, parse_window, second_zone_notice, zone_notice

NOW_S = 1_800_000_000


@pytest.mark.parametrize("start", ["1h", "1799996400", "2027-01-15T07:00Z", "20270115T070000Z", "2027-01-15 09:00+02"])
@pytest.mark.parametrize("end", ["now", "2030-01-01"])
def test_a_window_has_many_spellings_and_never_ends_in_the_future(start, end):
    assert parse_window(start, end, NOW_S) == (1000 * (NOW_S - 3_600), 1000 * NOW_S)


@pytest.mark.parametrize("times", [("1h", "2h"), ("30", "now"), ("", "now"), ("25:00", "now"), ("99999w", "now")])
def test_a_reversed_or_malformed_window_is_refused(times):
    with pytest.raises(click.UsageError):
        parse_window(*times, NOW_S)


@pytest.fixture
def in_tokyo():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "JST-9")
        time.tzset()
        yield
    time.tzset()


def test_an_assumed_zone_is_named_with_the_window_in_utc(in_tokyo):
    times = ("2026-12-23T14:05", "now")
    notice = zone_notice(times, parse_window(*times, 2e9))
    assert "+0900" in notice and "2026-12-23T05:05:00Z" in notice


@pytest.mark.parametrize("text", ["2026-12-23T14:05", "2026-12-23T05:05Z", "1798002300", "90m", "now"])
def test_a_zone_is_named_for_a_second_only_if_it_was_assumed(in_tokyo, text):
    notice = second_zone_notice(text, parse_second(text, 2e9))
    assert "+0900" in notice and "2026-12-23T05:05:00Z" in notice if text.endswith("14:05") else not notice


def test_a_time_from_the_logs_takes_its_date_from_utc(in_tokyo):
    expected = parse_window("2026-12-23T20:05Z", "2026-12-23T20:30Z", 2e9)
    times = ("20:05Z", "20:30Z")
    assert parse_window(*times, expected.end_ms / 1000 + 60) == expected
    assert not zone_notice(times, expected)


@pytest.mark.parametrize(
    "text", ["2026-12-23 16.59", "2026-12-23T16:59.30", "16:59.30", "16:59,30", "20261223T1659.5Z"]
)
def test_a_dot_in_place_of_a_colon_is_refused(text):
    with pytest.raises(click.UsageError):
        parse_second(text, NOW_S)


@pytest.mark.parametrize("start", ["2027-01-15T07:00:00.25Z", "7:00:00.25Z", "20270115T070000,25Z"])
def test_a_second_may_have_a_fraction(start):
    assert parse_window(start, "now", NOW_S).seconds == (NOW_S - 3_600, NOW_S)


def test_a_time_of_day_is_the_latest_such_time():
    assert parse_window("23:50Z", "00:10Z", NOW_S) == parse_window("2027-01-14T23:50Z", "2027-01-15T00:10Z", NOW_S)
    assert parse_window("07:50Z", "08:10Z", NOW_S) == parse_window("10m", "now", NOW_S)
    assert parse_second("08:01Z", NOW_S) == NOW_S + 60 - 86_400
    with pytest.raises(click.UsageError):
        parse_window("07:50Z", "07:40Z", NOW_S)
