"""The data directory of a host with several workers: how many they are, and how they are called together.

    DIR/workers.json   written once, when the host is set up, before anything else
    DIR/cluster.json   the cluster's founding file, if the host made its cluster
    DIR/n4.1/          each worker's data directory, as that of any node
    DIR/lock           held by the process that runs them

The number of workers is for good: each holds a part of the data, under an identity of its own.
"""

from __future__ import annotations

from pathlib import Path

import msgspec

from quorate.core.errors import StartupError
from quorate.server.directory.json_files import read_as, reason, write_document

WORKERS_FILE = "workers.json"


class HostFile(msgspec.Struct, frozen=True):
    """Whose workers are in a directory."""

    name: str
    """What theirs begin with."""
    workers: int


def read_host_file(path: Path) -> HostFile | None:
    """The workers of the data directory `path`; None if it has none. Raises `StartupError` if that is uncertain."""
    remedy = "each worker can be started by itself: quorate start --data DIR/NAME"
    return read_as(path / WORKERS_FILE, HostFile, "the number of workers", remedy)


def write_host_file(path: Path, name: str, workers: int) -> None:
    """Raises `StartupError` if it cannot be written."""
    try:
        write_document(path / WORKERS_FILE, HostFile(name, workers))
    except OSError as error:
        raise StartupError(f"cannot write {path / WORKERS_FILE}: {reason(error)}") from None
