"""Converts a store of data format 1 in place.

The ring is converted first, in one batch with the other metadata documents. Records and hints follow in batches. Their
markers (`dynamo.versions.actor`) are dropped, so every later write uses a new id in version vectors. Damaged records
and hints stay as they are, and repair replaces them.
"""

from collections.abc import Callable, Iterator
from typing import Final

import msgspec
from xxhash import xxh3_64_digest

from quorate.base.errors import DamagedRecord, PeerError
from quorate.base.keyspace import is_storage_key, split_storage_key
from quorate.base.limits import MIB
from quorate.base.ports import Engine, Space, WriteOperation
from quorate.compat.format_1.records import converted_hint, converted_key, converted_record
from quorate.compat.format_1.ring import converted_ledger, is_format_1
from quorate.compat.rings import migrated_ledger, with_rings
from quorate.dynamo.ring.schemes import scheme_of
from quorate.dynamo.store.hint import Hint, hint_key, pack_hint, split_hint_key, unpack_hint
from quorate.dynamo.versions.record import decode_record, encode_record
from quorate.metadata.contents import ClusterMetadata, decode_ring_value
from quorate.metadata.paxos.ledger import LedgerState
from quorate.metadata.paxos.protocol import RingValue
from quorate.metadata.placement.joint import JointPlacements
from quorate.replica.tombstones.stamps import make_stamp
from quorate.storage.envelope import digest_of, pack, unpack
from quorate.values.versions.algebra import sync

LEDGER_KEY: Final = b"ring"
END: Final = b"\xff" * 4
"""A key that sorts after every key of every space."""
BATCH_OPERATIONS_MAX: Final = 4096
BATCH_BYTES_MAX: Final = 4 * MIB

_UNCHANGED_KEYS: Final = (LEDGER_KEY, b"filling", b"filled")
"""The keys of the metadata documents that both formats share. The others are deleted: Merkle trees are rebuilt, and the
counter of actor ids starts afresh."""
_COLLECT_QUIET_MS: Final = 180_000
"""How long format 1 waited between proving that tombstones could be collected and removing them."""


def ledger_of(stored: bytes | None, secret: bytes) -> LedgerState | None:
    """Convert the stored Paxos state to format 2. None if there is none yet. Raises `PeerError` if it is unreadable."""
    return None if stored is None else converted_ledger(_decoded_ledger(stored), secret)


def convert_store(
    engine: Engine, number: int, secret: bytes, grace_ms: int, on_batch: Callable[[int], None] = lambda count: None
) -> None:
    """Convert whatever is still in format 1 in the store of member `number`.

    `on_batch` gets the number of records and hints converted so far. Raises `StorageError`, `PeerError`.
    """
    stored = engine.get(Space.META, LEDGER_KEY)
    if stored is None:
        return  # The store is empty, because a node writes its ring before anything else.
    old = _decoded_ledger(stored)
    ledger = converted_ledger(old, secret)
    metadata = decode_ring_value(ledger.ring)
    if is_format_1(old.ring):
        engine.write(list(_documents(engine, ledger, metadata, grace_ms)))
    _DataConverter(engine, number, metadata, on_batch).convert()


def change_stored_rings(engine: Engine, change: Callable[[RingValue], RingValue]) -> None:
    """Apply `change` to the stored ring and to the node's vote. Raises `StorageError`, `PeerError`."""
    stored = engine.get(Space.META, LEDGER_KEY)
    if stored is not None:
        ledger = with_rings(migrated_ledger(_decoded_ledger(stored)), change)
        engine.write([(Space.META, LEDGER_KEY, _add_checksum(msgspec.msgpack.encode(ledger)))])


def _add_checksum(document: bytes) -> bytes:
    return xxh3_64_digest(document) + document


def _strip_checksum(stored: bytes | None) -> bytes:
    """Return the stored document without its checksum, or empty bytes if it is missing or damaged."""
    return stored[8:] if stored is not None and _add_checksum(stored[8:]) == stored else b""


def _decoded_ledger(stored: bytes) -> LedgerState:
    try:
        return msgspec.msgpack.decode(_strip_checksum(stored), type=LedgerState)
    except (ValueError, RecursionError) as error:
        raise PeerError("the ring in the store is damaged") from error


def _documents(
    engine: Engine, ledger: LedgerState, metadata: ClusterMetadata, grace_ms: int
) -> Iterator[WriteOperation]:
    for key, _ in engine.scan(Space.META, b"", END):
        if key not in _UNCHANGED_KEYS:
            yield Space.META, key, None
    yield Space.META, LEDGER_KEY, _add_checksum(msgspec.msgpack.encode(ledger))
    if (generation := engine.get(Space.META, b"incarnation")) is not None:
        yield Space.META, b"gossip_generation", generation
    if stamps := _stamps(engine, metadata.ring.last_number, grace_ms):
        document = _add_checksum(msgspec.msgpack.encode(stamps))
        for partition in range(metadata.ring.partitions):
            yield Space.META, b"stamps " + partition.to_bytes(2, "big"), document


def _stamps(engine: Engine, last_number: int, grace_ms: int) -> tuple[int, int] | None:
    """Return the store's two stamps of tombstone collection (`replica.tombstones.stamps`), or None if it has no times.

    They are derived from when the node last ran, and when it last collected tombstones.

    Format 1 collected tombstones without asking fallbacks, and let hints expire after half of `grace` instead. So a
    store that was down for longer, while others collected, may hold deleted values. It detects that by comparing its
    stamps with theirs. If all nodes were down together, none has missed anything.
    """
    alive_ms, collected_ms = (
        int.from_bytes(_strip_checksum(engine.get(Space.META, key)), "big") for key in (b"alive", b"collected")
    )
    alive_ms = max(alive_ms, collected_ms)
    if not alive_ms:
        return None
    horizon_ms = collected_ms - _COLLECT_QUIET_MS - grace_ms
    collected = make_stamp(last_number, horizon_ms) if horizon_ms > 0 else 0
    return make_stamp(last_number, max(1, alive_ms - grace_ms // 2)), collected


class _DataConverter:
    def __init__(self, engine: Engine, number: int, metadata: ClusterMetadata, on_batch: Callable[[int], None]) -> None:
        self._engine = engine
        self._number = number
        self._metadata = metadata
        self._placements = JointPlacements(metadata.ring)
        self._on_batch = on_batch
        self._batch: list[WriteOperation] = []
        self._batch_bytes = 0
        self._count = 0

    def convert(self) -> None:
        for key, stored in self._engine.scan(Space.DATA, b"", END):
            try:
                body = converted_record(unpack(key, stored)[2])
            except DamagedRecord:
                continue
            if body is not None and not self._move_if_needed((Space.DATA, key, None), key, body):
                self._add(Space.DATA, key, pack(digest_of(key, body), 0, body))
        for key, stored in self._engine.scan(Space.HINTS, b"", END):
            hint = converted_hint(key, stored)
            if hint is not None and not self._move_if_needed(
                (Space.HINTS, key, None), split_hint_key(key)[1], hint.body
            ):
                self._add(Space.HINTS, key, pack_hint(key, hint))
        self._flush()

    def _add(self, space: Space, key: bytes, stored: bytes) -> None:
        self._batch.append((space, key, stored))
        self._batch_bytes += len(stored)
        if len(self._batch) >= BATCH_OPERATIONS_MAX or self._batch_bytes >= BATCH_BYTES_MAX:
            self._flush()

    def _flush(self) -> None:
        if self._batch:
            self._engine.write(self._batch)
            self._count += len(self._batch)
            self._batch, self._batch_bytes = [], 0
            self._on_batch(self._count)

    def _move_if_needed(self, removal: WriteOperation, old_key: bytes, body: bytes) -> bool:
        """Move the record if its key now belongs to another partition. Returns False if it does not.

        The new replicas may be other nodes. They get hints, which are delivered as soon as they connect.
        """
        ring = self._metadata.ring
        key = converted_key(old_key, ring) if is_storage_key(old_key, ring.partitions) else old_key
        if key == old_key:
            return False
        partition, bucket, _ = split_storage_key(key)
        n = self._metadata.buckets.properties(bucket).n
        batch = [removal]
        for replica in self._placements.of(partition, scheme_of(n, n)).write_replicas:
            if replica == self._number:
                stored = self._engine.get(Space.DATA, key)
                merged = body if stored is None else _merge_bodies(body, unpack(key, stored)[2])
                batch.append((Space.DATA, key, pack(digest_of(key, merged), 0, merged)))
            else:
                at = hint_key(replica, key)
                stored = self._engine.get(Space.HINTS, at)
                merged = body if stored is None else _merge_bodies(body, unpack_hint(at, stored).body)
                batch.append((Space.HINTS, at, pack_hint(at, Hint(0, 0, merged))))
        self._engine.write(batch)
        self._count += 1
        return True


def _merge_bodies(body: bytes, other: bytes) -> bytes:
    return encode_record(sync(decode_record(body), decode_record(other)))
