"""The parts of an import from Redis that need no server: its feed, journal, selection, rate and signals."""

import time
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from quorate.base.errors import CallerError
from quorate.cli.import_export.copies import NO_VALUE, State
from quorate.cli.import_export.redis import change_feed, console, import_options
from quorate.cli.import_export.redis.import_journal import Position, open_journal
from quorate.cli.import_export.redis.import_options import NameSelection, RateLimit
from quorate.server.directory.json_files import write_document


def test_a_feed_with_too_many_names_reports_a_gap_instead(monkeypatch):
    monkeypatch.setattr(change_feed, "NAMES_BYTES_MAX", 1_000)
    notices = []
    server = Mock(pushes_until_pong=lambda: [[b"invalidate", notices.pop()]] if notices else [])
    with closing(change_feed.ChangeFeed(server, 1, lambda name: not name.startswith(b"other"))) as feed:
        notices.append([b"hot"] * 50 + [b"other%d" % number for number in range(50)])
        assert feed.take(time.monotonic())[:2] == ({b"hot"}, "")
        notices.append([b"%d" % number for number in range(50)])
        changes = feed.take(time.monotonic())
    assert changes.gap and not changes.names


def test_a_journal_of_0_16_keeps_its_position_and_its_keys(tmp_path):
    old = {"cluster_id": "c", "run_ids": ["r"], "database": None, "cursors": {"a:1/0": "7"}, "names_bytes": 13}
    write_document(tmp_path / "journal", old)
    (tmp_path / "journal.keys").write_text("0 61\n3 \n3 ff\n0 6")
    for _ in range(2):
        with open_journal(tmp_path / "journal", Position("c", ["r"], None, replication_ids=[""]), False) as journal:
            assert journal.position.cursors == {"a:1/0": "7"}
            assert list(journal.copied.batches(5)) == [(0, [b"a"]), (3, [b"", b"\xff"])]


def test_a_journal_serves_one_import_at_a_time_and_drops_deleted_keys(tmp_path):
    path, state = tmp_path / "journal", State(1 << 140, 5, ((3, 1 << 127),))
    with open_journal(path, Position("c", ["r"], None), False) as journal:
        journal.copied.record(0, {b"kept": state, b"gone": state})
        journal.copied.record(0, {b"gone": NO_VALUE})
        with pytest.raises(CallerError, match="another import"), open_journal(path, Position("c", ["r"], None), True):
            pass
    with open_journal(path, Position("c", ["r"], None), False) as journal:
        assert journal.copied.among(0, [b"kept", b"gone"]) == {b"kept": state}


def test_only_expiries_that_have_passed_explain_a_changed_copy():
    copy = State(111, 50, ((10, 1), (20, 10)))
    laters = [copy, State(110, 50, ((20, 10),)), State(100, 50), NO_VALUE]
    for now_ms, count in [(9, 1), (10, 2), (49, 3), (50, 4)]:
        assert [later for later in laters if copy.expires_into(later, now_ms)] == laters[:count]
    assert not any(copy.expires_into(later, 99) for later in (State(100, 60), State(101, 50), State(refusal="type")))


@pytest.mark.parametrize(
    ("selection", "database", "selected"),
    [
        (NameSelection((), b"user:"), 3, [b"user:1", b"user:2"]),
        (NameSelection((b"user",), b"1"), 0, [b"user:1"]),
        (NameSelection((b"default", b"use?s")), 0, [b"users:1", b"user"]),
        (NameSelection((b"user",)), 3, []),
        (NameSelection((b"redis-db-3",), b"users"), 3, [b"users:1"]),
    ],
)
def test_a_selection_matches_buckets_as_quorate_derives_them(selection, database, selected):
    assert selection.among(database, [b"user:1", b"user:2", b"users:1", b"user"]) == selected
    assert all(map(selection.matches_in_any_database, selected))


def test_the_rate_allows_no_burst_after_a_pause(monkeypatch):
    clock = SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    clock.sleep = lambda seconds: setattr(clock, "now_s", clock.now_s + seconds)
    monkeypatch.setattr(import_options, "time", clock)
    rate = RateLimit(50)
    rate.wait(1)
    clock.now_s = 60.0
    assert [len(part) for part in rate.paced([b"key"] * 105)] == [5] * 21
    assert clock.now_s == pytest.approx(62)


def test_only_a_second_signal_aborts_a_following_import(monkeypatch):
    clock = SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(console, "time", clock)
    terminal = console.Console()
    terminal.is_following = True
    terminal.on_closed_output()
    clock.now_s = 5.0
    terminal.on_signal()
    terminal.on_signal()
    clock.now_s = 6.0
    with pytest.raises(KeyboardInterrupt):
        terminal.on_signal()
