"""A node's data directory: its identity, and the lock that keeps a second process out.

    DIR/identity.json   the node's id and cluster, and the feature level that a program needs to open the directory
    DIR/cluster.json    the cluster's secret, and the newest ring that the node knows
    DIR/candidate.json  the id that the node will have once it has joined a cluster
    DIR/retired.json    why the node has left its cluster; it can never start here again
    DIR/lock            locked by the running node's process
    DIR/store/          the storage engine's files

A host with several workers has such a directory for each (DIR/n4.1), its own lock, DIR/workers.json, which is written
before anything else, and DIR/cluster.json if the host founded its cluster. If the host began as one node, that
is its first worker, whose files stay in DIR.

Invariants:
- A node's identity is its UUID, and stays with its data. Names and addresses may change.
- Only `quorate detach` changes a directory's ids. Data without an identity is never adopted.
- Other users of the machine cannot read the directory.
- The lock is an `flock`, so it ends with the process. The process id in the file is only for error messages.
"""

import contextlib
import errno
import fcntl
import logging
import os
import shutil
import stat
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import msgspec

from quorate._platform import remove_memory_file, sync_file
from quorate.adapters.storage.atomic_files import sync_directory
from quorate.adapters.storage.high_water_mark import high_water_mark_file
from quorate.adapters.storage.shutdown_marker import refuse_newer_marker
from quorate.base.errors import NewerFormat, StartupError
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN, FIRST_LEVEL
from quorate.server.directory.json_files import raise_os_errors_as, read_as, reason, write_document

RETIRED_FILE_NAME = "retired.json"
REUSE_ADVICE = (
    "To use this machine again, start it with an empty data directory and --join. Add --spare to make it a spare"
)
LOCK_WAIT_MS = 2_000
_LOCK_RETRY_MS = 20
WORKERS_FILE = "workers.json"
GROUP_AND_OTHER_BITS: Final = stat.S_IRWXG | stat.S_IRWXO
log = logging.getLogger("quorate.server")
_DOCUMENT_FILE_NAMES = ("identity.json", "cluster.json", "candidate.json", "retired.json", "workers.json")


class Identity(msgspec.Struct, frozen=True):
    """Which node of which cluster a data directory holds."""

    cluster_id: str
    node_id: str
    """The node's UUID as 32 hexadecimal digits, which is `Member.id` in the ring."""
    name: str
    number: int
    """The node's member number in the ring."""
    engine: str
    feature_level: int = FIRST_LEVEL
    """The highest feature level that the node has used. Programs that do not support it refuse the directory."""


class Candidate(msgspec.Struct, frozen=True):
    """The identity of a node that is waiting to join. It is stored, so a restarted node is not listed as a new one."""

    node_id: str
    name: str
    key: str = ""
    """A private key that proves to members that the candidate owns its id."""


class Retirement(msgspec.Struct, frozen=True):
    """The reason and time of a node's departure from its cluster."""

    name: str
    reason: str
    at: str
    """When the node was retired, in UTC and ISO 8601."""


def new_id() -> str:
    """A fresh UUID for a cluster or a node."""
    return uuid.uuid4().hex


def erase_node(path: Path) -> None:
    """Remove a stopped node's directory, and its store's high-water mark, which is kept in a separate file."""
    remove_memory_file(high_water_mark_file(path / "store"))
    shutil.rmtree(path, ignore_errors=True)


_CREATED_MARK = b"made this directory\n"
"""Written into the lock file if a node created the directory. If that start fails, the mark shows the next start that
the empty directory is not the mount point of a missing volume."""


class DataDirectory:
    """A node's data directory, which this process keeps locked from `open` until `close`."""

    def __init__(self, path: Path, lock: int, made: bool) -> None:
        self.path = path
        self.store_path = path / "store"
        self.cluster_path = path / "cluster.json"
        self.identity_path = path / "identity.json"
        self.candidate_path = path / "candidate.json"
        self._lock = lock
        self.made = made
        """True if a node created the directory. Otherwise, an empty one may be the mount point of a missing volume."""

    @classmethod
    def open(
        cls, path: Path, lock_wait_ms: int = LOCK_WAIT_MS, prepare: Callable[[DataDirectory], None] | None = None
    ) -> DataDirectory:
        """Create the directory if there is none, check that it can be written, and lock it.

        Raises `StartupError` if it is not a directory, cannot be written, or is in use. Waits up to `lock_wait_ms`
        for a previous owner that is just going away: a killed process holds its lock until its memory is returned.
        `prepare` runs under the lock before anything is written, so if it refuses, the directory is unchanged.
        """
        made = not path.exists()
        try:
            path.mkdir(parents=True, exist_ok=True, mode=0o700)
            lock = os.open(path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise _unusable_directory_error(path, error) from None
        try:
            _acquire_lock(lock, path, lock_wait_ms)
            if made:
                # Mark the directory as created by a node before `prepare` runs, because that may refuse the start.
                os.pwrite(lock, b"\n" + _CREATED_MARK, 0)
            made = made or _CREATED_MARK in os.pread(lock, 64, 0)
            if prepare is not None:
                prepare(cls(path, -1, made))
            os.ftruncate(lock, 0)
            os.pwrite(lock, b"%d\n%b" % (os.getpid(), _CREATED_MARK if made else b""), 0)
            sync_file(lock)
            sync_directory(path)
            restrict_to_owner(path)
        except OSError as error:
            os.close(lock)
            raise _unusable_directory_error(path, error) from None
        except StartupError:
            os.close(lock)
            raise
        return cls(path, lock, made)

    @classmethod
    def open_read_only(cls, path: Path) -> tuple[DataDirectory, str]:
        """Open the directory for reading, without locking or creating it. Also return a description of the process that
        uses it, or "".

        Raises `StartupError` if it cannot be read.
        """
        try:
            lock = os.open(path / "lock", os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return cls(path, -1, made=not path.exists()), ""
        except OSError as error:
            raise _unusable_directory_error(path, error) from None
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            holder = ""
        except BlockingIOError:
            holder = _describe_lock_holder(lock)
        directory = cls(path, -1, made=_CREATED_MARK in os.pread(lock, 64, 0))
        os.close(lock)
        return directory, holder

    def identity(self) -> Identity | None:
        """Return the directory's identity, or None if it is new. Raises `StartupError` if the identity is damaged or
        lost."""
        remedy = "restore this file from a copy, or move the directory away and let a new node take its place"
        identity = read_as(self.identity_path, Identity, "the node's identity", remedy)
        if identity is None and self.store_path.exists() and any(self.store_path.iterdir()):
            raise StartupError(
                f"{self.path} holds a store but no identity.json, so the node that owns it is unknown; restore "
                f"{self.identity_path} from a copy, or give an empty --data directory"
            )
        return identity

    def claim(self, identity: Identity) -> None:
        """Give this new directory its permanent `identity`. Raises `StartupError` if the write fails."""
        assert self.identity() is None, "a directory never changes its owner"
        self.reassign(identity)
        self.candidate_path.unlink(missing_ok=True)

    def reassign(self, identity: Identity) -> None:
        """Overwrite the directory's identity. During a migration the file gets the newest format, so that no earlier
        release opens the directory. Raises `StartupError`."""
        level = identity.feature_level
        self._write_document(self.identity_path, identity, level if level >= FEATURE_LEVEL_MIN else FEATURE_LEVEL_MAX)

    def require_level(self, level: int) -> None:
        """Make programs below this feature level refuse the directory. Raises `StartupError`."""
        identity = self.identity()
        if identity is None:
            raise StartupError(f"{self.identity_path} has disappeared")
        if level > identity.feature_level:
            self.reassign(msgspec.structs.replace(identity, feature_level=level))

    def candidate(self) -> Candidate | None:
        """Return the stored identity of a node that is waiting to join, or None. Raises `StartupError` if it is
        damaged."""
        return read_as(self.candidate_path, Candidate, "the waiting node's id", "give an empty --data directory")

    def save_candidate(self, candidate: Candidate) -> None:
        """Store the waiting candidate. Raises `StartupError` if the write fails."""
        assert self.identity() is None, "a member is no candidate"
        self._write_document(self.candidate_path, candidate)

    def retire(self, retirement: Retirement) -> None:
        """Mark the directory as retired, so that no node starts in it again. Raises `StartupError` if the write
        fails."""
        self._write_document(self.path / RETIRED_FILE_NAME, retirement)

    def _write_document(self, path: Path, document: msgspec.Struct, level: int = FIRST_LEVEL) -> None:
        try:
            write_document(path, document, level)
        except OSError as error:
            raise _unusable_directory_error(self.path, error) from None

    def close(self) -> None:
        """Release the directory's lock. Safe to call twice."""
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1


def read_retirement(path: Path) -> Retirement | None:
    """Return why the node in `path` was retired, or None if it was not. Raises `StartupError` if the file is
    damaged."""
    remedy = "the node has most likely left its cluster: give an empty --data directory"
    return read_as(path / RETIRED_FILE_NAME, Retirement, "the note that the node has left", remedy)


def _acquire_lock(lock: int, path: Path, wait_ms: int) -> None:
    deadline = time.monotonic() + wait_ms / 1000
    while True:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return
        except OSError as error:
            if error.errno not in (errno.EWOULDBLOCK, errno.EACCES):
                raise
        if time.monotonic() >= deadline:
            raise StartupError(
                f"data directory {path} is in use by process {_describe_lock_holder(lock)}; stop that node, or give "
                "another --data directory"
            )
        time.sleep(_LOCK_RETRY_MS / 1000)


def _describe_lock_holder(lock: int) -> str:
    """Describe the process that holds the directory's lock, from what it has written into the lock file."""
    return os.pread(lock, 32, 0).decode("ascii", "replace").partition("\n")[0] or "unknown"


def _unusable_directory_error(path: Path, error: OSError) -> StartupError:
    remedy = "make room" if error.errno in (errno.ENOSPC, errno.EDQUOT) else "make it writable"
    return StartupError(
        f"cannot use data directory {path}: {reason(error)}; {remedy}, or give another --data directory"
    )


class HostFile(msgspec.Struct, frozen=True):
    """The content of workers.json: the name and number of a host's workers."""

    name: str
    """The host's name, with which its workers' names begin: "n4" for n4.1 and n4.2."""
    workers: int
    """The configured number. Workers with a higher index keep running until they have left the cluster."""


def read_host_file(path: Path) -> HostFile | None:
    """Read workers.json in `path`, or return None if there is none. Raises `StartupError` if it is damaged."""
    remedy = "start each worker separately: quorate start --data DIR/NAME"
    return read_as(path / WORKERS_FILE, HostFile, "the number of workers", remedy)


def workers_on_host(path: Path) -> int:
    """The number of workers on the host of the node whose data directory is `path`. Raises `StartupError`."""
    host = read_host_file(path) or read_host_file(path.parent)
    return 1 if host is None else host.workers


def write_host_file(path: Path, name: str, workers: int) -> None:
    """Write workers.json in `path`. Raises `StartupError` if the write fails."""
    with raise_os_errors_as(StartupError, f"cannot write {path / WORKERS_FILE}"):
        write_document(path / WORKERS_FILE, HostFile(name, workers))


def set_private_umask() -> None:
    """Set the process's umask, so that all new files and directories are accessible to this user only."""
    os.umask(GROUP_AND_OTHER_BITS)


def restrict_to_owner(directory: Path) -> None:
    """Remove other users' access to the data directory, and log that if it already held data.

    Refusing such a directory instead would break containers, where it often belongs to another user, and its group
    needs access.
    """
    closed = [path for path in _own_paths(directory) if _remove_others_access(path)]
    if _remove_others_access(directory) and closed:
        log.warning("other users of this machine could read %s; access is now restricted to its owner", directory)


def _own_paths(directory: Path) -> Iterator[Path]:
    """Yield the node's own files and folders in `directory`, but not unrelated ones that may be there too."""
    yield from (directory / "lock", *directory.glob("*.json"))
    for parent, _, files in os.walk(directory / "store"):
        yield Path(parent)
        yield from (Path(parent) / name for name in files)


def _remove_others_access(path: Path) -> bool:
    """Remove other users' access to `path`. Return False if they had none, or if `path` belongs to another user."""
    with contextlib.suppress(OSError):
        status = path.lstat()
        mode = stat.S_IMODE(status.st_mode)
        # Leave sticky directories such as /tmp alone, because they are meant to be shared.
        if mode & GROUP_AND_OTHER_BITS and not mode & stat.S_ISVTX and not stat.S_ISLNK(status.st_mode):
            path.chmod(mode & ~GROUP_AND_OTHER_BITS)
            return True
    return False


def refuse_newer(path: Path) -> None:
    """Raise `NewerFormat` if a newer version wrote the data directory `path`, or that of a node in it. Only reads.

    Damaged files are ignored here. The code that opens the directory reports them, with the remedy.
    """
    with contextlib.suppress(OSError):
        for directory in (path, *sorted(found.parent for found in path.glob("*/identity.json"))):
            for name in _DOCUMENT_FILE_NAMES:
                _refuse_newer_document(directory / name)
            _refuse_newer_store(directory / "store")


def _refuse_newer_document(path: Path) -> None:
    try:
        read_as(path, dict, "", "")
    except NewerFormat:
        raise
    except StartupError:
        return


def _refuse_newer_store(path: Path) -> None:
    if path.is_dir():
        # This import is late, so that RocksDB is loaded only if there is a store.
        from quorate.adapters.storage.rocksdb_open import DATABASE_NAME, refuse_unknown_families  # noqa: PLC0415

        refuse_newer_marker(path)
        refuse_unknown_families(path / DATABASE_NAME)
