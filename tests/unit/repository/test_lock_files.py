"""The lock files in `requirements/`: they fit to pyproject.toml, they are complete, and each package has its hashes."""

import re
import tomllib
from importlib import metadata

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.project.source_tree import ROOT

UPDATE_ADVICE = "run `make lock`"
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PROJECT_METADATA = PYPROJECT["project"]
EXTRAS = PROJECT_METADATA["optional-dependencies"]
REQUIREMENTS_BY_LOCK_FILE = {
    "runtime": PROJECT_METADATA["dependencies"],
    "compiler": PROJECT_METADATA["dependencies"] + EXTRAS["compiler"],
    "dev": PROJECT_METADATA["dependencies"] + EXTRAS["compiler"] + EXTRAS["plots"] + EXTRAS["dev"],
    "installer": PYPROJECT["dependency-groups"]["installer"],
    "release": PYPROJECT["dependency-groups"]["release"],
    "site": PYPROJECT["dependency-groups"]["site"],
}
LOCK_ENTRY_PATTERN = re.compile(r"^([A-Za-z0-9._-]+)==(\S+)(?: ; (.+?))?(?: \\)?$")


def read_lock_file(name: str) -> dict[str, list[str]]:
    """Return the lock file's lines by package. A package can have several versions, for different versions of
    Python."""
    found: dict[str, list[str]] = {}
    for entry in re.split(r"\n(?=\S)", (ROOT / "requirements" / f"{name}.txt").read_text()):
        first, *hashes = [line.strip() for line in entry.splitlines() if not line.strip().startswith("#")] or [""]
        if first:
            match = LOCK_ENTRY_PATTERN.match(first)
            assert match is not None, f"requirements/{name}.txt has '{first}'; {UPDATE_ADVICE}"
            assert hashes and all(re.match(r"--hash=sha256:[0-9a-f]{64}( \\)?$", line) for line in hashes), first
            found.setdefault(canonicalize_name(match[1]), []).append(match[2])
    return found


@pytest.mark.parametrize("name", REQUIREMENTS_BY_LOCK_FILE)
def test_each_lock_file_satisfies_pyproject(name: str) -> None:
    versions = read_lock_file(name)
    for requirement in map(Requirement, REQUIREMENTS_BY_LOCK_FILE[name]):
        if requirement.name != PROJECT_METADATA["name"]:
            found = versions.get(canonicalize_name(requirement.name), [])
            assert any(requirement.specifier.contains(version) for version in found), f"{requirement}; {UPDATE_ADVICE}"


@pytest.mark.parametrize("name", ["runtime", "compiler", "dev"])
def test_each_lock_file_includes_the_dependencies_of_its_packages(name: str) -> None:
    versions = read_lock_file(name)
    for package in versions:
        try:
            needed = metadata.requires(package) or []
        except metadata.PackageNotFoundError:
            continue  # For other platforms or versions of Python.
        for requirement in map(Requirement, needed):
            if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
                assert canonicalize_name(requirement.name) in versions, (
                    f"{package} needs {requirement}; {UPDATE_ADVICE}"
                )


def test_the_locked_packages_can_encrypt_backups() -> None:
    """Otherwise the tests of encryption would only be skipped."""
    assert max(int(version.split(".")[0]) for version in read_lock_file("runtime")["cryptography"]) >= 50


def test_runtime_dependencies_are_not_pinned_for_applications() -> None:
    requirements = [Requirement(text) for text in PROJECT_METADATA["dependencies"]]
    without_range = [one.name for one in requirements if ">=" not in {part.operator for part in one.specifier}]
    assert without_range == ["rocksdict"], "pin only what the stored format depends on, and give the rest a lower bound"


def test_lock_files_agree_with_each_other_and_name_no_registry() -> None:
    dev = read_lock_file("dev")
    for name in ("runtime", "compiler"):
        assert all(dev[package] == versions for package, versions in read_lock_file(name).items()), UPDATE_ADVICE
    for path in (ROOT / "requirements").iterdir():
        assert "://" not in path.read_text(), f"{path} names a server"
