"""The password that an application needs for its keys removed nodes, changed the properties of all
buckets, and read those of other applications.

Now an application has a user of its own, with rights to its buckets.
"""

from __future__ import annotations

import json

import pytest

from tests.conftest import Cluster, MakeCluster, run_cli

OPERATOR = ("--password", "password-of-the-operators")


@pytest.fixture
def shop_cluster(make_cluster: MakeCluster) -> Cluster:
    return make_cluster(nodes=3, engine="memory", password=OPERATOR[1])


@pytest.mark.integration
def test_an_application_reaches_its_own_buckets_only(shop_cluster: Cluster) -> None:
    made = shop_cluster.cli("user", "set", "shop", "--read", "catalog", "--write", "carts*", "--json", *OPERATOR)
    assert made.returncode == 0, made.stderr
    shop = ("--user", "shop", "--password", json.loads(made.stdout)["password"])
    assert shop_cluster.cli("put", "payroll", "boss", "9999", *OPERATOR).returncode == 0

    def result(*arguments: str, node: int = 2) -> tuple[int, bytes]:
        done = shop_cluster.cli(*arguments, *shop, node=node)
        return done.returncode, done.stdout + done.stderr

    assert result("put", "carts", "alice", "milk")[0] == 0
    assert result("get", "carts", "alice", node=3) == (0, b"milk")
    refused = [
        result("get", "payroll", "boss"),
        result("get", "payroll", "nobody"),
        result("put", "catalog", "shoe", "1"),
        result("bucket", "set", "payroll", "w=1"),
        result("leave", "n3", "--yes"),
        result("force", "--lost", "n3", "--yes"),
        result("user", "set", "shop", "--admin"),
        result("status"),
    ]
    assert [code for code, _ in refused] == [1] * len(refused)
    assert all(b"user 'shop'" in text for _, text in refused), refused
    assert refused[0] == refused[1], "the answer does not tell whether the key exists"
    members = json.loads(shop_cluster.cli("members", "--json", *OPERATOR).stdout)
    assert [member["name"] for member in members["members"]] == ["n1", "n2", "n3"]
    audit = shop_cluster.logs()
    assert "denied user=shop address=127.0.0.1" in audit and "KV.USER SET shop" in audit


@pytest.mark.integration
def test_without_credentials_nothing_works(shop_cluster: Cluster) -> None:
    for arguments in (("get", "carts", "alice"), ("user", "list")):
        done = run_cli(*arguments, "--node", shop_cluster.address(1))
        assert done.returncode == 1 and b"password" in done.stderr
