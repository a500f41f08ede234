"""Fixtures that give a test each release in turn, and nodes to run them on."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.releases.deployment import Deployment
from tests.releases.installed import PREVIOUS, RELEASES, Release, install


@pytest.fixture(scope="session", autouse=True)
def installed_releases() -> None:
    for one in RELEASES:
        install(one)


@pytest.fixture(
    scope="session",
    params=[pytest.param(one, marks=() if one == PREVIOUS else pytest.mark.slow) for one in RELEASES],
    ids=str,
)
def release(request: pytest.FixtureRequest) -> Release:
    """Each release in turn. CI uses only the previous one."""
    return request.param


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Deployment]:
    deployment = Deployment(tmp_path / "cluster")
    yield deployment
    deployment.close()
    for log in sorted(deployment.path.glob("*.log")):
        print(f"--- {log.name}\n{log.read_text(errors='replace')}")
