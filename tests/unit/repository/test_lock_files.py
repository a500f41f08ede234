"""The lock files in `requirements/`: they fit to pyproject.toml, they are complete, and each package has its hashes."""

from __future__ import annotations

import re
import tomllib
from importlib import metadata

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.unit.source_tree import ROOT

UPDATE = "run `make lock`"
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PROJECT = PYPROJECT["project"]
EXTRAS = PROJECT["optional-dependencies"]
WANTED = {
    "runtime": PROJECT["dependencies"],
    "compiler": PROJECT["dependencies"] + EXTRAS["compiler"],
    "dev": PROJECT["dependencies"] + EXTRAS["compiler"] + EXTRAS["plots"] + EXTRAS["dev"],
    "installer": PYPROJECT["dependency-groups"]["installer"],
    "release": PYPROJECT["dependency-groups"]["release"],
}
ENTRY = re.compile(r"^([A-Za-z0-9._-]+)==(\S+)(?: ; (.+?))?(?: \\)?$")


def locked(name: str) -> dict[str, list[str]]:
    """Return the lock file's lines by package. A package can have several versions, for different versions of
    Python."""
    found: dict[str, list[str]] = {}
    for entry in re.split(r"\n(?=\S)", (ROOT / "requirements" / f"{name}.txt").read_text()):
        first, *hashes = [line.strip() for line in entry.splitlines() if not line.strip().startswith("#")] or [""]
        if first:
            match = ENTRY.match(first)
            assert match is not None, f"requirements/{name}.txt has '{first}'; {UPDATE}"
            assert hashes and all(re.match(r"--hash=sha256:[0-9a-f]{64}( \\)?$", line) for line in hashes), first
            found.setdefault(canonicalize_name(match[1]), []).append(match[2])
    return found


@pytest.mark.parametrize("name", WANTED)
def test_each_lock_file_satisfies_pyproject(name: str) -> None:
    versions = locked(name)
    for requirement in map(Requirement, WANTED[name]):
        if requirement.name != PROJECT["name"]:
            found = versions.get(canonicalize_name(requirement.name), [])
            assert any(requirement.specifier.contains(version) for version in found), f"{requirement}; {UPDATE}"


@pytest.mark.parametrize("name", ["runtime", "compiler", "dev"])
def test_each_lock_file_includes_the_dependencies_of_its_packages(name: str) -> None:
    versions = locked(name)
    for package in versions:
        try:
            needed = metadata.requires(package) or []
        except metadata.PackageNotFoundError:
            continue  # For other platforms or versions of Python.
        for requirement in map(Requirement, needed):
            if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
                assert canonicalize_name(requirement.name) in versions, f"{package} needs {requirement}; {UPDATE}"


def test_runtime_dependencies_are_not_pinned_for_applications() -> None:
    requirements = [Requirement(text) for text in PROJECT["dependencies"]]
    without_range = [one.name for one in requirements if ">=" not in {part.operator for part in one.specifier}]
    assert without_range == ["rocksdict"], "pin only what the stored format depends on, and give the rest a lower bound"


def test_lock_files_agree_with_each_other_and_name_no_registry() -> None:
    dev = locked("dev")
    for name in ("runtime", "compiler"):
        assert all(dev[package] == versions for package, versions in locked(name).items()), UPDATE
    for path in (ROOT / "requirements").iterdir():
        assert "://" not in path.read_text(), f"{path} names a server"
