"""Backups in object storage.

    PREFIX / parts / 20261223T161500Z / n1.json         the list of a part's files, written last
             files / n1 / 20261223T161500Z / 000042.sst   a file, under the backup that first uploaded it
             cluster / ID / n1                            the cluster that the prefix belongs to

S3 has no hard links, so a part refers to the unchanged files of earlier backups. Two rules keep those files from being
deleted while they are needed:

- A part exists only once its list of files does, and `prune` deletes lists before files.
- While a node is a member, only that node deletes its files, and never while it is writing a part.
"""

import contextlib
import logging
import re
from collections.abc import Collection, Iterable, Iterator
from functools import cached_property, partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import CallerError, NewerFormat, StartupError, Unavailable
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.parts import Backup, Part, StoredFile, UnreadableFile, folder_of, is_backup_id
from quorate.server.backups.retention import Retention, grade_in
from quorate.server.backups.writer import BackupFailed, Writer
from quorate.server.directory.json_files import DOCUMENT_BYTES_MAX, decode_as, encode_document

_PART_OBJECT_PATTERN: Final = re.compile(r"(\w+)/([^/]+)\.json")
_FILE_NAME_PATTERN: Final = re.compile(r"\w[\w.-]*")

log = logging.getLogger("quorate.backup")


class S3Archive:
    """The backups under one prefix, as listed when this object was created. Raises the errors of `ObjectStore`."""

    def __init__(self, store: ObjectStore) -> None:
        self.store = store
        self._nodes_by_backup: dict[str, list[str]] = {}
        """For each backup, the nodes that have a part in it, by their `folder_of` names."""
        for name, _ in sorted(store.sizes("parts")):
            if (match := _PART_OBJECT_PATTERN.fullmatch(name)) and is_backup_id(match[1]):
                self._nodes_by_backup.setdefault(match[1], []).append(match[2])

    def __str__(self) -> str:
        return str(self.store)

    def ids(self, node: str | None = None) -> list[str]:
        """Return the ids of all backups, or of those with a part of `node`, the oldest first."""
        return [one for one, nodes in self._nodes_by_backup.items() if node is None or folder_of(node) in nodes]

    def read(self, backup_id: str) -> Backup:
        backup = Backup(backup_id, Path(backup_id), {}, {})
        for folder in self._nodes_by_backup[backup_id]:
            try:
                part = self.part(backup_id, folder)
            except NewerFormat:
                raise
            except (StartupError, FileNotFoundError) as error:
                backup.problems[folder] = str(error)
            else:
                backup.parts[part.node] = part
        return backup

    def has(self, backup: Backup, node: str, file: StoredFile) -> bool:
        return file_object_name(node, file) in self._file_object_names

    @cached_property
    def _file_object_names(self) -> set[str]:
        return {f"files/{name}" for name, _ in self.store.sizes("files")}

    def files_of(self, node: str) -> dict[str, int]:
        """List the sizes of the files that `node` has uploaded, by their `file_object_name`."""
        folder = f"files/{folder_of(node)}"
        return {f"{folder}/{name}": size for name, size in self.store.sizes(folder)}

    def part(self, backup_id: str, folder: str) -> Part:
        """Fetch one part's list of files. Raises `StartupError` if it is damaged."""
        name, body = _part_object_name(backup_id, folder), b""
        for piece in self.store.pieces(name):
            body += piece
            if len(body) > DOCUMENT_BYTES_MAX:
                break
        part = decode_as(body, f"{self}/{name}", Part, "the list of files", "use another backup")
        if folder_of(part.node) != folder or not all(_FILE_NAME_PATTERN.fullmatch(file.name) for file in part.files):
            raise StartupError(f"{self}/{name} names files outside its part; use another backup")
        return part

    def pieces(self, backup_id: str, node: str, file: StoredFile, in_flight: int) -> Iterator[bytes]:
        try:
            yield from self.store.pieces(file_object_name(node, file), in_flight)
        except FileNotFoundError as error:
            raise UnreadableFile(str(error)) from None

    def require_cluster(self, cluster_id: str) -> None:
        """Raise `BackupFailed` if another cluster has claimed this prefix."""
        if others := ", ".join({name.partition("/")[0] for name, _ in self.store.sizes("cluster")} - {cluster_id}):
            raise BackupFailed(f"{self} is for backups of another cluster, {others}. Choose another prefix")

    def prune(self, node: str, retention: Retention, members: Collection[str]) -> list[str]:
        """Remove the expired backups, and return their ids. Only backups with a part of `node` count as kept.

        Then delete the files that no backup needs: those of `node`, and of nodes that are no longer `members`.
        """
        old = retention.expired(self.ids(), partial(grade_in, self, node))
        parts = [_part_object_name(one, folder) for one in old for folder in self._nodes_by_backup.pop(one)]
        try:
            self.store.delete(parts)
        finally:
            # List the parts again, because those that could not be deleted still need their files.
            S3Archive(self.store)._delete_unused_files(node, members)
        return old

    def is_versioned(self, node: str) -> bool:
        """True if the bucket keeps what `prune` deletes, judged by the latest part of `node`."""
        return any(self.store.is_versioned(_part_object_name(one, folder_of(node))) for one in self.ids(node)[-1:])

    def _delete_unused_files(self, node: str, members: Collection[str]) -> None:
        others = {folder_of(member) for member in members} - {folder_of(node)}
        stored = [name for name in self._file_object_names if name.split("/")[1] not in others]
        parts = (
            self.part(one, folder)
            for one, nodes in self._nodes_by_backup.items()
            for folder in nodes
            if folder not in others
        )
        needed = {file_object_name(part.node, file) for part in parts for file in part.files}
        self.store.delete(name for name in stored if name not in needed and _is_backup_file(name))


class S3PartWriter(Writer[ObjectStore]):
    def claim(self) -> None:
        archive = S3Archive(self.target)
        self._mark_prefix(archive)
        self._check_archive_order(archive)

    def _mark_prefix(self, archive: S3Archive) -> None:
        own, mark = archive.ids(self.node), f"cluster/{self.cluster_id}/{folder_of(self.node)}"
        try:
            archive.require_cluster(self.cluster_id)
            self.target.upload_once(mark, [], 0)
            # Check again, because another cluster may have claimed the prefix at the same time.
            archive.require_cluster(self.cluster_id)
        except BackupFailed:
            if not own:  # Remove this node's claim, or the two clusters would lock each other out.
                self.target.delete([mark])
            raise

    def _prepare(self) -> dict[str, StoredFile]:
        archive = S3Archive(self.target)
        own = archive.ids(self.node)
        self._mark_prefix(archive)
        if self.id in own:
            raise BackupFailed(f"{archive} already has a backup with the id {self.id}. Start another backup")
        self._check_archive_order(archive)
        sizes = archive.files_of(self.node)
        # Delete files that are newer than the latest part, which are left over from interrupted backups. If such a
        # backup's file list arrives later after all, `read_existing` excludes that part.
        latest = max(own, default="")
        try:
            self.target.delete(name for name in sizes if _is_backup_file(name) and name.split("/")[2] > latest)
        except (CallerError, Unavailable) as error:
            log.warning("the files of an interrupted backup remain until --keep removes them: %s", error)
        for backup_id in reversed(own):
            # If a part is damaged, try the one before it.
            with contextlib.suppress(StartupError, FileNotFoundError):
                files = self._shareable_files(archive.part(backup_id, folder_of(self.node)))
                return {
                    one.name: one for one in files if sizes.get(file_object_name(self.node, one)) == one.stored_bytes
                }
        return {}

    def _share_unchanged_file(self, file: StoredFile) -> bool:
        """Copy nothing: the new part's list of files refers to the object that is already stored."""
        return True

    def _store(self, file: StoredFile, content: Iterable[bytes]) -> StoredFile:
        file = replace(file, uploaded_in=self.id)
        self.target.upload(file_object_name(self.node, file), content, file.stored_bytes)
        return file

    def _complete(self, part: Part) -> None:
        body = encode_document(part, part.feature_level)
        self.target.upload(_part_object_name(self.id, folder_of(self.node)), [body], len(body))

    def _discard(self) -> None:
        """Do nothing: the file list's upload may succeed even after a timeout, so the next backup cleans up instead."""


def _part_object_name(backup_id: str, folder: str) -> str:
    return f"parts/{backup_id}/{folder}.json"


def file_object_name(node: str, file: StoredFile) -> str:
    return f"files/{folder_of(node)}/{file.uploaded_in}/{file.name}"


def _is_backup_file(name: str) -> bool:
    """True if `name` is a file of a backup. Unrelated objects under the prefix must never be deleted."""
    words = name.split("/")
    return len(words) == 4 and is_backup_id(words[2])
