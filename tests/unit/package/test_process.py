"""The settings that a node applies to its own process."""

from __future__ import annotations

import subprocess
import sys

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
