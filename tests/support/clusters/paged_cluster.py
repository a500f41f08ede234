"""Small clusters with tiny pages, so that a few members make a tree."""

from typing import Any

import pytest

from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.ring.buckets import BucketProperties, Conflicts
from quorate.values.pages.page_log import LOG_KEY_PREFIX
from quorate.values.pages.page_set import LEAF, PAGE_KEY_PREFIX
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import ClusterClient, server_of

both_bucket_kinds = pytest.mark.parametrize("conflicts", ["siblings", "none"])


def cluster_of(conflicts: Conflicts, size: int = 3, fanout: int = 2, **more: Any) -> MembershipCluster:
    options = NodeOptions(page_fanout=fanout)
    return MembershipCluster(
        size, options=options, defaults=BucketProperties(conflicts=conflicts, strict=conflicts == "none"), **more
    )


def client(cluster: SmallCluster, node: int) -> ClusterClient:
    return ClusterClient(cluster, server_of(cluster, node))


def field_arguments(numbers: range, value: str = "v") -> list[str]:
    return [word for number in numbers for word in (f"f{number:05}", value)]


def page_keys_at(cluster: SmallCluster, node: int) -> list[bytes]:
    return sorted(
        key for space, key in cluster.engines[node].data if space == Space.DATA and key.startswith(PAGE_KEY_PREFIX)
    )


def count_local_fields(cluster: SmallCluster, node: int) -> int:
    """Return how many fields of b:k the node can read from its own disk."""
    store = cluster.nodes[node].storage
    leaves = 0
    pages = cluster.nodes[node].pages(b"b", b"k")
    record = store.records.previous(pages.key).record
    waiting = [] if record is None else [record.elements[-1].value.root]
    while waiting:
        page = waiting.pop()
        assert store.pages.encoded(pages.key, page) is not None
        if page[0] == LEAF:
            leaves += len(pages.get(page))
        else:
            waiting += [row[1] for row in pages.get(page)]
    return leaves


def page_log_keys_at(cluster: SmallCluster, node: int) -> list[bytes]:
    return [key for key in page_keys_at(cluster, node) if key.startswith(LOG_KEY_PREFIX)]


def cluster_with_busy_hash(conflicts: Conflicts, size: int = 3, **more) -> tuple[SmallCluster, list[int]]:
    """Return a cluster in which b:k has 200 fields and a page log on each replica, and the replicas, coordinator
    first."""
    cluster = cluster_of(conflicts, size, fanout=4, **more)
    replicas = cluster.preference_list(b"k")[0]
    client(cluster, replicas[0]).call("HSET", "b:k", *field_arguments(range(200)))
    change_fields(cluster, replicas[0], range(40), "logged")
    cluster.world.run(50)
    return cluster, replicas


def change_fields(cluster: SmallCluster, node: int, numbers: range, value: str) -> None:
    redis = client(cluster, node)
    for number in numbers:
        assert redis.call("HSET", "b:k", f"f{number:05}", value) == 0
