"""The layout of a backup folder, and the checks of whether a backup is complete.

    FOLDER / 20261223T161500Z / n1 / part.json     the list of the part's files, written last
                                     store/        a copy of the node's store
                                     good          exists if the backup has every acknowledged write
                                     usable        exists if it has those of all but fragile buckets
             cluster / ID                          the cluster that the folder belongs to
             history /                             the changes between the backups (`history.archive`)

Each node writes one *part*, which describes both itself and the cluster. So there is no central file that could be
lost, and parts from several disks form a backup once they are copied into one folder. A part without `part.json` was
interrupted, and counts as missing. Backups share files through hard links, so no file is ever changed.

An encrypted backup has the same layout (`sealed_parts`).
"""

import contextlib
import datetime
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, Protocol
from urllib.parse import quote

import msgspec
from xxhash import xxh3_128

from quorate.base.errors import CallerError, NewerFormat, QuorateError, StartupError
from quorate.base.feature_level import FIRST_LEVEL
from quorate.base.limits import MIB
from quorate.base.ports import Space
from quorate.compat.levels import may_lack_traces
from quorate.interface.backups.backups import ID_FORMAT
from quorate.interface.backups.coverage import (
    Replication,
    WriteRule,
    fragile_rules,
    replication_of,
    straddles_conversion,
    uncovered_partitions,
    uncovered_rules,
)
from quorate.interface.backups.history import Base
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.users import User, Users
from quorate.server.backups.encryption import BackupKey, encrypted_size
from quorate.server.directory.json_files import raise_os_errors_as, read_as, reason
from quorate.values.transactions.traces import UNKNOWN_TRACES, Traces

if TYPE_CHECKING:
    from quorate.adapters.storage.readable import Gap

PART_FILE_NAME: Final = "part.json"
STORE_FOLDER_NAME: Final = "store"
GOOD_MARKER_NAME: Final = "good"
USABLE_MARKER_NAME: Final = "usable"
CLUSTER_MARKER_NAME: Final = "cluster"
PIECE_BYTES: Final = MIB
_UNFINISHED: Final = "is incomplete: the node is still writing it, or was interrupted"
_decode_metadata: Final = msgspec.msgpack.Decoder(ClusterMetadata).decode


class UnreadableFile(QuorateError):
    """A file of a backup is missing, or its disk fails to read it."""


class StoredFile(msgspec.Struct, frozen=True, omit_defaults=True):
    name: str
    size_bytes: int
    checksum: str
    """The xxh3-128 hash of the file's content, in hexadecimal digits."""
    uploaded_in: str = ""
    """In object storage, the id of the backup that uploaded the file. Later backups refer to the same object."""
    context: bytes = b""
    """If the file is encrypted, the random context of its encryption. Size and checksum are those of the plaintext."""

    @property
    def stored_bytes(self) -> int:
        return encrypted_size(self.size_bytes) if self.context else self.size_bytes


class Sealed(msgspec.Struct, frozen=True):
    """The fields that only an encrypted part has."""

    key_id: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{16}$")]
    replication: bytes
    """`Replication` as msgpack, with pseudonyms for the buckets."""
    description: bytes
    """The whole `Part`, encrypted."""

    def __post_init__(self) -> None:
        self.decode_replication()  # If that fails, the part counts as damaged.

    def decode_replication(self) -> Replication:
        return msgspec.msgpack.decode(self.replication, type=Replication)


class Part(msgspec.Struct, frozen=True):
    backup: str
    cluster_id: str
    node: str
    number: int
    """The node's member number in the ring."""
    at: str
    """When the store was copied, in UTC and ISO 8601."""
    software: str
    members: list[str]
    """The names of all nodes that should have a part in this backup."""
    metadata: str
    """The ring and bucket properties (`ClusterMetadata`), as msgpack in hexadecimal digits."""
    unfilled: list[int]
    """The partitions in which the node may have lacked writes, because it was bootstrapping after losing its disk."""
    receives_hints: bool
    """True if other nodes were still delivering hints to this node, so that it may have lacked writes."""
    epochs: int
    """An upper bound of the epochs in this node's actor ids. A restored cluster must use higher ones, so that no
    version is reused."""
    files: list[StoredFile]
    feature_level: int = FIRST_LEVEL
    """The cluster's feature level after the copy. Programs that do not support it refuse the part."""
    users: dict[str, User] | None = None
    """The users, with their password hashes. None in backups of Quorate 0.1, whose `metadata` has only their rights."""
    traces: str = ""
    """The node's list of buckets that have had transactions (`Traces`), as hex-encoded msgpack. Empty in backups from
    before Quorate 0.3."""
    sealed: Sealed | msgspec.UnsetType = msgspec.UNSET
    """Set until an encrypted part is decrypted. The other fields are then only its outline (`sealed_parts`)."""
    history: Base | msgspec.UnsetType = msgspec.UNSET
    """Set if the node's history in the same place can continue from this part. Since level 15."""

    @property
    def key_id(self) -> str | None:
        return None if self.sealed is msgspec.UNSET else self.sealed.key_id

    @property
    def ring_version(self) -> int:
        return (self.cluster() if self.sealed is msgspec.UNSET else self.replication()).ring.version

    @property
    def size_bytes(self) -> int:
        return sum(file.size_bytes for file in self.files)

    def cluster(self) -> ClusterMetadata:
        """Decode the ring and bucket properties of this part. Raises `CallerError` if they are unreadable."""
        return decode_metadata(self.metadata)

    def replication(self) -> Replication:
        return replication_of(self.cluster()) if self.sealed is msgspec.UNSET else self.sealed.decode_replication()

    def noted_traces(self) -> Traces:
        """Return the node's list of buckets that have had transactions. Raises `CallerError`.

        A bucket is listed even if its records lack the flag that marks a transaction's writes."""
        if may_lack_traces(self.cluster().level, self.feature_level):
            return UNKNOWN_TRACES
        try:
            return msgspec.msgpack.decode(bytes.fromhex(self.traces), type=Traces) if self.traces else Traces()
        except ValueError:
            return UNKNOWN_TRACES


class Backup(msgspec.Struct):
    """The parts of one backup that are in a folder, and what verifying them has found."""

    id: str
    path: Path
    parts: dict[str, Part]
    """The intact parts, by the name of their node."""
    problems: dict[str, str]
    """A description of what is wrong with each faulty part, by the name of its node."""
    damaged: dict[str, Part] = {}
    """The parts that have damaged tables, but are otherwise readable."""
    gaps: dict[str, list[Gap]] | None = None
    """The unreadable key ranges of each node's part, or None until `read_records` has read the records."""
    records: int = 0
    too_large: list[bytes] = []
    """The names of the first few keys whose records are too large to be restored."""
    buckets: set[bytes] = set()
    keys_by_bucket: dict[bytes, int] = {}
    """The number of keys that have a value. Like the other statistics, it covers only the selected records."""
    unselected_sharing: set[bytes] = set()
    """The buckets that were not read, and may have shared transactions with others."""
    traces: dict[bytes, int] = {}
    """For each `conflicts=none` bucket that has had transactions, the combined `trace` flags of its records."""
    untraced: set[bytes] = set()
    """The buckets that may have had transactions before records carried a flag for that. A restore flags all their keys
    as written by transactions."""
    fetch_table: Callable[[str, str], None] | None = None
    """Set if table files are fetched only when they are read. It takes the names of a node and of a file."""
    fetch_problems: dict[tuple[str, str], str] = {}
    """Why a file could not be downloaded or decrypted, by the names of its node and of the file."""
    key: BackupKey | None = None
    """The key of an encrypted backup, once it has decrypted the descriptions of the parts."""
    moment: str = ""
    """If it was rebuilt from a history, its second. Then no destination has a backup with its `id`."""
    ignored_rules: list[WriteRule] = []
    """The rules of the buckets that `uncovered` does not judge (`verdicts`)."""
    caveats: list[str] = []
    """Why a restore may lack acknowledged writes, although it is not refused."""

    @property
    def title(self) -> str:
        return f"the state of {self.moment}" if self.moment else f"backup {self.id}"

    @property
    def key_id(self) -> str | None:
        """The name of the backup's key, or None if it is not encrypted."""
        if self.key is not None:
            return self.key.id
        return next((part.key_id for part in self.parts.values() if part.key_id), None)

    @property
    def has_finished_part(self) -> bool:
        """True if any node has finished its part, even if that was damaged later."""
        return bool(self.parts) or any(problem != _UNFINISHED for problem in self.problems.values())

    @property
    def size_bytes(self) -> int:
        return sum(part.size_bytes for part in self.parts.values())

    def local_files(self, part: Part) -> list[StoredFile]:
        """The files that must be in the folder before `part` is opened."""
        return [file for file in part.files if self.fetch_table is None or not file.name.endswith(".sst")]

    @property
    def local_bytes(self) -> int:
        return sum(file.size_bytes for part in self.parts.values() for file in self.local_files(part))

    @property
    def readable(self) -> dict[str, Part]:
        """The parts whose records can be read, by node: the intact ones, and those with damaged tables."""
        return {**self.parts, **self.damaged}

    @property
    def newest(self) -> Part:
        """The readable part that has the latest version of the ring."""
        assert self.readable, "only a backup with parts has one"
        return max(self.readable.values(), key=lambda part: (part.ring_version, part.node))

    @property
    def users(self) -> Users:
        newest = self.newest
        return newest.cluster().users if newest.users is None else newest.users

    def store_of(self, node: str) -> Path:
        return self.path / folder_of(node) / STORE_FOLDER_NAME

    @property
    def feature_level(self) -> int:
        """The lowest feature level that a cluster needs to load this backup."""
        return max((part.feature_level for part in self.readable.values()), default=FIRST_LEVEL)

    @property
    def missing(self) -> list[str]:
        """The names of the nodes that should have a part in this backup, but have no intact one."""
        return [name for name in self.newest.members if name not in self.parts] if self.parts else []

    def uncovered(self) -> tuple[int, int]:
        """Return the number of partitions that may lack acknowledged writes, and the number of all partitions.

        For a backup of one region, only writes that were acknowledged in that region count.
        """
        if not (self.parts if self.gaps is None else self.readable):
            return 1, 1
        replication = self._judged_replication()
        return self._count_uncovered(replication), replication.ring.partitions

    def uncovered_rules(self) -> list[WriteRule]:
        """Return the rules of the buckets that may lack acknowledged writes. The backup must have a readable part."""
        return uncovered_rules(self._judged_replication(), self._count_uncovered)

    @property
    def is_usable(self) -> bool:
        """True if at most fragile buckets may lack acknowledged writes."""
        return bool(self.readable) and set(self.uncovered_rules()) <= set(fragile_rules(self.newest.replication()))

    def _judged_replication(self) -> Replication:
        return self.newest.replication().without(self.ignored_rules)

    def _count_uncovered(self, replication: Replication) -> int:
        parts, newest = self.parts if self.gaps is None else self.readable, self.newest
        partitions = replication.ring.partitions
        older = [part.replication() for part in self.readable.values() if part.ring_version < replication.ring.version]
        if straddles_conversion([replication, *older]):
            return partitions
        receiving = [part.number for part in parts.values() if part.receives_hints]
        regions = {member.region: True for member in replication.ring.members if member.name in newest.members}

        def without(nodes: frozenset[str], lost: set[int]) -> int:
            copies = {part.number: {*part.unfilled, *(lost if node in nodes else ())} for node, part in parts.items()}
            return uncovered_partitions(replication, copies, receiving, regions)

        found = without(frozenset(), set())
        more = sum(without(nodes, lost) - found for nodes, lost in _gaps_by_nodes(self.gaps or {}, partitions).items())
        return min(found + more, partitions)

    def exclude(self, node: str, problem: str) -> None:
        """Stop using the part of `node`, and record `problem` as the reason."""
        self.problems[node] = problem
        self.parts.pop(node, None)
        self.damaged.pop(node, None)


def _gaps_by_nodes(gaps: dict[str, list[Gap]], partitions: int) -> dict[frozenset[str], set[int]]:
    """Map each set of nodes to the partitions in which some key is unreadable in all of those nodes' parts.

    A gap (an unreadable key range) in only some parts may do no harm, because another part can have the key.
    """
    ranges = [(node, *_storage_keys(gap)) for node, found in gaps.items() for gap in found]
    lacking: dict[frozenset[str], set[int]] = {}
    for _, point, _ in ranges:
        ends = [(end, node) for node, start, end in ranges if start <= point < end]
        first, last = (int.from_bytes(key[:2].ljust(2, b"\0"), "big") for key in (point, min(ends)[0]))
        nodes = frozenset(node for _, node in ends)
        lacking.setdefault(nodes, set()).update(range(min(first, partitions - 1), min(last + 1, partitions)))
    return lacking


def _storage_keys(gap: Gap) -> tuple[bytes, bytes]:
    """Return the range of storage keys in `gap`. For hints, the leading replica number is stripped."""
    if gap.space == Space.DATA:
        return gap.start, gap.end
    return (gap.start[2:], gap.end[2:]) if gap.start[:2] == gap.end[:2] else (b"", b"\xff\xff\xff")


def decode_metadata(digits: str) -> ClusterMetadata:
    """Decode `Part.metadata`. Raises `CallerError` if an incompatible version has written it."""
    try:
        return _decode_metadata(bytes.fromhex(digits))
    except (ValueError, RecursionError) as error:
        raise CallerError(f"the ring in the backup cannot be read ({error}). Use the version that wrote it") from None


def is_backup_id(name: str) -> bool:
    try:
        return datetime.datetime.strptime(name, ID_FORMAT).strftime(ID_FORMAT) == name
    except ValueError:
        return False


def id_at(time_s: float) -> str:
    """Return the id of a backup that begins at this Unix time."""
    return datetime.datetime.fromtimestamp(time_s, datetime.UTC).strftime(ID_FORMAT)


def second_of_id(backup_id: str) -> int:
    return int(datetime.datetime.strptime(backup_id, ID_FORMAT).replace(tzinfo=datetime.UTC).timestamp())


def folder_of(node: str) -> str:
    """Return the folder name for a node's part: the node's name, with characters escaped that a file name cannot
    have."""
    name = quote(node, safe=" ")
    return "%2E" + name[1:] if name.startswith(".") else name


def read_part(directory: Path) -> Part | None:
    """Read the part in `directory`. Return None if it is missing or unfinished, and raise `StartupError` if it is
    damaged."""
    return read_as(directory / PART_FILE_NAME, Part, "the list of files", "use another backup")


class Archive(Protocol):
    """A place with backups: a folder, or a prefix in object storage. `str` gives its path or URL."""

    def ids(self) -> list[str]:
        """Return the ids of all backups, the oldest first. Raises `CallerError` if the place cannot be read."""

    def read(self, backup_id: str) -> Backup:
        """Read the descriptions of a backup's parts, but not their data. Raises `NewerFormat` for a newer part."""

    def has(self, backup: Backup, node: str, file: StoredFile) -> bool:
        """True if a file of the part of `node` exists."""

    def pieces(self, backup_id: str, node: str, file: StoredFile, in_flight: int) -> Iterator[bytes]:
        """Yield a file as it is stored, with at most `in_flight` reads at a time. Raises `UnreadableFile`."""


@dataclass
class BackupFolder:
    """Lists and reads the backups in a folder. Implements `Archive`."""

    path: Path

    def __str__(self) -> str:
        return str(self.path)

    def ids(self) -> list[str]:
        try:
            return sorted(entry.name for entry in self.path.iterdir() if is_backup_id(entry.name) and entry.is_dir())
        except FileNotFoundError:
            return []
        except OSError as error:
            raise CallerError(f"cannot read {self.path}: {reason(error)}") from None

    def read(self, backup_id: str) -> Backup:
        backup = Backup(backup_id, self.path / backup_id, {}, {})
        with contextlib.suppress(FileNotFoundError):  # Another node may be removing this backup right now.
            for directory in sorted(backup.path.iterdir()):
                try:
                    part = read_part(directory)
                except NewerFormat:
                    raise
                except StartupError as error:
                    backup.problems[directory.name] = str(error)
                    continue
                if part is None:
                    backup.problems[directory.name] = _UNFINISHED
                else:
                    backup.parts[part.node] = part
        return backup

    def has(self, backup: Backup, node: str, file: StoredFile) -> bool:
        return os.access(backup.store_of(node) / file.name, os.F_OK)

    def pieces(self, backup_id: str, node: str, file: StoredFile, in_flight: int) -> Iterator[bytes]:
        with raise_os_errors_as(UnreadableFile, "cannot read it"):
            yield from read_pieces(self.path / backup_id / folder_of(node) / STORE_FOLDER_NAME / file.name)


def read_existing(archive: Archive, backup_id: str) -> Backup:
    """Read a backup as `Archive.read` does, but exclude the parts that list a file that does not exist."""
    backup = archive.read(backup_id)
    for node, part in list(backup.parts.items()):
        if not all(archive.has(backup, node, file) for file in part.files):
            backup.exclude(node, "some of its files are missing")
    return backup


def chosen_backup(place: Path | Archive, backup_id: str | None) -> Backup:
    """Return the backup with this id, or else the latest that has any part. Raises `CallerError` if there is none."""
    archive = BackupFolder(place) if isinstance(place, Path) else place
    ids = archive.ids()
    if not ids:
        raise CallerError(f"there is no backup in {archive}")
    if backup_id is not None and backup_id not in ids:
        raise CallerError(f"there is no backup {backup_id} in {archive}; the latest is {ids[-1]}")
    if backup_id is not None:
        return archive.read(backup_id)
    finished = (backup for backup in map(archive.read, reversed(ids)) if backup.has_finished_part)
    return next(finished, None) or archive.read(ids[-1])


def verify(backup: Backup, on_bytes: Callable[[int], None] = lambda count: None, reads_tables: bool = True) -> None:
    """Compare all files with their checksums, and set aside damaged parts. `on_bytes` is called for each piece read.

    Without `reads_tables`, only the size of a table file is checked. Each block that is read has its own checksum.
    Raises `NewerFormat` if a part has data that this version would leave out.
    """
    from quorate.adapters.storage.rocksdb_open import refuse_unknown_families  # noqa: PLC0415 - loads RocksDB

    for node, part in list(backup.parts.items()):
        store = backup.store_of(node)
        refuse_unknown_families(store)
        problems = {}
        for file in backup.local_files(part):
            problem = backup.fetch_problems.get((node, file.name), "")
            if not problem and backup.key is None:  # Decryption has already checked every byte.
                problem = _verify_file(store / file.name, file, on_bytes, reads_tables)
            if problem:
                problems[file.name] = problem
        if problems:
            backup.exclude(node, next(iter(problems.values())))
            # A part with damaged tables stays readable, because each block has its own checksum. A damaged log or
            # manifest could hide that data is missing, so that part is not used.
            if not any(name.endswith(".log") or name.startswith(("MANIFEST-", "CURRENT")) for name in problems):
                backup.damaged[node] = part


def _verify_file(path: Path, file: StoredFile, on_bytes: Callable[[int], None], reads_tables: bool) -> str:
    digest = xxh3_128()
    size = 0
    try:
        if not reads_tables and path.suffix == ".sst" and path.stat().st_size == file.size_bytes:
            on_bytes(file.size_bytes)
            return ""
        for piece in read_pieces(path):
            digest.update(piece)
            size += len(piece)
            on_bytes(len(piece))
    except OSError as error:
        return f"cannot read {path}: {reason(error)}"
    if (size, digest.hexdigest()) != (file.size_bytes, file.checksum):
        return f"{path} is damaged: its {size} bytes do not match its checksum"
    return ""


def read_pieces(path: Path) -> Iterator[bytes]:
    """Yield the content of the file at `path` in pieces of `PIECE_BYTES`. Raises `OSError`."""
    with path.open("rb", buffering=0) as file:
        while piece := file.read(PIECE_BYTES):
            yield piece
