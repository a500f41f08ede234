"""Builds records, rings and data directories as the first release wrote them (data format 1), from plain values."""

import base64
import json
from pathlib import Path

import msgspec
import xxhash

from quorate._platform import remove_memory_file
from quorate.adapters.storage.high_water_mark import high_water_mark_file
from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.base.keyspace import slot_of_name, storage_key
from quorate.base.ports import Space
from quorate.dynamo.store.hint import hint_key
from quorate.server.directory.json_files import write_document
from quorate.storage.documents import add_checksum
from quorate.storage.envelope import digest_of, pack

encode = msgspec.msgpack.encode

CLUSTER_ID = "c" * 32
SECRET = "5e" * 32
PARTITIONS = 16
EPOCH = 220_000_000 << 17
"""An epoch from December 2026."""
A, B = 1 << 48 | EPOCH, 2 << 48 | EPOCH
DEFAULT_PROPERTIES = {"n": 3, "r": 2, "w": 2, "conflicts": "siblings", "ttl": 0, "durability": "os", "strict": False}


def sibling(actor, counter, value, kind=0, expiry_ms=0):
    return [actor, counter, counter << 16, value, "text/plain", kind, expiry_ms, 0]


def record(clock, *siblings):
    return encode([clock, siblings])


def context_token(clock):
    payload = b"\x01" + encode([clock, max(clock.values()) << 16])
    return base64.urlsafe_b64encode(payload + xxhash.xxh32_digest(payload)).rstrip(b"=").decode()


def storage_key_of(bucket, key):
    name = key if bucket == b"default" and b":" not in key else bucket + b":" + key
    return storage_key(slot_of_name(name) * PARTITIONS // 16384, bucket, key)


def member(number):
    addresses = {f"{what}_address": "127.0.0.1:1" for what in ("peer", "client", "http")}
    labels = {"name": f"n{number}", "host": f"h{number}", "zone": "", "weight": 1}
    return {"number": number, "id": f"{number:032x}", **labels, **addresses}


def plain_ring(members=3, version=1):
    return {
        "cluster_id": CLUSTER_ID,
        "version": version,
        "members": [member(number) for number in range(1, members + 1)],
        "owners": [1 + partition % members for partition in range(PARTITIONS)],
    }


def ring(members=3, version=1, buckets=None, copies=3):
    staged = {**plain_ring(members, version), "transition": None, "departed": [], "last_number": members}
    defaults = {**DEFAULT_PROPERTIES, "n": copies, "r": copies // 2 + 1, "w": copies // 2 + 1}
    table = {name: {**defaults, **changes} for name, changes in (buckets or {}).items()}
    body = encode({"ring": staged, "defaults": defaults, "buckets": table})
    return [CLUSTER_ID, 0, version, list(range(1, members + 1)), body]


def ledger_row(value, accepted=None):
    return Space.META, b"ring", add_checksum(encode([value, 0, [1, 1], accepted and [[1, 1], accepted], 0]))


def record_row(key, body):
    return Space.DATA, key, pack(digest_of(key, body), A, body)


def hint_row(replica, key, body):
    at, encoded = hint_key(replica, key), encode([1_000, 0, A, body])
    return Space.HINTS, at, xxhash.xxh3_64_digest(encoded, xxhash.xxh3_64_intdigest(at)) + encoded


def write_marker(store: Path, **fields):
    body = json.dumps(fields).encode()
    (store / "engine.state").write_bytes(body + b"\n" + xxhash.xxh3_64_hexdigest(body).encode() + b"\n")


def write_data_directory(path: Path, operations, number=1, state="closed") -> Path:
    """The data directory of a founder of a cluster of three, whose store holds `operations`."""
    path.mkdir(parents=True)
    own = member(number)
    identity = {"cluster_id": CLUSTER_ID, "node_id": own["id"], "name": own["name"], "number": number}
    write_document(path / "identity.json", {**identity, "engine": "rocksdb"})
    write_document(path / "cluster.json", {"secret": SECRET, "password": "", "engine": "rocksdb", "ring": plain_ring()})
    (path / "lock").write_text("1\n")
    engine = RocksDbEngine(path / "store", lambda callback: callback())
    engine.write(operations)
    engine.close()
    write_marker(path / "store", state=state, boot_id="", sequence=len(operations), suspect=False, format=1)
    (path / "store" / "engine.reach").touch()
    remove_memory_file(high_water_mark_file(path / "store"))
    return path


def files_of(path: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in path.rglob("*") if file.is_file()}
