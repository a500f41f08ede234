"""Fixtures for the property tests."""

from __future__ import annotations

import pytest

from quorate.values.collections import reset_trees


@pytest.fixture
def marks_in_the_record(monkeypatch: pytest.MonkeyPatch) -> None:
    """No marks move into a tree, so a paged record equals an unpaged one. `test_mark_trees` covers the trees."""
    monkeypatch.setattr(reset_trees, "inline_resets_max", lambda fanout: 1_000_000)
