"""Style rules that the linters do not check: a purpose for each module, no sleeps, no imports of test files.

The lists of exceptions should only shrink: an unused entry must be removed, and a new one needs a reason beside it.
"""

import ast

import pytest

from tests.support.project.source_tree import ROOT, SourceFile, find_calls, imported_modules, source_files

FILES_ALLOWED_TO_SLEEP = frozenset(
    {
        "src/quorate_testing/processes.py",
        "src/quorate/client/calls/synchronous.py",
        "src/quorate/cli/data/feeds.py",
        "src/quorate/cli/data/indexes.py",
        "src/quorate/adapters/storage/rocksdb_space.py",
        "src/quorate/server/directory/data_directory.py",
        "src/quorate/server/runtime/output.py",
        "src/quorate/cli/connections/cluster_link.py",
        "src/quorate/cli/connections/link.py",
        "src/quorate/cli/import_export/redis/copier.py",
        "src/quorate/cli/import_export/redis/follower.py",
        "src/quorate/cli/import_export/redis/import_options.py",
    }
)
"""The files that may call `time.sleep`. A start waits for the lock of a process that is ending. Commands poll a
membership change, a backfill or a change feed. Closing a store polls for the end of its flush, because RocksDB's own
wait can hang, and a thread rests between the removals of logs.
The thread that writes the log pauses between batches.
The synchronous client pauses between retries. An import that follows Redis polls for changes and
Ctrl-C, and waits for a quiet period. `import --rate` pauses between batches. No event reports the exit of
a process that is not a child."""

BANNED_CALLS = frozenset({"asyncio.as_completed", "asyncio.get_event_loop"})
SLEEP_CALLS = frozenset({"time.sleep", "asyncio.sleep"})
CLOCKLESS_TESTS = (
    *(f"tests/{kind}/" for kind in ("unit", "property", "conformance", "simulation", "guarantees")),
    *(f"tests/support/{subject}/" for subject in ("clusters", "scenarios", "protocols", "disks", "project")),
)


def style_violations(file: SourceFile) -> list[str]:
    """Return the style violations of one file, as readable lines."""
    tree = file.tree()
    breaches = []
    if file.text.strip() and not ast.get_docstring(tree):
        breaches.append(f"{file.path} does not say what it is for")
    breaches += [
        f"{file.path}:{line}: {name}() is banned"
        for line, name, arguments in find_calls(tree)
        if _is_banned_call(file, name, arguments)
    ]
    if "tests." in file.text:
        breaches += [
            f"{file.path}:{line}: {module} is a test file. Move what is shared to a module without `test_` in its name"
            for line, module in imported_modules(file, tree)
            if module.startswith("tests.") and ".test_" in module
        ]
    return breaches


def _is_banned_call(file: SourceFile, name: str, arguments: str) -> bool:
    if name in BANNED_CALLS:
        return True
    if arguments == "0":
        return False  # A sleep of zero waits for the loop's next turn, not for the clock.
    if file.path.startswith(CLOCKLESS_TESTS):
        return name in SLEEP_CALLS
    return name == "time.sleep" and file.path.startswith("src/") and file.path not in FILES_ALLOWED_TO_SLEEP


@pytest.mark.extended
@pytest.mark.parametrize("folder", ["src", "tests"])
def test_every_file_follows_the_style_rules(folder: str) -> None:
    files = source_files(folder)
    assert len(files) > 20, "the files were found"
    assert [breach for file in files for breach in style_violations(file)] == []


def test_unit_tests_are_in_the_folder_of_their_subject() -> None:
    assert not list((ROOT / "tests" / "unit").glob("test_*.py"))


def test_the_list_of_style_exemptions_has_no_unused_entry() -> None:
    files = {file.path: file for file in source_files("src") + source_files("tests")}
    for path in FILES_ALLOWED_TO_SLEEP:
        assert "time.sleep(" in files[path].text, f"{path} needs no exception any more"


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("src/quorate/base/x.py", "x = 1\n"),
        ("src/quorate/client/x.py", '"""P."""\nfor x in asyncio.as_completed(y):\n    pass\n'),
        ("src/quorate/client/x.py", '"""P."""\ntime.sleep(1)\n'),
        ("tests/unit/x.py", '"""P."""\nfrom tests.unit.test_y import helper\n'),
        ("tests/unit/x.py", '"""P."""\nfrom tests.unit import test_y\n'),
        ("tests/unit/x.py", '"""P."""\nimport tests.unit.test_y\n'),
        ("tests/unit/x.py", '"""P."""\nasync def f():\n    await asyncio.sleep(1)\n'),
    ],
)
def test_the_style_check_detects_each_kind_of_violation(path: str, text: str) -> None:
    assert len(style_violations(SourceFile(path, text))) == 1


def test_the_style_check_allows_a_sleep_of_zero_and_an_empty_file() -> None:
    turn = '"""P."""\nasync def f():\n    await asyncio.sleep(0)\n'
    for text in (turn, ""):
        assert style_violations(SourceFile("src/quorate/base/x.py", text)) == []
