"""`make compile` and the compilation in `make run`: interrupted, run twice in parallel, and while sources change.

The tool runs on a small checkout, whose setup.py reports its start and then waits for the test.
"""

import fcntl
import os
import shutil
import signal
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.project.small_package import Package, clean_environment

ROOT = Path(__file__).parents[2]
FAKE_SETUP_SCRIPT = """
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
FAKE_CLUSTER_SCRIPT = """
import signal, sys
stops = {signal.SIGINT, signal.SIGTERM}
signal.pthread_sigmask(signal.SIG_BLOCK, stops)
print("ready", flush=True)
sys.exit(signal.sigwait(stops))
"""

pytestmark = [
    pytest.mark.extended,
    pytest.mark.skipif(not Path(sysconfig.get_path("include"), "Python.h").exists(), reason="needs Python's headers"),
]


class Checkout:
    """A small source tree with the real compile tools and a fake compiler."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.package = Package(path / "src")
        (path / "tools").mkdir()
        for name in ("compile.py", "run.py"):
            shutil.copy(ROOT / "tools" / name, path / "tools")
        (path / "setup.py").write_text(FAKE_SETUP_SCRIPT)
        for name in ("pyproject.toml", "README.md"):
            (path / name).write_text("")
        # Replace `nice`: at the lowest priority, a test would wait for minutes on a busy machine.
        (path / "tools" / "nice").write_text('#!/bin/sh\nshift 2\nexec "$@"\n')
        (path / "tools" / "nice").chmod(0o755)
        self.begun, self.go_on = path / "begun", path / "go_on"
        os.mkfifo(self.begun)
        os.mkfifo(self.go_on)
        self._started_processes: list[subprocess.Popen[str]] = []

    def compile(self) -> subprocess.Popen[str]:
        return self._start("compile.py")

    def run(self, **variables: str) -> tuple[subprocess.Popen[str], str]:
        """Start the command behind `make run`. Returns the process and its first line of output."""
        process = self._start("run.py", sys.executable, "-c", FAKE_CLUSTER_SCRIPT, **variables)
        assert process.stdout is not None
        first = process.stdout.readline()
        assert process.stdout.readline() == "ready\n"
        return process, first

    def _start(self, tool: str, *arguments: str, **variables: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [sys.executable, str(self.path / "tools" / tool), *arguments],
            env={
                **clean_environment(), "PYTHONPATH": str(self.path / "src"), "CC": sys.executable,
                "BEGUN": str(self.begun), "GO_ON": str(self.go_on), "PATH": str(self.path / "tools"), **variables,
            },
            stdout=subprocess.PIPE, text=True, process_group=0,
        )  # fmt: skip
        self._started_processes.append(process)
        return process

    def wait_begun(self) -> None:
        assert self.begun.read_text() == "begun"

    def wait_ended(self) -> None:
        with (self.path / "build" / "compile.lock").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_SH)

    def builds(self) -> list[Path]:
        return list((self.package.path / "compiled").glob("*"))

    def close(self) -> None:
        for process in self._started_processes:
            if process.poll() is None:
                os.killpg(process.pid, 9)
            process.communicate()
        # Release any compiler that still waits in the background: it reads an empty instruction, and fails.
        os.close(os.open(self.go_on, os.O_RDWR))


@pytest.fixture
def checkout(tmp_path: Path) -> Iterator[Checkout]:
    made = Checkout(tmp_path)
    yield made
    made.close()


def last_line(process: subprocess.Popen[str]) -> str:
    return process.communicate(timeout=60)[0].splitlines()[-1]


def test_a_compiled_build_becomes_visible_only_when_it_is_complete(checkout: Checkout) -> None:
    process = checkout.compile()
    checkout.wait_begun()
    assert checkout.package.ask().stdout.startswith("pure Python: not compiled")
    checkout.go_on.write_text("build")
    assert last_line(process) == "The hot modules are compiled."
    assert checkout.package.ask().stdout.startswith("compiled")


def test_an_interrupted_build_leaves_nothing_usable(checkout: Checkout) -> None:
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


def test_two_concurrent_builds_compile_once(checkout: Checkout) -> None:
    first = checkout.compile()
    checkout.wait_begun()
    second = checkout.compile()
    assert second.stdout is not None and second.stdout.readline().startswith("Compiling")
    checkout.go_on.write_text("build")
    assert last_line(first) == last_line(second) == "The hot modules are compiled."


def test_a_source_that_changes_during_the_build_runs_as_python_instead_of_from_the_outdated_build(
    checkout: Checkout,
) -> None:
    process = checkout.compile()
    checkout.wait_begun()
    (checkout.package.path / "one.py").write_text("# changed\n")
    checkout.go_on.write_text("build")
    assert last_line(process) == "The sources have changed meanwhile. Compile again."
    assert len(checkout.builds()) == 1
    assert checkout.package.ask().stdout.startswith("pure Python: changed since they were compiled")


def press_ctrl_c(process: subprocess.Popen[str]) -> str:
    os.killpg(process.pid, signal.SIGINT)
    return last_line(process)


def test_ctrl_c_leaves_the_background_compiler_running_and_says_so(checkout: Checkout) -> None:
    process, first = checkout.run()
    assert "being compiled" in first
    checkout.wait_begun()
    assert "still running" in press_ctrl_c(process)
    assert process.returncode == signal.SIGINT, "the cluster's own exit code"
    checkout.go_on.write_text("build")
    checkout.wait_ended()
    assert checkout.run()[1] == "Running the compiled modules.\n"


def test_make_run_starts_no_compiler_if_compiling_is_turned_off(checkout: Checkout) -> None:
    process, first = checkout.run(QUORATE_COMPILE="0")
    assert "QUORATE_COMPILE=0" in first
    process.terminate()
    assert process.communicate(timeout=60)[0] == "", "there is no compiler to report on"
    assert not (checkout.path / "build" / "compile.lock").exists()


def test_the_command_that_make_run_suggests_stops_the_background_compiler(checkout: Checkout) -> None:
    process, _ = checkout.run()
    checkout.wait_begun()
    report = press_ctrl_c(process)
    assert press_ctrl_c(checkout.run()[0]) == report
    subprocess.run(["sh", "-c", report.rpartition(": ")[2]], check=True)
    checkout.wait_ended()
    assert checkout.builds() == []


@pytest.mark.parametrize(("order", "report"), [("build", "are compiled"), ("fail", "could not be compiled")])
def test_make_run_reports_a_compiler_that_has_exited(checkout: Checkout, order: str, report: str) -> None:
    process, _ = checkout.run()
    checkout.wait_begun()
    checkout.go_on.write_text(order)
    checkout.wait_ended()
    process.terminate()
    assert report in last_line(process)
    assert process.returncode == signal.SIGTERM, "the cluster has received the signal"


def test_make_run_does_not_retry_a_build_that_has_failed(checkout: Checkout) -> None:
    process = checkout.compile()
    checkout.wait_begun()
    checkout.go_on.write_text("fail")
    assert last_line(process).startswith("The hot modules could not be compiled")
    assert process.returncode == 1, "make check must not pass without the compiled modules"
    assert "could not be compiled" in checkout.run()[1]
    assert checkout.builds() == []
