"""Run every tier of tests, and end with a table of the results.

    make release-check
    make release-check ARGS="test-slow-virtual foreign"
    make release-check ARGS="test --select tests/unit/base"

It first installs the programs that the tests need. A test that still lacks one fails.

Run the same command again to resume. While the checkout is unchanged, no target or test that has passed runs again.
The exit code is 0 only if all chosen targets have passed.
"""

import argparse
import os
import subprocess
import sys
import time
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

from tests.release_check.journal import TEST_FILES, WHOLE_TARGET, Journal, Result
from tests.release_check.table import format_table


class Target(NamedTuple):
    """A target of the Makefile."""

    runs_pytest: bool = True
    ignores: tuple[str, ...] = ()
    """Patterns of files whose changes do not start it over. `Journal` still repeats a changed test file."""
    optional_because: str = ""
    """If set, it runs only when it is named."""


_TESTS_AND_PAGES: Final = (TEST_FILES, "**/*.md", "docs/**")
_TESTS_AND_NOTES: Final = (TEST_FILES, "docs/internals/**", "docs/images/**", "*.md")
TARGETS: Final = {
    "static": Target(runs_pytest=False),
    "site": Target(runs_pytest=False),
    "macos": Target(ignores=_TESTS_AND_PAGES),
    "test": Target(),
    "test-extended": Target(),
    "releases": Target(ignores=_TESTS_AND_PAGES),
    "test-compiled": Target(ignores=_TESTS_AND_PAGES),
    "test-slow-virtual": Target(ignores=_TESTS_AND_PAGES),
    "test-slow-processes": Target(ignores=_TESTS_AND_NOTES),
    "foreign": Target(ignores=_TESTS_AND_NOTES),
    "lowest": Target(ignores=_TESTS_AND_PAGES),
    "sim": Target(runs_pytest=False, ignores=_TESTS_AND_PAGES, optional_because="searches fresh seeds"),
    "trials": Target(runs_pytest=False, ignores=_TESTS_AND_PAGES, optional_because="searches fresh seeds"),
    "fuzz": Target(runs_pytest=False, ignores=_TESTS_AND_PAGES, optional_because="searches fresh seeds"),
    "instructions": Target(runs_pytest=False, ignores=_TESTS_AND_PAGES, optional_because="needs valgrind"),
    "vm": Target(runs_pytest=False, optional_because="needs root, and boots a virtual machine"),
}
FOLDER: Final = Path("build/release-check")
PROGRAMS: Final = Path("build/bin")
_JOURNALS_PER_TARGET_MAX: Final = 5
_STOP_TIMEOUT_S: Final = 60


def main() -> int:
    options = _parse_arguments()
    names = options.targets or [name for name, target in TARGETS.items() if not target.optional_because]
    FOLDER.mkdir(parents=True, exist_ok=True)
    for name in names if options.fresh else ():
        _journal_of(name, options.select).path.unlink(missing_ok=True)
    try:
        if not options.table and subprocess.call([".ci/install-programs", PROGRAMS, "all"], env=_environment()):
            print("Not all programs could be installed. The tests that need them will fail.", flush=True)
        for name in () if options.table else names:
            _run_unless_passed(name, options.select)
    except KeyboardInterrupt:
        print("\nInterrupted. To resume, run the command again, without --fresh.")

    journals = {name: _journal_of(name, options.select) for name in TARGETS}
    shown = {name: journal for name, journal in journals.items() if name in names or journal.path.exists()}
    left_out = {name: _why_left_out(target) for name, target in TARGETS.items() if name not in shown}
    print(f"\nOnly these tests: {options.select}\n" if options.select else "")
    print(format_table(shown, left_out))
    return 0 if all(WHOLE_TARGET in journals[name].passed_names() for name in names) else 1


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("targets", nargs="*", metavar="TARGET", help=f"any of: {', '.join(TARGETS)}")
    parser.add_argument("--select", default="", metavar="ARGS", help="arguments for pytest; results are kept apart")
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument("--fresh", action="store_true", help="discard the results so far")
    modes.add_argument("--table", action="store_true", help="only print the results so far")
    options = parser.parse_args()
    if unknown := [name for name in options.targets if name not in TARGETS]:
        parser.error(f"no target is named {unknown[0]}. Choose from: {', '.join(TARGETS)}")
    return options


def _why_left_out(target: Target) -> str:
    return f"runs only if named: it {target.optional_because}" if target.optional_because else "not named"


def _journal_of(name: str, selection: str) -> Journal:
    """Return the journal for the checkout as it is now. Uncommitted files count, unless git ignores them."""
    settings = [os.environ.get(variable) for variable in ("SAMPLE_SEED", "QUORATE_PURE")]
    digest = sha256(repr([sys.version, selection, *settings]).encode())
    excluded = [f":(exclude,glob){pattern}" for pattern in TARGETS[name].ignores]
    listing = subprocess.check_output(
        ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", *excluded]
    )
    for path in sorted(map(Path, os.fsdecode(listing).split("\0"))):
        if path.is_file():
            digest.update(bytes(path) + sha256(path.read_bytes()).digest())
    return Journal(FOLDER / f"{name}.{digest.hexdigest()[:16]}.jsonl")


def _run_unless_passed(name: str, selection: str) -> None:
    journal = _journal_of(name, selection)
    if WHOLE_TARGET in journal.passed_names():
        return
    print(f"== make {name} ({len(journal.passed_names())} tests have passed before)", flush=True)
    verdict = Result(WHOLE_TARGET, "interrupted")
    journal.append(verdict)  # In case this process is killed.
    for path in sorted(FOLDER.glob(f"{name}.*.jsonl"), key=os.path.getmtime)[:-_JOURNALS_PER_TARGET_MAX]:
        path.unlink()
    arguments = f"-p tests.release_check.plugin --journal={journal.path} {selection}"
    began_s = time.monotonic()
    try:
        code = _run_make(name, arguments if TARGETS[name].runs_pytest else "")
        verdict.outcome = "failed" if code else "passed"
        verdict.reason = f"`make {name}` exited with {code}" if code else ""
    finally:
        verdict.seconds = time.monotonic() - began_s
        current = _journal_of(name, selection)
        if current.path == journal.path:
            journal.append(verdict)
        else:  # The results describe neither the old files nor the new ones.
            journal.path.unlink()
            current.append(Result(WHOLE_TARGET, "interrupted", reason="files changed while it ran"))


def _environment() -> dict[str, str]:
    """With these variables, a test fails if it lacks a program (`tests.support.project.programs`)."""
    path = os.pathsep.join([str(PROGRAMS.resolve()), os.environ["PATH"], "/usr/sbin"])
    return os.environ | {"CI": "true", "RELEASE_CHECK": "true", "PATH": path}


def _run_make(name: str, arguments: str) -> int:
    command = ["make", "--no-print-directory", name, f"ARGS={arguments}"]
    process = subprocess.Popen(command, env=_environment())
    try:
        return process.wait()
    except KeyboardInterrupt:
        process.wait(_STOP_TIMEOUT_S)  # Ctrl-C has reached the tests too, which now stop their nodes.
        raise


if __name__ == "__main__":
    sys.exit(main())
