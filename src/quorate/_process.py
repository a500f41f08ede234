"""Tunes the garbage collector, memory allocator and standard output of this process, and starts Python children."""

import gc
import os
import sys
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from multiprocessing.process import BaseProcess

_GC_THRESHOLDS: Final = (50_000, 50, 100)
"""High thresholds for the garbage collector: reference counting frees almost everything, and cycles are rare."""
_REUSED_BUFFER_BYTES_MAX: Final = 1024 * 1024


def python_command(module: str, *arguments: str) -> list[str]:
    """Return the command that runs `module` in a child. Without `-P`, a file in the current folder could replace one
    of Python's own modules."""
    return [sys.executable, "-P", "-m", module, *arguments]


def quorate_command(*arguments: str) -> list[str]:
    return python_command("quorate.cli.main", *arguments)


def environment_without_settings() -> dict[str, str]:
    """Return the environment for a child that must not get the settings of another cluster, such as its password."""
    return {
        name: value for name, value in os.environ.items() if not name.startswith("QUORATE_") or name == "QUORATE_PURE"
    }


def start_child(process: BaseProcess) -> None:
    """Start a process of `multiprocessing`, which takes no `-P`, so that it imports nothing from the current folder."""
    before = os.environ.get("PYTHONSAFEPATH")
    os.environ["PYTHONSAFEPATH"] = "1"
    try:
        process.start()
    finally:
        if before is None:
            del os.environ["PYTHONSAFEPATH"]
        else:
            os.environ["PYTHONSAFEPATH"] = before


def settle_garbage_collector() -> None:
    """Exempt all existing objects from garbage collection, because they live as long as the process."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*_GC_THRESHOLDS)


def collect_young_objects() -> None:
    """Run the garbage collector on the youngest generation now.

    Python starts a collection only when the number of objects grows, but a full page cache frees as many rows as it
    adds. Without this call, new rows would pile up until one long collection. Each row is examined only once, because
    the collector then stops tracking it.
    """
    if gc.isenabled():
        gc.collect(int(gc.get_count()[1] >= gc.get_threshold()[1]))


def settle_allocator() -> None:
    """Have the C library reuse memory for buffers of up to `_REUSED_BUFFER_BYTES_MAX`.

    For each read from a TLS connection, event loops allocate a buffer of 256 KiB, and then free most of it. The C
    library maps and unmaps pages for each such buffer, which takes 30 µs instead of 3 for a small message. It stops
    doing so once a larger buffer has been allocated and freed, so this function does that.
    """
    buffer = bytearray(_REUSED_BUFFER_BYTES_MAX)
    del buffer


def turn_stdout_to_nowhere() -> None:
    """Redirect a closed stdout to the null device, so that Python's flush at exit cannot fail. Raises `OSError`,
    `ValueError`."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, sys.stdout.fileno())
    os.close(nowhere)
