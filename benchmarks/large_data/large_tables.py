"""Fills a stopped node's store with many keys, much faster than requests could.

The records are written once, directly as table files, which all nodes and runs share through hard links. Their hash
trees and size counters are computed once too, so that no node has to read the records.
"""

import os
import shutil
from array import array
from collections.abc import Iterator
from contextlib import closing
from itertools import chain, islice
from pathlib import Path
from random import Random
from typing import Any

import msgspec
from rocksdict import IngestExternalFileOptions, Rdict, SstFileWriter
from xxhash import xxh3_64_intdigest

from quorate.adapters.storage.rocksdb_options import (
    FAMILY_NAMES,
    STRICT_RECOVERY,
    TABLE_FILE_BYTES,
    WRITE_BUFFER_BYTES_DEFAULT,
    bulk_read_options,
    options_for,
)
from quorate.base.keyspace import canonical_name, prefix_end, slot_of_name, storage_key
from quorate.base.limits import MIB, SLOTS
from quorate.base.ports import Space
from quorate.dynamo.store.journal import PREFIX, checkpoint_key
from quorate.dynamo.store.merkle import Forest, leaves_per_partition
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.record import Record, Sibling, encode_record
from quorate.replica.saved_trees import HEAD_KEY, _Checkpoint, _JournalHead
from quorate.replica.sizes.meter import NEVER
from quorate.replica.sizes.tally import Tally
from quorate.storage.documents import add_checksum
from quorate.storage.envelope import digest_of, pack, unpack

BUCKET = b"large"
SCHEME = 3
"""The replication scheme of a bucket with the default properties."""


def copy_directory(source: Path, target: Path) -> None:
    def copy(old: str, new: str) -> None:
        (os.link if old.endswith(".sst") else shutil.copy2)(old, new)

    shutil.copytree(source, target, copy_function=copy, dirs_exist_ok=True)


def write_tables(folder: Path, keys: int, value_bytes: int, partitions: int) -> None:
    """Write the keys 0, 1, 2… with random values, which do not compress."""
    folder.mkdir()
    ordered = chain.from_iterable(_sorted_partitions(keys, partitions))
    actor = make_actor(1, 1)
    random = Random(1)
    per_file = TABLE_FILE_BYTES // (value_bytes + 50)
    for first in range(0, keys, per_file):
        writer = SstFileWriter(options_for(MIB, MIB, STRICT_RECOVERY)[0])
        writer.open(str(folder / f"{first}.sst"))
        for key in islice(ordered, per_file):
            sibling = Sibling(actor, 1, 1_700_000_000_000 << 16, random.randbytes(value_bytes))
            body = encode_record(Record({actor: 1}, [sibling]))
            writer[key] = pack(digest_of(key, body), 0, body)
        writer.finish()


def _sorted_partitions(keys: int, partitions: int) -> Iterator[list[bytes]]:
    """Yield the storage keys of each partition. The other partitions take only four bytes of memory for each key."""
    numbers = [array("I") for _ in range(partitions)]
    for number in range(keys):
        numbers[slot_of_name(canonical_name(BUCKET, b"%d" % number)) * partitions // SLOTS].append(number)
    for partition in range(partitions):
        yield sorted([storage_key(partition, BUCKET, b"%d" % number) for number in numbers[partition]])


def ingest_tables(directory: Path, tables: Path, partitions: int) -> None:
    """Add `tables` to the empty store of a stopped node, with their checkpoints, which are kept beside the tables."""
    links = directory / "tables"
    copy_directory(tables, links)
    moving = IngestExternalFileOptions()
    moving.set_move_files(True)
    checkpoints = tables.with_name("checkpoints")
    # The checkpoints must fit into one memtable: closing can wait forever if flushes are behind.
    options = options_for(MIB, WRITE_BUFFER_BYTES_DEFAULT, STRICT_RECOVERY)
    with closing(Rdict(str(directory / "store" / "rocksdb"), *options)) as database:
        database.ingest_external_file([str(file) for file in links.iterdir()], moving)
        if not checkpoints.exists():
            checkpoints.write_bytes(msgspec.msgpack.encode(_compute_checkpoints(database, partitions)))
        with closing(database.get_column_family(FAMILY_NAMES[Space.META])) as meta:
            meta.delete_range(PREFIX, prefix_end(PREFIX))
            for row, stored in msgspec.msgpack.decode(checkpoints.read_bytes()).items():
                meta[row] = stored
    links.rmdir()


def _compute_checkpoints(database: Rdict, partitions: int) -> dict[bytes, bytes]:
    """Return the rows that `replica.saved_trees` would save. Release 0.12.0 reads them too, and ignores the sizes."""
    forest = Forest(partitions, leaves_per_partition(partitions))
    tallies = [Tally(storage_key(partition, BUCKET, b"")) for partition in range(partitions)]
    rows: Any = database.items(read_opt=bulk_read_options(caches=False))
    for key, stored in rows:
        forest.update(key, unpack(key, stored)[0])
        tallies[key[0] << 8 | key[1]].add(NEVER, 1, len(key) + len(stored))
    shape_hash = xxh3_64_intdigest(msgspec.msgpack.encode((partitions, forest.leaf_count, SCHEME, {})))
    documents: dict[bytes, object] = {HEAD_KEY: _JournalHead(0, [])}
    for partition, tally in enumerate(tallies):
        sizes = [tally.saved()] if tally.keys else []
        leaves = {SCHEME: forest.leaves(partition)}
        documents[checkpoint_key(partition)] = _Checkpoint(0, shape_hash, leaves, [], 0, sizes)
    return {row: add_checksum(msgspec.msgpack.encode(document), row) for row, document in documents.items()}
