"""Decides how many workers a host runs, and what `workers = "auto"` means on this machine."""

from pathlib import Path
from typing import Final

from quorate._platform import allowed_cores, memory_bytes
from quorate.base.limits import AUTO_MEMBERS_MAX, AUTO_WORKERS_MAX, MIB
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import WORKERS_FILE, read_host_file

WORKER_MEMORY_BYTES: Final = 768 * MIB
"""The memory that `auto` reserves for a worker with default caches. About half remains for clients and the page
cache."""


def has_workers(configuration: NodeConfiguration) -> bool:
    """True if a supervisor runs the host. That remains so if it shrinks to one worker. Raises `StartupError`."""
    path = Path(configuration.data)
    if not configuration.data or (path.exists() and not path.is_dir()):
        return False  # The node's own start reports the mistake.
    return (path / WORKERS_FILE).exists() or worker_count(configuration) > 1


def worker_count(configuration: NodeConfiguration) -> int:
    """Return the number of workers that the host should have. Raises `StartupError`.

    `auto` applies only to a new directory, because a changed number moves data.
    """
    if configuration.workers and configuration.workers != "auto":
        return configuration.workers
    path = Path(configuration.data)
    if (host := read_host_file(path)) is not None:
        return host.workers
    if not configuration.workers or (path / "identity.json").exists() or (path / "candidate.json").exists():
        return 1
    return workers_that_fit(configuration, allowed_cores(), memory_bytes())


def workers_that_fit(configuration: NodeConfiguration, cores: int, memory: int) -> int:
    by_memory = memory // (WORKER_MEMORY_BYTES + configuration.cache_bytes_max)
    by_members = AUTO_MEMBERS_MAX // max(1, len(configuration.peers))
    return max(1, min(cores, by_memory, by_members, AUTO_WORKERS_MAX))
