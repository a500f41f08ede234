"""What docs/start/guarantees.md says about each side of a network partition holds on a cluster of five nodes."""

import pytest

from quorate.api.resp.server import RespServer
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.resp_session import Session

WAIT_MS = 6_000


def run_command(cluster: SmallCluster, node: int, line: str) -> object:
    ports = cluster.ports[node]
    session = Session(server=RespServer(cluster.nodes[node], ports, ports))
    session.send(line)
    for _ in range(WAIT_MS):
        cluster.world.run(1)
        if replies := session.replies():
            return replies[0]
    raise AssertionError(f"no reply to {line}")


@pytest.mark.parametrize(
    ("before", "line", "reply", "replicas_needed"),
    [
        ("SET b:k 1", "SET b:k 2", b"OK", 0),
        ("PING", "INCR b:k", 1, 0),
        ("SADD b:k a", "SADD b:k b", 1, 0),
        ("SET b:k 1", "SET b:k 2 EX 100", b"OK", 0),
        ("SET b:k 1", "GET b:k", b"1", 1),
        ("SET b:k 1", "DEL b:k", 1, 1),
        ("SADD b:k a", "SREM b:k a", 1, 1),
        ("SET b:k 1", "EXPIRE b:k 100", 1, 1),
        ("PING", "GET b:k", None, 2),
        ("SADD b:k a", "SPOP b:k", b"a", 2),
    ],
)
def test_a_command_in_a_network_partition_needs_as_many_replicas_as_the_manual_says(
    before: str, line: str, reply: object, replicas_needed: int
) -> None:
    def on_a_side_with(count: int) -> object:
        cluster = SmallCluster(size=5)
        first = cluster.nodes[1]
        replicas = list(first.router.place(first.view.bucket(b"b"), b"b", b"k")[1].read_replicas)
        side = [*replicas[3 - count :], *(node for node in cluster.nodes if node not in replicas)][:2]
        run_command(cluster, replicas[0], before)
        cluster.world.run(50)
        for one in side:
            for other in cluster.nodes.keys() - side:
                cluster.cut(one, other)
        cluster.world.run(WAIT_MS)
        return run_command(cluster, side[0], line)

    assert on_a_side_with(replicas_needed) == reply
    if replicas_needed:
        assert str(on_a_side_with(replicas_needed - 1)).startswith("UNAVAILABLE")
