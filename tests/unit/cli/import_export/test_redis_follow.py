"""The bounds of `import --follow`: on the names that wait in memory, and on those in its journal."""

from __future__ import annotations

import time
from contextlib import closing
from unittest.mock import Mock

from quorate.cli.import_export.redis import change_feed, copied_keys
from quorate.cli.import_export.redis.import_journal import Journal, Position


def test_a_feed_with_too_many_names_reports_a_gap_instead(monkeypatch):
    monkeypatch.setattr(change_feed, "NAMES_BYTES_MAX", 1_000)
    notices = []
    server = Mock(pushes_until_pong=lambda: [[b"invalidate", notices.pop()]] if notices else [])
    with closing(change_feed.ChangeFeed(server, 1)) as feed:
        notices.append([b"hot"] * 50)
        assert feed.take(time.monotonic())[:2] == ({b"hot"}, "")
        notices.append([b"%d" % number for number in range(50)])
        changes = feed.take(time.monotonic())
    assert changes.gap and not changes.names


def test_the_journal_drops_the_names_of_deleted_keys(tmp_path, monkeypatch):
    def open_journal():
        return Journal(tmp_path / "journal", Position("cluster", ["run"], None), restart=False)

    monkeypatch.setattr(copied_keys, "_DELETED_NAMES_MIN", 10)
    with closing(copied_keys.CopiedKeys(open_journal())) as copied:
        copied.add(3, [b"", b"kept"])
        for number in range(40):
            copied.add(0, [b"%d" % number])
            copied.forget(0, [b"%d" % (number - 1)])
    names = [(database, key) for database, keys in open_journal().names(5) for key in keys]
    assert {(3, b""), (3, b"kept"), (0, b"39")} <= set(names) and len(names) <= 13
