"""A cluster of one real process grows to two and three, and a client that writes all the time sees no error."""

import threading
from collections.abc import Iterator

import pytest
import redis

from tests.integration.newcomers import Newcomer, members_by_name
from tests.support.processes.cluster import Cluster, MakeCluster

pytestmark = pytest.mark.integration

KEYS = 100


class Writer:
    """Writes numbers under a few keys through one node, without retries, until it is stopped."""

    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        self._client = redis.Redis(host=host, port=int(port), socket_timeout=30)
        self.errors: list[str] = []
        self.last_value_by_key: dict[str, int] = {}
        self._write_count = 0
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        while not self._stopping.is_set():
            self._write_count += 1
            key = f"key{self._write_count % KEYS}"
            try:
                self._client.set(key, self._write_count)
                self.last_value_by_key[key] = self._write_count
            except redis.RedisError as error:
                self.errors.append(f"write {self._write_count}: {error}")

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join()
        self._client.close()


@pytest.fixture
def grown(make_cluster: MakeCluster) -> Iterator[tuple[Cluster, list[Newcomer]]]:
    """A cluster of one node, and two nodes that can join it."""
    cluster = make_cluster(1, "rocksdb", patient=True)
    newcomers = [Newcomer(cluster, number) for number in (2, 3)]
    try:
        yield cluster, newcomers
    finally:
        for node in newcomers:
            node.process.close()


def test_writes_keep_succeeding_while_a_single_node_cluster_grows(grown: tuple[Cluster, list[Newcomer]]) -> None:
    cluster, newcomers = grown
    writer = Writer(cluster.address())
    try:
        for node in newcomers:
            node.start(*node.flags, *cluster.options).wait_for("waiting")
            joined = cluster.cli("join", node.name, "--yes", "--json")
            assert joined.returncode == 0, joined.stderr
    finally:
        writer.stop()
    assert writer.errors == []
    assert list(members_by_name(cluster)) == ["n1", "n2", "n3"]
    for node in newcomers:
        host, port = node.client.rsplit(":", 1)
        with redis.Redis(host=host, port=int(port), socket_timeout=30) as client:
            assert {key: int(client.get(key)) for key in writer.last_value_by_key} == writer.last_value_by_key  # type: ignore[arg-type]
