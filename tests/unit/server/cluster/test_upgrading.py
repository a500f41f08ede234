"""An older data directory is migrated whole, also after an interruption; newer data is refused untouched."""

import json
import os
import shutil
import socket
import threading
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace
from rocksdict import Options, Rdict

from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.adapters.storage.shutdown_marker import read_marker
from quorate.adapters.storage.snapshot import Snapshot
from quorate.adapters.transport.candidate_proof import public_key
from quorate.adapters.transport.tls import make_tls
from quorate.base.errors import NewerFormat, StartupError
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN, MIGRATING_LEVEL, UPGRADE_ADVICE
from quorate.base.keyspace import canonical_name, slot_of_name, split_storage_key
from quorate.base.members import Member
from quorate.base.ports import Space, Witness
from quorate.cli.nodes.host_supervisor import run_host
from quorate.cli.nodes.local_cluster import plan_cluster
from quorate.compat.format_1 import store as old_store
from quorate.dynamo.gossip.gossiper import GENERATION_KEY
from quorate.dynamo.ring.buckets import BucketTable
from quorate.dynamo.ring.transition import side_of, staged
from quorate.dynamo.store.hint import split_hint_key, unpack_hint
from quorate.dynamo.versions.record import decode_record
from quorate.metadata.contents import ClusterMetadata, decode_ring_value, encode_metadata
from quorate.metadata.paxos.ledger import LedgerState
from quorate.metadata.placement.create import create_ring
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.placement.stages import begin_plan, next_stage
from quorate.metadata.secrets import node_id_of_key
from quorate.replica.tombstones.stamp_store import PREFIX as STAMPS_PREFIX
from quorate.replica.tombstones.stamps import CollectionStamps
from quorate.server.backups.parts import Part, chosen_backup, verify
from quorate.server.cluster import upgrading
from quorate.server.cluster.cluster_file import (
    copy_secrets_into,
    found_cluster,
    read_cluster_file,
    stored_cluster_file,
    write_cluster_file,
)
from quorate.server.cluster.detaching import detach
from quorate.server.cluster.upgrading import levels_at
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import DataDirectory, Identity
from quorate.server.directory.json_files import read_as, write_document
from quorate.server.doctor import run_checks
from quorate.server.process import run_node
from quorate.storage.documents import add_checksum, strip_checksum
from quorate.storage.envelope import unpack
from tests.support.disks.live_copies import copy_at_rest
from tests.unit.compat import format_1
from tests.unit.compat.format_1 import (
    A,
    files_of,
    hint_row,
    ledger_row,
    record,
    record_row,
    ring,
    sibling,
    storage_key_of,
)

PEER_ADDRESS = format_1.member(2)["peer_address"]
MEMBERS = [msgspec.convert(format_1.member(number), Member) for number in (1, 2, 3)]
DAY_MS = 86_400_000
NOW_MS = 1_800_000_000_000
ONE_SIBLING = record({A: 1}, sibling(A, 1, b"one"))
TWO_SIBLINGS = record({A: 2}, sibling(A, 1, b"one"), sibling(A, 2, b"two"))
RENAMED_KEYS = [b":1:cache", b"default:x", b"x" * 65 + b":y"]
OLD_STORE_ROWS = [
    ledger_row(ring(4, version=7, buckets={b"b": {"ttl": 5}}), accepted=ring(4, version=8)),
    (Space.META, b"incarnation", add_checksum(bytes(8))),
    (Space.META, b"tree:head", b"outdated"),
    *[record_row(storage_key_of(b"b", b"%d" % number), TWO_SIBLINGS) for number in range(3)],
    hint_row(2, storage_key_of(b"b", b"hinted"), TWO_SIBLINGS),
    record_row(storage_key_of(b"default", RENAMED_KEYS[0]), ONE_SIBLING),
    hint_row(2, storage_key_of(b"default", RENAMED_KEYS[0]), TWO_SIBLINGS),
]


def upgrade_directory(path, **settings):
    """Run all steps of a node's start that change the directory's files."""
    configuration = NodeConfiguration(data=str(path), **settings)
    directory = DataDirectory.open(path, prepare=lambda locked: upgrading.upgrade_directory(configuration, locked))
    if directory.identity() is not None:
        directory.require_level(FEATURE_LEVEL_MIN)
    directory.close()


@pytest.fixture(autouse=True)
def running(monkeypatch):
    """The feature levels of the running peers, by address."""
    levels = {}
    monkeypatch.setattr(upgrading, "levels_at", lambda addresses, cluster_id, tls: levels)
    return levels


def read_store(path):
    snapshot = Snapshot(path / "store" / "rocksdb")
    try:
        return {space: dict(snapshot.scan(space, b"", b"\xff" * 4)) for space in Space}
    finally:
        snapshot.close()


def read_ledger(path):
    return msgspec.msgpack.decode(strip_checksum(read_store(path)[Space.META][b"ring"]), type=LedgerState)


def sibling_values(body):
    return [one.value for one in decode_record(body).siblings]


@pytest.mark.extended
def test_an_upgrade_converts_the_ring_votes_records_and_hints(tmp_path):
    path = format_1.write_data_directory(tmp_path / "n1", OLD_STORE_ROWS)
    upgrade_directory(path)
    found, state = read_store(path), read_ledger(path)
    assert read_cluster_file(path / "cluster.json").founding() == state.ring
    assert decode_ring_value(state.ring).buckets.properties(b"b").ttl == 5
    assert decode_ring_value(state.accepted.value).secrets == decode_ring_value(state.ring).secrets
    assert sorted(found[Space.META]) == sorted([GENERATION_KEY, b"ring"])
    key = storage_key_of(b"b", b"0")
    _, marker, body = unpack(key, found[Space.DATA][key])
    assert (marker, sibling_values(body)) == (0, [b"one", b"two"])
    assert all(sibling_values(unpack_hint(*pair).body) == [b"one", b"two"] for pair in found[Space.HINTS].items())
    engine = RocksDbEngine(path / "store", lambda callback: callback())
    engine.close()
    assert (engine.report.may_have_lost_writes, engine.report.witness) == (False, Witness.AGREES)
    before = files_of(path / "store")
    upgrade_directory(path)
    assert files_of(path / "store") == before


@pytest.mark.parametrize("key", RENAMED_KEYS)
def test_a_key_renamed_by_an_upgrade_reaches_all_its_new_replicas(tmp_path, key):
    path = format_1.write_data_directory(
        tmp_path / "n1", [ledger_row(ring(5)), record_row(storage_key_of(b"default", key), ONE_SIBLING)]
    )
    upgrade_directory(path)
    found, present = read_store(path), decode_ring_value(read_ledger(path).ring).ring
    partition = present.partition_of_slot(slot_of_name(canonical_name(b"default", key)))
    copies = [(1, at) for at in found[Space.DATA]] + [split_hint_key(at) for at in found[Space.HINTS]]
    assert sorted(number for number, _ in copies) == sorted(JointPlacements(present).of(partition, 3).write_replicas)
    assert {split_storage_key(at) for _, at in copies} == {(partition, b"default", key)}


@pytest.mark.extended
def test_an_upgrade_that_is_killed_at_any_write_can_be_repeated(tmp_path, monkeypatch):
    """Before each write, the directory is copied: that is what a kill at this moment would leave."""
    monkeypatch.setattr(old_store, "BATCH_OPERATIONS_MAX", 2)
    whole = format_1.write_data_directory(tmp_path / "whole", OLD_STORE_ROWS, state="open")
    copies = []

    def after_a_copy(function):
        def call(*arguments, **more):
            copies.append(copy_at_rest(whole, tmp_path / str(len(copies))))
            return function(*arguments, **more)

        return call

    with monkeypatch.context() as patched:
        for owner, name in ((RocksDbEngine, "write"), (Path, "replace"), (Path, "unlink")):
            patched.setattr(owner, name, after_a_copy(getattr(owner, name)))
        upgrade_directory(whole)
    assert len(copies) >= 10
    for path in copies:
        upgrade_directory(path)
        assert read_store(path) == read_store(whole)
        assert (path / "cluster.json").read_bytes() == (whole / "cluster.json").read_bytes()
        assert read_marker(path / "store").suspect, "the unclean stop is remembered"
        assert not upgrading.needs_upgrade(DataDirectory.open_read_only(path)[0])


@pytest.mark.extended
def test_upgraded_nodes_derive_the_same_secrets_even_from_different_rings_and_cluster_files(tmp_path):
    """In the old cluster, a secret in the configuration overruled the one in the cluster file."""
    first = format_1.write_data_directory(tmp_path / "n1", [ledger_row(ring(version=1))])
    second = format_1.write_data_directory(tmp_path / "n2", [ledger_row(ring(version=5))], number=2)
    given = tmp_path / "cluster.json"
    write_document(given, {**read_as(second / "cluster.json", dict, "", ""), "secret": "AB" * 16})
    upgrade_directory(first, secret="ab" * 16)
    upgrade_directory(second, cluster=str(given))
    rings = [read_ledger(first).ring, read_ledger(second).ring]
    rings += [read_cluster_file(path).founding() for path in (given, first / "cluster.json", second / "cluster.json")]
    assert {pair for value in rings for pair in decode_ring_value(value).secrets} == {
        decode_ring_value(rings[0]).secrets[0]
    }
    assert decode_ring_value(rings[0]).secrets[0].secret == "ab" * 16


@pytest.mark.extended
@pytest.mark.parametrize("source", ["configuration", "cluster file"])
@pytest.mark.parametrize("wrong", ["cd" * 16, ""])
def test_an_upgrade_with_a_wrong_or_missing_secret_is_corrected_by_the_next_start(tmp_path, wrong, source):
    right, mistaken = (format_1.write_data_directory(tmp_path / name, OLD_STORE_ROWS, state="open") for name in "ab")
    upgrade_directory(right, secret="ef" * 16)
    upgrade_directory(mistaken, secret=wrong)
    assert read_ledger(mistaken) != read_ledger(right)
    upgrade_directory(
        mistaken, **{"secret": "ef" * 16} if source == "configuration" else {"cluster": str(right / "cluster.json")}
    )
    assert read_store(mistaken) == read_store(right)
    assert (mistaken / "cluster.json").read_bytes() == (right / "cluster.json").read_bytes()
    assert read_marker(mistaken / "store").suspect, "the unclean stop is remembered"


@pytest.mark.extended
@pytest.mark.parametrize("rotated", [False, True])
def test_a_restart_after_an_upgrade_keeps_a_valid_stored_secret(tmp_path, rotated):
    path = format_1.write_data_directory(tmp_path / "n1", OLD_STORE_ROWS)
    upgrade_directory(path, secret="ef" * 16)
    if rotated:
        file = path / "cluster.json"
        copy_secrets_into(
            file, msgspec.structs.replace(read_cluster_file(file), secret="01" * 16, membership_key="02" * 32)
        )
    before = files_of(path)
    upgrade_directory(path, secret="cd" * 16 if rotated else "")
    assert files_of(path) == before


def test_a_secret_rotation_updates_the_cluster_file_of_an_upgraded_cluster(tmp_path):
    shared = format_1.write_data_directory(tmp_path / "n1", OLD_STORE_ROWS) / "cluster.json"
    rotated = msgspec.structs.replace(read_cluster_file(shared), secret="01" * 16, membership_key="02" * 32)
    copy_secrets_into(shared, rotated)
    assert decode_ring_value(read_cluster_file(shared).founding()).secrets[0].membership_key == "02" * 32


@pytest.mark.extended
@pytest.mark.parametrize(("down_days", "misses"), [(0, False), (0.4, False), (2, True)])
def test_an_upgraded_node_detects_that_it_missed_a_tombstone_collection_while_it_was_down(tmp_path, down_days, misses):
    def stamps(name, **times_ms):
        signs = [(Space.META, key.encode(), add_checksum(ms.to_bytes(8, "big"))) for key, ms in times_ms.items()]
        path = format_1.write_data_directory(tmp_path / name, [ledger_row(ring()), *signs])
        upgrade_directory(path)
        return {0: tuple(msgspec.msgpack.decode(strip_checksum(read_store(path)[Space.META][STAMPS_PREFIX + b"\0\0"])))}

    collector, other = stamps("a", alive=NOW_MS, collected=NOW_MS), stamps("b", alive=NOW_MS - int(down_days * DAY_MS))
    own = CollectionStamps(other)
    own.merge_peer_stamps(collector, 1)
    assert bool(own.missed) == misses
    assert not CollectionStamps(collector).missed


@pytest.mark.extended
@pytest.mark.parametrize("detached", [False, True])
def test_an_upgraded_cluster_remembers_the_release_that_created_it(tmp_path, detached):
    path = format_1.write_data_directory(tmp_path / "n1", OLD_STORE_ROWS)
    if detached:
        detach(path, "copy", {})
    else:
        upgrade_directory(path)
    cluster = read_cluster_file(path / "cluster.json")
    assert cluster.feature_level == MIGRATING_LEVEL
    assert upgrading.needs_upgrade(DataDirectory.open_read_only(path)[0]) == detached
    for metadata in map(decode_ring_value, (cluster.founding(), read_ledger(path).ring)):
        assert (metadata.level, metadata.from_first_release) == (MIGRATING_LEVEL, True)


def test_a_node_that_is_waiting_to_join_gets_a_verifiable_id_in_an_upgrade(tmp_path):
    write_document(tmp_path / "candidate.json", {"node_id": "a" * 32, "name": "n4"})
    upgrade_directory(tmp_path)
    candidate = DataDirectory.open_read_only(tmp_path)[0].candidate()
    assert (candidate.name, candidate.node_id) == ("n4", node_id_of_key(public_key(candidate.key)))


def damage_a_table(path):
    table = max((path / "store" / "rocksdb").glob("*.sst"), key=lambda file: file.stat().st_size)
    table.write_bytes(b"\xff" * 16 + table.read_bytes()[16:])


@pytest.mark.parametrize("fault", ["ring", "table", "name", "old peer"])
def test_a_directory_that_cannot_be_upgraded_is_left_untouched(tmp_path, running, fault):
    path = format_1.write_data_directory(
        tmp_path / "n1", [*OLD_STORE_ROWS, *[(Space.META, b"ring", b"damaged")] * (fault == "ring")]
    )
    if fault == "table":
        damage_a_table(path)
    running[PEER_ADDRESS] = 1 if fault == "old peer" else FEATURE_LEVEL_MIN
    before = files_of(path)
    with pytest.raises(StartupError):
        upgrade_directory(path, name="n2" if fault == "name" else "")
    assert files_of(path) == before


@pytest.mark.parametrize(("cluster_id", "found"), [(format_1.CLUSTER_ID, [1]), ("", [1]), ("d" * 32, [])])
def test_a_running_node_of_the_first_release_is_recognised(cluster_id, found):
    def answer():
        for _ in range(2):
            with server.accept()[0] as link:
                if b"quorate" in (received := link.recv(4096)):
                    hello = [1, "quorate", 1, 1, format_1.CLUSTER_ID, 2, "i", "n2", bytes(32)]
                    refusal = [4, "wrong cluster", "Clusters cannot merge"]
                    link.sendall(bytes(12) + format_1.encode(refusal if b"d" * 32 in received else hello))

    with socket.create_server(("127.0.0.1", 0)) as server:
        thread = threading.Thread(target=answer, daemon=True)
        thread.start()
        assert list(levels_at([f"127.0.0.1:{server.getsockname()[1]}"], cluster_id, make_tls()).values()) == found
        thread.join()


def directory_at(path, level, metadata=None):
    """Write a data directory for n1 at feature level `level`. Its ring is `metadata`, or else a new cluster's."""
    cluster = found_cluster(
        format_1.CLUSTER_ID, MEMBERS, NodeConfiguration(partitions=16, engine="memory", conflicts="lww")
    )
    if metadata is not None:
        value = encode_metadata(replace(metadata, secrets=decode_ring_value(cluster.founding()).secrets), 0)
        cluster = replace(cluster, ring=metadata.ring, decided=msgspec.msgpack.encode(value).hex())
    write_cluster_file(path / "cluster.json", replace(cluster, feature_level=level))
    identity = Identity(format_1.CLUSTER_ID, MEMBERS[0].id, "n1", 1, "memory", level)
    write_document(path / "identity.json", identity, level)
    (path / "lock").write_text("1\n")
    return path


@pytest.mark.parametrize("level", [1, 2, 3, 8, 9])
def test_earlier_releases_cannot_open_a_directory_until_its_migration_is_complete(tmp_path, level):
    path = directory_at(tmp_path, level)
    before = read_cluster_file(path / "cluster.json")
    assert (before.feature_level, before.new, before.conflicts) == (MIGRATING_LEVEL, True, "lww")
    assert "migrates" in next(run_checks(NodeConfiguration(data=str(path)))).text
    directory = DataDirectory.open_read_only(path)[0]
    upgrading.upgrade_directory(NodeConfiguration(data=str(path)), directory)
    directory.require_level(MIGRATING_LEVEL)
    assert json.loads(directory.identity_path.read_text())["format"] == FEATURE_LEVEL_MAX
    assert upgrading.needs_upgrade(directory) and stored_cluster_file(path / "cluster.json") == before
    upgrade_directory(path)
    assert json.loads(directory.identity_path.read_text())["format"] == FEATURE_LEVEL_MIN
    assert not upgrading.needs_upgrade(directory)


@pytest.mark.parametrize("start", ["member", "cluster", "join"])
@pytest.mark.parametrize("level", [2, 9])
def test_a_node_does_not_start_in_a_cluster_of_a_lower_level(tmp_path, running, start, level):
    path = directory_at(tmp_path / "n1", level)
    empty = {"cluster": {"cluster": str(path / "cluster.json")}, "join": {"join": [PEER_ADDRESS]}}.get(start)
    running[PEER_ADDRESS] = level
    before = files_of(path)
    with pytest.raises(StartupError, match=UPGRADE_ADVICE):
        upgrade_directory(tmp_path / "empty", name="n1", **empty) if empty else upgrade_directory(path)
    assert files_of(path) == before
    assert DataDirectory.open_read_only(tmp_path / "empty")[0].made, "a later start may still found a cluster there"


def test_an_upgrade_is_refused_during_an_incompatible_plan_unless_a_peer_has_migrated(tmp_path, running):
    members = [replace(MEMBERS[0], number=n, region=region) for n, region in enumerate("aaabccc", 1)]
    members[1:] = [replace(one, id=f"{one.number:032x}", name=f"n{one.number}") for one in members[1:]]
    before, after = (create_ring(format_1.CLUSTER_ID, found, 16) for found in (members, members[3:]))
    ring = next_stage(begin_plan(staged(before), "plan", side_of(after), []))
    path = directory_at(tmp_path, 1, ClusterMetadata(ring, BucketTable(3).changed(b"locks", {"conflicts": "none"})))
    untouched = files_of(path)
    with pytest.raises(StartupError, match="locks"):
        upgrade_directory(path)
    assert files_of(path) == untouched
    running[PEER_ADDRESS] = FEATURE_LEVEL_MIN
    upgrade_directory(path)


def make_newer(path, what):
    if what == "marker":
        format_1.write_marker(path / "store", format=3)
    elif what == "family":
        database = Rdict(str(path / "store" / "rocksdb"), Options(raw_mode=True))
        database.create_column_family("pages", Options(raw_mode=True))
        database.close()
    else:
        write_document(path / what, read_as(path / what, dict, "", ""), FEATURE_LEVEL_MAX + 1)


@pytest.mark.extended
@pytest.mark.parametrize("what", ["identity.json", "cluster.json", "marker", "family"])
def test_every_command_refuses_newer_data_and_leaves_it_untouched(tmp_path, what):
    path = format_1.write_data_directory(tmp_path / "n1", OLD_STORE_ROWS)
    upgrade_directory(path)
    make_newer(path, what)
    before, umask = files_of(tmp_path), os.umask(0o022)
    configuration = NodeConfiguration(data=str(path))
    try:
        for command in (
            lambda: run_node(configuration),
            lambda: plan_cluster(tmp_path),
            lambda: run_host(NodeConfiguration(data=str(tmp_path), workers=2), None, {}),
            lambda: detach(path, "copy", {}),
        ):
            with pytest.raises(NewerFormat):
                command()
    finally:
        os.umask(umask)
    assert next(run_checks(configuration))[1] == "problem"
    assert files_of(tmp_path) == before


def test_a_backup_in_a_newer_format_is_refused_rather_than_skipped(tmp_path):
    def part(backup_id, level):
        path = tmp_path / backup_id / "n1"
        shutil.copytree(store, path / "store")
        write_document(path / "part.json", Part(backup_id, "c", "n1", 1, "", "", ["n1"], "", [], False, 0, []), level)

    node = format_1.write_data_directory(tmp_path / "n1", OLD_STORE_ROWS)
    store = node / "store" / "rocksdb"
    part("20260101T000000Z", 1)
    make_newer(node, "family")
    part("20260102T000000Z", 1)
    part("20260103T000000Z", FEATURE_LEVEL_MAX + 1)
    before = files_of(tmp_path)
    verify(chosen_backup(tmp_path, "20260101T000000Z"))
    for backup_id in (None, "20260102T000000Z"):
        with pytest.raises(NewerFormat):
            verify(chosen_backup(tmp_path, backup_id))
    assert files_of(tmp_path) == before
