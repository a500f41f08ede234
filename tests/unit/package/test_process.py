"""The settings that a node applies to its own process, and how it starts children."""

import multiprocessing
import subprocess
import sys

import pytest

from quorate._process import python_command, start_child
from tests.support.project.source_tree import ROOT

ALLOCATOR_SCRIPT = """
import ctypes, sys
from quorate._process import settle_allocator

names = "arena ordblks smblks hblks hblkhd usmblks fsmblks uordblks fordblks keepcost"

class Usage(ctypes.Structure):
    _fields_ = [(name, ctypes.c_size_t) for name in names.split()]

mallinfo2 = ctypes.CDLL(None).mallinfo2
mallinfo2.restype = Usage
if sys.argv[1] == "settled":
    settle_allocator()
before = mallinfo2().hblks
buffer = bytearray(256 * 1024)
print(mallinfo2().hblks - before)
"""


def count_fresh_mappings(argument: str) -> int:
    """Return how many of the 256 KiB buffers the C library maps fresh pages for."""
    done = subprocess.run(
        [sys.executable, "-c", ALLOCATOR_SCRIPT, argument], capture_output=True, check=True, text=True
    )
    return int(done.stdout)


def test_tls_sized_buffers_need_no_new_memory_mapping_once_the_allocator_is_tuned() -> None:
    assert (count_fresh_mappings("as it is"), count_fresh_mappings("settled")) == (1, 0)


@pytest.mark.extended
def test_children_import_nothing_from_the_current_folder(tmp_path, monkeypatch) -> None:
    for module in ("json", "pickle", "signal"):
        (tmp_path / f"{module}.py").write_text("raise SystemExit(9)\n")
    monkeypatch.chdir(tmp_path)
    subprocess.run(python_command("json.tool"), input=b"1", capture_output=True, check=True)
    child = multiprocessing.get_context("spawn").Process(target=int)
    start_child(child)
    child.join()
    assert child.exitcode == 0


def test_only_one_module_builds_the_commands_of_children() -> None:
    files = (ROOT / "src").rglob("*.py")
    assert [file.name for file in files if 'sys.executable, "-' in file.read_text()] == ["_process.py"]
