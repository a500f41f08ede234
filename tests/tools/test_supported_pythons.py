"""make and pip name the supported versions of Python before anything else fails."""

import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.specifiers import SpecifierSet

ROOT = Path(__file__).parents[2]
REQUIRED_PYTHON = SpecifierSet(tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["requires-python"])
SUPPORTED_MINORS = [minor for minor in range(100) if f"3.{minor}" in REQUIRED_PYTHON]
SUPPORTED_TEXT = f"needs Python 3.{SUPPORTED_MINORS[-1]}"
UNSUPPORTED_MINORS = [SUPPORTED_MINORS[0] - 1, SUPPORTED_MINORS[-1] + 1]
FAKE_PYTHON_SCRIPT = """#!/bin/sh
case $1 in
  -V) echo Python 3.{minor}.0 ;;
  -c) code=$2; shift 2; exec '{python}' -S -c "import sys; sys.version_info = (3, {minor}); $code" "$@" ;;
  *) echo "$0 $*" >> calls; exit 1 ;;
esac
"""


def make(folder: Path, pythons: dict[str, int], *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run make with only these Pythons on the PATH. Each is a fake that logs real commands to `calls`, and fails."""
    shutil.copytree(ROOT / "requirements", folder / "requirements")
    for name in ("Makefile", "pyproject.toml"):
        shutil.copy(ROOT / name, folder)
    programs = folder / "bin"
    programs.mkdir()
    for name in ("make", "sed", "rm"):
        (programs / name).symlink_to(str(shutil.which(name)))
    for name, minor in pythons.items():
        (programs / name).write_text(FAKE_PYTHON_SCRIPT.format(minor=minor, python=sys.executable))
        (programs / name).chmod(0o755)
    environment = {"PATH": str(programs)}
    return subprocess.run(
        ["make", *arguments], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )


def test_the_package_classifiers_list_the_supported_python_versions() -> None:
    assert re.findall(r'Python :: 3\.(\d+)"', (ROOT / "pyproject.toml").read_text()) == list(map(str, SUPPORTED_MINORS))
    assert (ROOT / ".python-version").read_text().strip() in REQUIRED_PYTHON


@pytest.mark.parametrize("target", ["run", "test"])
@pytest.mark.parametrize("pythons", [{}, *({"python3": minor} for minor in UNSUPPORTED_MINORS)], ids=str)
def test_make_lists_the_supported_versions_if_it_finds_no_supported_python(
    tmp_path: Path, target: str, pythons: dict[str, int]
) -> None:
    done = make(tmp_path, pythons, target)
    assert done.returncode and SUPPORTED_TEXT in done.stderr
    assert not (tmp_path / "calls").exists()


@pytest.mark.parametrize(
    ("default", "chosen"),
    [(SUPPORTED_MINORS[0], "python3"), (UNSUPPORTED_MINORS[1], f"python3.{SUPPORTED_MINORS[-1]}")],
)
def test_make_uses_a_supported_python_on_the_path(tmp_path: Path, default: int, chosen: str) -> None:
    make(tmp_path, {"python3": default, f"python3.{SUPPORTED_MINORS[-1]}": SUPPORTED_MINORS[-1]}, "run")
    assert (tmp_path / "calls").read_text().startswith(f"{tmp_path}/bin/{chosen} -m venv")


def test_make_does_not_replace_a_python_that_the_user_names(tmp_path: Path) -> None:
    done = make(tmp_path, {"python3": SUPPORTED_MINORS[0], "newest": UNSUPPORTED_MINORS[1]}, "run", "PYTHON=newest")
    assert done.returncode and SUPPORTED_TEXT in done.stderr
    assert not (tmp_path / "calls").exists()


@pytest.mark.parametrize("minor", UNSUPPORTED_MINORS)
def test_the_build_backend_names_the_supported_pythons_before_it_imports_any_package(minor: int) -> None:
    program = f"import sys; sys.version_info = (3, {minor}); import build_backend"
    done = subprocess.run(
        [sys.executable, "-S", "-c", program], cwd=ROOT / "tools", capture_output=True, text=True, check=False
    )
    assert done.returncode and SUPPORTED_TEXT in done.stderr and "Traceback" not in done.stderr
