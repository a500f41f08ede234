"""Writes a node's part of a backup: a copy of its store that shares unchanged files with the previous backup.

RocksDB never changes a table file, so successive backups have most files in common. A file is shared if the node's
latest part has one with the same name, size and checksum. The name alone is not enough, because a recreated or
rolled-back store reuses names. Backups with different keys share nothing.

The work runs in a low-priority thread at a limited rate, and stops before the disk is too full for the node.
"""

import contextlib
import errno
import os
import secrets
import shutil
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace
from xxhash import xxh3_128

from quorate._platform import drop_from_page_cache, lower_thread_priority, sync_file
from quorate.adapters.storage.atomic_files import sync_directory
from quorate.adapters.storage.rocksdb_options import NICENESS
from quorate.base.errors import QuorateError, StartupError
from quorate.base.limits import BACKUP_BYTES_PER_S_MAX, BACKUP_FREE_FRACTION_MIN
from quorate.server.backups.encryption import BackupKey, NotAuthentic
from quorate.server.backups.parts import (
    CLUSTER_MARKER_NAME,
    GOOD_MARKER_NAME,
    PART_FILE_NAME,
    PIECE_BYTES,
    STORE_FOLDER_NAME,
    USABLE_MARKER_NAME,
    Archive,
    BackupFolder,
    Part,
    StoredFile,
    folder_of,
    read_part,
    read_pieces,
)
from quorate.server.backups.retention import Grade, Retention, grade_in
from quorate.server.backups.sealed_parts import seal_part, unseal_part
from quorate.server.directory.json_files import reason, write_document

_REMOVED_SUFFIX: Final = ".removed"
_MARKER_NAMES: Final = {Grade.GOOD: GOOD_MARKER_NAME, Grade.USABLE: USABLE_MARKER_NAME}
_CONCURRENT_REMOVAL_ERRNOS: Final = (errno.ENOENT, errno.ESTALE, errno.ENOTEMPTY, errno.EEXIST)
"""The errors that a node gets while another node removes the same files."""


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


@dataclass
class Writer[Target](ABC):
    """Writes one node's part of a backup to `target`. `describe(files)` builds the `Part`, which is stored last."""

    target: Target
    id: str
    cluster_id: str
    node: str
    full: bool
    describe: Callable[[list[StoredFile]], Part]
    progress: Progress
    key: BackupKey | None = None
    """If set, everything is encrypted before it is written to the target."""
    _next_piece_s: float = 0.0
    """The monotonic time at which the rate limit allows the next piece."""

    def write(self, copy_store: Callable[[Path], None], copy: Path) -> None:
        """Have `copy_store` copy the store to `copy`, and write that copy to the target. Raises `QuorateError`."""
        lower_thread_priority(NICENESS)
        try:
            shutil.rmtree(copy, ignore_errors=True)
            self._remove_unfinished_parts()
            copy_store(copy)  # Copy first: transactions are paused until then, and the target may be slow.
            earlier = self._prepare()
            try:
                sources = sorted(copy.iterdir())
                self.progress.total_bytes = sum(source.stat().st_size for source in sources)
                files = [self._add_file(source, None if self.full else earlier.get(source.name)) for source in sources]
                part = self.describe(files)
                self._complete(part if self.key is None else seal_part(part, self.key))
            except BaseException:
                self._discard()
                raise
        except OSError as error:
            problem = f"cannot write to {self.target}: {reason(error)}"
            if error.errno == errno.EROFS:
                problem += (
                    ". Under systemd, the folder must be in the unit's ReadWritePaths, and exist when the node starts"
                )
            raise BackupFailed(problem) from error
        finally:
            shutil.rmtree(copy, ignore_errors=True)

    @abstractmethod
    def claim(self) -> None:
        """Mark the target as this cluster's. Raises `QuorateError` or `OSError` if it would refuse this part."""

    def _remove_unfinished_parts(self) -> None:  # noqa: B027 - optional
        """Remove this node's unfinished parts to free space before the store is copied. Does nothing for S3."""

    @abstractmethod
    def _prepare(self) -> dict[str, StoredFile]:
        """Make the target ready for the new part. Return the files of this node's latest part, by name."""

    @abstractmethod
    def _share_unchanged_file(self, file: StoredFile) -> bool:
        """Add an unchanged file of the latest part to this one. Return False if it must be copied after all."""

    @abstractmethod
    def _store(self, file: StoredFile, content: Iterable[bytes]) -> StoredFile:
        """Store a new file, and return its entry in the list. The caller adds the checksum."""

    @abstractmethod
    def _complete(self, part: Part) -> None:
        """Store the list of files durably, after which the part exists."""

    @abstractmethod
    def _discard(self) -> None:
        """Clean up after a failure."""

    def _check_archive_order(self, archive: Archive) -> None:
        """Refuse a target that has another cluster's backups, or a backup newer than this one.

        Otherwise pruning could remove the wrong backups, such as the last ones of a lost cluster. Also refuse to add
        plaintext to encrypted backups, because the key was probably forgotten.
        """
        for backup_id in reversed(archive.ids()):
            if backup_id > self.id:
                raise BackupFailed(f"{archive} has a later backup, {backup_id}. Check the clocks of your machines")
            for part in archive.read(backup_id).parts.values():
                if part.cluster_id != self.cluster_id:
                    raise BackupFailed(
                        f"{archive} has backups of another cluster, {part.cluster_id}. Choose another folder"
                    )
                if part.key_id and self.key is None:
                    raise BackupFailed(f"{archive} has encrypted backups. Add --key-file, or choose another folder")
                return

    def _shareable_files(self, earlier: Part) -> list[StoredFile]:
        """Return the files of an earlier part, if it is encrypted in the same way as the new one."""
        if self.key is None:
            return [] if earlier.key_id else earlier.files
        try:
            return unseal_part(earlier, self.key).files
        except NotAuthentic:
            return []

    def _add_file(self, source: Path, known: StoredFile | None) -> StoredFile:
        """Add the file `source` to the part. `known` is the file of the same name in the latest part."""
        size, digest = source.stat().st_size, xxh3_128()
        if known is not None and known.size_bytes == size:
            for piece in self._read_throttled(source):
                digest.update(piece)
            if digest.hexdigest() == known.checksum and self._share_unchanged_file(known):
                self.progress.done_bytes += size
                return known
            digest.reset()

        def content() -> Iterator[bytes]:
            for piece in self._read_throttled(source):
                digest.update(piece)
                yield piece
                self.progress.done_bytes += len(piece)
                self.progress.copied_bytes += len(piece)

        file = StoredFile(source.name, size, "")
        pieces = content()
        if self.key is not None:
            file = replace(file, context=b"file " + secrets.token_bytes(16))
            pieces = self.key.encrypt(pieces, file.context)
        file = self._store(file, pieces)
        return replace(file, checksum=digest.hexdigest())

    def _read_throttled(self, source: Path) -> Iterator[bytes]:
        """Yield the content of `source` at a limited rate. Raises `BackupFailed` if the node is stopping."""
        for piece in read_pieces(source):
            now_s = time.monotonic()
            self._next_piece_s = max(self._next_piece_s, now_s - PIECE_BYTES / BACKUP_BYTES_PER_S_MAX)
            self._next_piece_s += len(piece) / BACKUP_BYTES_PER_S_MAX
            if self.progress.cancelled.wait(max(0.0, self._next_piece_s - now_s)):
                raise BackupFailed("the node was stopped")
            yield piece


class PartWriter(Writer[Path]):
    """Writes a node's part to a folder, where backups share files through hard links."""

    _earlier_part: Path

    @property
    def _part_path(self) -> Path:
        return self.target / self.id / folder_of(self.node)

    def claim(self) -> None:
        self._check_archive_order(BackupFolder(self.target))
        self._mark_folder()

    def _remove_unfinished_parts(self) -> None:
        if (self._part_path / PART_FILE_NAME).exists():
            raise BackupFailed(f"{self._part_path} exists already. Start another backup")
        self.claim()
        for directory in _own_parts(self.target, self.node).values():
            if directory.exists() and not (directory / PART_FILE_NAME).exists():
                shutil.rmtree(directory)

    def _prepare(self) -> dict[str, StoredFile]:
        (self._part_path / STORE_FOLDER_NAME).mkdir(parents=True)
        for directory in reversed(_own_parts(self.target, self.node).values()):
            with contextlib.suppress(StartupError):  # If this part's list is damaged, try the part before it.
                if (part := read_part(directory)) is not None:
                    self._earlier_part = directory
                    return {file.name: file for file in self._shareable_files(part)}
        return {}

    def _mark_folder(self) -> None:
        """Mark the folder as belonging to this cluster, or fail if another cluster has done so first.

        The mark is a renamed directory, which cannot replace an existing one. So only one of two clusters can win a
        race.
        """
        mark = self.target / CLUSTER_MARKER_NAME
        own = self.target / f".{self.cluster_id}.{folder_of(self.node)}"
        if not mark.exists():
            (own / self.cluster_id).mkdir(parents=True, exist_ok=True)
            with contextlib.suppress(OSError):  # Another node has marked the folder first.
                own.rename(mark)
            shutil.rmtree(own, ignore_errors=True)
        if not (mark / self.cluster_id).exists():
            owners = ", ".join(entry.name for entry in mark.iterdir())
            raise BackupFailed(f"{self.target} is for backups of another cluster, {owners}. Choose another folder")

    def _share_unchanged_file(self, file: StoredFile) -> bool:
        earlier = self._earlier_part / STORE_FOLDER_NAME / file.name
        try:
            if earlier.stat().st_size != file.stored_bytes:
                return False
            os.link(earlier, self._part_path / STORE_FOLDER_NAME / file.name)
        except OSError:  # The file is missing, or the file system has no hard links.
            return False
        return True

    def _store(self, file: StoredFile, content: Iterable[bytes]) -> StoredFile:
        self._check_room(file.stored_bytes)
        with (self._part_path / STORE_FOLDER_NAME / file.name).open("xb") as out:
            out.writelines(content)
            out.flush()
            sync_file(out.fileno())
            drop_from_page_cache(out.fileno())  # Leave the cache to the data that clients read.
        return file

    def _complete(self, part: Part) -> None:
        sync_directory(self._part_path / STORE_FOLDER_NAME)
        write_document(self._part_path / PART_FILE_NAME, part, part.feature_level)
        sync_directory(self._part_path.parent)
        sync_directory(self.target)

    def _discard(self) -> None:
        shutil.rmtree(self._part_path, ignore_errors=True)
        with contextlib.suppress(OSError):  # The backup's folder stays if it has parts of other nodes.
            self._part_path.parent.rmdir()

    def _check_room(self, size: int) -> None:
        """Fail if a file of `size` bytes would nearly fill the disk, which may be the node's own."""
        usage = shutil.disk_usage(self._part_path)
        if usage.free - size < usage.total * BACKUP_FREE_FRACTION_MIN:
            raise BackupFailed(
                f"{self.target} has too little free space: less than {BACKUP_FREE_FRACTION_MIN:.0%} would be left."
                " Free some space, or remove old backups with --keep"
            )


def _own_parts(folder: Path, node: str) -> dict[str, Path]:
    """Map each backup's id, oldest first, to the path of the part of `node`. Some of these paths may not exist."""
    return {backup_id: folder / backup_id / folder_of(node) for backup_id in BackupFolder(folder).ids()}


def record_grade(folder: Path, backup_id: str, node: str, grade: Grade) -> None:
    """Mark a backup as good or usable. A node cannot work that out from its own part alone."""
    with contextlib.suppress(FileNotFoundError):  # The part has failed, or was removed.
        (folder / backup_id / folder_of(node) / _MARKER_NAMES[grade]).touch()


def prune(folder: Path, node: str, retention: Retention, new_id: str, new_grade: Grade = Grade.GOOD) -> list[str]:
    """Remove the expired backups, and return their ids. Raises `OSError`, or `BackupFailed` if a file remains.

    `new_id` is the backup that the caller has just made. If `folder` lacks some of its parts, the nodes write to
    separate disks, and the marks of `record_grade` count too.

    Other nodes' parts are removed as well. Otherwise those of a node that has left would stay forever.
    """
    archive, own = BackupFolder(folder), _own_parts(folder, node)
    record_grade(folder, new_id, node, new_grade)
    trusts_marks = grade_in(archive, node, new_id) < new_grade

    def grade_of(backup_id: str) -> Grade:
        grades, part = [grade_in(archive, node, backup_id)], own[backup_id]
        if trusts_marks and (part / PART_FILE_NAME).exists():
            grades += [grade for grade, name in _MARKER_NAMES.items() if (part / name).exists()]
        return max(grades)

    old = retention.expired(list(own), grade_of)
    for backup_id in old:
        # Rename first, so that a half-removed backup does not look damaged. Another node may be removing the same
        # backup.
        with contextlib.suppress(FileNotFoundError):
            (folder / backup_id).rename(folder / f".{backup_id}{_REMOVED_SUFFIX}")
    _delete_removed_backups(folder)
    return old


def _delete_removed_backups(folder: Path) -> None:
    """Delete as much as possible of the backups that `prune` has renamed. Raises `BackupFailed` if a file remains."""
    problems: list[str] = []

    def note_problem(_function: object, path: str, raised: Any) -> None:
        if raised[1].errno not in _CONCURRENT_REMOVAL_ERRNOS:
            problems.append(f"cannot delete {path}: {reason(raised[1])}")

    for removed in folder.glob(f".*{_REMOVED_SUFFIX}"):
        shutil.rmtree(removed, onerror=note_problem)
    if problems:
        raise BackupFailed(f"{problems[0]}. Delete it yourself, or fix the cause and use --keep again")
