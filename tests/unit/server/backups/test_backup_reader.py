"""Reading the parts of a backup together: records, hints that are the only copy, one bucket, and damaged copies."""

import json
import random
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from quorate.base.keyspace import storage_key
from quorate.base.ports import Space
from quorate.cli.recovery.backup import verify_command
from quorate.cli.recovery.verification import other_backup_advice
from quorate.dynamo.ring.buckets import BucketTable
from quorate.dynamo.store.hint import Hint, hint_key, pack_hint
from quorate.dynamo.versions.record import Record, Sibling, decode_record, encode_record
from quorate.server.backups import reader as reader_module
from quorate.server.backups.parts import chosen_backup, verify
from quorate.server.backups.reader import BackupReader, read_records
from quorate.server.backups.selection import Selection
from quorate.storage.envelope import digest_of, pack
from quorate.values.pages.layout import unpaged
from quorate.values.transactions.traces import ANY, Traces
from tests.support.clusters.paged_cluster import cluster_with_busy_hash, page_keys_at, page_log_keys_at
from tests.unit.server.backups.backup_nodes import BACKUP_IDS, Node, make_metadata

A, B, C = storage_key(1, b"b", b"a"), storage_key(2, b"b", b"b"), storage_key(2, b"other", b"c")


def encoded_record(actor: int, value: bytes = b"v") -> bytes:
    return encode_record(Record({actor: 1}, [Sibling(actor, 1, actor << 16, value)]))


def store_record(node: Node, key: bytes, record: bytes) -> None:
    node.engine.write([(Space.DATA, key, pack(digest_of(key, record), 0, record))])


def store_hint(node: Node, home: int, key: bytes, record: bytes) -> None:
    stored_key = hint_key(home, key)
    node.engine.write([(Space.HINTS, stored_key, pack_hint(stored_key, Hint(0, 0, record)))])


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[list[Node]]:
    made = [Node(tmp_path, number, nodes=3) for number in (1, 2)]
    yield made
    for node in made:
        node.engine.close()


def read_backup(nodes: list[Node], bucket: bytes = b"") -> tuple[dict[bytes, bytes], int]:
    """Back up these nodes, and return the backup's records and its number of damaged copies."""
    for node in nodes:
        node.back_up(BACKUP_IDS[0])
    reader = BackupReader(chosen_backup(nodes[0].folder, None), bucket)
    found = list(reader.records())
    reader.close()
    assert [key for key, _ in found] == sorted({key for key, _ in found})
    return dict(found), reader.damaged


@pytest.mark.extended
@pytest.mark.parametrize("patterns", [(b"b", b"bb"), (b"b*",)])
def test_a_restore_reads_only_the_selected_buckets(nodes: list[Node], patterns: tuple[bytes, ...]) -> None:
    store_record(nodes[0], A, encoded_record(1))
    store_record(nodes[0], C, b"decoding this would fail")
    store_hint(nodes[1], 3, storage_key(1, b"bb", b"k"), encoded_record(1))
    for node in nodes:
        node.back_up(BACKUP_IDS[0])
    backup = chosen_backup(nodes[0].folder, None)
    read_records(backup, selection=Selection(patterns))
    assert backup.keys_by_bucket == {b"b": 1, b"bb": 1}


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("bucket", [b"", b"b"])
def test_a_restore_reads_a_hint_that_is_the_only_copy_of_a_write(nodes: list[Node], bucket: bytes) -> None:
    one, other = nodes
    store_record(one, A, encoded_record(1))
    store_record(other, C, encoded_record(1))
    store_hint(one, 3, B, encoded_record(1))
    store_hint(one, 9, A, encoded_record(2))
    store_hint(other, 3, A, encoded_record(3))
    merged = Record({1: 1, 2: 1, 3: 1}, [Sibling(actor, 1, actor << 16, b"v") for actor in (1, 2, 3)])
    expected = {A: encode_record(merged), B: encoded_record(1), C: encoded_record(1)}
    if bucket:
        del expected[C]
    assert read_backup(nodes, bucket) == (expected, 0)


@pytest.mark.extended
def test_a_restore_rebuilds_pages_from_the_page_log(nodes: list[Node]) -> None:
    cluster, (first, *_) = cluster_with_busy_hash("siblings")
    assert page_log_keys_at(cluster, first)
    key, disk = cluster.nodes[first].pages(b"b", b"k").key, cluster.engines[first].data
    nodes[0].engine.write([(Space.DATA, one, disk[Space.DATA, one]) for one in page_keys_at(cluster, first)])
    nodes[0].back_up(BACKUP_IDS[0])
    record = decode_record(cluster.bodies(b"k")[0])
    reader = BackupReader(chosen_backup(nodes[0].folder, None), b"")
    elements = unpaged(reader._stored_pages.of(key), record).elements
    reader.close()
    assert [element.value for element in elements[1:]] == [b"logged"] * 40 + [b"v"] * 160


def flip_bit(table: Path, place: float) -> None:
    content = bytearray(table.read_bytes())
    content[int(len(content) * place)] ^= 1
    table.write_bytes(content)


@pytest.mark.slow
@pytest.mark.parametrize("before_the_backup", [True, False])
@pytest.mark.parametrize(("places", "whole"), [((0.5,), True), ((0.2, 0.4, 0.7), True), ((0.5, 0.5), False)])
def test_a_backup_that_verifies_can_be_read_completely(
    tmp_path: Path, places: tuple[float, ...], whole: bool, before_the_backup: bool
) -> None:
    """Each damaged table has one flipped bit. If two nodes lose the same keys, the backup counts as incomplete,
    because those two may have been the only ones to acknowledge a write."""
    rng = random.Random(1)
    records = {storage_key(3, b"b", b"%d" % number): encoded_record(1, rng.randbytes(200)) for number in range(500)}
    for number in range(3):
        node = Node(tmp_path, number + 1, nodes=3)
        for key, record in records.items():
            store_record(node, key, record)
        node.engine.purge(Space.DATA)
        if before_the_backup and number < len(places):
            tables = node.engine.tables()
            flip_bit(tmp_path / node.name / "rocksdb" / max(tables, key=tables.__getitem__), places[number])
        node.back_up(BACKUP_IDS[0])
        node.engine.close()
        if not before_the_backup and number < len(places):
            copies = (node.folder / BACKUP_IDS[0] / node.name).glob("store/*.sst")
            flip_bit(max(copies, key=lambda table: table.stat().st_size), places[number])
    backup = chosen_backup(node.folder, None)
    verify(backup)
    read_records(backup)
    assert (len(backup.problems), backup.records, backup.uncovered()) == (len(places), 500, (int(not whole), 16))
    reader = BackupReader(backup)
    assert dict(reader.records()) == records
    reader.close()


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(("limit", "code", "names"), [(100, 1, ["b:a"]), (1_000, 5, [])])
def test_verify_fails_for_a_record_that_no_restore_can_load(nodes, monkeypatch, limit, code, names):
    """One of three parts is missing, which alone gives exit code 5."""
    monkeypatch.setattr(reader_module, "RESTORE_RECORD_BYTES_MAX", limit)
    for node in nodes:
        store_record(node, A, encoded_record(1, bytes(200)))
        store_record(node, B, encoded_record(1))
        node.back_up(BACKUP_IDS[0])
    result = CliRunner().invoke(verify_command, [str(nodes[0].folder), "--json"], standalone_mode=False)
    assert (result.return_value, json.loads(result.stdout)["too_large"]) == (code, names)


@pytest.mark.extended
def test_a_restore_skips_a_damaged_copy_of_a_record(nodes: list[Node]) -> None:
    for node in nodes:
        store_record(node, A, encoded_record(1))
    damaged = pack(digest_of(A, encoded_record(1)), 0, encoded_record(1))[:-1] + b"x"
    nodes[0].engine.write([(Space.DATA, A, damaged), (Space.HINTS, hint_key(3, B), b"no hint")])
    assert read_backup(nodes) == ({A: encoded_record(1)}, 2)


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("level", "noted", "expected"),
    [
        (1, Traces(), set()),
        (2, Traces(), {b"b"}),
        (3, Traces(), set()),
        (3, Traces({b"b": ANY}), {b"b"}),
        (3, Traces({}, all_before=5), {b"b"}),
    ],
)
def test_a_backup_from_feature_level_2_is_treated_as_possibly_holding_transactions(
    nodes: list[Node], level: int, noted: Traces, expected: set[bytes]
) -> None:
    """Raising the feature level is recorded on the nodes, and leaves no trace in the records."""
    for node in nodes:
        node.metadata = make_metadata(3, BucketTable(3).changed(b"b", {"conflicts": "none"})).at_level(level)
        store_record(node, A, encoded_record(1))
        store_record(node, C, encoded_record(1))
        node.back_up(BACKUP_IDS[0])
    backup = chosen_backup(nodes[0].folder, None)
    for name, part in backup.parts.items():
        backup.parts[name] = replace(part, feature_level=level, traces=msgspec.msgpack.encode(noted).hex())
    read_records(backup)
    assert (backup.traces, backup.untraced) == (dict.fromkeys(expected, ANY), expected)


@pytest.mark.extended
def test_a_restore_names_the_latest_backup_that_it_could_use_instead(nodes: list[Node]) -> None:
    first, good, partial, unusable = BACKUP_IDS
    for backup_id, writers in ((first, nodes), (good, nodes), (partial, nodes[:1]), (unusable, nodes[:1])):
        for node in writers:
            node.back_up(backup_id)
    assert f"--id {good}" in other_backup_advice(nodes[0].folder, unusable)
    assert f"--id {first}" in other_backup_advice(nodes[0].folder, good)
