"""Fixtures that give a test each release in turn."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.releases.deployment import Deployment
from tests.releases.installed import RELEASES, Release, git, install


def earlier(release: Release) -> Release:
    if not git("diff", "--name-only", release.commit, "--", "src"):
        pytest.skip("this checkout is that release")
    return install(release)


@pytest.fixture(scope="session", params=RELEASES, ids=str)
def release(request: pytest.FixtureRequest) -> Release:
    return earlier(request.param)


@pytest.fixture(scope="session", params=[one for one in RELEASES if one.rolling], ids=str)
def rolling_release(request: pytest.FixtureRequest) -> Release:
    """A release whose nodes work beside today's."""
    return earlier(request.param)


@pytest.fixture(autouse=True)
def no_instance_metadata(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Deployment]:
    deployment = Deployment(tmp_path / "cluster")
    yield deployment
    deployment.close()
    for log in sorted(deployment.path.glob("*.log")):
        print(f"--- {log.name}\n{log.read_text(errors='replace')}")
