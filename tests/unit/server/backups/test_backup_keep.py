"""`--keep` counts only good backups, wherever the parts are, and every failure reaches the command."""

from __future__ import annotations

import errno
import os
import queue
from types import SimpleNamespace

import pytest
from obstore.store import MemoryStore

from quorate.server.backups.in_s3 import S3Archive
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.service import BackupService
from quorate.server.backups.writer import BackupFailed, prune
from tests.unit.server.backups.backup_nodes import BACKUP_IDS, Node

MEMBERS = ["n1", "n2", "n3"]


@pytest.fixture(params=["s3", "shared folder", "own folders"])
def nodes(request, tmp_path):
    store = ObjectStore("s3://bucket")
    store._store = MemoryStore()
    nodes = [Node(tmp_path, number, 3) for number in (1, 2)]  # The third node is down.
    for node in nodes:
        node.s3 = store if request.param == "s3" else None
        if request.param == "own folders":
            node.folder = tmp_path / f"{node.name}-backups"
    yield nodes
    for node in nodes:
        node.engine.close()


def back_up(nodes, backup_id):
    for node in nodes:
        node.back_up(backup_id)


def prune_backups(node, keep, good_id):
    if node.s3 is not None:
        return S3Archive(node.s3).prune(node.name, keep, MEMBERS)
    return prune(node.folder, node.name, keep, *filter(None, [good_id]))


@pytest.mark.parametrize("named", [True, pytest.param(False, id="command line of 0.10", marks=pytest.mark.extended)])
def test_pruning_does_not_count_failed_backups_among_those_to_keep(nodes, named):
    found = []
    for backup_id in BACKUP_IDS:
        is_good = backup_id != BACKUP_IDS[1]
        back_up(nodes if is_good else nodes[:1], backup_id)
        if is_good:
            found.append(prune_backups(nodes[0], 2, backup_id if named else None))
    assert found == [[], [], BACKUP_IDS[:2]]


@pytest.mark.extended
def test_a_later_partial_backup_does_not_cause_the_current_backup_to_be_pruned(nodes):
    back_up(nodes, BACKUP_IDS[0])
    back_up(nodes, BACKUP_IDS[1])
    back_up(nodes[:1], BACKUP_IDS[2])
    assert prune_backups(nodes[0], 1, BACKUP_IDS[1]) == BACKUP_IDS[:1]


def raise_panic(*_):
    raise BaseException("a panic")


def test_a_panic_in_a_native_library_fails_the_backup_part():
    written = SimpleNamespace(backup_id=BACKUP_IDS[0], began_s=0, ended=False)
    BackupService._write_part(SimpleNamespace(_copy=None), written, SimpleNamespace(write=raise_panic))
    assert written.ended and "a panic" in written.problem


def test_a_panic_in_a_backup_thread_is_returned_as_an_error():
    replies = queue.Queue()
    service = SimpleNamespace(_scheduler=SimpleNamespace(deliver=lambda callback: callback()))
    BackupService._reply_from_thread(service, raise_panic, "cannot prune", replies.put)
    assert replies.get(timeout=2).kind == "unavailable"


@pytest.mark.parametrize("nodes", ["shared folder"], indirect=True)
@pytest.mark.parametrize("code", [errno.EPERM, errno.ENOENT])
def test_pruning_reports_a_file_that_it_cannot_delete_unless_the_file_is_already_gone(nodes, monkeypatch, code):
    back_up(nodes, BACKUP_IDS[0])
    back_up(nodes, BACKUP_IDS[1])

    def refuse(*_arguments, **_options):
        raise OSError(code, os.strerror(code))

    with monkeypatch.context() as patch:
        patch.setattr(os, "unlink", refuse)
        if code == errno.EPERM:
            with pytest.raises(BackupFailed, match=f"cannot delete .*{BACKUP_IDS[0]}.*permission denied"):
                prune_backups(nodes[0], 1, BACKUP_IDS[1])
        else:
            assert prune_backups(nodes[0], 1, BACKUP_IDS[1]) == BACKUP_IDS[:1]
    prune_backups(nodes[0], 1, BACKUP_IDS[1])
    assert not list(nodes[0].folder.glob(f"*{BACKUP_IDS[0]}*"))
