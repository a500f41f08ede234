"""An operator interrupts each kind of restore, and follows the advice of `quorate status`."""

import shlex

import pytest

from quorate.base.errors import Unavailable
from quorate.cli.connections.link import Link
from quorate.cli.exit_codes import ERROR, INCOMPLETE, INTERRUPTED, NOT_FOUND, UNAVAILABLE
from quorate.cli.main import run
from quorate.cli.recovery.record_loader import RecordLoader
from tests.integration.restoring import next_second
from tests.support.processes.boto_clients import BOTO_SESSION, connection_options

pytestmark = [pytest.mark.integration, pytest.mark.slow]

ORDER = {"id": {"S": "1"}}


@pytest.fixture
def backups(make_cluster, tmp_path):
    cluster, folder = make_cluster(1, patient=True), str(tmp_path / "my backups")
    tables = BOTO_SESSION.client("dynamodb", **connection_options(cluster))
    tables.create_table(
        TableName="orders",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"},
    )
    tables.put_item(TableName="orders", Item=ORDER)
    with Link(cluster.address()) as link:
        link.command("KV.BUCKET", "bank", "conflicts=none")
        link.command("MSET", "bank:a", 100, "bank:b", 100)
        link.command("SET", "counts:a", 100)
    cluster.output("backup", folder)
    cluster.close()
    return folder


def interrupt_restore(cluster, *arguments):
    """Press Ctrl-C when the records are loaded, and return the restore as `status` shows it."""
    load = RecordLoader.run

    async def load_and_stop(*given):
        await load(*given)
        raise KeyboardInterrupt

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RecordLoader, "run", load_and_stop)
        assert run(["restore", *arguments, "--node", cluster.address()]) == INTERRUPTED
    (restore,) = cluster.document("status", code=1)["restores"]
    return restore


def follow(cluster, command):
    cluster.output(*shlex.split(command)[1:])


@pytest.mark.parametrize("options", [[], ["--replace"], ["--merge"]], ids=str)
def test_an_interrupted_restore_outlasts_a_restart_and_can_be_finished(make_cluster, backups, tmp_path, options):
    cluster = make_cluster(1, patient=True)
    restore = interrupt_restore(cluster, backups, *options)
    cluster.kill_all()
    cluster.restart(1)
    with Link(cluster.address()) as link:
        with pytest.raises(Unavailable):
            link.command("INCR", "bank:a")
        shown = cluster.output("status", code=1).decode()
        assert restore["finish_command"] in shown and restore["abort_command"] in shown
        cluster.output("backup", str(tmp_path / "partial"), code=1)
        assert cluster.cli("export", "counts").returncode in (ERROR, UNAVAILABLE)

        follow(cluster, restore["finish_command"])
        assert [link.command("INCR", key) for key in ("bank:a", "counts:a")] == [101, 101]
    assert BOTO_SESSION.client("dynamodb", **connection_options(cluster)).scan(TableName="orders")["Items"] == [ORDER]
    cluster.output("status")


def test_an_abort_leaves_an_empty_bucket_and_the_history_refuses_the_seconds_before(make_cluster, backups, tmp_path):
    cluster, history = make_cluster(1, patient=True), str(tmp_path / "history")
    with Link(cluster.address()) as link:
        link.command("SET", "other:a", 1)
        cluster.output("backup", history, "--history")
        restore = interrupt_restore(cluster, backups, "--bucket", "counts", "--as", "copy")
        second = str(next_second())
        assert link.command("INCR", "other:a") == 2
        follow(cluster, restore["abort_command"])
        assert link.command("KEYS", "*") == [b"other:a"]
    cluster.output("restore", "--abort", code=NOT_FOUND)
    to_second = ["restore", history, "--to", second, "--replace", "--dry-run"]
    cluster.output(*to_second, code=1)
    cluster.output(*to_second, "--incomplete", code=INCOMPLETE)
    cluster.output(*to_second, "--bucket", "other")
