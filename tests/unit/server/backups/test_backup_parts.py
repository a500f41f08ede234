"""One node's part of a backup on a real disk: shared files, detected damage, and pruning."""

import errno
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.adapters.storage.snapshot import Snapshot
from quorate.base.errors import CallerError, StorageError
from quorate.base.ports import Space
from quorate.server.backups import writer as writer_module
from quorate.server.backups.parts import (
    BackupFolder,
    chosen_backup,
    folder_of,
    verify,
)
from quorate.server.backups.retention import Retention
from quorate.server.backups.writer import BackupFailed, PartWriter, prune
from tests.unit.server.backups.backup_nodes import BACKUP_IDS, Node


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    made = Node(tmp_path)
    yield made
    made.engine.close()


def keys_in_backup(backup_id: str, node: Node) -> list[bytes]:
    snapshot = Snapshot(node.folder / backup_id / node.name / "store")
    try:
        return [key for key, _ in snapshot.scan(Space.DATA, b"", b"\xff")]
    finally:
        snapshot.close()


def test_a_backup_part_has_all_earlier_writes_and_shares_unchanged_files(node: Node) -> None:
    node.write(*(b"a%d" % number for number in range(1000)))
    first = node.back_up(BACKUP_IDS[0])
    assert first.copied_bytes == first.done_bytes == first.total_bytes > 0
    node.write(b"b")
    second = node.back_up(BACKUP_IDS[1])
    assert 0 < second.copied_bytes < second.total_bytes == second.done_bytes
    shared = [name for name, file in node.files(BACKUP_IDS[1]).items() if file.stat().st_nlink == 2]
    assert any(name.endswith(".sst") for name in shared)
    assert keys_in_backup(BACKUP_IDS[0], node) == sorted(b"a%d" % number for number in range(1000))
    assert keys_in_backup(BACKUP_IDS[1], node) == [*keys_in_backup(BACKUP_IDS[0], node), b"b"]
    third = node.back_up(BACKUP_IDS[2], full=True)
    assert third.copied_bytes == third.total_bytes
    assert not node.copy.exists(), "its files would take up space"


@pytest.mark.extended
def test_a_backup_does_not_trust_a_matching_file_name_and_size(node: Node, tmp_path: Path) -> None:
    """After a node has lost its disk, its new store reuses the old file names."""
    node.write(b"a")
    node.back_up(BACKUP_IDS[0])
    node.engine.close()
    node.engine = RocksDbEngine(tmp_path / "new disk", lambda callback: callback())
    node.write(b"b")
    node.back_up(BACKUP_IDS[1])
    sizes = [{name: file.stat().st_size for name, file in node.files(one).items()} for one in BACKUP_IDS[:2]]
    assert sizes[0] == sizes[1], "else this tests nothing"
    assert (keys_in_backup(BACKUP_IDS[0], node), keys_in_backup(BACKUP_IDS[1], node)) == ([b"a"], [b"b"])


def test_an_interrupted_backup_is_removed_by_the_next_one(node: Node) -> None:
    node.write(b"a")
    with pytest.raises(BackupFailed, match="stopped"):
        node.back_up(BACKUP_IDS[0], cancelled=True)
    assert BackupFolder(node.folder).ids() == []
    half = node.folder / BACKUP_IDS[1] / "n1" / "store"
    half.mkdir(parents=True)
    assert BackupFolder(node.folder).read(BACKUP_IDS[1]).parts == {}
    node.back_up(BACKUP_IDS[2])
    assert not half.exists()
    with pytest.raises(BackupFailed, match="exists already"):
        node.back_up(BACKUP_IDS[2])
    assert list(BackupFolder(node.folder).read(BACKUP_IDS[2]).parts) == ["n1"], "and stays"


def test_a_backup_folder_refuses_a_backup_with_an_earlier_id_or_from_another_cluster(node: Node) -> None:
    node.back_up(BACKUP_IDS[1])
    with pytest.raises(BackupFailed, match="clocks"):
        node.back_up(BACKUP_IDS[0])
    node.cluster_id = "d" * 32
    with pytest.raises(BackupFailed, match="another cluster, cccc"):
        node.back_up(BACKUP_IDS[2])
    assert BackupFolder(node.folder).ids() == [BACKUP_IDS[1]]


@pytest.mark.extended
def test_only_one_of_two_clusters_can_claim_a_new_backup_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both clusters make their first backup in the folder in the same second, so neither sees a part of the other."""
    node, other = Node(tmp_path, 1), Node(tmp_path, 2)
    other.cluster_id = "d" * 32

    def interrupted(*_: object) -> None:
        monkeypatch.undo()
        with pytest.raises(BackupFailed, match="of another cluster, cccc"):
            other.back_up(BACKUP_IDS[0])

    monkeypatch.setattr(PartWriter, "_check_room", interrupted)
    node.back_up(BACKUP_IDS[0])
    assert list(BackupFolder(node.folder).read(BACKUP_IDS[0]).parts) == ["n1"]
    with pytest.raises(BackupFailed, match="another cluster"):
        other.back_up(BACKUP_IDS[1])
    other.cluster_id = node.cluster_id
    other.back_up(BACKUP_IDS[1])
    for one in (node, other):
        one.engine.close()


def test_a_backup_fails_rather_than_fill_its_target_disk(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writer_module, "BACKUP_FREE_FRACTION_MIN", 1.1)
    with pytest.raises(BackupFailed, match="free space"):
        node.back_up(BACKUP_IDS[0])
    assert list(node.folder.glob("2*/*")) == []


@pytest.mark.sample(2)
@pytest.mark.parametrize("damage", ["flipped", "cut", "gone"])
def test_verifying_a_backup_finds_all_damage(node: Node, damage: str) -> None:
    node.write(*(b"a%d" % number for number in range(100)))
    node.back_up(BACKUP_IDS[0])
    backup = chosen_backup(node.folder, None)
    verify(backup)
    assert (backup.problems, backup.missing, backup.uncovered()) == ({}, [], (0, 16))
    file = next(file for name, file in node.files(BACKUP_IDS[0]).items() if name.endswith(".sst"))
    body = file.read_bytes()
    if damage == "gone":
        file.unlink()
    else:
        file.write_bytes(body[:-1] if damage == "cut" else body[:50] + bytes([body[50] ^ 1]) + body[51:])
    verify(backup)
    assert file.name in backup.problems["n1"] and backup.missing == [] and backup.parts == {}
    assert backup.uncovered() == (1, 1)


def test_a_backup_with_a_damaged_file_list_is_refused(node: Node) -> None:
    node.back_up(BACKUP_IDS[0])
    path = node.folder / BACKUP_IDS[0] / "n1" / "part.json"
    path.write_bytes(path.read_bytes().replace(b'"n1"', b'"n2"'))
    backup = BackupFolder(node.folder).read(BACKUP_IDS[0])
    assert backup.parts == {} and "damaged" in backup.problems["n1"]
    assert node.back_up(BACKUP_IDS[1]).copied_bytes > 0, "the next one goes without it"


def test_pruning_old_backups_also_removes_the_parts_of_nodes_that_have_left(node: Node) -> None:
    for backup_id in BACKUP_IDS:
        node.back_up(backup_id)
    (node.folder / BACKUP_IDS[0] / "n9").mkdir()
    (node.folder / "notes").mkdir()
    assert prune(node.folder, "n2", Retention(1), BACKUP_IDS[-1]) == [], "it has no part in any"
    assert prune(node.folder, "n1", Retention(4), BACKUP_IDS[-1]) == []
    assert prune(node.folder, "n1", Retention(2), BACKUP_IDS[-1]) == BACKUP_IDS[:2]
    assert BackupFolder(node.folder).ids() == BACKUP_IDS[2:]
    assert sorted(entry.name for entry in node.folder.iterdir()) == [*BACKUP_IDS[2:], "cluster", "notes"]
    assert len(keys_in_backup(BACKUP_IDS[3], node)) == 0, "shared files stay"


def test_a_backup_is_chosen_by_its_id_or_else_the_latest_nonempty_one_is_used(node: Node) -> None:
    with pytest.raises(CallerError, match="no backup in"):
        chosen_backup(node.folder, None)
    node.back_up(BACKUP_IDS[0])
    node.back_up(BACKUP_IDS[1])
    assert chosen_backup(node.folder, None).id == BACKUP_IDS[1]
    assert chosen_backup(node.folder, BACKUP_IDS[0]).id == BACKUP_IDS[0]
    with pytest.raises(CallerError, match=f"the latest is {BACKUP_IDS[1]}"):
        chosen_backup(node.folder, BACKUP_IDS[2])
    (node.folder / BACKUP_IDS[3] / "n1" / "store").mkdir(parents=True)
    assert chosen_backup(node.folder, None).id == BACKUP_IDS[1], "nothing is in the last one"


def test_each_node_name_maps_to_a_distinct_and_safe_folder_name() -> None:
    names = ["n1", "n4.2", "..", ".", "a/b", "a%2Fb", "Knoten 1", ".x"]
    folders = [folder_of(name) for name in names]
    assert folders[:2] == names[:2] and len(set(folders)) == len(names)
    assert not any("/" in folder or folder.startswith(".") for folder in folders)


def test_opening_a_missing_store_as_a_snapshot_raises_a_storage_error(tmp_path: Path) -> None:
    with pytest.raises(StorageError):
        Snapshot(tmp_path / "nothing")


def test_unfinished_parts_are_removed_before_the_store_is_copied(node: Node) -> None:
    """Unfinished parts may be what has filled the disk."""
    half = node.folder / BACKUP_IDS[0] / "n1" / "store"
    half.mkdir(parents=True)
    copy_store = node.copy_store
    node.copy_store = lambda copy: pytest.fail("the disk is full") if half.exists() else copy_store(copy)
    node.back_up(BACKUP_IDS[1])
    assert list(BackupFolder(node.folder).read(BACKUP_IDS[1]).parts) == ["n1"]


def test_a_read_only_folder_is_reported_with_the_setting_of_the_systemd_unit(node: Node, monkeypatch) -> None:
    monkeypatch.setattr(PartWriter, "_prepare", Mock(side_effect=OSError(errno.EROFS, "Read-only file system")))
    with pytest.raises(BackupFailed, match="ReadWritePaths"):
        node.back_up(BACKUP_IDS[0])
