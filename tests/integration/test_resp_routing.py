"""Clients that know only Redis Cluster reach a replica at the first try, in a cluster with more nodes than replicas.

With three nodes every node holds every key, so nothing is ever forwarded; five nodes show the effect of routing.
"""

import json
import subprocess
from collections.abc import Iterator

import pytest
from redis import Redis
from redis.cluster import RedisCluster

from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, clusters

pytestmark = [pytest.mark.integration, pytest.mark.foreign]

KEYS = 150


@pytest.fixture(scope="module")
def five(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A running cluster of five nodes."""
    for make in clusters(tmp_path_factory.mktemp("five")):
        yield make(nodes=5, engine="memory", patient=True)


def count_forwarded_requests(cluster: Cluster) -> int:
    """Requests that a node handed to another because it has no replica of the key."""
    status = json.loads(cluster.cli("status", "--json").stdout)
    return sum(member["report"]["counters"].get("forwards", 0) for member in status["members"])


def client_port(cluster: Cluster, node: int) -> int:
    return int(cluster.address(node).rpartition(":")[2])


def test_a_client_without_a_slot_map_has_its_requests_forwarded(five: Cluster) -> None:
    """The other tests rely on the counter of forwarded requests, so this one shows that it works."""
    before = count_forwarded_requests(five)
    with Redis(port=client_port(five, 1)) as client:
        for number in range(KEYS):
            assert client.set(f"plain:{number}", number)
    assert KEYS * 0.2 < count_forwarded_requests(five) - before < KEYS * 0.6, "two of five nodes hold no replica"


@pytest.mark.parametrize("protocol", [2, 3])
def test_requests_from_redis_py_are_never_forwarded(five: Cluster, protocol: int) -> None:
    before = count_forwarded_requests(five)
    with RedisCluster(host="127.0.0.1", port=client_port(five, 2), protocol=protocol) as client:
        for number in range(KEYS):
            key = f"straight{protocol}:{number}"
            assert client.set(key, number)
            assert client.get(key) == str(number).encode()
            assert client.expire(key, 100)
            assert client.delete(key) == 1
    assert count_forwarded_requests(five) - before < 0.01 * 4 * KEYS


def test_redis_py_routes_any_key_name_and_scan_returns_it(five: Cluster) -> None:
    patterns = (
        b":1:%d",
        b"%d:",
        b"a\x00b:%d",
        b"b" * 65 + b":%d",
        b"default:%d",
        b"default:carts:%d",
        b"{%d}:x",
        b"\xff%d",
    )
    names = {pattern % number for pattern in patterns for number in range(KEYS // 10)} | {b"", b":"}
    before = count_forwarded_requests(five)
    with RedisCluster(host="127.0.0.1", port=client_port(five, 2)) as client:
        for name in names:
            assert client.set(name, name)
            assert client.get(name) == name
        assert count_forwarded_requests(five) - before < 0.01 * 2 * len(names)
        node = client.get_random_node()
        found = {*client.scan_iter(target_nodes=node)}
        for bucket in {name.partition(b":")[0] for name in names - found}:
            found |= {*client.scan_iter(bucket + b":*", target_nodes=node)}
        assert names <= found


@pytest.mark.needs("redis-benchmark")
def test_requests_from_redis_benchmark_are_never_forwarded(five: Cluster) -> None:
    before, requests = count_forwarded_requests(five), 2000
    subprocess.run(
        ["redis-benchmark", "--cluster", "-p", str(client_port(five, 3)), "-t", "set,get", "-n", str(requests),
         "-c", "10",
         "-r", "1000", "-q"],
        capture_output=True, timeout=EVENT_TIMEOUT_S, check=True,
    )  # fmt: skip
    assert count_forwarded_requests(five) - before < 0.01 * 2 * requests
