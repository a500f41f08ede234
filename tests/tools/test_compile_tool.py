"""`make compile`, and compiling in the background: cut short, twice at once, and beside a change of the sources.

The tool works on a small checkout, whose setup.py says when it begins, and builds when it is told to go on.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.unit.package.test_compiled import Package

ROOT = Path(__file__).parents[2]
SETUP = """
import os, sys
from pathlib import Path
sys.path.insert(0, "src")
from quorate._compiled import PACKAGE_PATH, build_path
with open(os.environ["BEGUN"], "w") as begun:
    begun.write("begun")
with open(os.environ["GO_ON"]) as go_on:
    assert go_on.read() == "build", "told to fail"
build = Path("lib") / build_path().relative_to(PACKAGE_PATH.parent) / "quorate"
build.mkdir(parents=True)
"""

pytestmark = pytest.mark.skipif(
    not Path(sysconfig.get_path("include"), "Python.h").exists(), reason="needs Python's headers"
)


class Checkout:
    def __init__(self, path: Path) -> None:
        self.path = path
        (path / "src").mkdir()
        self.package = Package(path / "src")
        (path / "tools").mkdir()
        shutil.copy(ROOT / "tools" / "compile.py", path / "tools")
        (path / "setup.py").write_text(SETUP)
        for name in ("pyproject.toml", "README.md"):
            (path / name).write_text("")
        self.begun, self.go_on = path / "begun", path / "go_on"
        os.mkfifo(self.begun)
        os.mkfifo(self.go_on)
        self._started: list[subprocess.Popen[str]] = []

    def compile(self, *arguments: str) -> subprocess.Popen[str]:
        clean = {name: value for name, value in os.environ.items() if name != "QUORATE_PURE"}
        process = subprocess.Popen(
            [sys.executable, str(self.path / "tools" / "compile.py"), *arguments],
            env={
                **clean, "PYTHONPATH": str(self.path / "src"), "CC": sys.executable,
                "BEGUN": str(self.begun), "GO_ON": str(self.go_on),
            },
            stdout=subprocess.PIPE, text=True, process_group=0,
        )  # fmt: skip
        self._started.append(process)
        return process

    def wait_begun(self) -> None:
        assert self.begun.read_text() == "begun"

    def builds(self) -> list[Path]:
        return list((self.package.path / "compiled").glob("*"))

    def close(self) -> None:
        for process in self._started:
            if process.poll() is None:
                os.killpg(process.pid, 9)
            process.communicate()


@pytest.fixture
def checkout(tmp_path: Path) -> Iterator[Checkout]:
    made = Checkout(tmp_path)
    yield made
    made.close()


def last_line(process: subprocess.Popen[str]) -> str:
    return process.communicate(timeout=60)[0].splitlines()[-1]


def test_the_build_appears_when_it_is_complete(checkout: Checkout) -> None:
    process = checkout.compile()
    checkout.wait_begun()
    assert checkout.package.ask().stdout.startswith("pure Python: not compiled")
    checkout.go_on.write_text("build")
    assert last_line(process) == "The hot modules are compiled."
    assert checkout.package.ask().stdout.startswith("compiled")


def test_what_was_cut_short_leaves_nothing_that_counts(checkout: Checkout) -> None:
    process = checkout.compile()
    checkout.wait_begun()
    os.killpg(process.pid, 9)
    process.wait()
    assert checkout.package.ask().stdout.startswith("pure Python: not compiled")

    process = checkout.compile()
    checkout.wait_begun()
    checkout.go_on.write_text("build")
    assert last_line(process) == "The hot modules are compiled."
    assert not list((checkout.path / "build").glob("compiling-*"))


def test_two_at_once_compile_once(checkout: Checkout) -> None:
    first = checkout.compile()
    checkout.wait_begun()
    second = checkout.compile()
    assert second.stdout is not None and second.stdout.readline().startswith("Compiling")
    checkout.go_on.write_text("build")
    assert last_line(first) == last_line(second) == "The hot modules are compiled."


def test_a_source_that_changes_meanwhile_runs_as_it_is_now(checkout: Checkout) -> None:
    process = checkout.compile()
    checkout.wait_begun()
    (checkout.package.path / "one.py").write_text("# changed\n")
    checkout.go_on.write_text("build")
    assert last_line(process) == "The sources have changed meanwhile. Compile again."
    assert len(checkout.builds()) == 1
    assert checkout.package.ask().stdout.startswith("pure Python: changed since they were compiled")


def test_the_background_does_not_keep_anybody_waiting(checkout: Checkout) -> None:
    assert last_line(checkout.compile("--background")).startswith("Running plain Python. The hot modules are being")
    checkout.wait_begun()
    second = checkout.compile()
    assert second.stdout is not None and second.stdout.readline().startswith("Compiling")
    checkout.go_on.write_text("build")
    assert last_line(second) == "The hot modules are compiled."
    assert last_line(checkout.compile("--background")) == "Running the compiled modules."


def test_the_background_tries_once_what_cannot_be_compiled(checkout: Checkout) -> None:
    process = checkout.compile()
    checkout.wait_begun()
    checkout.go_on.write_text("fail")
    assert last_line(process).startswith("The hot modules could not be compiled")
    assert process.returncode == 1, "make check must not pass without the compiled modules"
    assert last_line(checkout.compile("--background")).startswith("Running plain Python: compiling failed.")
    assert checkout.builds() == []
