"""KV.BACKUP and KV.RESTORE: valid commands reach the node, and invalid ones are refused first."""

import json

import pytest

from quorate.base.keyspace import stored_bucket
from quorate.base.limits import RESTORE_BATCH_RECORDS_MAX
from quorate.interface.calls.backups import PruneBackups, ShowBackup, StartBackup
from quorate.interface.calls.restores import BeginRestore
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import call
from tests.support.protocols.resp_session import Session


def test_each_backup_command_reaches_the_store() -> None:
    session = Session()
    for arguments in (
        ("START", "/b", "20261223T161500Z"),
        ("start", "/b", "20261223T161500Z", "full"),
        ("START", "/b", "20261223T161500Z", "FULL", "REGION"),
        ("START", "/b", "20261223T161500Z", "FULL", "REGION", "key", "0aff"),
        ("STATUS",),
        ("PRUNE", "/b", "7", "20261223T161500Z"),
    ):
        assert json.loads(session.call("KV.BACKUP", *arguments)) == {}
    options = [(False, False, None), (True, False, None), (True, True, None), (True, True, b"\x0a\xff")]
    started = [StartBackup("/b", "20261223T161500Z", *chosen) for chosen in options]
    assert session.store.requests == [*started, ShowBackup(), PruneBackups("/b", 7, "20261223T161500Z")]
    session.store.requests.clear()
    session.call("KV.RESTORE", "BEGIN", "17", "carts")
    session.call("KV.RESTORE", "BEGIN", "18")
    session.call("KV.RESTORE", "STAGED", "7", "carts:a:b", "body", "default:a:b", "", ":1:x", "")
    carts, default = stored_bucket(b"carts", 7), stored_bucket(b"default", 7)
    assert session.store.requests == [
        BeginRestore(17, b"carts"),
        BeginRestore(18),
        [(carts, b"a:b", b"body"), (default, b"a:b", b""), (default, b":1:x", b"")],
    ]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["KV.BACKUP", "STOP"], "takes START"),
        (["KV.BACKUP", "START", "/b"], "takes START"),
        (["KV.BACKUP", "START", "/b", "../../etc"], "id"),
        (["KV.BACKUP", "START", "", "20261223T161500Z"], "path"),
        (["KV.BACKUP", "START", "/b", "20261223T161500Z", "NOW"], "takes START"),
        (["KV.BACKUP", "START", "/b", "20261223T161500Z", "KEY"], "takes START"),
        (["KV.BACKUP", "START", "/b", "20261223T161500Z", "KEY", "é"], "hexadecimal"),
        (["KV.BACKUP", "PRUNE", "/b", "0", "20261223T161500Z"], "number of backups to keep"),
        (["KV.RESTORE", "BEGIN", "-1"], "epoch"),
        (["KV.RESTORE", "BEGIN", "1", "a:b"], "bucket"),
        (["KV.RESTORE", "STAGED", "7", "a:b"], "pairs"),
        (["KV.RESTORE", "START", '{"mode":"load","buckets":[],"loading":[],"command":""}'], "JSON"),
        (["KV.RESTORE", "MERGE", "a:b", "a:b", "body"], "WRITABLE"),
        (["KV.RESTORE", "STAGED", "7", *["a:b", "body"] * (RESTORE_BATCH_RECORDS_MAX + 1)], "number of arguments"),
    ],
)
def test_invalid_input_is_named_in_the_error_and_not_passed_to_the_store(arguments: list[str], message: str) -> None:
    session = Session()
    assert message in session.error(*arguments)
    assert session.store.requests == []


def test_clients_that_have_not_authenticated_are_refused() -> None:
    session = Session(password="secret")
    assert "NOAUTH" in session.error("KV.BACKUP", "START", "/b", "20261223T161500Z")
    assert "NOAUTH" in session.error("KV.RESTORE", "BEGIN", "1")


def test_an_in_memory_store_refuses_to_be_backed_up() -> None:
    assert "in memory" in str(call(SmallCluster(1), "KV.BACKUP", "STATUS"))
