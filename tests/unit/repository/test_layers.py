"""The layers of ARCHITECTURE.md hold. `.importlinter` lists them."""

from __future__ import annotations

import ast
import subprocess
import sys
from collections import Counter
from pathlib import Path

from tests.support.project.source_tree import PACKAGE, ROOT, TESTING_PACKAGE, imported_modules, source_files

EXEMPT_FROM_IMPORT_LIMIT = (
    "src/quorate/node/node.py",
    "src/quorate/node/messages.py",
    "src/quorate/replica/storage.py",
    "src/quorate/server/process.py",
)
"""These only assemble parts, so they name each one."""
IMPORTS_MAX = 30
FILES_MAX = 25


def module_of(name: str) -> str:
    """The module that an imported `name` is, or comes from."""
    return name if (ROOT / "src" / f"{name.replace('.', '/')}.py").exists() else name.rpartition(".")[0]


def test_modules_import_only_from_lower_layers() -> None:
    command = [Path(sys.executable).with_name("lint-imports"), "--no-cache"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_no_module_has_too_many_imports_and_no_folder_has_too_many_files() -> None:
    files = source_files("src/quorate")
    for file in files:
        ours = {module_of(name) for _, name in imported_modules(file) if name.startswith(f"{PACKAGE}.")}
        assert len(ours) <= IMPORTS_MAX or file.path in EXEMPT_FROM_IMPORT_LIMIT, (
            f"{file.path} imports {len(ours)} modules"
        )
    folders = Counter(str(Path(file.path).parent) for file in files)
    assert {folder: count for folder, count in folders.items() if count > FILES_MAX} == {}


def test_protocol_front_ends_leave_all_writes_to_the_data_layer() -> None:
    """What a command writes is decided in `data/`, so that it is the same for every protocol."""
    for file in source_files("src/quorate/api"):
        for node in ast.walk(file.tree()):
            name = getattr(node, "name" if isinstance(node, ast.alias) else "attr", None)
            assert name not in ("Change", "DELETE"), file.path
            assert not (isinstance(node, ast.Call) and ast.unparse(node.func) == "LifetimeRequest"), file.path
            assert not (isinstance(node, ast.keyword) and node.arg == "changes"), file.path


def test_the_quorate_package_never_mentions_the_testing_package() -> None:
    """The store names the package neither in an import nor in a string. The command line finds it through entry
    points."""
    assert [file.path for file in source_files("src/quorate") if TESTING_PACKAGE in file.text] == []
