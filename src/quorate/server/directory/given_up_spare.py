"""Empties the directory of a spare that was given up while it received data, so that it can wait again.

Its nodes retire only after they have handed over their hints, and an aborted plan leaves all data on the former
replicas. So the directory holds nothing that the cluster needs.

The emptied spare gets a new id, and the members can no longer count its attempts. So it returns at most once a day, or
a faulty spare would keep the cluster from using another.
"""

import shutil
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from quorate._platform import remove_memory_file
from quorate.adapters.storage.high_water_mark import high_water_mark_file
from quorate.base.errors import StartupError
from quorate.server.directory.data_directory import RETIRED_FILE_NAME, DataDirectory, read_retirement
from quorate.server.directory.json_files import raise_os_errors_as

NEVER_JOINED: Final = "never joined, because its plan was aborted"
"""The `Retirement.reason` of such a spare."""
EMPTIED_FILE_NAME: Final = "emptied"
"""A file whose time shows when the directory was last emptied."""
RETURN_INTERVAL_S: Final = 86_400


def may_wait_again(data: Path) -> bool:
    """True if the node in `data`, or each of its workers, was given up, and that has not happened recently."""
    with suppress(OSError):
        if abs(time.time() - (data / EMPTIED_FILE_NAME).stat().st_mtime) < RETURN_INTERVAL_S:
            return False
    try:
        retirements = [read_retirement(path) for path in _node_paths(data)]
    except OSError:
        return False  # The node's start reports an unreadable directory.
    return bool(retirements) and all(one is not None and one.reason == NEVER_JOINED for one in retirements)


def empty_if_given_up(data: Path) -> None:
    """Remove the stores and identities in `data` if it `may_wait_again`. Raises `StartupError`."""
    if not may_wait_again(data):
        return
    with closing(DataDirectory.open(data)), raise_os_errors_as(StartupError, f"cannot empty {data}"):
        # Check again, because another process may have held the lock.
        for path in _node_paths(data) if may_wait_again(data) else ():
            remove_memory_file(high_water_mark_file(path / "store"))
            with suppress(FileNotFoundError):
                shutil.rmtree(path / "store")
            # The retirement goes last, so that the next start continues after a crash.
            for name in ("identity.json", "cluster.json", RETIRED_FILE_NAME):
                (path / name).unlink(missing_ok=True)
        (data / EMPTIED_FILE_NAME).touch(0o600)


def _node_paths(data: Path) -> list[Path]:
    """The directories in which a member has run."""
    files = [
        file for name in ("identity.json", RETIRED_FILE_NAME) for at in ("", "*/") for file in data.glob(at + name)
    ]
    return sorted({file.parent for file in files})
