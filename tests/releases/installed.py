"""The releases of Quorate, each installed from the repository's history into a virtual environment of its own."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
INSTALLATIONS = Path(os.environ.get("QUORATE_RELEASES", ROOT / "build" / "releases"))


@dataclass(frozen=True)
class Release:
    commit: str
    rolling: bool = True
    """Its nodes work beside today's. Otherwise the upgrade needs a full stop."""
    has_timeout_setting: bool = True
    """Its nodes know `request_timeout_ms`."""

    @property
    def bin(self) -> Path:
        """The folder with its `python` and `quorate`."""
        return INSTALLATIONS / self.commit / ".venv" / "bin" if self.commit else Path(sys.executable).parent

    def __str__(self) -> str:
        return self.commit or "current"


RELEASES = [
    Release("f4cb35e", rolling=False, has_timeout_setting=False),
    Release("ec8aa74", has_timeout_setting=False),
    Release("29def68e", has_timeout_setting=False),
    Release("a61d8466"),
    Release("6d0ffc43"),
    Release("34e1f704"),
    Release("95e852c3"),
    Release("303cd1ce"),
    Release("17cf899e"),
    Release("302f9b50"),
    Release("06349544"),
]
"""Oldest first. To add a release, add its line."""
CURRENT = Release("")
"""This checkout."""


def git(*arguments: str) -> bytes:
    done = subprocess.run(["git", "-C", ROOT, *arguments], capture_output=True, check=False)
    assert done.returncode == 0, f"these tests need the whole history (git fetch --unshallow): {done.stderr.decode()}"
    return done.stdout


def install(release: Release) -> Release:
    """Install `release` as plain Python, with the packages that it was released with, unless it is installed."""
    folder = INSTALLATIONS / release.commit
    INSTALLATIONS.mkdir(parents=True, exist_ok=True)
    with (INSTALLATIONS / f"{release.commit}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / ".installed").exists():
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            subprocess.run(["tar", "-x", "-C", folder], input=git("archive", release.commit), check=True)
            subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder / ".venv"], check=True)
            pip = [sys.executable, "-m", "pip", "--python", release.bin / "python"]
            pip += ["--quiet", "--disable-pip-version-check", "install"]
            locked = folder / "requirements" / "runtime.txt"
            if locked.exists():
                subprocess.run([*pip, "--no-compile", "--require-hashes", "-r", locked], check=True)
            subprocess.run([*pip, "--no-compile", folder], env={**os.environ, "QUORATE_COMPILE": "0"}, check=True)
            (folder / ".installed").touch()
    return release
