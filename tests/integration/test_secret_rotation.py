"""`quorate secret rotate` on real processes: under load, with a member that is down, and one that has missed it."""

import json

import pytest
from redis.cluster import RedisCluster

from quorate.server.cluster.cluster_file import ClusterFile, read_cluster_file
from tests.support.processes.background_load import BackgroundClients, RepeatedCalls
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS, Cluster, MakeCluster, run_cli
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


def stored_secrets(cluster: Cluster, number: int) -> ClusterFile:
    """Return what the node has stored in its directory."""
    found = read_cluster_file(cluster.plan.path / f"n{number}" / "cluster.json")
    assert found is not None
    return found


def test_a_secret_rotation_replaces_all_secrets_while_clients_write(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(patient=True)
    before = stored_secrets(cluster, 1)
    foreign = RedisCluster(host="127.0.0.1", port=int(cluster.address(1).rpartition(":")[2]))

    def use_redis_py(number: int) -> None:
        foreign.set(f"foreign:{number}", number)
        assert foreign.get(f"foreign:{number}") == str(number).encode()

    with (
        BackgroundClients(cluster.addresses, timeout_ms=PATIENT_TIMEOUT_MS) as users,
        foreign,
        RepeatedCalls(use_redis_py) as others,
    ):
        users.wait_for(100)
        others.go_on()
        rotated = cluster.cli("secret", "rotate", "--json", node=2)
        assert rotated.returncode == 0, rotated.stderr
        assert not json.loads(rotated.stdout)["rotating"]
        users.wait_for(100)
        others.go_on()
    assert users.failures == [] == others.failures
    eventually(
        "all have the new key",
        lambda: len({stored_secrets(cluster, number).membership_key for number in (1, 2, 3)}) == 1,
    )
    after = stored_secrets(cluster, 1)
    assert after.secret != before.secret and after.membership_key != before.membership_key
    shown = run_cli("secret", "show", "--data", str(cluster.plan.path / "n1"))
    assert shown.stdout.decode().strip() == after.secret
    # New connections now use the new secret.
    for number in (1, 2, 3):
        cluster.node(number).terminate()
        cluster.restart(number)


def test_a_secret_rotation_waits_for_a_member_that_is_down_unless_told_to_cut_it_off(cluster: Cluster) -> None:
    cluster.node(3).terminate()
    waiting = cluster.cli("secret", "rotate", "--timeout", "1")
    assert waiting.returncode == 5 and b"still needed by n3" in waiting.stdout, waiting
    left_behind = cluster.cli("secret", "rotate", "--now", "--yes")
    assert left_behind.returncode == 0 and b"Cut off: n3." in left_behind.stdout
    assert b"`quorate start --data DIR --cluster cluster.json`" in left_behind.stdout

    third = cluster.node(3)
    third.start()
    eventually("it is told what to do", lambda: "no common secret" in third.log())
    assert "--cluster FILE" in third.log()
    third.close()
    # Under `quorate up`, the nodes update the cluster file. Here, the test follows the log's advice.
    cluster.plan.cluster_path.write_bytes((cluster.plan.path / "n1" / "cluster.json").read_bytes())
    cluster.restart(3)


def test_a_member_that_returns_during_a_secret_rotation_gets_the_new_secret(cluster: Cluster) -> None:
    cluster.node(3).terminate()
    assert cluster.cli("secret", "rotate", "--timeout", "1").returncode == 5
    cluster.restart(3)
    assert cluster.cli("secret", "rotate").returncode == 0
    eventually(
        "it has the new key",
        lambda: stored_secrets(cluster, 3).membership_key == stored_secrets(cluster, 1).membership_key,
    )
