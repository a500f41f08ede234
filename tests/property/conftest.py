"""Fixtures for the property tests."""

import pytest

from quorate.values.collections import reset_trees


@pytest.fixture
def inline_reset_markers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep reset markers in the record, so that a paged record equals an unpaged one. `test_reset_trees` covers
    trees."""
    monkeypatch.setattr(reset_trees, "inline_resets_max", lambda fanout: 1_000_000)
