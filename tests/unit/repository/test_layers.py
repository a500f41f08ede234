"""The layers of ARCHITECTURE.md hold. `.importlinter` lists them."""

import ast
import subprocess
import sys
from pathlib import Path

from quorate.interface.store import ExpiryRequest
from quorate.values.elements import changes
from quorate.values.requests import ChangeElements
from tests.support.project.source_tree import ROOT, TESTING_PACKAGE, source_files


def test_modules_import_only_from_lower_layers() -> None:
    command = [Path(sys.executable).with_name("lint-imports"), "--no-cache"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_protocol_front_ends_leave_all_writes_to_the_data_layer() -> None:
    """What a command writes is decided in `data/`, so that it is the same for every protocol."""
    # Each banned name must exist. After a rename, its ban would match nothing.
    assert hasattr(changes, "DELETE") and "changes" in ChangeElements.__struct_fields__
    for file in source_files("src/quorate/api"):
        for node in ast.walk(file.tree()):
            name = getattr(node, "name" if isinstance(node, ast.alias) else "attr", None)
            assert name not in (changes.Change.__name__, "DELETE"), file.path
            called = ast.unparse(node.func).rpartition(".")[2] if isinstance(node, ast.Call) else None
            assert called not in (ExpiryRequest.__name__, ChangeElements.__name__), file.path
            assert not (isinstance(node, ast.keyword) and node.arg == "changes"), file.path


def test_the_quorate_package_never_mentions_the_testing_package() -> None:
    """The store names the package neither in an import nor in a string. The command line finds it through entry
    points."""
    assert [file.path for file in source_files("src/quorate") if TESTING_PACKAGE in file.text] == []
