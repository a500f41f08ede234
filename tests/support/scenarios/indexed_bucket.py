"""A bucket with a numeric index, and writes that change its entries."""

import json
import random
from typing import Any

from quorate.base.ports import Space
from quorate.node.queries.indexes.builds import BUILD_NUMBER_BYTES, ROW_KEY_PREFIX
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import ClusterClient, call, server_of

KEYS = [f"k{number:02}" for number in range(24)]
_KIND_AT = len(ROW_KEY_PREFIX) + BUILD_NUMBER_BYTES


def list_indexes(cluster: MembershipCluster, node: int = 1) -> list[dict[str, Any]]:
    return list(json.loads(call(cluster, "KV.INDEX", "LIST", "b", node=node))["indexes"])


def until_ready(cluster: MembershipCluster) -> None:
    for _ in range(200):
        if all(index["state"] == "ready" for index in list_indexes(cluster, cluster.running()[0])):
            return
        cluster.world.run(100)
    raise AssertionError("the backfill does not end")


def create_index(cluster: MembershipCluster) -> None:
    assert isinstance(call(cluster, "KV.INDEX", "CREATE", "b", "n", "n", "NUMBER"), bytes)
    until_ready(cluster)


def put(cluster: MembershipCluster, key: str, number: int, *options: Any, node: int = 1) -> Any:
    return call(cluster, "SET", f"b:{key}", json.dumps({"n": number}), *options, node=node)


def fill_bucket(cluster: MembershipCluster) -> None:
    for number, key in enumerate(KEYS):
        assert put(cluster, key, number) == b"OK"


def query_all_pages(cluster: MembershipCluster, *options: Any, node: int = 1) -> list[str]:
    keys, cursor = [], ""
    while True:
        page = call(cluster, "KV.QUERY", "b", "n", *options, "CURSOR", cursor, node=node)
        assert isinstance(page, list), page
        keys, cursor = keys + [key.decode() for key in page[1]], page[0].decode()
        if not cursor:
            return keys


def index_rows(cluster: MembershipCluster, prefix: bytes = ROW_KEY_PREFIX) -> list[bytes]:
    """Return the rows of all nodes that begin with `prefix`, apart from the progress of the scan for arrays."""
    stored = [key for number in cluster.running() for key in cluster.engines[number].data]
    rows = [key for space, key in stored if space == Space.META and key.startswith(prefix)]
    return [key for key in rows if not key.startswith(ROW_KEY_PREFIX) or key[_KIND_AT:] != b"a"]


def change_something(cluster: MembershipCluster, rng: random.Random) -> None:
    name, number = f"b:{rng.choice(KEYS)}", rng.randrange(-5, 12)
    value = json.dumps({"n": number})
    commands: list[tuple[Any, ...]] = [
        ("SET", name, value),
        ("SET", name, value, "PX", rng.choice([50, 3_000_000])),
        ("DEL", name),
        ("HSET", name, "n", number, *[part for field in range(rng.choice([0, 9])) for part in (field, "x")]),
        ("HINCRBY", name, "n", number),
        ("HDEL", name, "n"),
        ("PEXPIRE", name, 50),
    ]
    client = ClusterClient(cluster, server_of(cluster, rng.choice(cluster.running())))
    client.call(*rng.choice(commands))
