"""Encrypted backups, in a folder and in an in-memory object store."""

import base64
import json
import os
import signal
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace
from obstore.store import MemoryStore

from quorate.base.errors import CallerError
from quorate.base.keyspace import storage_key
from quorate.base.ports import Space
from quorate.cli.recovery.verification import open_archive, verified_backup
from quorate.dynamo.versions.record import Record, Sibling, encode_record
from quorate.server.backups.encryption import BackupKey, KeyRecipient, encrypted_size
from quorate.server.backups.in_s3 import S3Archive
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.retention import Retention
from quorate.server.backups.selection import EVERYTHING, Selection
from quorate.server.backups.writer import BackupFailed, prune
from quorate.server.directory.json_files import encode_document
from quorate.storage.envelope import digest_of, pack
from tests.unit.server.backups.backup_nodes import BACKUP_IDS, Node

pytest.importorskip("cryptography.cobblestone")

KEY = BackupKey(b"1" * 32)
OTHER_KEY = BackupKey(b"2" * 32)
FIRST, SECOND, THIRD, FOURTH = BACKUP_IDS
BUCKET = b"payroll"
VALUE = b"a confidential value"


@pytest.fixture(params=["folder", "s3"])
def node(request, tmp_path):
    node = Node(tmp_path)
    if request.param == "s3":
        node.s3 = ObjectStore("s3://bucket/prefix")
        node.s3._store = MemoryStore()
    node.key = KEY
    node.metadata = replace(node.metadata, buckets=node.metadata.buckets.changed(BUCKET, {"conflicts": "none"}))
    store_value(node, b"alice")
    yield node
    node.engine.close()


def store_value(node, name):
    key = storage_key(1, BUCKET, name)
    record = encode_record(Record({1: 1}, [Sibling(1, 1, 1 << 16, VALUE)]))
    node.engine.write([(Space.DATA, key, pack(digest_of(key, record), 0, record))])


def stored_files(node) -> dict[str, bytes]:
    if node.s3 is None:
        return {str(path): path.read_bytes() for path in sorted(node.folder.rglob("*")) if path.is_file()}
    return {name: b"".join(node.s3.pieces(name)) for name, size in sorted(node.s3.sizes("")) if size}


def files_named(node, *suffixes):
    return [(name, content) for name, content in stored_files(node).items() if name.endswith(suffixes)]


def overwrite(node, name, content):
    if node.s3 is None:
        Path(name).write_bytes(content)
    else:
        node.s3.upload(name, [content], len(content))


def verify(node, backup_id=None, keys=(KEY,), selection=EVERYTHING):
    with verified_backup(node.s3 or node.folder, backup_id, keys, selection=selection) as backup:
        return backup


def assert_unusable(backup, reason):
    assert backup.uncovered()[0]
    assert reason in backup.problems["n1"]


@pytest.mark.parametrize("key", [None, KEY])
def test_only_an_unencrypted_backup_shows_names_values_and_checksums(node, key):
    node.key = key
    node.back_up(FIRST)
    backup = verify(node)
    assert (backup.keys_by_bucket, backup.problems) == ({BUCKET: 1}, {})
    part = open_archive(node.s3 or node.folder).read(FIRST).parts["n1"]
    visible = b"".join(stored_files(node).values()) + msgspec.msgpack.encode(part)
    for secret in (BUCKET, BUCKET.hex().encode(), b"alice", VALUE, backup.newest.files[0].checksum.encode()):
        assert (secret in visible) == (key is None), secret


def test_backups_share_files_only_under_one_key_and_are_pruned_without_it(node):
    shares = []
    for backup_id, key in zip(BACKUP_IDS, (None, KEY, KEY, OTHER_KEY), strict=True):
        node.key = key
        progress = node.back_up(backup_id)
        shares.append(progress.copied_bytes < progress.total_bytes)
    assert shares == [False, False, True, False]
    removed = (
        S3Archive(node.s3).prune("n1", Retention(2), ["n1"])
        if node.s3
        else prune(node.folder, "n1", Retention(2), FOURTH)
    )
    assert removed == [FIRST, SECOND]
    for backup_id, key in ((THIRD, KEY), (FOURTH, OTHER_KEY)):
        backup = verify(node, backup_id, [KEY, OTHER_KEY])
        assert (backup.key_id, backup.records, backup.problems) == (key.id, 1, {})


def test_a_wrong_or_missing_key_is_refused_even_if_it_opens_an_older_backup(node):
    node.back_up(FIRST)
    node.key = OTHER_KEY
    node.back_up(SECOND)
    for keys in ([], [KEY]):
        with pytest.raises(CallerError, match=f"{SECOND} is encrypted with key {OTHER_KEY.id}"):
            verify(node, keys=keys)


def test_a_forgotten_key_adds_no_plaintext_to_encrypted_backups(node):
    node.back_up(FIRST)
    before = stored_files(node)
    node.key = None
    with pytest.raises(BackupFailed, match="--key-file"):
        node.back_up(SECOND)
    assert stored_files(node) == before


@pytest.mark.extended
def test_every_changed_truncated_or_extended_file_is_reported(node):
    node.back_up(FIRST)
    node.back_up(SECOND, full=True)
    for name, content in stored_files(node).items():
        if SECOND not in name:
            continue
        flipped = bytearray(content)
        flipped[len(content) // 2] ^= 1
        for changed in (bytes(flipped), content[:-16], b"", content + b"x"):
            overwrite(node, name, changed)
            assert "damaged" in verify(node).problems["n1"], name
        overwrite(node, name, content)
    assert not verify(node).problems


@pytest.mark.parametrize("selection", [EVERYTHING, Selection((BUCKET,))])
def test_a_table_cannot_be_replaced_by_one_of_another_backup(node, selection):
    node.back_up(FIRST)
    node.back_up(SECOND, full=True)
    assert verify(node, selection=selection).records == 1
    (_, older), (name, _) = files_named(node, ".sst")
    overwrite(node, name, older)
    assert_unusable(verify(node, selection=selection), "changed or truncated")


def test_a_list_of_files_cannot_be_edited_or_replaced_by_an_older_one(node):
    node.back_up(FIRST)
    node.back_up(SECOND)
    (_, older), (name, content) = files_named(node, "part.json", "n1.json")
    overwrite(node, name, older)
    assert_unusable(verify(node), f"belongs to backup {FIRST}")
    document = json.loads(content)
    for edit in ({"files": []}, *({"sealed": document["sealed"] | {one: "AAAA"}} for one in document["sealed"])):
        overwrite(node, name, encode_document(document | edit, document["format"]))
        assert_unusable(verify(node), "list of files")


def test_an_unencrypted_part_in_an_encrypted_backup_is_not_used(node, tmp_path):
    other = Node(tmp_path, 2, nodes=2)
    other.s3 = node.s3
    store_value(other, b"planted")
    other.back_up(FIRST)
    other.engine.close()
    node.back_up(FIRST)
    backup = verify(node)
    assert backup.records == 1
    assert "not encrypted" in backup.problems["n2"]


def test_a_terminated_command_leaves_no_plaintext(node):
    node.back_up(FIRST)
    handler = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    try:
        with pytest.raises(KeyboardInterrupt), verified_backup(node.s3 or node.folder, None, [KEY]) as backup:
            assert backup.path.stat().st_mode & 0o077 == 0
            assert signal.getsignal(signal.SIGTERM) != signal.SIG_DFL
            signal.raise_signal(signal.SIGTERM)
    finally:
        signal.signal(signal.SIGTERM, handler)
    assert not backup.path.exists()


@pytest.mark.parametrize("size", [0, 1, 16_383, 16_384, 16_385, 1 << 20])
def test_the_size_of_a_ciphertext_is_known_in_advance(size):
    content = os.urandom(size)
    pieces = list(KEY.encrypt([content[:7], content[7:]], b"context"))
    assert sum(map(len, pieces)) == encrypted_size(size)
    assert b"".join(KEY.decrypt(pieces, b"context")) == content


def test_a_key_keeps_its_id_and_opens_what_an_earlier_version_encrypted():
    stored = base64.b64decode(
        "wfQfFd9oWPzzcJDTusLbdOlo3f/saxkVPWPGP9dgLhvCjsR1eCoRYwDJ7WLXw2fDaNzDeLcVA6NrxPxvNQqd2TLPWPOE42O4pg2MXg=="
    )
    assert KEY.id == "80688d2e74781c74"
    assert b"".join(KEY.decrypt([stored], b"context")) == b"kept"


def test_a_key_is_sent_for_one_node_and_one_backup():
    recipient = KeyRecipient()
    wrapped = KEY.wrap(recipient.public_key, FIRST)
    assert KEY.secret not in wrapped + repr(KEY).encode()
    assert recipient.unwrap(wrapped, FIRST) == KEY
    for one, sent, backup_id in (
        (KeyRecipient(), wrapped, FIRST),
        (recipient, wrapped, SECOND),
        (recipient, b"", FIRST),
    ):
        with pytest.raises(CallerError, match="cannot read the backup's key"):
            one.unwrap(sent, backup_id)
