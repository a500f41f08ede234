"""`configure` returns only when a new `conflicts` is in force."""

from __future__ import annotations

from typing import Any, cast

import pytest

from quorate.client import synchronous
from quorate.core.errors import Unavailable

CHANGING = {"conflicts": "siblings", "becomes": {"conflicts": "none"}}


def bucket_that_shows(documents: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch) -> synchronous.Bucket:
    monkeypatch.setattr(synchronous, "_document", lambda calls, command: documents.pop(0))
    monkeypatch.setattr(synchronous, "sleep", lambda seconds: None)
    return synchronous.Bucket(cast(Any, None), b"b", None)


def test_it_waits_for_a_long_change(monkeypatch: pytest.MonkeyPatch) -> None:
    bucket = bucket_that_shows([CHANGING, CHANGING, {"conflicts": "none"}], monkeypatch)
    assert bucket.configure(conflicts="none") == {"conflicts": "none"}


def test_it_reports_a_change_that_was_taken_back(monkeypatch: pytest.MonkeyPatch) -> None:
    bucket = bucket_that_shows([CHANGING, {"conflicts": "siblings"}], monkeypatch)
    with pytest.raises(Unavailable):
        bucket.configure(conflicts="none")
