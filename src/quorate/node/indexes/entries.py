"""The index entries of this replica. They are a function of its own records, and are written in the same batch.

So repair, hints, transfers, restores and the removal of tombstones maintain the indexes without knowing of them.

All rows lie in the META space, which backups and hash trees leave out:

    STATES  index id                                 → build, and how far its backfill has come
    ROWS    build  "e"  stored bucket  term  key     → partition, length of the term
    ROWS    build  "t"  storage key                  → the key's terms

The last kind tells which entries a write replaces, even if the old record is damaged. A *build* is one attempt of this
store at an index. To start again, a node takes a new one, and removes the rows of the old one in the background.

Invariant: while a build's state is stored, every write of the bucket updates its rows, or moves its backfill back.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from struct import Struct
from typing import Final

import msgspec
from xxhash import xxh3_64_digest

from quorate.core.envelope import unpack
from quorate.core.errors import DamagedRecord, StorageError
from quorate.core.indexes.declarations import Index
from quorate.core.indexes.queries import TERM_BYTES_MAX, Entry, Span
from quorate.core.indexes.terms import possible_terms
from quorate.core.keyspace import bucket_name, is_storage_key, prefix_end, split_storage_key
from quorate.core.limits import MIB
from quorate.core.ports import Space, Witness, WriteOperation
from quorate.node.ports import Ports
from quorate.node.storage.documents import opened, sealed
from quorate.node.storage.storage import Storage
from quorate.node.view import ClusterView

log = logging.getLogger(__name__)

STATES: Final = b"index state "
ROWS: Final = b"index rows "
BUILD_BYTES: Final = 8
DONE: Final = b"\xff\xff"
"""As a backfill's position: above all storage keys."""
LOOKED_AT_MAX: Final = 4_096
LOOKED_AT_BYTES_MAX: Final = MIB
"""These two bound one listing of entries."""
_ENTRY: Final = Struct(">HH")
_decode_terms: Final = msgspec.msgpack.Decoder(set[bytes]).decode


class Build:
    """One index in this store."""

    def __init__(self, bucket: bytes, index: Index, number: bytes, position: bytes = b"") -> None:
        self.bucket = bucket
        self.index = index
        self.prefix = ROWS + number
        self.position = position
        """The records under smaller storage keys are indexed."""

    def partitions_done(self, partitions: int) -> int:
        return min(partitions, int.from_bytes(self.position[:2], "big"))

    def moved_to(self, position: bytes) -> WriteOperation:
        self.position = position
        return Space.META, _state_key(self.index.id), sealed(self.prefix[len(ROWS) :] + position)

    def entries_prefix(self, stored_bucket: bytes) -> bytes:
        return b"%be%c%b" % (self.prefix, len(stored_bucket), stored_bucket)


def _state_key(number: int) -> bytes:
    return STATES + number.to_bytes(8, "big")


class IndexEntries:
    """Create it before the first record is written. The constructor and all methods may raise `StorageError`."""

    def __init__(self, ports: Ports, view: ClusterView, storage: Storage) -> None:
        self._ports = ports
        self._engine = ports.engine
        self._view = view
        self._storage = storage
        self._declared: Mapping[bytes, tuple[Index, ...]] = {}
        self._of_bucket: dict[bytes, list[Build]] = {}
        self.builds: dict[int, Build] = {}
        """By the index's id."""
        self.on_work: Callable[[], None] = lambda: None
        """Called when there may be records to index, or rows to remove."""
        if view.metadata.level > 1:
            self._load()

    def _load(self) -> None:
        declared = {_state_key(index.id): (bucket, index) for bucket, index in self._each_declared()}
        # A store that was rebuilt after damage may lack any row.
        is_whole = self._engine.report.witness != Witness.DISAGREES
        removals: list[WriteOperation] = []
        for key, stored in self._engine.scan(Space.META, STATES, prefix_end(STATES)):
            state = opened(stored)
            if is_whole and state is not None and key in declared:
                bucket, index = declared[key]
                self.builds[index.id] = Build(bucket, index, state[:BUILD_BYTES], state[BUILD_BYTES:])
            else:
                removals.append((Space.META, key, None))
        if removals:
            self._engine.write(removals)
        self.follow_ring()

    def _each_declared(self) -> list[tuple[bytes, Index]]:
        return [(bucket, index) for bucket, indexes in self._view.metadata.indexes.items() for index in indexes]

    def follow_ring(self) -> None:
        """Begin and end builds, as the ring declares."""
        if self._view.metadata.indexes == self._declared:
            return
        builds = {
            index.id: self.builds.get(index.id) or Build(bucket, index, self._new_number(index))
            for bucket, index in self._each_declared()
        }
        if dropped := [number for number in self.builds if number not in builds]:
            self._engine.write([(Space.META, _state_key(number), None) for number in dropped])
        self._declared, self.builds, self._of_bucket = self._view.metadata.indexes, builds, {}
        for build in builds.values():
            self._of_bucket.setdefault(build.bucket, []).append(build)
        self._storage.commits.derive = self._derive if builds else None
        self.on_work()

    def _new_number(self, index: Index) -> bytes:
        """It includes the time, because a machine that starts from a snapshot repeats its random numbers."""
        drawn = self._ports.rng.token_bytes(BUILD_BYTES) + index.id.to_bytes(8, "big")
        return xxh3_64_digest(drawn, self._ports.clock.wall_ms())

    def _derive(self, written: Sequence[tuple[bytes, bytes | None]]) -> list[WriteOperation]:
        """The rows that change with a batch of records. It never raises."""
        batch: list[WriteOperation] = []
        for key, stored in written:
            builds = self._of_bucket.get(bucket_name(key[3 : 3 + key[2]]))
            if builds is None or not is_storage_key(key, self._view.ring.partitions):
                continue
            try:
                batch += self.changes(builds, key, stored)
            except StorageError as error:
                log.error("cannot index a record yet (key %r): %s", key, error)
                batch += [build.moved_to(min(build.position, key)) for build in builds]
                self.on_work()
        return batch

    def changes(self, builds: Sequence[Build], key: bytes, stored: bytes | None) -> list[WriteOperation]:
        """The writes after which the rows of `key` are those of the `stored` record."""
        partition, bucket, name = split_storage_key(key)
        rows = [build.prefix + b"t" + key for build in builds]
        found = zip(
            builds, rows, self._engine.get_many(Space.META, rows), self._terms(builds, key, stored), strict=True
        )
        batch: list[WriteOperation] = []
        for build, row, old, terms in found:
            # After damage to the row, old entries stay behind. Queries discard them.
            before = _decode_terms(raw) if old is not None and (raw := opened(old)) else set()
            if terms != before:
                prefix = build.entries_prefix(bucket)
                batch += [(Space.META, prefix + term + name, None) for term in sorted(before - terms)]
                for term in sorted(terms - before):
                    batch.append((Space.META, prefix + term + name, _ENTRY.pack(partition, len(term))))
                batch.append((Space.META, row, sealed(msgspec.msgpack.encode(sorted(terms))) if terms else None))
        return batch

    def _terms(self, builds: Sequence[Build], key: bytes, stored: bytes | None) -> list[set[bytes]]:
        try:
            if stored is not None:
                indexes, pages = [build.index for build in builds], self._storage.pages.of(key)
                found = possible_terms(indexes, key, unpack(key, stored)[2], pages)
                return [{term for term in terms if len(term) <= TERM_BYTES_MAX} for terms in found]
        except DamagedRecord:
            self._storage.records.on_damaged(key)  # Repair writes it again, and so indexes it.
        except msgspec.DecodeError:
            self._ports.count("records_unreadable")
        except StorageError:
            raise
        except Exception as error:  # A fault here must stop only the index, not the batch that holds the record.
            raise StorageError(f"its terms cannot be computed: {error!r}") from error
        return [set() for _ in builds]

    def listed(
        self, build: Build, bucket: bytes, partitions: set[int], span: Span, limit: int
    ) -> tuple[list[Entry], bytes]:
        """The first entries of these partitions, and the last place that was looked at; empty: there are no more."""
        self._storage.commits.flush()
        prefix = build.entries_prefix(bucket)
        begin, end = prefix + span.begin, prefix + span.end if span.end else prefix_end(prefix)
        entries: list[Entry] = []
        place, size_bytes = b"", 0
        rows = self._engine.scan(Space.META, begin, end, span.reverse) if begin < end else iter(())
        for count, (row, value) in enumerate(rows):
            if len(entries) >= limit or count >= LOOKED_AT_MAX or size_bytes >= LOOKED_AT_BYTES_MAX:
                return entries, place
            place = row[len(prefix) :]
            size_bytes += len(place)
            partition, term_bytes = _ENTRY.unpack(value)
            if partition in partitions:
                entries.append((place[:term_bytes], place[term_bytes:]))
        return entries, b""
