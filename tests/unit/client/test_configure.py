"""`configure` returns only when a new `conflicts` is in force."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from quorate.base.errors import Unavailable
from quorate.base.limits import REQUEST_TIMEOUT_DEFAULT_MS
from quorate.client import synchronous
from quorate.client.wire.protocol import Command
from quorate.node.buckets.bucket_changes import CONFIRMATION_MS_MIN, CONVERSION_PATIENCE_MS, PATIENCE_MS
from tests.unit.client.examples import ring_of, router_of

CHANGING = {"conflicts": "siblings", "becomes": {"conflicts": "none"}}


def bucket_that_shows(documents: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch) -> synchronous.Bucket:
    monkeypatch.setattr(synchronous, "_document", lambda calls, command: documents.pop(0))
    monkeypatch.setattr(synchronous, "sleep", lambda seconds: None)
    return synchronous.Bucket(cast(Any, None), b"b", None)


def test_it_waits_for_a_long_change(monkeypatch: pytest.MonkeyPatch) -> None:
    bucket = bucket_that_shows([CHANGING, CHANGING, {"conflicts": "none"}], monkeypatch)
    assert bucket.configure(conflicts="none") == {"conflicts": "none"}


def test_its_only_attempt_outlasts_the_wait_of_the_node() -> None:
    router, attempts_ms = router_of(ring_of([1, 2, 3])), []

    def execute(command: Command, bucket: bytes, timeout_ms: float) -> bytes:
        attempts_ms.append(router.attempt_ms(router.everyone()[0], command, timeout_ms, timeout_ms, 0))
        return b'{"conflicts": "none"}'

    calls: Any = SimpleNamespace(execute=execute, timeout_ms=REQUEST_TIMEOUT_DEFAULT_MS)
    synchronous.Bucket(calls, b"b", None).configure(conflicts="none")
    assert attempts_ms[0] > PATIENCE_MS + CONVERSION_PATIENCE_MS + CONFIRMATION_MS_MIN


def test_it_reports_a_change_that_was_taken_back(monkeypatch: pytest.MonkeyPatch) -> None:
    bucket = bucket_that_shows([CHANGING, {"conflicts": "siblings"}], monkeypatch)
    with pytest.raises(Unavailable):
        bucket.configure(conflicts="none")
