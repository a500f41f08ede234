"""A data directory never changes its owner, and no failure of its disk makes the node lose its identity."""

import errno
import os
import socket
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from quorate.adapters.transport.tls import make_tls
from quorate.base.errors import StartupError
from quorate.server.cluster.cluster_file import (
    OwnAddresses,
    mark_served,
    read_cluster_file,
    write_cluster_file,
)
from quorate.server.cluster.identity import StartupIdentity, determine_identity, write_identity
from quorate.server.cluster.joining import check_membership, prepare_application
from quorate.server.configuration import NodeConfiguration, load_configuration
from quorate.server.directory import json_files
from quorate.server.directory.data_directory import Candidate, DataDirectory
from tests.support.processes.free_ports import free_ports
from tests.unit.server.cluster_files import cluster_of, member


def identify_and_establish(configuration: NodeConfiguration, directory: DataDirectory) -> StartupIdentity:
    standing = determine_identity(configuration, directory)
    write_identity(standing, directory)
    return standing


def create_node_directory(path: Path, **settings: object) -> None:
    directory = DataDirectory.open(path)
    identify_and_establish(NodeConfiguration(**settings), directory)  # type: ignore[arg-type]
    directory.close()


def identify_error_message(path: Path, **settings: object) -> str:
    directory = DataDirectory.open(path)
    try:
        with pytest.raises(StartupError) as caught:
            determine_identity(NodeConfiguration(**settings), directory)  # type: ignore[arg-type]
    finally:
        directory.close()
    return str(caught.value)


def test_an_empty_directory_becomes_a_one_node_cluster_and_stays_one(tmp_path: Path) -> None:
    directory = DataDirectory.open(tmp_path / "n1")
    first = identify_and_establish(NodeConfiguration(new_cluster=True), directory)
    again = identify_and_establish(NodeConfiguration(), directory)
    directory.close()
    stored = msgspec.structs.replace(first.identity, feature_level=first.cluster.feature_level)
    assert (stored, first.cluster, first.is_new) == (again.identity, again.cluster, not again.is_new)
    assert first.cluster.ring.owners == [1] * 1024
    assert first.listen["client"] == "127.0.0.1:7401"
    assert (tmp_path / "n1" / "cluster.json").stat().st_mode & 0o777 == 0o600


def test_a_changed_password_is_remembered_by_a_later_start_that_configures_none(tmp_path: Path) -> None:
    """Otherwise nodes that join with this node's cluster file would also accept the old password."""
    create_node_directory(tmp_path, new_cluster=True, password="first")
    create_node_directory(tmp_path, password="second")
    directory = DataDirectory.open(tmp_path)
    assert identify_and_establish(NodeConfiguration(), directory).cluster.password == "second"
    directory.close()


def test_an_empty_directory_becomes_a_cluster_only_on_request(tmp_path: Path) -> None:
    """The directory may be empty only because its volume is not mounted. A new node would then serve without the
    data."""
    data = tmp_path / "n1"
    data.mkdir()
    for settings in ({}, {"name": "n1", "client_listen": "127.0.0.1:7401"}):
        text = identify_error_message(data, **settings)
        assert "holds no node. If it should, check that its volume is mounted" in text
        assert all(flag in text for flag in ("--new-cluster", "--join HOST:PORT", "under its old --name"))
    assert [entry.name for entry in data.iterdir()] == ["lock"]
    create_node_directory(data, new_cluster=True)
    create_node_directory(data)


def test_a_directory_left_by_a_failed_first_start_can_still_become_a_new_cluster(tmp_path: Path) -> None:
    data = tmp_path / "n1"
    DataDirectory.open(data).close()  # This start failed, perhaps because its port was in use.
    create_node_directory(data)


def test_a_new_cluster_is_created_only_once(tmp_path: Path) -> None:
    """The flag must not stay in a service file, where it would create a new cluster on the day the volume is
    missing."""
    create_node_directory(tmp_path / "n1", new_cluster=True)
    mark_served(tmp_path / "n1" / "cluster.json")
    assert "already belongs to a cluster: remove --new-cluster" in identify_error_message(
        tmp_path / "n1", new_cluster=True
    )
    (tmp_path / "n.toml").write_text("new_cluster = true")
    with pytest.raises(StartupError, match="remove it, and use --new-cluster for the first start only"):
        load_configuration(tmp_path / "n.toml", {})
    for other in ({"join": "127.0.0.1:7601"}, {"cluster": "cluster.json"}):
        with pytest.raises(StartupError, match="--new-cluster creates a cluster, but --join and --cluster refer to"):
            load_configuration(None, {"new_cluster": True, **other})


def test_a_node_becomes_the_member_that_has_its_name_in_the_cluster_file(tmp_path: Path) -> None:
    write_cluster_file(tmp_path / "cluster.json", cluster_of(3))
    directory = DataDirectory.open(tmp_path / "n2")
    standing = identify_and_establish(NodeConfiguration(name="n2", cluster=str(tmp_path / "cluster.json")), directory)
    directory.close()
    assert (standing.identity.number, standing.identity.node_id) == (2, f"{2:032x}")
    assert standing.listen == {"client": "127.0.0.1:7402", "http": "127.0.0.1:7502", "peer": "127.0.0.1:7602"}
    # From then on, the node starts from its directory alone.
    directory = DataDirectory.open(tmp_path / "n2")
    stored = msgspec.structs.replace(standing.identity, feature_level=standing.cluster.feature_level)
    assert determine_identity(NodeConfiguration(), directory).identity == stored
    directory.close()


@pytest.mark.parametrize("in_directory", [False, True])
def test_a_copied_cluster_file_does_not_give_a_node_the_addresses_of_another(
    tmp_path: Path, in_directory: bool
) -> None:
    first, data = member(1), tmp_path / "n2"
    peer = first.peer_address if in_directory else "127.0.0.1:7699"  # The ring may not have the new address yet.
    moved = OwnAddresses(first.client_address, first.http_address, peer)
    copy = (data if in_directory else tmp_path) / "cluster.json"
    write_cluster_file(copy, msgspec.structs.replace(cluster_of(2), addresses=moved))
    configuration = NodeConfiguration(name="n2", cluster="" if in_directory else str(copy))
    directory = DataDirectory.open(data)
    standings = [identify_and_establish(configuration, directory) for _ in range(2)]
    directory.close()
    assert [standing.own for standing in standings] == [member(2)] * 2


def test_a_data_directory_refuses_a_start_with_another_name_cluster_or_engine(tmp_path: Path) -> None:
    write_cluster_file(tmp_path / "one.json", cluster_of(3))
    write_cluster_file(tmp_path / "other.json", cluster_of(3, "d" * 32))
    stranger = cluster_of(3)
    stranger.ring.members[1] = member(9)
    write_cluster_file(tmp_path / "stranger.json", stranger)
    data = tmp_path / "n2"
    create_node_directory(data, name="n2", cluster=str(tmp_path / "one.json"))
    before = (data / "identity.json").read_bytes()
    assert "belongs to node n2, not to n3" in identify_error_message(
        data, name="n3", cluster=str(tmp_path / "one.json")
    )
    assert "belongs to cluster cccc" in identify_error_message(data, cluster=str(tmp_path / "other.json"))
    assert "which the cluster file does not know" in identify_error_message(
        data, cluster=str(tmp_path / "stranger.json")
    )
    assert "uses the engine rocksdb" in identify_error_message(data, engine="memory")
    assert (data / "identity.json").read_bytes() == before


def test_the_error_for_an_unknown_node_name_lists_the_known_names(tmp_path: Path) -> None:
    write_cluster_file(tmp_path / "cluster.json", cluster_of(2))
    assert "only n1, n2" in identify_error_message(tmp_path / "x", name="n7", cluster=str(tmp_path / "cluster.json"))
    assert "one of: n1, n2" in identify_error_message(tmp_path / "x", cluster=str(tmp_path / "cluster.json"))
    assert not (tmp_path / "x" / "identity.json").exists()


@pytest.mark.slow
@pytest.mark.parametrize("file_name", ["identity.json", "cluster.json"])
def test_every_flipped_byte_or_truncation_of_an_identity_file_is_refused_and_named(
    tmp_path: Path, file_name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A damaged file is never trusted, and never mistaken for a new node."""
    # Skip the syncs: there are a thousand writes, and no power failure.
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    data = tmp_path / "n1"
    create_node_directory(data, partitions=1, new_cluster=True)
    path = data / file_name
    whole = path.read_bytes()
    accepted = []
    for offset in range(len(whole)):
        for damaged in (whole[:offset], whole[:offset] + bytes([whole[offset] ^ 0x55]) + whole[offset + 1 :]):
            path.write_bytes(damaged)
            directory = DataDirectory.open(data)
            try:
                determine_identity(NodeConfiguration(), directory)
                accepted.append(damaged)
            except StartupError as error:
                assert file_name in str(error)
            finally:
                directory.close()
    path.write_bytes(whole)
    create_node_directory(data)
    assert accepted == [whole[:-1]], "only the final newline may go"


def test_determining_a_nodes_identity_writes_nothing(tmp_path: Path) -> None:
    """A start that fails for another reason, such as a port in use, must not leave an identity in the directory."""
    directory = DataDirectory.open(tmp_path)
    determine_identity(NodeConfiguration(name="one", client_listen="127.0.0.1:1001", new_cluster=True), directory)
    again = identify_and_establish(
        NodeConfiguration(name="two", client_listen="127.0.0.1:1002", new_cluster=True), directory
    )
    directory.close()
    assert (again.identity.name, again.cluster.ring.members[0].client_address) == ("two", "127.0.0.1:1002")


# Joining nodes, nodes that create a cluster, and nodes that have moved or left.


def prepare_error_message(path: Path, **settings: object) -> str:
    directory = DataDirectory.open(path)
    try:
        with pytest.raises(StartupError) as caught:
            prepare_application(NodeConfiguration(**{"join": ["127.0.0.1:1"], **settings}), directory)  # type: ignore[arg-type]
    finally:
        directory.close()
    assert [entry.name for entry in path.iterdir()] == ["lock"], "nothing was written"
    return str(caught.value)


def test_the_missing_settings_of_a_joining_node_are_named(tmp_path: Path) -> None:
    secret = "a long and random secret"
    assert "Set QUORATE_SECRET in the environment" in prepare_error_message(tmp_path, name="n4")
    assert "use --new-cluster instead" in prepare_error_message(tmp_path, secret=secret, join=[], peers=["127.0.0.1:1"])
    exposed = prepare_error_message(tmp_path, name="n4", secret=secret, peer_listen="0.0.0.0:7699")
    assert "without a password: anyone" in exposed
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        assert "is in use" in prepare_error_message(tmp_path, name="n4", secret=secret, client_listen=address)


@pytest.mark.parametrize("members", [1, 3])
def test_a_member_starts_even_if_its_join_addresses_do_not_answer(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, members: int
) -> None:
    """The other members may be down, and service files keep the join flag. A lone member logs that it runs alone,
    because it may have been meant to join them."""
    write_cluster_file(tmp_path / "cluster.json", cluster_of(members))
    directory = DataDirectory.open(tmp_path / "n1")
    standing = identify_and_establish(NodeConfiguration(name="n1", cluster=str(tmp_path / "cluster.json")), directory)
    directory.close()
    check_membership([f"127.0.0.1:{free_ports(1)[0]}"], standing.identity, standing.cluster, make_tls())
    assert ("n1 is the only member of its cluster and keeps running alone" in caplog.text) == (members == 1)


def test_a_joining_node_keeps_its_id_across_restarts_and_uses_the_cluster_file_settings(tmp_path: Path) -> None:
    cluster = cluster_of(3)
    write_cluster_file(tmp_path / "cluster.json", cluster)
    client, http, peer = (f"127.0.0.1:{port}" for port in free_ports(3))
    listen = {"client_listen": client, "http_listen": http, "peer_listen": peer}
    settings = NodeConfiguration(name="n4", join="127.0.0.1:7601", cluster=str(tmp_path / "cluster.json"))
    settings = msgspec.structs.replace(settings, **listen)
    directory = DataDirectory.open(tmp_path / "n4")
    first = prepare_application(settings, directory)
    assert (first.settings.secret, first.settings.engine) == (cluster.secret, "rocksdb")
    assert first.cluster_id == cluster.cluster_id
    assert (first.candidacy.peer_address, first.candidacy.name) == (listen["peer_listen"], "n4")
    directory.save_candidate(Candidate(first.candidacy.id, "n4", first.candidacy.key))
    again = prepare_application(msgspec.structs.replace(settings, name=""), directory)
    assert again.candidacy == first.candidacy
    directory.close()


def test_a_node_that_waits_to_join_does_not_become_a_cluster_of_its_own(tmp_path: Path) -> None:
    directory = DataDirectory.open(tmp_path)
    directory.save_candidate(Candidate("ca" * 16, "n4"))
    directory.close()
    assert "is still waiting to join a cluster; start it with --join" in identify_error_message(tmp_path)
    assert not (tmp_path / "identity.json").exists()


def test_only_a_node_that_creates_its_cluster_is_marked_as_new(tmp_path: Path) -> None:
    """A new directory alone proves nothing, because a member's disk may have been replaced."""
    write_cluster_file(tmp_path / "cluster.json", cluster_of(1))
    directory = DataDirectory.open(tmp_path / "member")
    given = identify_and_establish(NodeConfiguration(name="n1", cluster=str(tmp_path / "cluster.json")), directory)
    directory.identity_path.unlink()
    resumed = identify_and_establish(NodeConfiguration(name="n1"), directory)
    directory.close()
    directory = DataDirectory.open(tmp_path / "alone")
    alone = identify_and_establish(NodeConfiguration(new_cluster=True), directory)
    again = identify_and_establish(NodeConfiguration(), directory)
    directory.close()
    assert [standing.newborn for standing in (given, resumed, alone, again)] == [False, False, True, False]


def test_all_founders_derive_the_same_ring_from_the_cluster_file(tmp_path: Path) -> None:
    """A ring is identified by its digest, so founders that started with different digests would never agree."""
    cluster = cluster_of(3)
    write_cluster_file(tmp_path / "cluster.json", cluster)
    read = read_cluster_file(tmp_path / "cluster.json")
    assert read is not None and read.founding() == cluster.founding()
    assert cluster.founding().id == cluster.founding().id
    assert (cluster.founding().voters, cluster.founding().position) == ((1, 2, 3), (0, 1))


def test_a_damaged_stored_ring_is_refused(tmp_path: Path) -> None:
    for text in ("zz", "90", cluster_of(2).founding().body.hex()):
        with pytest.raises(StartupError, match="the cluster file's ring cannot be used"):
            msgspec.structs.replace(cluster_of(2), decided=text).founding()


def test_a_node_keeps_its_last_configured_addresses(tmp_path: Path) -> None:
    """A node's addresses are not part of its identity."""
    write_cluster_file(tmp_path / "cluster.json", cluster_of(2))
    directory = DataDirectory.open(tmp_path / "n2")

    def own(**settings: str) -> tuple[str, str, list[str]]:
        standing = identify_and_establish(
            NodeConfiguration(cluster=str(tmp_path / "cluster.json"), **settings), directory
        )  # type: ignore[arg-type]
        return standing.own.peer_address, standing.listen["peer"], standing.warnings

    assert own(name="n2") == ("127.0.0.1:7602", "127.0.0.1:7602", [])
    told, listen, warnings = own(peer_listen="127.0.0.1:9602")
    assert (told, listen) == ("127.0.0.1:9602", "127.0.0.1:9602")
    assert "address for peers has changed from 127.0.0.1:7602 to 127.0.0.1:9602" in warnings[0]
    assert own()[:2] == ("127.0.0.1:9602", "127.0.0.1:9602"), "remembered"
    safe = {"password": "p", "secret": "a long and random secret"}
    assert own(peer_listen="0.0.0.0:1", **safe)[:2] == ("127.0.0.1:9602", "0.0.0.0:1"), "a wildcard says nothing"
    assert own(peer_listen="0.0.0.0:1", peer_advertise="10.0.0.1:2", **safe)[:2] == ("10.0.0.1:2", "0.0.0.0:1")
    assert own(peer_listen="127.0.0.1:7602") == ("127.0.0.1:7602", "127.0.0.1:7602", [])
    assert own() == ("127.0.0.1:7602", "127.0.0.1:7602", [])
    directory.close()


def test_a_wiped_member_regains_its_identity_after_a_refused_join(tmp_path: Path) -> None:
    """The refusal of its join advises a start with only --cluster, which must work in the same directory."""
    write_cluster_file(tmp_path / "cluster.json", cluster_of(2))
    directory = DataDirectory.open(tmp_path / "n2")
    directory.save_candidate(Candidate("f" * 32, "n2"))
    standing = identify_and_establish(NodeConfiguration(name="n2", cluster=str(tmp_path / "cluster.json")), directory)
    assert (standing.identity.number, standing.newborn) == (2, False)
    assert directory.candidate() is None
    directory.close()


@pytest.mark.parametrize("file_name", ["retired.json", "candidate.json"])
def test_a_damaged_retired_or_candidate_file_is_never_mistaken_for_a_missing_one(
    tmp_path: Path, file_name: str
) -> None:
    """A node that has left must not come back because a byte has flipped."""
    (tmp_path / file_name).write_bytes(b"{}")
    assert file_name in identify_error_message(tmp_path)
    json_files.write_document(tmp_path / file_name, {"format": "x"})
    assert file_name in identify_error_message(tmp_path)


def test_a_node_refuses_a_data_directory_that_has_a_store_but_no_identity_file(tmp_path: Path) -> None:
    (tmp_path / "store").mkdir()
    (tmp_path / "store" / "000001.sst").write_bytes(b"someone's data")
    assert "holds a store but no identity.json" in identify_error_message(tmp_path)


@pytest.mark.extended
def test_the_error_for_a_directory_in_use_names_the_process_that_holds_it(tmp_path: Path) -> None:
    script = (
        "import sys, pathlib; from quorate.server.directory.data_directory import DataDirectory\n"
        "d = DataDirectory.open(pathlib.Path(sys.argv[1])); print('held', flush=True); sys.stdin.read()"
    )
    holder = subprocess.Popen(
        [sys.executable, "-c", script, str(tmp_path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    assert holder.stdin is not None
    assert holder.stdout is not None
    try:
        assert holder.stdout.readline() == b"held\n"
        with pytest.raises(StartupError, match=f"in use by process {holder.pid};"):
            DataDirectory.open(tmp_path, lock_wait_ms=0)
    finally:
        holder.kill()
        holder.wait()
        holder.stdin.close()
        holder.stdout.close()
    DataDirectory.open(tmp_path).close()  # The lock was released when the process ended.


def test_a_file_in_place_of_the_data_directory_is_refused(tmp_path: Path) -> None:
    (tmp_path / "n1").write_text("not a directory")
    with pytest.raises(StartupError, match="cannot use data directory"):
        DataDirectory.open(tmp_path / "n1")


@pytest.mark.parametrize("call", ["write", "fsync", "open"])
def test_a_full_disk_at_any_step_of_a_write_leaves_the_old_file_intact(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    """Every metadata write fails with ENOSPC in turn, and the old state stays intact."""
    path = tmp_path / "document.json"
    json_files.write_document(path, {"generation": 1})

    def full(*_: object, **__: object) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, call, full)
    with pytest.raises(OSError, match="No space"):
        json_files.write_document(path, {"generation": 2})
    monkeypatch.undo()
    assert json_files.read_as(path, dict, "it", "") == {"generation": 1}
    assert [entry.name for entry in tmp_path.iterdir()] == ["document.json"]


def test_a_first_start_that_a_disk_error_interrupted_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The identity file is written last. Until it exists, the directory counts as new, but keeps its cluster secret."""
    directory = DataDirectory.open(tmp_path)

    def full(path: Path, *_: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr("quorate.server.directory.data_directory.write_document", full)
    with pytest.raises(StartupError, match="the disk is full; make room"):
        identify_and_establish(NodeConfiguration(new_cluster=True), directory)
    monkeypatch.undo()
    cluster = read_cluster_file(tmp_path / "cluster.json")
    assert cluster is not None
    for again in (True, False):
        assert determine_identity(NodeConfiguration(new_cluster=again), directory).cluster == cluster
    directory.close()


def test_a_partial_file_write_is_continued_until_it_is_complete(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = os.write
    monkeypatch.setattr(os, "write", lambda descriptor, body: write(descriptor, bytes(body)[:3]))
    json_files.write_document(tmp_path / "d", {"text": "long enough for several writes"})
    monkeypatch.undo()
    assert json_files.read_as(tmp_path / "d", dict, "it", "") == {"text": "long enough for several writes"}


def test_a_cluster_file_that_others_could_read_gets_private_permissions_again(tmp_path: Path) -> None:
    path = tmp_path / "cluster.json"
    cluster = cluster_of(1)
    write_cluster_file(path, cluster)
    path.chmod(0o644)
    assert read_cluster_file(path) == cluster
    assert path.stat().st_mode & 0o777 == 0o600


def read_secret(path: Path) -> str:
    cluster = read_cluster_file(path)
    assert cluster is not None
    return cluster.secret
