"""Fixtures that give a test each release in turn."""

from __future__ import annotations

import pytest

from tests.releases.installed import RELEASES, Release, install


@pytest.fixture(scope="session", params=RELEASES, ids=str)
def release(request: pytest.FixtureRequest) -> Release:
    return install(request.param)


@pytest.fixture(scope="session", params=[one for one in RELEASES if one.rolling], ids=str)
def rolling_release(request: pytest.FixtureRequest) -> Release:
    """A release whose nodes work beside today's."""
    return install(request.param)
