"""Installs packages for Python and Node.js from their registries, each set in a folder under `build/foreign`.

Installed sets are used again. Tests are skipped if a registry cannot be reached, except in a release check.
"""

import fcntl
import hashlib
import shutil
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path

from tests.support.project.programs import require_programs, stop_for_missing

_INSTALL_FOLDER = Path(__file__).parents[2] / "build" / "foreign"
_CANNOT_CONNECT = ("connection broken", "ENOTFOUND", "EAI_AGAIN", "ECONNREFUSED", "ECONNRESET", "ETIMEDOUT")
"""What pip and npm write if they cannot connect."""
_NPM_BEFORE = "2027-01-08"
"""npm resolves indirect dependencies as of this date."""
_TIMEOUT_S = 250
_unreachable: set[str] = set()
"""Installers that could not connect: they are not tried again, because each try takes a while."""


def install_packages(packages: str, *, for_node: bool) -> Path:
    """A virtual environment with these packages, or a folder with `node_modules`."""
    if for_node:
        require_programs("node", "npm")
    key = f"{packages} {for_node} {_NPM_BEFORE} {sys.version}"
    folder = _INSTALL_FOLDER / hashlib.sha256(key.encode()).hexdigest()[:16]
    finished = folder / "installed"
    _INSTALL_FOLDER.mkdir(parents=True, exist_ok=True)
    with folder.with_suffix(".lock").open("ab") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Another worker of the test run may need the same packages.
        if finished.exists():
            return folder
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        if for_node:
            options = ["--prefix", str(folder), "--before", _NPM_BEFORE, "--no-audit", "--no-fund"]
            _run_installer("npm", "npm", "install", *options, *packages.split())
        else:
            _run_command(sys.executable, "-m", "venv", "--without-pip", str(folder))
            pip = [
                sys.executable,
                "-m",
                "pip",
                "--python",
                str(folder / "bin" / "python"),
                "--disable-pip-version-check",
            ]
            _run_installer("pip", *pip, "install", "--no-compile", *packages.split())
        finished.touch()
    return folder


@cache
def java_class_path(folder: Path) -> str:
    """Install the libraries of the `pom.xml` in this folder, and return their paths."""
    with tempfile.NamedTemporaryFile() as file:
        goals = ["enforcer:enforce", "dependency:build-classpath"]
        done = _run_command("mvn", "-q", "-B", "-f", str(folder), *goals, f"-Dmdep.outputFile={file.name}")
        assert done.returncode == 0, done.stdout
        return Path(file.name).read_text()


def java_command(folder: Path) -> list[str]:
    """The start of a command that runs a Java program with the libraries of the `pom.xml` in this folder."""
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", java_class_path(folder)]


def run_checked(*command: str | Path, folder: Path | None = None) -> None:
    """Run a command, which must succeed."""
    done = _run_command(*command, folder=folder)
    assert done.returncode == 0, done.stdout


def _run_installer(installer: str, *command: str) -> None:
    if installer not in _unreachable:
        done = _run_command(*command)
        if done.returncode and any(sign in done.stdout for sign in _CANNOT_CONNECT):
            _unreachable.add(installer)
    if installer in _unreachable:
        stop_for_missing(f"{installer} cannot reach its registry, which these tests install from")
    assert done.returncode == 0, done.stdout


def _run_command(*command: str | Path, folder: Path | None = None) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command,
        cwd=folder,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=_TIMEOUT_S,
        check=False,
    )
