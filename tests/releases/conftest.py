"""Fixtures that give a test each release in turn.

Each release adds minutes of tests. So `make releases-quick` opens the stored data of all, and runs the other tests with
four of them.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.releases.deployment import Deployment
from tests.releases.installed import RELEASES, Release, git, install
from tests.sampling import seed_of_the_sources

_BETWEEN = RELEASES[2:-1]
SAMPLE = [*RELEASES[:2], _BETWEEN[seed_of_the_sources() % len(_BETWEEN)], RELEASES[-1]]
"""The first release of each data format, the latest, and one that changes with the code."""


def with_sample(releases: list[Release]) -> list[object]:
    return [pytest.param(one, marks=() if one in SAMPLE else pytest.mark.slow) for one in releases]


def earlier(release: Release) -> Release:
    if not git("diff", "--name-only", release.commit, "--", "src"):
        pytest.skip("this checkout is that release")
    return install(release)


@pytest.fixture(scope="session", params=RELEASES, ids=str)
def every_release(request: pytest.FixtureRequest) -> Release:
    return earlier(request.param)


@pytest.fixture(scope="session", params=with_sample(RELEASES), ids=str)
def release(request: pytest.FixtureRequest) -> Release:
    return earlier(request.param)


@pytest.fixture(scope="session", params=with_sample([one for one in RELEASES if one.rolling]), ids=str)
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
