"""Backups in object storage, tested on an in-memory object store. tests/integration uses a real S3 server."""

import shutil
from contextlib import closing
from functools import partial
from unittest.mock import Mock

import pytest
from obstore.store import MemoryStore

from quorate.adapters.storage.snapshot import Snapshot
from quorate.base.errors import CallerError, DamagedBlock, StartupError, Unavailable
from quorate.base.ports import Space
from quorate.cli.main import run
from quorate.cli.recovery.backup import _read_for_list
from quorate.server.backups.history.archive import open_history
from quorate.server.backups.in_s3 import S3Archive
from quorate.server.backups.local_copy import drop_redundant_parts, fetch_backup, fetch_table
from quorate.server.backups.object_store import ObjectStore, _translate_error
from quorate.server.backups.parts import chosen_backup, verify
from quorate.server.backups.retention import Retention
from quorate.server.backups.writer import BackupFailed
from tests.support.processes.free_ports import held_port
from tests.unit.server.backups.backup_nodes import Node

FIRST, SECOND, THIRD = (f"2026120{day}T000000Z" for day in (1, 2, 3))


@pytest.fixture
def store():
    store = ObjectStore("s3://bucket/some/prefix")
    store._store = MemoryStore()
    return store


@pytest.fixture
def nodes(store, tmp_path):
    nodes = [Node(tmp_path, number, 2) for number in (1, 2)]
    for node in nodes:
        node.s3 = store
        node.write(b"first")
        node.back_up(FIRST)
    yield nodes
    for node in nodes:
        node.engine.close()


def nodes_with_bad_parts(store, backup_id, tmp_path):
    """The nodes whose parts are missing or damaged."""
    archive, folder = S3Archive(store), tmp_path / "download"
    backup = chosen_backup(archive, backup_id)
    folder.mkdir()
    fetch_backup(archive, backup, folder, lambda count: None)
    verify(backup)
    shutil.rmtree(folder)
    return sorted({*backup.missing, *backup.problems})


def backups_by_table_file(store, node):
    """For each stored table of `node`, the backup that uploaded it."""
    return sorted(name.partition("/")[0] for name, _ in store.sizes(f"files/{node}") if name.endswith(".sst"))


def test_a_file_is_uploaded_once_and_outlives_the_backup_that_uploaded_it(store, nodes, tmp_path):
    store.upload("files/n1/notes.txt", [b"mine"], 4)
    for node in nodes:
        node.write(b"second")
        node.back_up(SECOND)
    assert [S3Archive(store).prune(node.name, Retention(1), ["n1", "n2"]) for node in nodes] == [[FIRST], []]
    assert backups_by_table_file(store, "n1") == backups_by_table_file(store, "n2") == [FIRST, SECOND]
    assert not nodes_with_bad_parts(store, SECOND, tmp_path)
    assert store.size("files/n1/notes.txt") == 4

    nodes[0].back_up(THIRD, full=True)
    S3Archive(store).prune("n1", Retention(1), ["n1"])
    assert (backups_by_table_file(store, "n1"), backups_by_table_file(store, "n2")) == ([THIRD, THIRD], []), (
        "n2 has left the cluster"
    )


def test_only_the_tables_that_are_read_are_downloaded(store, nodes, tmp_path):
    for key, backup_id in ((b"second", SECOND), (b"third", THIRD)):
        nodes[0].write(key)
        nodes[0].back_up(backup_id)
    archive = S3Archive(store)
    backup = chosen_backup(archive, THIRD)
    backup.fetch_table = partial(fetch_table, archive, backup)
    (tmp_path / "download").mkdir()
    fetch_backup(archive, backup, tmp_path / "download", lambda count: None)
    verify(backup)
    assert not backup.problems
    folder = backup.store_of("n1")
    with closing(Snapshot(folder, damaged=True, fetch_table=partial(backup.fetch_table, "n1"))) as snapshot:
        assert snapshot.get(Space.DATA, b"third") == b"value of third"
        assert len(list(folder.glob("*.sst"))) == 1
        assert list(dict(snapshot.scan(Space.DATA, b"a", b"z"))) == [b"first", b"second", b"third"]

    min(folder.glob("*.sst")).unlink()
    store.delete(f"files/n1/{FIRST}/{name}" for name, _ in store.sizes(f"files/n1/{FIRST}"))
    with (
        closing(Snapshot(folder, damaged=True, fetch_table=partial(backup.fetch_table, "n1"))) as snapshot,
        pytest.raises(DamagedBlock),
    ):
        snapshot.get(Space.DATA, b"first")


def test_pruning_spares_the_files_that_another_member_is_uploading(store, nodes, tmp_path, monkeypatch):
    nodes[0].back_up(SECOND)
    upload = store.upload

    def upload_and_prune(name, pieces, size):
        upload(name, pieces, size)
        S3Archive(store).prune("n1", Retention(1), ["n1", "n2"])

    monkeypatch.setattr(store, "upload", upload_and_prune)
    nodes[1].write(b"second")
    nodes[1].back_up(SECOND)
    assert S3Archive(store).ids() == [SECOND] and not nodes_with_bad_parts(store, SECOND, tmp_path)


def test_an_interrupted_backup_part_counts_as_missing_and_the_next_backup_removes_its_files(
    store, nodes, tmp_path, monkeypatch
):
    nodes[0].back_up(SECOND)
    upload = store.upload

    def fail_at_the_list(name, pieces, size):
        if name.startswith("parts/"):
            raise Unavailable("the server is gone")
        upload(name, pieces, size)

    nodes[1].write(b"second")
    with monkeypatch.context() as patch, pytest.raises(Unavailable):
        patch.setattr(store, "upload", fail_at_the_list)
        nodes[1].back_up(SECOND)
    assert nodes_with_bad_parts(store, SECOND, tmp_path) == ["n2"]
    nodes[1].back_up(THIRD)
    assert backups_by_table_file(store, "n2") == [FIRST, THIRD]


def test_a_backup_file_that_is_missing_from_s3_is_reported_and_uploaded_again(store, nodes, tmp_path):
    store.delete(f"files/n1/{name}" for name, _ in store.sizes("files/n1") if name.endswith(".sst"))
    assert nodes_with_bad_parts(store, FIRST, tmp_path) == ["n1"]
    for node in nodes:
        node.back_up(SECOND)
    assert not nodes_with_bad_parts(store, SECOND, tmp_path)


def test_no_file_is_pruned_while_a_file_list_is_unreadable(store, nodes):
    nodes[0].back_up(SECOND, full=True)
    store.upload(f"parts/{FIRST}/n1.json", [b"{"], 1)
    with pytest.raises(StartupError, match="damaged"):
        S3Archive(store).prune("n1", Retention(5), ["n1", "n2"])
    assert backups_by_table_file(store, "n1") == [FIRST, SECOND]


def test_an_s3_prefix_can_be_used_by_only_one_cluster(nodes):
    nodes[0].cluster_id = "d" * 32
    with pytest.raises(BackupFailed, match="another cluster"):
        nodes[0].back_up(SECOND)


def test_an_upload_fails_with_the_error_of_its_source_file(store):
    def pieces():
        yield bytes(9 * 2**20)
        raise BackupFailed("the node was stopped")

    with pytest.raises(BackupFailed):
        store.upload("large", pieces(), 20 * 2**20)
    assert not list(store.sizes(""))


def test_no_s3_client_is_created_without_credentials(monkeypatch):
    """Otherwise the S3 library would ask the cloud's instance metadata service for credentials."""
    monkeypatch.delenv("AWS_ACCESS_KEY_ID", raising=False)
    monkeypatch.setattr("obstore.store.S3Store", lambda *_, **__: pytest.fail("a client was made"))
    with pytest.raises(CallerError, match="AWS_ACCESS_KEY_ID"):
        ObjectStore("s3://bucket").size("x")


@pytest.mark.parametrize("text", ["403 Forbidden: <Error><Code>Other</Code>sesame</Error>", "bad header sesame"])
def test_s3_error_messages_do_not_contain_credentials(monkeypatch, text):
    monkeypatch.setenv("AWS_SESSION_TOKEN", "sesame")
    assert "sesame" not in str(_translate_error("s3://bucket", OSError(text)))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ACCESS_KEY_ID", "sesame\n"),
        ("AWS_SECRET_ACCESS_KEY", "sesame\r\n"),
        ("AWS_SESSION_TOKEN", "sesame\n"),
        ("AWS_REGION", "us-east-1\n"),
        ("AWS_ENDPOINT_URL", ""),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:65536"),
    ],
)
def test_no_s3_client_is_created_with_a_malformed_environment_variable(monkeypatch, name, value):
    monkeypatch.setattr("obstore.store.S3Store", lambda *_, **__: pytest.fail("a client was made"))
    valid = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "AWS_ENDPOINT_URL": "http://127.0.0.1:24000"}
    for variable in {**valid, "AWS_EC2_METADATA_DISABLED": "true", name: value}.items():
        monkeypatch.setenv(*variable)
    with pytest.raises(CallerError, match=name) as refusal:
        ObjectStore("s3://bucket").size("x")
    assert "sesame" not in str(refusal.value)


def test_a_panic_in_the_s3_library_becomes_an_ordinary_error(store):
    with pytest.raises(CallerError, match="AWS_"), store._translate_errors("x"):
        raise type("PanicException", (BaseException,), {})


def test_a_backup_part_that_finishes_after_pruning_counts_as_missing(store, nodes):
    for node in nodes:
        node.back_up(SECOND, full=True)
    name = f"parts/{SECOND}/n2.json"
    late = b"".join(store.pieces(name))
    store.delete([name])
    nodes[1].back_up(THIRD)
    store.upload(name, [late], len(late))
    assert _read_for_list(S3Archive(store), SECOND).missing == ["n2"]


def test_exactly_one_of_two_clusters_that_claim_an_s3_prefix_at_once_can_use_it(store, tmp_path, monkeypatch):
    ours, theirs = Node(tmp_path, 1), Node(tmp_path, 2)
    ours.s3, theirs.s3, theirs.cluster_id = store, store, "d" * 32

    def upload_after_theirs(*arguments):
        monkeypatch.undo()
        theirs.back_up(FIRST)
        store.upload(*arguments)

    monkeypatch.setattr(store, "upload", upload_after_theirs)
    with pytest.raises(BackupFailed, match="another cluster"):
        ours.back_up(FIRST)
    theirs.back_up(SECOND)
    assert S3Archive(store).ids() == [FIRST, SECOND]
    for node in (ours, theirs):
        node.engine.close()


@pytest.mark.parametrize("error", [CallerError, Unavailable])
def test_leftovers_that_cannot_be_deleted_do_not_block_a_backup(store, nodes, tmp_path, monkeypatch, error):
    store.upload(f"files/n1/{SECOND}/000099.sst", [b"left"], 4)
    with monkeypatch.context() as patch:
        patch.setattr(store, "delete", Mock(side_effect=error("refused")))
        for node in nodes:
            node.back_up(THIRD)
    assert not nodes_with_bad_parts(store, THIRD, tmp_path)
    S3Archive(store).prune("n1", Retention(7), ["n1", "n2"])
    assert SECOND not in backups_by_table_file(store, "n1")


def test_backup_commands_exit_with_code_1_if_the_node_or_the_s3_service_is_unreachable(monkeypatch):
    monkeypatch.setattr(ObjectStore, "sizes", Mock(side_effect=Unavailable("no answer")))
    monkeypatch.setattr("quorate.cli.connections.missing_node.explain_missing_node", Mock(return_value=""))
    assert run(["backup", "verify", "s3://bucket"]) == 1
    with held_port() as port:
        assert run(["backup", "s3://bucket", "--node", f"127.0.0.1:{port}"]) == 1


def test_a_download_without_enough_disk_space_skips_only_redundant_backup_parts(store, tmp_path):
    for number in (1, 2, 3):
        node = Node(tmp_path, number, 3)
        node.s3 = store
        node.back_up(FIRST)
        node.engine.close()
    backup = S3Archive(store).read(FIRST)
    for room_bytes, parts in ((backup.size_bytes, 3), (backup.size_bytes - 1, 2), (0, 2)):
        drop_redundant_parts(backup, room_bytes)
        assert (len(backup.parts), backup.uncovered()[0]) == (parts, 0)


def test_a_backup_under_retention_stays_whole_while_older_ones_are_removed(store, nodes, tmp_path):
    for backup_id in (SECOND, THIRD):
        for node in nodes:
            node.back_up(backup_id, full=True)
    objects = store._store

    def delete_unless_retained(key):
        if f"parts/{SECOND}" in key:
            raise OSError("DELETE: <Code>AccessDenied</Code><Message>protected by Object Lock</Message>")
        objects.delete(key)

    store._store = Mock(wraps=objects, delete=delete_unless_retained)
    with pytest.raises(CallerError, match="retention"):
        S3Archive(store).prune("n1", Retention(1), ["n1", "n2"])
    assert S3Archive(store).ids() == backups_by_table_file(store, "n1") == [SECOND, THIRD]
    assert not nodes_with_bad_parts(store, SECOND, tmp_path)


def test_backups_and_the_history_replace_no_object(store, nodes, tmp_path, monkeypatch):
    monkeypatch.setattr(store, "upload", upload := Mock(wraps=store.upload))
    nodes[0].back_up(SECOND)
    (tmp_path / "description").write_bytes(b"the same")
    for _ in range(2):
        open_history(store).put("n1", tmp_path / "description", nodes[0].cluster_id)
    names = [call.args[0] for call in upload.call_args_list]
    assert len(set(names)) == len(names) and all(SECOND in name for name in names[:-1])


def test_a_part_that_has_lost_a_file_is_no_base_of_the_history(store, nodes):
    assert [part.backup for part in open_history(store).parts("n1")] == [FIRST]
    store.delete([next(iter(S3Archive(store).files_of("n1")))])
    assert not list(open_history(store).parts("n1"))
