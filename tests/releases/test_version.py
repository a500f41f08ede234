"""Each release has a version of its own, so that `pip install -U` upgrades and `quorate members` tells nodes apart."""

import subprocess

from packaging.version import Version

from tests.releases.installed import CURRENT


def version_of(release):
    shown = subprocess.run([release.bin / "quorate", "--version"], capture_output=True, text=True, check=True)
    return Version(shown.stdout.split()[1])


def test_this_version_is_higher_than_every_release(release):
    assert version_of(CURRENT) > version_of(release), "raise __version__ in src/quorate/__init__.py"
