"""The files of a history, which lie beside its backups in a folder or in S3.

    DEST / history / n1 / 1798042500-1798042560-ID.segment   the changes after the first second, up to the second one
                          ID.description                     what its seconds have in common (`Description`)

Files are never changed, and appear completely or not at all. A description's id is the hash of its content. So listing
a history reads only names and a few descriptions, and needs no key. A segment is encrypted with its name as the
context, which also authenticates its description. A missing segment is a gap, because each name says what it follows.
"""

import contextlib
import hashlib
import re
import shutil
from collections.abc import Collection, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import msgspec

from quorate._platform import drop_from_page_cache, sync_file
from quorate.adapters.storage.atomic_files import sync_directory
from quorate.base.errors import CallerError, NewerFormat, StartupError
from quorate.base.feature_level import FEATURE_LEVEL_MAX, LEVEL_0_16
from quorate.base.limits import BACKUP_FREE_FRACTION_MIN
from quorate.interface.backups.history import Base, Description, Segment
from quorate.server.backups.clouds import SCHEMES
from quorate.server.backups.in_s3 import S3Archive, file_object_name
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.parts import (
    CLUSTER_MARKER_NAME,
    STORE_FOLDER_NAME,
    BackupFolder,
    Part,
    folder_of,
    read_part,
    read_pieces,
)
from quorate.server.backups.retention import attempt_all
from quorate.server.directory.json_files import raise_os_errors_as

FOLDER_NAME: Final = "history"
SEGMENT_SUFFIX: Final = ".segment"
DESCRIPTION_SUFFIX: Final = ".description"
_SEGMENT_PATTERN: Final = re.compile(r"([0-9]{1,19})-([0-9]{1,19})-([0-9a-f]{32})\.segment")


def encode_description(description: Description) -> tuple[str, bytes]:
    """Return the name and the content of a description's file. Its first byte is the feature level."""
    body = bytes([LEVEL_0_16]) + msgspec.msgpack.encode(description)
    return _name_of_description(body), body


def _name_of_description(body: bytes) -> str:
    return hashlib.sha256(body).hexdigest()[:32] + DESCRIPTION_SUFFIX


def segment_name(after_s: int, last_s: int, description_name: str) -> str:
    return f"{after_s}-{last_s}-{description_name.removesuffix(DESCRIPTION_SUFFIX)}{SEGMENT_SUFFIX}"


def parse_segment_name(name: str) -> tuple[int, int, str] | None:
    """Return a segment's two seconds and the name of its description, or None for another file."""
    match = _SEGMENT_PATTERN.fullmatch(name)
    return match and (int(match[1]), int(match[2]), match[3] + DESCRIPTION_SUFFIX)


def encryption_context(folder: str, name: str) -> bytes:
    return f"segment {folder}/{name}".encode()


class HistoryFiles(Protocol):
    """The place of a history. `folder` is a node's `folder_of` name. Methods raise `QuorateError` or `OSError`."""

    def folders(self) -> list[str]: ...

    def names(self, folder: str) -> list[str]: ...

    def pieces(self, folder: str, name: str) -> Iterator[bytes]:
        """Yield the content of a file. Raises `FileNotFoundError` if it is missing."""

    def put(self, folder: str, source: Path, cluster_id: str) -> None:
        """Store a copy of the file `source`, under the same name."""

    def delete(self, folder: str, names: Collection[str]) -> None: ...

    def parts(self, node: str) -> Iterator[Part]:
        """Yield the parts of `node` in the backups beside the history, if they are readable and have all files."""


def open_history(place: str | Path | ObjectStore) -> HistoryFiles:
    if isinstance(place, ObjectStore):
        return _InS3(place)
    return _InS3(ObjectStore(place)) if isinstance(place, str) and place.startswith(SCHEMES) else _InFolder(Path(place))


class _InFolder:
    def __init__(self, backups: Path) -> None:
        self._backups = backups
        self._path = backups / FOLDER_NAME

    def folders(self) -> list[str]:
        return self.names("")

    def names(self, folder: str) -> list[str]:
        with raise_os_errors_as(CallerError, f"cannot read {self._path / folder}"):
            try:
                return sorted(file.name for file in (self._path / folder).iterdir())
            except FileNotFoundError, NotADirectoryError:
                return []

    def pieces(self, folder: str, name: str) -> Iterator[bytes]:
        return read_pieces(self._path / folder / name)

    def put(self, folder: str, source: Path, cluster_id: str) -> None:
        # Without this check, a volume that is not mounted would send the history to the disk beneath it.
        if not (self._backups / CLUSTER_MARKER_NAME / cluster_id).exists():
            raise CallerError(f"{self._backups} is missing, or has no backup of this cluster. Mount it, or back up")
        usage = shutil.disk_usage(self._backups)
        if usage.free - source.stat().st_size < usage.total * BACKUP_FREE_FRACTION_MIN:
            raise CallerError(f"{self._backups} has less than {BACKUP_FREE_FRACTION_MIN:.0%} free. Free some space")
        target = self._path / folder
        if not target.exists():
            target.mkdir(parents=True, exist_ok=True)
            sync_directory(self._path)
        with (target / ".new").open("wb") as out:
            out.writelines(read_pieces(source))
            out.flush()
            sync_file(out.fileno())
            drop_from_page_cache(out.fileno())
        (target / ".new").replace(target / source.name)
        sync_directory(target)

    def delete(self, folder: str, names: Collection[str]) -> None:
        attempt_all(partial((self._path / folder / name).unlink, missing_ok=True) for name in names)

    def parts(self, node: str) -> Iterator[Part]:
        for backup_id in BackupFolder(self._backups).ids():
            with contextlib.suppress(StartupError):
                part = read_part(path := self._backups / backup_id / folder_of(node))
                if part is not None and all((path / STORE_FOLDER_NAME / one.name).exists() for one in part.files):
                    yield part


class _InS3:
    def __init__(self, store: ObjectStore) -> None:
        self._store = store

    def folders(self) -> list[str]:
        return self._store.folders(FOLDER_NAME)

    def names(self, folder: str) -> list[str]:
        return sorted(name for name, _ in self._store.sizes(f"{FOLDER_NAME}/{folder}"))

    def pieces(self, folder: str, name: str) -> Iterator[bytes]:
        return self._store.pieces(f"{FOLDER_NAME}/{folder}/{name}")

    def put(self, folder: str, source: Path, cluster_id: str) -> None:
        self._store.upload_once(f"{FOLDER_NAME}/{folder}/{source.name}", read_pieces(source), source.stat().st_size)

    def delete(self, folder: str, names: Collection[str]) -> None:
        self._store.delete(f"{FOLDER_NAME}/{folder}/{name}" for name in names)

    def parts(self, node: str) -> Iterator[Part]:
        archive = S3Archive(self._store)
        stored = archive.files_of(node)
        for backup_id in archive.ids(node):
            with contextlib.suppress(StartupError, FileNotFoundError):
                part = archive.part(backup_id, folder_of(node))
                if all(file_object_name(node, one) in stored for one in part.files):
                    yield part


def bases_of(parts: Iterable[Part]) -> dict[Base, Part]:
    return {part.history: part for part in parts if part.history is not msgspec.UNSET}


def read_segments(files: HistoryFiles, folder: str, descriptions: dict[str, Description | None]) -> list[Segment]:
    """List one node's segments, apart from those whose description is missing or damaged. Raises `NewerFormat`.

    `descriptions` caches the descriptions by their names.
    """
    segments, names = [], dict.fromkeys(files.names(folder))
    for name in names:
        if (parsed := parse_segment_name(name)) is None or parsed[2] not in names:
            continue
        after_s, last_s, described_in = parsed
        if descriptions.get(described_in) is None:
            with contextlib.suppress(FileNotFoundError):
                body = b"".join(files.pieces(folder, described_in))
                descriptions[described_in] = decode_description(described_in, body)
        if (description := descriptions.get(described_in)) is not None:
            segments.append(Segment(after_s, last_s, description, name))
    return segments


def decode_description(name: str, body: bytes) -> Description | None:
    if _name_of_description(body) != name:
        return None
    if body[0] > FEATURE_LEVEL_MAX:
        raise NewerFormat(name, f"it has format {body[0]}, and this version reads formats up to {FEATURE_LEVEL_MAX}")
    return msgspec.msgpack.decode(body[1:], type=Description)


def prune_history(files: HistoryFiles, node: str, members: Collection[str], until_s: int) -> None:
    """Remove the segments that end before `until_s`: those of `node`, and of nodes that are no longer `members`."""
    others = {folder_of(member) for member in members} - {folder_of(node)}
    attempt_all(partial(_prune_folder, files, folder, until_s) for folder in sorted(set(files.folders()) - others))


def _prune_folder(files: HistoryFiles, folder: str, until_s: int) -> None:
    def list_segments() -> dict[str, tuple[int, int, str]]:
        return {name: parsed for name in files.names(folder) if (parsed := parse_segment_name(name))}

    old = {name: described_in for name, (_, last_s, described_in) in list_segments().items() if last_s < until_s}

    def delete_unused_descriptions() -> None:
        needed = {described_in for _, _, described_in in list_segments().values()}
        files.delete(folder, sorted(set(old.values()) - needed))

    if old:
        attempt_all([partial(files.delete, folder, old), delete_unused_descriptions])
