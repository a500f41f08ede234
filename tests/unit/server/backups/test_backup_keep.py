"""`--keep` counts only good backups, wherever the parts are, and every failure reaches the command."""

import errno
import os
import queue
from types import SimpleNamespace

import click
import pytest
from obstore.store import MemoryStore

from quorate.cli.recovery.keep import parse_keep
from quorate.dynamo.ring.buckets import BucketTable
from quorate.server.backups.in_s3 import S3Archive
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.retention import Grade, Retention
from quorate.server.backups.service import BackupService
from quorate.server.backups.writer import BackupFailed, prune
from tests.unit.server.backups.backup_nodes import BACKUP_IDS, Node, make_metadata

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


def prune_backups(node, keep, new_id, grade=Grade.GOOD):
    if node.s3 is not None:
        return S3Archive(node.s3).prune(node.name, Retention(keep), MEMBERS)
    return prune(node.folder, node.name, Retention(keep), new_id, grade)


def test_pruning_does_not_count_failed_backups_among_those_to_keep(nodes):
    found = []
    for backup_id in BACKUP_IDS:
        is_good = backup_id != BACKUP_IDS[1]
        back_up(nodes if is_good else nodes[:1], backup_id)
        if is_good:
            found.append(prune_backups(nodes[0], 2, backup_id))
    assert found == [[], [], BACKUP_IDS[:2]]


@pytest.mark.extended
def test_a_later_partial_backup_does_not_cause_the_current_backup_to_be_pruned(nodes):
    back_up(nodes, BACKUP_IDS[0])
    back_up(nodes, BACKUP_IDS[1])
    back_up(nodes[:1], BACKUP_IDS[2])
    assert prune_backups(nodes[0], 1, BACKUP_IDS[1]) == BACKUP_IDS[:1]


@pytest.mark.extended
def test_backups_that_fail_only_a_fragile_bucket_count_but_the_last_good_one_stays(nodes):
    back_up(nodes, BACKUP_IDS[0])
    found = [prune_backups(nodes[0], 1, BACKUP_IDS[0])]
    for node in nodes:
        node.metadata = make_metadata(3, BucketTable(3).changed(b"carts", {"r": "1", "w": "1"}))
    for backup_id in BACKUP_IDS[1:3]:
        back_up(nodes, backup_id)
        found.append(prune_backups(nodes[0], 1, backup_id, Grade.USABLE))
    assert found == [[], [], [BACKUP_IDS[1]]]


@pytest.mark.parametrize(
    ("keep", "failed", "expired"), [("1d", None, 2), ("25h", None, 1), ("1d", 2, 1), ("4d", None, 0)]
)
def test_a_period_keeps_a_good_backup_from_before_its_start(keep, failed, expired):
    call = parse_keep(keep).call("/backups", BACKUP_IDS[-1], is_good=True)
    grades = {one: Grade.FAILED if place == failed else Grade.GOOD for place, one in enumerate(BACKUP_IDS)}
    assert Retention(call.keep, call.since_id).expired(BACKUP_IDS, grades.get) == BACKUP_IDS[:expired]


@pytest.mark.parametrize(
    "text", ["0", "10001", "9" * 5000, "6m", "0d", "-1d", "1.5", "", "30 days", "²"], ids=lambda text: text[:8]
)
def test_keep_refuses_what_is_no_count_and_no_long_period(text):
    with pytest.raises(click.BadParameter):
        parse_keep(text)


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
