"""The data directory of a host with several workers, which records their number and their common name.

    DIR/workers.json   written once, before anything else, when the host is set up
    DIR/cluster.json   the cluster file, if the host founded its cluster
    DIR/n4.1/          each worker's data directory, like that of any node
    DIR/lock           held by the process that runs them

The number of workers is permanent, because each has its own identity and part of the data.
"""

from __future__ import annotations

from pathlib import Path

import msgspec

from quorate.base.errors import StartupError
from quorate.server.directory.json_files import read_as, reason, write_document

WORKERS_FILE = "workers.json"


class HostFile(msgspec.Struct, frozen=True):
    """The content of workers.json: the name and number of a host's workers."""

    name: str
    """The host's name, with which its workers' names begin: "n4" for n4.1 and n4.2."""
    workers: int


def read_host_file(path: Path) -> HostFile | None:
    """Read workers.json in `path`, or return None if there is none. Raises `StartupError` if it is damaged."""
    remedy = "each worker can be started by itself: quorate start --data DIR/NAME"
    return read_as(path / WORKERS_FILE, HostFile, "the number of workers", remedy)


def write_host_file(path: Path, name: str, workers: int) -> None:
    """Write workers.json in `path`. Raises `StartupError` if the write fails."""
    try:
        write_document(path / WORKERS_FILE, HostFile(name, workers))
    except OSError as error:
        raise StartupError(f"cannot write {path / WORKERS_FILE}: {reason(error)}") from None
