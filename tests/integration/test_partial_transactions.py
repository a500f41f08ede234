"""Neither a restore nor a returning node applies part of a transaction, unless the operator accepts that."""

import json
import shutil
from pathlib import Path

import pytest
import redis

from quorate.cli.connections.link import Link
from tests.support.processes.cluster import Cluster, MakeCluster, NodeProcess
from tests.support.processes.settled import differing_keys, eventually

pytestmark = pytest.mark.integration

ACCEPT_PARTIAL_OPTION = "--accept-partial-transactions"


def connect_redis(cluster: Cluster) -> redis.Redis:
    return redis.Redis.from_url(f"redis://{cluster.address()}")


def run_cli_command(cluster: Cluster, *arguments: object) -> bytes:
    done = cluster.cli(*map(str, arguments))
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


def run_refused_command(cluster: Cluster, *arguments: object) -> str:
    done = cluster.cli(*map(str, arguments))
    assert done.returncode == 1 and ACCEPT_PARTIAL_OPTION.encode() in done.stderr, done.stderr.decode()
    return done.stderr.decode()


def store_transactions(cluster: Cluster) -> None:
    """Fill the buckets: one transaction in `bank`, one across `left` and `right`, and none in `locks`."""
    for name in ("bank", "left", "right", "locks"):
        run_cli_command(cluster, "bucket", "set", name, "conflicts=none")
    with connect_redis(cluster) as db:
        db.mset({"bank:x": 70, "bank:y": 130})
        db.mset({"left:x": 1, "right:x": 1})
        db.set("locks:a", 1)


def test_a_restore_loads_whole_transactions_or_nothing(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster, folder = make_cluster(3, patient=True), tmp_path / "backups"
    store_transactions(cluster)
    # One replica gets the writes a little later. The last steps need a transaction in the part of n3.
    with Link(cluster.address()) as link:
        eventually("all replicas have a transaction", lambda: not differing_keys(link, ["bank:x", "bank:y"]))
    run_cli_command(cluster, "backup", folder)
    cluster.close()
    other = make_cluster(1, patient=True)
    assert "'right'" in run_refused_command(other, "restore", folder, "--bucket", "left")
    with connect_redis(other) as db:
        assert json.loads(db.execute_command("KV.BUCKETS")) == {}
        run_cli_command(other, "restore", folder, "--bucket", "bank")
        db.set("bank:x", 100)
        assert "'bank'" in run_refused_command(other, "restore", folder, "--merge")
        assert db.get("locks:a") is None
        for _ in range(2):
            run_cli_command(other, "restore", folder, "--merge", "--bucket", "locks")
        run_cli_command(other, "restore", folder, "--merge", "--bucket", "bank", "--as", "copy")
        run_cli_command(other, "restore", folder, "--merge", ACCEPT_PARTIAL_OPTION)
        assert db.mget("bank:x", "bank:y", "copy:x", "left:x", "right:x") == [b"100", b"130", b"70", b"1", b"1"]

        for node in ("n1", "n2"):
            shutil.rmtree(next(folder.glob(f"*/{node}")))
        assert "--incomplete" in run_refused_command(other, "restore", folder, "--replace"), "both overrides are named"
        assert "may lack" in run_refused_command(other, "restore", folder, "--replace", "--incomplete")
        assert db.get("bank:x") == b"100"
        other.output("restore", str(folder), "--replace", "--incomplete", ACCEPT_PARTIAL_OPTION, code=9)


def test_a_removed_node_withholds_its_transactions_until_the_operator_accepts_them(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(4)
    store_transactions(cluster)
    with connect_redis(cluster) as db:
        db.mset({f"bank:{number}": number for number in range(20)})

    def all_applied() -> bool:  # A node that is forced out drops the transactions that are only in its logs.
        members = json.loads(run_cli_command(cluster, "status", "--json"))["members"]
        return not any(member["report"]["groups"]["tail_bytes"] for member in members)

    eventually("all nodes have applied the transactions", all_applied)
    cluster.node(4).kill()
    eventually("n4 is given up", lambda: cluster.cli("leave", "n4", "--stopped", "--yes").returncode == 0)
    node, path = cluster.node(4), cluster.plan.data_path(cluster.members[3])
    node.start()
    assert "bank" in node.wait_for("withheld")["buckets"]
    assert node.wait_until_gone() == 0 and ACCEPT_PARTIAL_OPTION in node.log()
    told = NodeProcess(
        [*cluster.plan.start_command(cluster.members[3]), ACCEPT_PARTIAL_OPTION], path.with_suffix(".told")
    )
    try:
        told.start()
        told.wait_for("retired")
    finally:
        told.close()
