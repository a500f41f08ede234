"""Writes a node's part of a backup: a copy of its store that shares unchanged files with the previous backup.

RocksDB never changes a table file, so successive backups have most files in common. A file is shared through a hard
link if the node's latest part has one with the same name, size and checksum. The name alone is not enough, because a
recreated or rolled-back store reuses names.

The work runs in a low-priority thread at a limited rate, and stops before the disk is too full for the node.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from xxhash import xxh3_128

from quorate._platform import drop_from_page_cache, lower_thread_priority, sync_file
from quorate.adapters.storage.atomic_files import sync_directory
from quorate.adapters.storage.background_threads import NICENESS
from quorate.base.errors import QuorateError, StartupError
from quorate.base.limits import BACKUP_BYTES_PER_S_MAX, BACKUP_FREE_FRACTION_MIN
from quorate.server.backups.parts import (
    CLUSTER_NAME,
    PART_NAME,
    PIECE_BYTES,
    STORE_NAME,
    Part,
    StoredFile,
    backup_ids,
    folder_of,
    pieces,
    read_backup,
    read_part,
)
from quorate.server.directory.json_files import reason, write_document

_REMOVED: Final = ".removed"


class BackupFailed(QuorateError):
    """The part was not written; the message says why."""


class Progress:
    """The progress of one part. The backup thread writes it, and the event loop reads it."""

    def __init__(self) -> None:
        self.total_bytes = 0
        self.done_bytes = 0
        self.copied_bytes = 0
        """The bytes that had to be copied, because no earlier backup had them."""
        self.cancelled = threading.Event()


class PartWriter:
    """Writes the part of one node into `folder`. `describe(files)` builds the `part.json` that completes it."""

    def __init__(
        self,
        folder: Path,
        backup_id: str,
        cluster_id: str,
        node: str,
        full: bool,
        describe: Callable[[list[StoredFile]], Part],
        progress: Progress,
    ) -> None:
        self._folder = folder
        self._part = folder / backup_id / folder_of(node)
        self._cluster_id = cluster_id
        self._node = node
        self._full = full
        self._describe = describe
        self._progress = progress
        self._due_s = 0.0
        """The monotonic time at which the rate limit allows the next piece."""

    def write(self, copy_store: Callable[[Path], None], copy: Path) -> None:
        """Have `copy_store` copy the store to `copy`, and move that copy into the backup folder. Blocks.

        Raises `BackupFailed`, after removing the unfinished part.
        """
        lower_thread_priority(NICENESS)
        try:
            self._check_folder()
            self._mark_folder()
            self._remove_unfinished()
            shutil.rmtree(copy, ignore_errors=True)
            copy_store(copy)
            (self._part / STORE_NAME).mkdir(parents=True)
            try:
                self._take_in(copy)
            except BaseException:
                shutil.rmtree(self._part, ignore_errors=True)
                with contextlib.suppress(OSError):  # The backup's folder stays if it has parts of other nodes.
                    self._part.parent.rmdir()
                raise
        except OSError as error:
            raise BackupFailed(f"cannot write to {self._folder}: {reason(error)}") from error
        finally:
            shutil.rmtree(copy, ignore_errors=True)

    def _check_folder(self) -> None:
        """Refuse a folder that has another cluster's backups, or a later backup.

        Otherwise `prune` could remove the wrong backups, such as the last ones of a lost cluster.
        """
        if (self._part / PART_NAME).exists():
            raise BackupFailed(f"{self._part} exists already. Start another backup")
        for backup_id in reversed(backup_ids(self._folder)):
            if backup_id > self._part.parent.name:
                raise BackupFailed(f"{self._folder} has a later backup, {backup_id}. Check the clocks of your machines")
            for part in read_backup(self._folder, backup_id).parts.values():
                if part.cluster_id != self._cluster_id:
                    raise BackupFailed(
                        f"{self._folder} has backups of another cluster, {part.cluster_id}. Choose another folder"
                    )
                return

    def _mark_folder(self) -> None:
        """Mark the folder as belonging to this cluster, or fail if another cluster has done so first.

        The mark is a renamed directory, which cannot replace an existing one. So only one of two clusters can win a
        race.
        """
        claim = self._folder / CLUSTER_NAME
        own = self._folder / f".{self._cluster_id}.{folder_of(self._node)}"
        if not claim.exists():
            (own / self._cluster_id).mkdir(parents=True, exist_ok=True)
            with contextlib.suppress(OSError):  # Another node has marked the folder first.
                own.rename(claim)
            shutil.rmtree(own, ignore_errors=True)
        if not (claim / self._cluster_id).exists():
            owners = ", ".join(entry.name for entry in claim.iterdir())
            raise BackupFailed(f"{self._folder} is for backups of another cluster, {owners}. Choose another folder")

    def _remove_unfinished(self) -> None:
        """Remove this node's unfinished parts, which interrupted backups have left behind."""
        for backup_id in backup_ids(self._folder):
            part = self._folder / backup_id / folder_of(self._node)
            if part.exists() and not (part / PART_NAME).exists():
                shutil.rmtree(part)

    def _take_in(self, copy: Path) -> None:
        earlier = {} if self._full else self._earlier_files()
        names = sorted(file.name for file in copy.iterdir())
        self._progress.total_bytes = sum((copy / name).stat().st_size for name in names)
        files = [self._take_in_file(copy / name, earlier) for name in names]
        sync_directory(self._part / STORE_NAME)
        part = self._describe(files)
        write_document(self._part / PART_NAME, part, part.feature_level)
        sync_directory(self._part.parent)
        sync_directory(self._folder)

    def _earlier_files(self) -> dict[str, tuple[StoredFile, Path]]:
        """Return the files of this node's latest complete part with their paths, by name."""
        for backup_id in reversed(backup_ids(self._folder)):
            directory = self._folder / backup_id / folder_of(self._node)
            # If this part's list of files is damaged, try the backup before it.
            with contextlib.suppress(StartupError):
                part = read_part(directory)
                if part is not None:
                    return {file.name: (file, directory / STORE_NAME / file.name) for file in part.files}
        return {}

    def _take_in_file(self, source: Path, earlier: dict[str, tuple[StoredFile, Path]]) -> StoredFile:
        target = self._part / STORE_NAME / source.name
        size = source.stat().st_size
        known, path = earlier.get(source.name, (None, target))
        if known is not None and known.size_bytes == size:
            digest = xxh3_128()
            for piece in pieces(source):
                self._pace(len(piece))
                digest.update(piece)
            if digest.hexdigest() == known.checksum and _linked(path, target, size):
                self._progress.done_bytes += size
                return known
        self._check_room(size)
        return self._copied(source, target)

    def _copied(self, source: Path, target: Path) -> StoredFile:
        digest = xxh3_128()
        size = 0
        with target.open("xb", buffering=0) as out:
            for piece in pieces(source):
                self._pace(len(piece))
                digest.update(piece)
                view = memoryview(piece)
                while view:
                    view = view[out.write(view) :]
                size += len(piece)
                self._progress.done_bytes += len(piece)
                self._progress.copied_bytes += len(piece)
            sync_file(out.fileno())
            drop_from_page_cache(out.fileno())  # Leave the cache to the data that clients read.
        return StoredFile(source.name, size, digest.hexdigest())

    def _check_room(self, size: int) -> None:
        """Fail if a file of `size` bytes would nearly fill the disk, which may be the node's own."""
        usage = shutil.disk_usage(self._part)
        if usage.free - size < usage.total * BACKUP_FREE_FRACTION_MIN:
            raise BackupFailed(
                f"{self._folder} has too little free space: less than {BACKUP_FREE_FRACTION_MIN:.0%} would be left."
                " Free some space, or remove old backups with --keep"
            )

    def _pace(self, size: int) -> None:
        """Wait until a piece of this size is due. Raises `BackupFailed` if the node is stopping."""
        now_s = time.monotonic()
        self._due_s = max(self._due_s, now_s - PIECE_BYTES / BACKUP_BYTES_PER_S_MAX) + size / BACKUP_BYTES_PER_S_MAX
        if self._progress.cancelled.wait(max(0.0, self._due_s - now_s)):
            raise BackupFailed("the node was stopped")


def _linked(earlier: Path, target: Path, size: int) -> bool:
    """Hard-link a file of an earlier backup. Return False if it is missing, or the file system has no hard links."""
    try:
        if earlier.stat().st_size != size:
            return False
        os.link(earlier, target)
    except OSError:
        return False
    return True


def prune(folder: Path, node: str, keep: int) -> list[str]:
    """Remove the backups before the latest `keep` that have a part of `node`; returns their ids. Raises `OSError`.

    Other nodes' parts are removed too. Otherwise those of a node that has left would stay for ever.
    """
    own = [backup_id for backup_id in backup_ids(folder) if (folder / backup_id / folder_of(node) / PART_NAME).exists()]
    old = [backup_id for backup_id in backup_ids(folder) if len(own) > keep and backup_id < own[-keep]]
    for backup_id in old:
        # Renamed first: a backup that is half removed must not look like one that is damaged. Other nodes may remove
        # the same one.
        with contextlib.suppress(FileNotFoundError):
            (folder / backup_id).rename(folder / f".{backup_id}{_REMOVED}")
    for removed in folder.glob(f".*{_REMOVED}"):
        shutil.rmtree(removed, ignore_errors=True)
    return old
