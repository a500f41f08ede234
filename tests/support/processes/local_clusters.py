"""Starts `quorate.local()` clusters, for tests that need only what an application's tests can use: addresses, kills and
partitions."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from redis import Redis

import quorate
from quorate.local_cluster import LocalCluster
from tests.support.processes.cluster import EVENT_TIMEOUT_S, PATIENT_TIMEOUT_MS


@contextmanager
def three_nodes(as_redis: bool = False) -> Iterator[LocalCluster]:
    """A cluster whose requests outlast a stall of the machine. A failed test shows its log."""
    with quorate.local(3, as_redis=as_redis) as cluster:
        try:
            for node in cluster.nodes.values():
                with Redis.from_url(node.redis_url, socket_timeout=EVENT_TIMEOUT_S) as client:
                    client.config_set("request_timeout_ms", PATIENT_TIMEOUT_MS)
            yield cluster
        finally:
            sys.stderr.write(cluster.log())


def ports_of(cluster: LocalCluster) -> list[int]:
    """The client ports of n1, n2 and so on."""
    return [int(node.address.rpartition(":")[2]) for node in cluster.nodes.values()]
