"""Checks whether this machine suits a node: its disk, memory, limits and installed software."""

from __future__ import annotations

import os
import platform
import resource
import statistics
import tempfile
import time
from importlib.metadata import version
from pathlib import Path
from typing import Final, Literal, NamedTuple

from quorate import __version__
from quorate._compiled import BUILD, COMPILED
from quorate._platform import allow_open_files, file_system_type, memory_bytes, sync_data
from quorate.base.limits import MIB
from quorate.base.options import NodeOptions
from quorate.server.configuration import cache_bytes
from quorate.server.directory.json_files import reason
from quorate.server.process import FILES_WANTED

State = Literal["ok", "warning", "problem"]

NODE_BYTES: Final = 300 * MIB
"""Memory that a node uses in addition to its caches: see docs/internals/performance.md."""
FREE_FRACTION_WANTED: Final = 0.2
SYNC_MS_WANTED: Final = 20
_SYNCS_MAX: Final = 20
_SYNCING_S_MAX: Final = 1.0
_PAGE: Final = bytes(4096)
_VOLATILE: Final = {"tmpfs", "ramfs", "overlay"}


class Finding(NamedTuple):
    """The result of one check, which is one line of the report."""

    check: str
    state: State
    text: str


def check_disk(path: Path) -> Finding:
    """Check the free space and sync latency of the disk for `path`, which need not exist. Writes one temporary file."""
    folder = next(place for place in (path, *path.absolute().parents) if place.exists())
    try:
        disk = os.statvfs(folder)
        sync_ms = _sync_ms(folder)
    except OSError as error:
        text = f"cannot write to {folder}: {reason(error)}. Make it writable, or choose another --data"
        return Finding("disk", "problem", text)
    free = disk.f_bavail / max(1, disk.f_blocks)
    text = f"{disk.f_bavail * disk.f_frsize / 1024**3:,.1f} GiB free ({free:.0%}), {sync_ms:.1f} ms for a sync"
    if free < NodeOptions().disk_free_fraction_min:
        return Finding("disk", "problem", f"{text}. A node would refuse writes: free space")
    if (kind := file_system_type(folder)) in _VOLATILE:
        return Finding("disk", "warning", f"{text}, on {kind}, which does not outlive its machine or container")
    if free < FREE_FRACTION_WANTED:
        return Finding("disk", "warning", f"{text}. Keep {FREE_FRACTION_WANTED:.0%} free")
    if sync_ms > SYNC_MS_WANTED:
        return Finding("disk", "warning", f"{text}. Each write with durability=fsync waits as long")
    return Finding("disk", "ok", text)


def check_memory(cache_bytes_max: int, workers: int) -> Finding:
    """Check that the node, or all its workers, fit into the memory of the machine or its control group."""
    memory = memory_bytes()
    needed = workers * (sum(cache_bytes(cache_bytes_max, memory)) + NODE_BYTES)
    text = f"{memory // MIB:,} MiB; the node uses up to {needed // MIB:,} MiB"
    if needed > memory:
        return Finding("memory", "warning", f"{text}. Lower cache_bytes_max or the number of workers")
    return Finding("memory", "ok", text)


def check_open_files() -> Finding:
    """Check this process's limit of open files. A node that runs as a service may have another limit."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = allow_open_files(FILES_WANTED)  # The kernel may allow fewer than the hard limit.
    if allowed >= FILES_WANTED:
        return Finding("open files", "ok", "no limit" if hard == resource.RLIM_INFINITY else f"up to {hard:,}")
    text = f"up to {allowed:,}, and {FILES_WANTED:,} are recommended. Raise `ulimit -Hn`, or LimitNOFILE of the service"
    return Finding("open files", "warning", text)


def check_software() -> Finding:
    """Report the installed versions, and whether the compiled build is in use."""
    text = f"Quorate {__version__} ({BUILD}), Python {platform.python_version()}, rocksdict {version('rocksdict')}"
    if COMPILED:
        return Finding("software", "ok", text)
    return Finding(
        "software",
        "warning",
        f"{text}. To serve 1.6 times as many requests, install a C compiler and then Quorate again",
    )


def _sync_ms(folder: Path) -> float:
    """The median time that it takes to append a page to a file and sync it; raises `OSError`."""
    times: list[float] = []
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        began = time.monotonic()
        while len(times) < _SYNCS_MAX and time.monotonic() - began < _SYNCING_S_MAX:
            at = time.monotonic()
            file.write(_PAGE)
            sync_data(file.fileno())
            times.append((time.monotonic() - at) * 1000)
    return statistics.median(times)
