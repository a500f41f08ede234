"""The releases of Quorate, each installed from the repository's history into a virtual environment of its own."""

import fcntl
import importlib.metadata
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tomllib
import venv
from dataclasses import dataclass
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).parents[2]
INSTALLATIONS_FOLDER = Path(os.environ.get("QUORATE_RELEASES", ROOT / "build" / "releases"))
MEMFD_MODULE = """
import os

if not hasattr(os, "memfd_create"):
    import ctypes

    os.MFD_CLOEXEC = 1
    os.memfd_create = lambda name, flags: ctypes.CDLL(None).memfd_create(name.encode(), flags)
"""
"""The second release needs this function, which conda-forge's Python lacks."""


@dataclass(frozen=True)
class Release:
    commit: str
    has_timeout_setting: bool = True
    """True if the release's nodes support `request_timeout_ms`."""

    @property
    def source(self) -> Path:
        return INSTALLATIONS_FOLDER / self.commit if self.commit else ROOT

    @property
    def bin(self) -> Path:
        """The folder with its `python` and `quorate`."""
        return self.source / ".venv" / "bin" if self.commit else Path(sys.executable).parent

    def __str__(self) -> str:
        return self.commit or "current"


RELEASES = [
    Release("f4cb35e", has_timeout_setting=False),
    Release("ec8aa74", has_timeout_setting=False),
    Release("273ee895"),
    Release("25663e11"),
    Release("646535b74"),
    Release("4392c5a55"),
    Release("b5a8e3e37"),
    Release("7cd974b75"),
    Release("b4ee877f6"),
    Release("f732aa58a"),
]
"""All releases, oldest first. To add a release, add its line, and its origin in `origins.py`."""
FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH, NINTH = RELEASES[:9]
PREVIOUS = RELEASES[-1]
CURRENT = Release("")
"""The version in this checkout, as a `Release`."""


def git(*arguments: str) -> bytes:
    """Run git in this repository, and return its output."""
    done = subprocess.run(["git", "-C", ROOT, *arguments], capture_output=True, check=False)
    assert done.returncode == 0, f"these tests need the whole history (git fetch --unshallow): {done.stderr.decode()}"
    return done.stdout


def install(release: Release) -> Release:
    """Install `release` as plain Python, with the packages that it was released with, unless it is installed.

    It runs from its sources, and shares the packages of which this checkout has the same version. Building a wheel and
    downloading everything again would take longer than the tests.
    """
    folder, shared = release.source, sysconfig.get_path("purelib")
    INSTALLATIONS_FOLDER.mkdir(parents=True, exist_ok=True)
    with (INSTALLATIONS_FOLDER / f"{release.commit}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        stamp, versions = folder / ".installed", f"{shared} {sorted(_installed_versions().items())}"
        if not stamp.exists() or stamp.read_text() != versions:
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            subprocess.run(["tar", "-x", "-C", folder], input=git("archive", release.commit), check=True)
            venv.create(folder / ".venv", symlinks=True)
            project = tomllib.loads((folder / "pyproject.toml").read_text())["project"]
            if missing := _missing_dependencies(folder, project):
                pip = [sys.executable, "-m", "pip", "--python", release.bin / "python", "--disable-pip-version-check"]
                subprocess.run([*pip, "--quiet", "install", "--no-compile", *missing], check=True)
            _link_sources(release, project, shared)
            stamp.write_text(versions)
    return release


def _installed_versions() -> dict[str, str]:
    """The version of each package of this checkout."""
    return {_normalise_package_name(found.name): found.version for found in importlib.metadata.distributions()}


def _normalise_package_name(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def _missing_dependencies(folder: Path, project) -> list[str]:
    """The release's pinned dependencies that this checkout lacks, or has in another version."""
    locked, present = folder / "requirements" / "runtime.txt", _installed_versions()
    lines = re.findall(r"^\w[^\\#\n]*", locked.read_text(), re.M) if locked.exists() else project["dependencies"]
    pins = [pin for pin in map(Requirement, lines) if pin.marker is None or pin.marker.evaluate()]
    return [str(pin) for pin in pins if present.get(_normalise_package_name(pin.name), "0") not in pin.specifier]


def _link_sources(release: Release, project, shared: str) -> None:
    """Make an editable installation of `release` by hand: write its source path, its metadata and its command."""
    (packages,) = release.source.glob(".venv/lib/*/site-packages")
    (packages / "memfd.py").write_text(MEMFD_MODULE)
    (packages / "quorate.pth").write_text(f"{release.source / 'src'}\n{shared}\nimport memfd\n")
    (version,) = re.findall(r'^__version__ = "(.+)"', (release.source / "src/quorate/__init__.py").read_text(), re.M)
    metadata = packages / f"quorate-{version}.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: quorate\nVersion: {version}\n")
    with (metadata / "entry_points.txt").open("w") as file:
        for group, entries in {"console_scripts": project["scripts"], **project.get("entry-points", {})}.items():
            print(f"[{group}]", *(f"{name} = {target}" for name, target in entries.items()), sep="\n", file=file)
    module, function = project["scripts"]["quorate"].split(":")
    command = release.bin / "quorate"
    command.write_text(f"#!{release.bin / 'python'}\nfrom {module} import {function}\nraise SystemExit({function}())\n")
    command.chmod(0o755)
