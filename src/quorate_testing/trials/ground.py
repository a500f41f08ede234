"""Sets up the environment of a trial: system commands, network namespaces and small disks.

If this machine or user lacks something that a trial needs, the trial is skipped with the reason (`Skipped`). Everything
is cleaned up, however the trial ends.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from quorate.base.errors import QuorateError
from quorate.base.limits import MIB

COMMAND_TIMEOUT_S: Final = 20.0
DISK_BYTES: Final = 96 * MIB
_BLOCK_BYTES: Final = 64 * 1024


class Skipped(QuorateError):
    """This trial, or a part of it, is not possible here; the message says why."""


class CommandFailed(QuorateError):
    """A system command failed. The message contains its output."""


def command(*arguments: str) -> str:
    """Run a system command, and return its output. Raises `CommandFailed`."""
    if shutil.which(arguments[0]) is None:
        raise CommandFailed(f"the program `{arguments[0]}` is not installed; install it")
    try:
        done = subprocess.run(arguments, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False)
    except subprocess.TimeoutExpired:
        raise CommandFailed(f"`{' '.join(arguments)}` did not end within {COMMAND_TIMEOUT_S:g} s") from None
    if done.returncode != 0:
        raise CommandFailed(f"`{' '.join(arguments)}`: {done.stderr.strip() or f'exit code {done.returncode}'}")
    return done.stdout


def require_command(*arguments: str) -> None:
    """Run a system command that the trial depends on. Raises `Skipped` if it fails."""
    try:
        command(*arguments)
    except CommandFailed as error:
        raise Skipped(str(error)) from None


def require_root(what: str) -> None:
    if os.geteuid() != 0:
        raise Skipped(f"{what} needs root")


class SmallDisk:
    """A separate file system for one node, small enough to fill."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._filler_file = path / "filler"

    def fill(self) -> int:
        """Write until the disk is full. Returns the number of bytes written."""
        written = 0
        file = os.open(self._filler_file, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        try:
            for block in (bytes(_BLOCK_BYTES), b"\0"):
                try:
                    while written <= DISK_BYTES:
                        written += os.write(file, block)
                except OSError:
                    continue
        finally:
            os.close(file)
        return written

    def free(self) -> None:
        self._filler_file.unlink(missing_ok=True)


@contextmanager
def small_disk(path: Path) -> Iterator[SmallDisk]:
    """Mount a tmpfs on `path` for the duration of the block."""
    require_root("mounting a small file system")
    path.mkdir()
    require_command("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES},mode=700", "tmpfs", str(path))
    try:
        yield SmallDisk(path)
    finally:
        command("umount", "--lazy", str(path))


def namespace_command_prefix(namespace: str) -> Sequence[str]:
    """Return the prefix that runs a command in a network namespace. The process keeps its id."""
    return ("ip", "netns", "exec", namespace)
