"""The release check resumes, and never counts an unfinished or outdated result. It runs here on a tiny project."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.release_check.__main__ import TARGETS
from tests.release_check.journal import Journal, Result
from tests.support.project.source_tree import ROOT

CASES = """
import os, pathlib, signal, pytest

@pytest.fixture
def name(request):
    with open("ran", "a") as file:
        file.write(request.param)
    yield
    if request.param == "b":
        exec(os.environ["IN_TEARDOWN"])

@pytest.mark.parametrize("name", "abc", indirect=True)
def test_case(name):
    pass

def test_skipped():
    pytest.skip("no such program")
"""


class Project:
    def __init__(self, path: Path, pytest_options: str = "") -> None:
        self.path = path
        (path / "test_cases.py").write_text(CASES)
        (path / "Makefile").write_text(f"test releases:\n\t{sys.executable} -m pytest -q {pytest_options} $(ARGS)\n")
        (path / ".ci").mkdir()
        (path / ".ci/install-programs").write_text('#!/bin/sh\nmkdir -p "$1" && install /dev/null "$1/$2-programs"\n')
        (path / ".ci/install-programs").chmod(0o755)
        (path / ".gitignore").write_text("ran\nbuild\n__pycache__\n")
        subprocess.run(["git", "init", "--quiet", path], check=True)

    def check(self, *arguments: str, in_teardown: str = "") -> tuple[bool, str]:
        """Return whether the check has passed, and the cases that it has run."""
        (self.path / "ran").write_text("")
        variables = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "IN_TEARDOWN": in_teardown}
        done = subprocess.run(
            [sys.executable, "-m", "tests.release_check", *arguments],
            cwd=self.path,
            env={"PATH": os.environ["PATH"], **variables},
            capture_output=True,
            text=True,
            check=False,
            start_new_session=True,  # The cases signal their whole process group.
        )
        self.table = " ".join(done.stdout.partition("| target")[2].split())
        return done.returncode == 0, (self.path / "ran").read_text()


@pytest.mark.extended
@pytest.mark.parametrize("signal", ["SIGINT", "SIGKILL"])
def test_an_interrupted_check_resumes_with_the_unfinished_test(tmp_path, signal):
    project = Project(tmp_path)
    assert project.check("test", "releases", in_teardown=f"os.killpg(0, signal.{signal})") == (False, "ab")
    assert project.check("--table") == (False, "")
    assert "test | interrupted | 1 | 0 | 0" in project.table and "releases | not run" in project.table
    assert project.check("test") == (True, "bc")
    assert "test | passed | 3 | 0 | 1" in project.table and "1 skipped: no such program" in project.table


@pytest.mark.extended
@pytest.mark.parametrize(("options", "fault"), [("", "1 / 0"), ("-p xdist.plugin -n 1", "os._exit(1)")])
def test_a_failed_test_runs_again_and_stays_in_the_table(tmp_path, options, fault):
    project = Project(tmp_path, options)
    assert project.check("test", in_teardown=fault) == (False, "abc")
    assert "test | failed | 2 | 1 | 1" in project.table
    assert project.check("test") == (True, "b")
    assert "test_case[b]" in project.table


@pytest.mark.extended
def test_results_count_only_for_the_files_and_the_selection_that_gave_them(tmp_path):
    project = Project(tmp_path)
    assert project.check("test", "--select", "test_cases.py::test_case[a]") == (True, "a")
    assert project.check("test", "releases") == (True, "abcabc")
    (tmp_path / "page.md").touch()
    assert project.check("releases") == (True, "")
    assert project.check("test", in_teardown="pathlib.Path('source.py').touch()") == (False, "abc")
    assert project.check("releases", "--table") == (False, "")


@pytest.mark.extended
def test_a_changed_test_file_repeats_only_its_own_tests(tmp_path):
    project = Project(tmp_path)
    other = tmp_path / "tests/test_other.py"
    other.parent.mkdir()
    other.write_text("def test_other(): open('ran', 'a').write('x')")
    assert project.check("releases") == (True, "abcx")
    other.write_text("def test_other(): open('ran', 'a').write('y')")
    assert project.check("releases", "--table") == (False, "")
    assert project.check("releases") == (True, "y")
    (tmp_path / "tests/helper.py").touch()
    assert project.check("releases") == (True, "abcy")


@pytest.mark.extended
def test_programs_are_installed_and_a_missing_one_fails_the_check(tmp_path):
    project = Project(tmp_path)
    need = "from tests.support.project.programs import require_programs; require_programs('{}')".format
    assert project.check("test", in_teardown=need("absent-program")) == (False, "abc")
    assert project.check("test", in_teardown=need("all-programs")) == (True, "b")


def test_a_torn_line_costs_only_its_own_result(tmp_path):
    journal = Journal(tmp_path / "journal")
    for name in "ab":
        journal.append(Result(name, "passed"))
    journal.path.write_bytes(journal.path.read_bytes()[:-3])
    journal.append(Result("c", "passed"))
    assert journal.passed_names() == {"a", "c"}


@pytest.mark.parametrize("name", [name for name, target in TARGETS.items() if target.runs_pytest])
def test_each_target_passes_the_journal_to_pytest_and_keeps_its_own_tests(name):
    def words(arguments):
        command = ["make", "--dry-run", name, f"ARGS={arguments}", "COMPILED=yes", "PYTHON=python3"]
        return subprocess.check_output(command, cwd=ROOT, text=True).replace(";", " ").split()

    found = words("--journal")
    assert found.count("--journal") == " ".join(found).count("-m pytest") > 0
    assert [word for word in found if word != "--journal"] == words("")
