"""Published messages between nodes."""

from functools import partial

from quorate.base.limits import PUBLISHED_WAITING_BYTES_MAX
from tests.support.clusters.small_cluster import SmallCluster

Received = dict[int, list[tuple[bytes, bytes, bool]]]


def record_deliveries(cluster: SmallCluster) -> Received:
    """Record the messages that each node delivers to its subscribers."""
    received: Received = {number: [] for number in cluster.nodes}
    for number, node in cluster.nodes.items():
        node.on_published(partial(_record_delivery, received[number]))
    return received


def _record_delivery(found: list[tuple[bytes, bytes, bool]], channel: bytes, message: bytes, sharded: bool) -> None:
    found.append((channel, message, sharded))


def test_a_published_message_reaches_all_other_nodes_once_and_in_order() -> None:
    cluster = SmallCluster()
    received = record_deliveries(cluster)
    cluster.nodes[1].publish(b"news", b"one", False)
    cluster.nodes[1].publish(b"", b"two", True)
    cluster.world.run(10)
    expected = [(b"news", b"one", False), (b"", b"two", True)]
    assert received == {1: [], 2: expected, 3: expected}


def test_only_an_unreachable_node_misses_published_messages() -> None:
    cluster = SmallCluster()
    received = record_deliveries(cluster)
    cluster.cut(1, 2)
    cluster.nodes[1].publish(b"news", b"one", False)
    cluster.heal()
    cluster.world.run(10)
    assert received == {1: [], 2: [], 3: [(b"news", b"one", False)]}
    assert cluster.counter("published_messages_dropped") == 0


def test_published_messages_are_dropped_for_a_lagging_node() -> None:
    cluster = SmallCluster()
    received = record_deliveries(cluster)
    cluster.waiting_bytes[1, 2] = PUBLISHED_WAITING_BYTES_MAX + 1
    cluster.nodes[1].publish(b"news", b"one", False)
    cluster.world.run(10)
    assert [len(messages) for messages in received.values()] == [0, 0, 1]
    assert cluster.counter("published_messages_dropped") == 1
