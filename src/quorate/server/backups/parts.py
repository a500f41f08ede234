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
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

import msgspec
from xxhash import xxh3_128

from quorate.base.errors import CallerError, NewerFormat, StartupError
from quorate.base.limits import MIB
from quorate.base.ports import Space
from quorate.compat.backups import may_lack_traces
from quorate.compat.levels import FIRST_LEVEL
from quorate.dynamo.ring.metadata import ClusterMetadata
from quorate.node.restore.backups import ID_FORMAT
from quorate.node.restore.coverage import straddles_conversion, uncovered_partitions
from quorate.node.transactions.traces import UNKNOWN_TRACES, Traces
from quorate.node.users.users import User, Users
from quorate.server.directory.json_files import read_as, reason

if TYPE_CHECKING:
    from quorate.adapters.storage.readable import Gap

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
    """Above all that the node has used (`dynamo.versions.actor`)."""
    files: list[StoredFile]
    feature_level: int = FIRST_LEVEL
    """The cluster's, after the copy was made. It is the file's format, so older programs refuse the part."""
    users: dict[str, User] | None = None
    """With the hashes of their passwords. None in backups of Quorate 0.1, whose `metadata` has only their rights."""
    traces: str = ""
    """The node's notes (`Traces`): msgpack in hexadecimal digits. Empty in backups of Quorate 0.2 and before."""

    @property
    def size_bytes(self) -> int:
        return sum(file.size_bytes for file in self.files)

    def cluster(self) -> ClusterMetadata:
        """See `decode_metadata`."""
        return decode_metadata(self.metadata)

    def noted_traces(self) -> Traces:
        """Only these notes know of transactions that have left no traces. Raises `CallerError`."""
        if may_lack_traces(self.cluster().level, self.feature_level):
            return UNKNOWN_TRACES
        try:
            return msgspec.msgpack.decode(bytes.fromhex(self.traces), type=Traces) if self.traces else Traces()
        except ValueError:
            return UNKNOWN_TRACES


class Backup(msgspec.Struct):
    """One backup, as far as it is in a folder."""

    id: str
    path: Path
    parts: dict[str, Part]
    """By the node's name."""
    problems: dict[str, str]
    """Node → what is wrong with its part."""
    damaged: dict[str, Part] = {}
    """Parts with damaged tables. The rest of them can be read."""
    gaps: dict[str, list[Gap]] | None = None
    """Node → what cannot be read of its part. None until the records were read (`verification`)."""
    records: int = 0
    too_large: list[bytes] = []
    """The names of the first keys whose records no restore can load."""
    buckets: set[bytes] = set()
    traces: dict[bytes, int] = {}
    """Of the `conflicts=none` buckets that have any (`node.transactions.traces`)."""
    untraced: set[bytes] = set()
    """Those of them that may have had transactions at the level before traces. A restore gives their keys a trace."""

    @property
    def readable(self) -> dict[str, Part]:
        return {**self.parts, **self.damaged}

    @property
    def newest(self) -> Part:
        """The part that knows the latest ring."""
        assert self.readable, "only a backup with parts has one"
        return max(self.readable.values(), key=lambda part: (part.cluster().ring.version, part.node))

    @property
    def users(self) -> Users:
        newest = self.newest
        return newest.cluster().users if newest.users is None else newest.users

    def store_of(self, node: str) -> Path:
        return self.path / folder_of(node) / STORE_NAME

    @property
    def feature_level(self) -> int:
        """The level that a cluster needs to take in these records."""
        return max((part.feature_level for part in self.readable.values()), default=FIRST_LEVEL)

    @property
    def missing(self) -> list[str]:
        """Nodes without a usable part."""
        return [name for name in self.newest.members if name not in self.parts] if self.parts else []

    @property
    def straddles_conversion(self) -> bool:
        """See `node.restore.coverage.straddles_conversion`."""
        return bool(self.readable) and straddles_conversion([part.cluster() for part in self.readable.values()])

    def uncovered(self) -> tuple[int, int]:
        """(partitions of which acknowledged writes may be missing, all partitions); of a backup of one region, writes
        that were acknowledged there."""
        parts = self.parts if self.gaps is None else self.readable
        if not parts:
            return 1, 1
        metadata = self.newest.cluster()
        partitions = metadata.ring.partitions
        if self.straddles_conversion:
            return partitions, partitions
        receiving = [part.number for part in parts.values() if part.receives_hints]
        regions = {member.region: True for member in metadata.ring.members if member.name in self.newest.members}

        def without(nodes: frozenset[str], lost: set[int]) -> int:
            copies = {part.number: {*part.unfilled, *(lost if node in nodes else ())} for node, part in parts.items()}
            return uncovered_partitions(metadata, copies, receiving, regions)

        found = without(frozenset(), set())
        more = sum(without(nodes, lost) - found for nodes, lost in _lacking(self.gaps or {}, partitions).items())
        return min(found + more, partitions), partitions

    def exclude(self, node: str, problem: str) -> None:
        """Do without the part of `node`."""
        self.problems[node] = problem
        self.parts.pop(node, None)
        self.damaged.pop(node, None)


def _lacking(gaps: dict[str, list[Gap]], partitions: int) -> dict[frozenset[str], set[int]]:
    """Nodes that all lack one key → the partitions of such keys. Gaps that do not overlap cover for each other."""
    ranges = [(node, *_storage_keys(gap)) for node, found in gaps.items() for gap in found]
    lacking: dict[frozenset[str], set[int]] = {}
    for _, point, _ in ranges:
        ends = [(end, node) for node, start, end in ranges if start <= point < end]
        first, last = (int.from_bytes(key[:2].ljust(2, b"\0"), "big") for key in (point, min(ends)[0]))
        nodes = frozenset(node for _, node in ends)
        lacking.setdefault(nodes, set()).update(range(min(first, partitions - 1), min(last + 1, partitions)))
    return lacking


def _storage_keys(gap: Gap) -> tuple[bytes, bytes]:
    """The key of a hint has the number of its replica in front."""
    if gap.space == Space.DATA:
        return gap.start, gap.end
    return (gap.start[2:], gap.end[2:]) if gap.start[:2] == gap.end[:2] else (b"", b"\xff\xff\xff")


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
    """Compare all files with their checksums, and set aside damaged parts. `on_bytes` is called for each piece read.

    Raises `NewerFormat` if a part has data that this version would leave out.
    """
    from quorate.adapters.storage.rocksdb_families import refuse_unknown_families  # noqa: PLC0415 - loads RocksDB

    for node, part in list(backup.parts.items()):
        store = backup.store_of(node)
        refuse_unknown_families(store)
        problems = {file.name: found for file in part.files if (found := _problem(store / file.name, file, on_bytes))}
        if problems:
            backup.exclude(node, next(iter(problems.values())))
            # Each block of a table has its own checksum. A damaged log or manifest could hide what is missing.
            if not any(name.endswith(".log") or name.startswith(("MANIFEST-", "CURRENT")) for name in problems):
                backup.damaged[node] = part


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
