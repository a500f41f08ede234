"""A node's data directory: who it belongs to, and that only one process uses it.

    DIR/identity.json   which node of which cluster this is, and the feature level that a program needs to open it
    DIR/cluster.json    the cluster's secret and the newest ring that the node knows (see `cluster_file`)
    DIR/candidate.json  who this node will be once it is joined to a cluster; until then it has no identity
    DIR/retired.json    the node has left its cluster, and why: nothing is ever started here again
    DIR/lock            held by the running node's process
    DIR/store/          the storage engine's files

Invariants:
- A node's identity is its UUID and lives with its data; names, ports and addresses may change.
- A directory never changes its owner, unless an operator makes a copy of it another cluster's (`detaching`); and data
  without an identity is never adopted: a node that forgot who it is must not begin a new life on top of an old one.
- Other users of the machine cannot read it (`private_files`).
- The lock is the kernel's (`flock`), so it goes with the process however that ends. The process id in the file is
  only for the message.
"""

from __future__ import annotations

import errno
import fcntl
import os
import time
import uuid
from collections.abc import Callable
from pathlib import Path

import msgspec

from quorate._platform import sync_file
from quorate.adapters.storage.atomic_files import sync_directory
from quorate.base.errors import StartupError
from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.compat.levels import FIRST_LEVEL
from quorate.server.directory.json_files import read_as, reason, write_document
from quorate.server.directory.private_files import close_to_others

RETIRED_NAME = "retired.json"
LOCK_WAIT_MS = 2_000
_LOCK_RETRY_MS = 20


class Identity(msgspec.Struct, frozen=True):
    """Which node of which cluster a data directory holds."""

    cluster_id: str
    node_id: str
    """UUID, 32 hexadecimal digits; equal to `Member.id` in the ring."""
    name: str
    number: int
    """Member number in the ring."""
    engine: str
    feature_level: int = FIRST_LEVEL
    """The highest that the node has used. It is the file's format, so older programs refuse the directory."""
    from_first_release: bool | msgspec.UnsetType = msgspec.UNSET
    """Set if the node went from the first release straight to Quorate 0.11 or later, so its clients are as old."""


class Candidate(msgspec.Struct, frozen=True):
    """The identity of a node that is waiting to join. It survives restarts, so operators see one node."""

    node_id: str
    name: str
    key: str = ""
    """Private: proves to members that the id is its own (`adapters.transport.candidate_proof`)."""


class Retirement(msgspec.Struct, frozen=True):
    """Why a node is no more."""

    name: str
    reason: str
    at: str
    """UTC, ISO 8601."""


def new_id() -> str:
    """A fresh UUID for a cluster or a node."""
    return uuid.uuid4().hex


_MADE = b"made this directory\n"
"""In the lock file, so that a first start that failed can be repeated."""


class DataDirectory:
    """A data directory that this process holds the lock of, from `open` until `close`."""

    def __init__(self, path: Path, lock: int, made: bool) -> None:
        self.path = path
        self._lock = lock
        self.made = made
        """Was it made by starting a node? Else it may be where a volume belongs that is not mounted."""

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
            raise _unusable(path, error) from None
        try:
            _acquire(lock, path, lock_wait_ms)
            if made:
                os.pwrite(lock, b"\n" + _MADE, 0)  # Also if `prepare` refuses this start.
            made = made or _MADE in os.pread(lock, 64, 0)
            if prepare is not None:
                prepare(cls(path, -1, made))
            os.ftruncate(lock, 0)
            os.pwrite(lock, b"%d\n%b" % (os.getpid(), _MADE if made else b""), 0)
            sync_file(lock)
            sync_directory(path)
            close_to_others(path)
        except OSError as error:
            os.close(lock)
            raise _unusable(path, error) from None
        except StartupError:
            os.close(lock)
            raise
        return cls(path, lock, made)

    @classmethod
    def look(cls, path: Path) -> tuple[DataDirectory, str]:
        """The directory as it is or would be made, to be read only, and the process that uses it; empty: none does.

        Raises `StartupError` if it cannot be read.
        """
        try:
            lock = os.open(path / "lock", os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return cls(path, -1, made=not path.exists()), ""
        except OSError as error:
            raise _unusable(path, error) from None
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            holder = ""
        except BlockingIOError:
            holder = _holder(lock)
        directory = cls(path, -1, made=_MADE in os.pread(lock, 64, 0))
        os.close(lock)
        return directory, holder

    @property
    def store_path(self) -> Path:
        return self.path / "store"

    @property
    def cluster_path(self) -> Path:
        return self.path / "cluster.json"

    @property
    def identity_path(self) -> Path:
        return self.path / "identity.json"

    @property
    def candidate_path(self) -> Path:
        return self.path / "candidate.json"

    def identity(self) -> Identity | None:
        """The directory's identity; None if it is new. Raises `StartupError` if that is uncertain."""
        remedy = "restore this file from a copy, or move the directory away and let a new node take its place"
        identity = read_as(self.identity_path, Identity, "the node's identity", remedy)
        if identity is None and self.store_path.exists() and any(self.store_path.iterdir()):
            raise StartupError(
                f"{self.path} holds a store but no identity.json, so it cannot be told whose data it is; "
                f"restore {self.identity_path} from a copy, or give an empty --data directory"
            )
        return identity

    def claim(self, identity: Identity) -> None:
        """Make this directory `identity`'s, for ever; raises `StartupError` if it cannot be written."""
        assert self.identity() is None, "a directory never changes its owner"
        self.reassign(identity)
        self.candidate_path.unlink(missing_ok=True)

    def reassign(self, identity: Identity) -> None:
        """Make this directory, which is a copy, another cluster's; raises `StartupError` if it cannot be written."""
        self._write(self.identity_path, identity, identity.feature_level)

    def require_level(self, level: int) -> None:
        """Make programs below this feature level refuse the directory. Raises `StartupError`."""
        identity = self.identity()
        if identity is None:
            raise StartupError(f"{self.identity_path} has disappeared")
        if level > identity.feature_level:
            self.reassign(msgspec.structs.replace(identity, feature_level=level))

    def bar_earlier_releases(self, identity: Identity) -> None:
        """Store `identity` in a format that no earlier release reads, until `require_level` ends the migration."""
        self._write(self.identity_path, identity, FEATURE_LEVEL_MAX)

    def candidate(self) -> Candidate | None:
        """The candidate that is waiting here. Raises `StartupError` if that is uncertain."""
        return read_as(self.candidate_path, Candidate, "the waiting node's id", "give an empty --data directory")

    def stand(self, candidate: Candidate) -> None:
        """Store the waiting candidate. Raises `StartupError` if the write fails."""
        assert self.identity() is None, "a member is no candidate"
        self._write(self.candidate_path, candidate)

    def retire(self, retirement: Retirement) -> None:
        """Start nothing here any more; raises `StartupError` if it cannot be written."""
        self._write(self.path / RETIRED_NAME, retirement)

    def _write(self, path: Path, document: msgspec.Struct, level: int = FIRST_LEVEL) -> None:
        try:
            write_document(path, document, level)
        except OSError as error:
            raise _unusable(self.path, error) from None

    def close(self) -> None:
        """Let the next process in. Idempotent."""
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1


def read_retirement(path: Path) -> Retirement | None:
    """Why the node in `path` was retired; None if it was not. Raises `StartupError` if that is uncertain."""
    remedy = "the node has most likely left its cluster: give an empty --data directory"
    return read_as(path / RETIRED_NAME, Retirement, "the note that the node has left", remedy)


def _acquire(lock: int, path: Path, wait_ms: int) -> None:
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
                f"data directory {path} is in use by process {_holder(lock)}; stop that node, or give another --data "
                "directory"
            )
        time.sleep(_LOCK_RETRY_MS / 1000)


def _holder(lock: int) -> str:
    """The process that has locked the directory, as it has written there."""
    return os.pread(lock, 32, 0).decode("ascii", "replace").partition("\n")[0] or "unknown"


def _unusable(path: Path, error: OSError) -> StartupError:
    remedy = "make room" if error.errno in (errno.ENOSPC, errno.EDQUOT) else "make it writable"
    return StartupError(
        f"cannot use data directory {path}: {reason(error)}; {remedy}, or give another --data directory"
    )
