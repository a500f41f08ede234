"""The Makefile names only files that exist, and resumes its installations, even in targets that CI does not run."""

import re
import shutil
import subprocess

import pytest

from tests.support.project.source_tree import ROOT

SOURCE_PATH = re.compile(r"(?<![\w/.-])(?:benchmarks|deploy|docs|examples|requirements|src|tests|tools)/[\w./*-]+")
GENERATED_PATHS = ("src/quorate/compiled", "src/*.egg-info")


def test_every_path_in_the_makefile_exists():
    targets = re.search(r"^\.PHONY:(.*)", (ROOT / "Makefile").read_text(), re.MULTILINE)[1].split()
    # A dry run expands the paths that make assembles from parts. ARGS would replace the targets' own tests.
    dry_run = ["make", "--dry-run", "--always-make", "ARGS=", "COMPILED=yes", "PYTHON=python3", *targets]
    paths = set(SOURCE_PATH.findall(subprocess.check_output(dry_run, cwd=ROOT, text=True)))
    assert {"tests/unit/client", "tests/guarantees/bad_input", "requirements/dev.txt"} <= paths
    assert sorted(path for path in paths if not path.startswith(GENERATED_PATHS) and not any(ROOT.glob(path))) == []


@pytest.mark.parametrize(("target", "tools"), [("site", "site"), ("lowest", "release"), ("lock", "release")])
def test_an_interrupted_installation_of_tools_is_repeated(tmp_path, target, tools):
    shutil.copytree(ROOT / "requirements", tmp_path / "requirements")
    for name in ("Makefile", "pyproject.toml"):
        shutil.copy(ROOT / name, tmp_path)
    (tmp_path / "build" / f"{tools}-tools" / "bin").mkdir(parents=True)
    commands = subprocess.check_output(["make", "--dry-run", "ARGS=", target], cwd=tmp_path, text=True)
    assert f"--require-hashes -r requirements/{tools}.txt" in commands
