"""What a backup looks like on a disk, and whether it is whole.

    FOLDER / 20261223T161500Z / n1 / part.json     what the part contains, written last
                                     store/        a copy of the node's store
             cluster / ID                          the cluster that the folder belongs to

Each part describes itself and the cluster. So there is no central file that could be missing, and parts that nodes have
written to disks of their own make a backup once they are copied into one folder. A part without `part.json` was broken
off, and counts as missing.

Files are shared between backups by hard links, so no file of a part is ever changed.
"""

from __future__ import annotations

import contextlib
import datetime
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final
from urllib.parse import quote

import msgspec
from xxhash import xxh3_128

from quorate.core.backups import ID_FORMAT
from quorate.core.errors import CallerError, NewerFormat, StartupError
from quorate.core.feature_level import FEATURE_LEVEL_MIN
from quorate.core.limits import MIB
from quorate.core.ring.coverage import straddles_conversion, uncovered_partitions
from quorate.core.ring.metadata import ClusterMetadata
from quorate.server.directory.json_files import read_as, reason

PART_NAME: Final = "part.json"
STORE_NAME: Final = "store"
CLUSTER_NAME: Final = "cluster"
PIECE_BYTES: Final = MIB
_decode_metadata: Final = msgspec.msgpack.Decoder(ClusterMetadata).decode


class StoredFile(msgspec.Struct, frozen=True):
    name: str
    size_bytes: int
    checksum: str
    """xxh3-128."""


class Part(msgspec.Struct, frozen=True):
    """One node's part of a backup."""

    backup: str
    """The id of the backup."""
    cluster_id: str
    node: str
    number: int
    """Member number in the ring."""
    at: str
    """When the copy was made: UTC, ISO 8601."""
    software: str
    members: list[str]
    """The names of all nodes that the backup should have a part of."""
    metadata: str
    """Ring and bucket properties (`ClusterMetadata`): msgpack in hexadecimal digits."""
    unfilled: list[int]
    """Partitions of which the node may have lacked writes, because it was being filled after a lost disk."""
    receives_hints: bool
    """Other nodes were delivering hints to this one."""
    epochs: int
    """Above all that the node has used (`core.causality.actor`)."""
    files: list[StoredFile]
    feature_level: int = FEATURE_LEVEL_MIN
    """The cluster's, after the copy was made. It is the file's format, so older programs refuse the part."""

    @property
    def size_bytes(self) -> int:
        return sum(file.size_bytes for file in self.files)

    def cluster(self) -> ClusterMetadata:
        """See `decode_metadata`."""
        return decode_metadata(self.metadata)


class Backup(msgspec.Struct):
    """One backup, as far as it is in a folder."""

    id: str
    path: Path
    parts: dict[str, Part]
    """By the node's name."""
    problems: dict[str, str]
    """Node → why its part cannot be used."""

    @property
    def newest(self) -> Part:
        """The part that knows the latest ring."""
        assert self.parts, "only a backup with parts has one"
        return max(self.parts.values(), key=lambda part: (part.cluster().ring.version, part.node))

    @property
    def feature_level(self) -> int:
        """The level that a cluster needs to take in these records."""
        return max((part.feature_level for part in self.parts.values()), default=FEATURE_LEVEL_MIN)

    @property
    def missing(self) -> list[str]:
        """Nodes without a usable part."""
        return [name for name in self.newest.members if name not in self.parts] if self.parts else []

    @property
    def straddles_conversion(self) -> bool:
        """See `core.ring.coverage.straddles_conversion`."""
        return bool(self.parts) and straddles_conversion([part.cluster() for part in self.parts.values()])

    def uncovered(self) -> tuple[int, int]:
        """(partitions of which acknowledged writes may be missing, all partitions); of a backup of one region, writes
        that were acknowledged there."""
        if not self.parts:
            return 1, 1
        metadata = self.newest.cluster()
        if self.straddles_conversion:
            return metadata.ring.partitions, metadata.ring.partitions
        copies = {part.number: part.unfilled for part in self.parts.values()}
        receiving = [part.number for part in self.parts.values() if part.receives_hints]
        regions = {member.region: True for member in metadata.ring.members if member.name in self.newest.members}
        return uncovered_partitions(metadata, copies, receiving, regions), metadata.ring.partitions

    def exclude(self, node: str, problem: str) -> None:
        """Do without the part of `node`."""
        self.problems[node] = problem
        del self.parts[node]


def decode_metadata(digits: str) -> ClusterMetadata:
    """`Part.metadata` as it was. Raises `CallerError` if another version has written something else."""
    try:
        return _decode_metadata(bytes.fromhex(digits))
    except (ValueError, RecursionError) as error:
        raise CallerError(f"the ring in the backup cannot be read ({error}). Use the version that wrote it") from None


def is_id(name: str) -> bool:
    try:
        return datetime.datetime.strptime(name, ID_FORMAT).strftime(ID_FORMAT) == name
    except ValueError:
        return False


def folder_of(node: str) -> str:
    """The name of the folder for a node's part: the node's own where a file can be called that."""
    name = quote(node, safe=" ")
    return "%2E" + name[1:] if name.startswith(".") else name


def backup_ids(folder: Path) -> list[str]:
    """The ids of all backups in `folder`, the oldest first. Raises `CallerError` if it cannot be read."""
    try:
        return sorted(entry.name for entry in folder.iterdir() if is_id(entry.name) and entry.is_dir())
    except FileNotFoundError:
        return []
    except OSError as error:
        raise CallerError(f"cannot read {folder}: {reason(error)}") from None


def read_part(directory: Path) -> Part | None:
    """The part in `directory`; None if there is none, or it was broken off. Raises `StartupError` if it is damaged."""
    return read_as(directory / PART_NAME, Part, "the list of files", "use another backup")


def read_backup(folder: Path, backup_id: str) -> Backup:
    """The backup `backup_id` in `folder`, without a look at its data. Raises `NewerFormat` if any part has one."""
    backup = Backup(backup_id, folder / backup_id, {}, {})
    with contextlib.suppress(FileNotFoundError):  # Another node is just removing it.
        for directory in sorted(backup.path.iterdir()):
            try:
                part = read_part(directory)
            except NewerFormat:
                raise
            except StartupError as error:
                backup.problems[directory.name] = str(error)
            else:
                if part is None:
                    backup.problems[directory.name] = "is incomplete: the node is still writing it, or was interrupted"
                else:
                    backup.parts[part.node] = part
    return backup


def chosen_backup(folder: Path, backup_id: str | None) -> Backup:
    """The backup with this id, or the latest of which there is any part. Raises `CallerError` if there is none."""
    ids = backup_ids(folder)
    if not ids:
        raise CallerError(f"there is no backup in {folder}")
    if backup_id is not None and backup_id not in ids:
        raise CallerError(f"there is no backup {backup_id} in {folder}; the latest is {ids[-1]}")
    if backup_id is not None:
        return read_backup(folder, backup_id)
    backups = (read_backup(folder, one) for one in reversed(ids))
    return next((backup for backup in backups if backup.parts), read_backup(folder, ids[-1]))


def verify(backup: Backup, on_bytes: Callable[[int], None] = lambda count: None) -> None:
    """Read all files of all parts, and exclude the parts that are damaged. `on_bytes` is called for each piece read.

    Raises `NewerFormat` if a part has data that this version would leave out.
    """
    from quorate.adapters.storage.rocksdb_families import refuse_unknown_families  # noqa: PLC0415 - loads RocksDB

    for node, part in list(backup.parts.items()):
        store = backup.path / folder_of(node) / STORE_NAME
        refuse_unknown_families(store)
        for file in part.files:
            problem = _problem(store / file.name, file, on_bytes)
            if problem:
                backup.exclude(node, problem)
                break


def _problem(path: Path, file: StoredFile, on_bytes: Callable[[int], None]) -> str:
    digest = xxh3_128()
    size = 0
    try:
        for piece in pieces(path):
            digest.update(piece)
            size += len(piece)
            on_bytes(len(piece))
    except OSError as error:
        return f"cannot read {path}: {reason(error)}"
    if (size, digest.hexdigest()) != (file.size_bytes, file.checksum):
        return f"{path} is damaged: its {size} bytes do not match its checksum"
    return ""


def pieces(path: Path) -> Iterator[bytes]:
    """The content of a file. Raises `OSError`."""
    with path.open("rb", buffering=0) as file:
        while piece := file.read(PIECE_BYTES):
            yield piece
