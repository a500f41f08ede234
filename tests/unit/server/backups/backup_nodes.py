"""Nodes that write parts of a backup."""

from pathlib import Path

import msgspec

from quorate.adapters.storage import rocksdb_copy
from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.base.ports import Space
from quorate.dynamo.ring.buckets import BucketTable
from quorate.dynamo.ring.transition import staged
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.placement.create import create_ring
from quorate.server.backups.encryption import BackupKey
from quorate.server.backups.in_s3 import S3PartWriter
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.parts import Part, StoredFile
from quorate.server.backups.writer import PartWriter, Progress
from tests.support.clusters.small_cluster import member

BACKUP_IDS = [f"202612{day}T000000Z" for day in (10, 11, 12, 13)]


def make_metadata(nodes: int = 1, table: BucketTable | None = None) -> ClusterMetadata:
    ring = create_ring("c" * 32, [member(number) for number in range(1, nodes + 1)], 16)
    return ClusterMetadata(staged(ring), table or BucketTable(min(nodes, 3)))


class Node:
    """A node that writes backup parts of its store."""

    def __init__(self, path: Path, number: int = 1, nodes: int = 1) -> None:
        self.name = f"n{number}"
        self.number = number
        self.metadata = make_metadata(nodes)
        self.cluster_id = "c" * 32
        self.copy = path / f"{self.name}-copy"
        """The folder into which a backup copies the store."""
        self.folder = path / "backups"
        self.s3: ObjectStore | None = None
        self.key: BackupKey | None = None
        self.engine = RocksDbEngine(path / self.name, lambda callback: callback())

    def write(self, *keys: bytes) -> None:
        self.engine.write([(Space.DATA, key, b"value of " + key) for key in keys])

    def back_up(self, backup_id: str, full: bool = False, cancelled: bool = False) -> Progress:
        def describe(files: list[StoredFile]) -> Part:
            names = [one.name for one in self.metadata.ring.members]
            ring = msgspec.msgpack.encode(self.metadata).hex()
            return Part(
                backup_id, self.cluster_id, self.name, self.number, "now", "1", names, ring, [], False, 1, files
            )

        progress = Progress()
        if cancelled:
            progress.cancelled.set()
        how = (backup_id, self.cluster_id, self.name, full, describe, progress, self.key)
        writer = PartWriter(self.folder, *how) if self.s3 is None else S3PartWriter(self.s3, *how)
        writer.write(self.copy_store, self.copy)
        return progress

    def copy_store(self, copy: Path) -> None:
        """Like `RocksDbEngine.copy_to`, but without the process that opens each copy, because the store is idle
        here."""
        for family in self.engine._families:
            family.flush()
        copy.mkdir()
        rocksdb_copy._copy_files(self.engine._path / "rocksdb", copy)

    def files(self, backup_id: str) -> dict[str, Path]:
        return {file.name: file for file in (self.folder / backup_id / self.name / "store").iterdir()}
