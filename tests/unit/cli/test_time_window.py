"""The times of `restore --written-between`."""

from quorate.cli.selection.time_window import parse_window


def test_an_hour_needs_no_leading_zero():
    noon_s = parse_window("2026-12-23T12:00", "now", 2e9).start_ms / 1000
    assert parse_window("9:05", "9:30", noon_s) == parse_window("2026-12-23T09:05", "09:30", noon_s)
