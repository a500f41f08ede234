"""Programs outside Python that some tests need.

A test whose program is missing is skipped. With `CI=true` it fails instead, if `.ci/run` should have installed that
program: a run that silently leaves out the dashboard or the comparison with Redis must not count as green. In
`make release-check`, any missing program fails its test.
"""

import os
import shutil
from typing import Final, NoReturn

import pytest

DEBIAN_PACKAGES: Final = {
    "chromium": "chromium",
    "chromedriver": "chromium-driver",
    "haproxy": "haproxy",
    "ip": "iproute2",
    "jq": "jq",
    "nft": "nftables",
    "prometheus-redis-exporter": "prometheus-redis-exporter",
    "promtool": "prometheus",
    "redis-benchmark": "redis-tools",
    "redis-cli": "redis-tools",
    "redis-server": "redis-tools",
    "systemd-analyze": "systemd",
    "tc": "iproute2",
}
"""The programs that `.ci/run` installs, with their Debian packages."""
CONDA_PACKAGES: Final = {
    "biome": "biome",
    "helm": "kubernetes-helm",
    "redis-server-7.4": "redis-server",
    "redis-server-8": "redis-server",
    "weed": "seaweedfs",
}
"""The programs that `.ci/run` installs from conda-forge."""
_OTHER_NAMES: Final = {
    "chromium": ("chromium-browser", "google-chrome"),
    "redis-server": ("redis-check-rdb",),  # The same program under another name, from a package without a service.
}


def find_program(program: str) -> str | None:
    """The path of a program, or None if it is not installed."""
    return next(filter(None, map(shutil.which, (program, *_OTHER_NAMES.get(program, ())))), None)


def require_programs(*programs: str) -> None:
    """Skip or fail the running test unless all programs are installed. The marker `needs` calls this."""
    missing = [program for program in programs if find_program(program) is None]
    for program in missing:
        stop = pytest.fail if os.environ.get("CI") == "true" else pytest.skip
        if program in CONDA_PACKAGES:
            stop(f"{program} is not installed (conda-forge has it as {CONDA_PACKAGES[program]})")
        if program in DEBIAN_PACKAGES:
            stop(f"{program} is not installed (on Debian: apt install {DEBIAN_PACKAGES[program]})")
    if missing:
        stop_for_missing(f"not installed: {', '.join(missing)}")


def is_release_check() -> bool:
    return os.environ.get("RELEASE_CHECK") == "true"


def stop_for_missing(reason: str) -> NoReturn:
    """Skip the running test for lack of software that CI does not install. In a release check, fail it."""
    if is_release_check():
        pytest.fail(reason)
    pytest.skip(reason)
