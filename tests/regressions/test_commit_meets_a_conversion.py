"""A command that works in every bucket got an error about conditions if its bucket left `conflicts=none` meanwhile."""

from __future__ import annotations

import pytest

from quorate.data.session import Session
from tests.unit.node.serving.test_kept_lifetimes import Cluster


@pytest.mark.parametrize("line", ["APPEND b:k 2", "SET b:k 2 KEEPTTL"])
def test_it_is_unavailable_and_changes_nothing(line: str, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster()
    cluster.call(cluster.first, "SET b:k 1")
    monkeypatch.setattr(Session, "is_register", lambda self, key: True)  # As the command saw it when it began.
    monkeypatch.setattr(Session, "coordinates_edits", lambda self, key: False)
    for node in (cluster.first, cluster.fallback):
        assert str(cluster.call(node, line)).startswith("UNAVAILABLE")
    assert cluster.call(cluster.first, "GET b:k") == b"1"
