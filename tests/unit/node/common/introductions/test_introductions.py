"""A node uses a peer only after both have exchanged the state of their stores."""

import pytest

from quorate.dynamo.quorum.messages import Read, Write
from quorate.dynamo.requests import PutResult
from quorate.net.messages import PeerMessage
from quorate.node.common.introductions.messages import Introduction, IntroductionReply
from tests.support.clusters.small_cluster import SmallCluster


def links_usable_with(cluster: SmallCluster, number: int) -> dict[int, bool]:
    """Map each other node to whether it can use node `number`, and `number` to whether it can use the others."""
    others = [other for other in cluster.nodes if other != number]
    used = {other: cluster.nodes[other].peers.usable(number) for other in others}
    uses = [cluster.nodes[number].peers.usable(other) for other in others]
    assert all(uses) or not any(uses)
    return used | {number: all(uses)}


@pytest.mark.parametrize("lost", [Introduction, IntroductionReply])
def test_a_peer_is_used_only_after_exchanging_store_state_and_a_lost_exchange_is_repeated(
    lost: type[PeerMessage],
) -> None:
    cluster = SmallCluster()
    cluster.kill(3)
    transmit = cluster.transmit
    cluster.transmit = lambda *message: None if isinstance(message[2], lost) else transmit(*message)  # type: ignore[method-assign]
    cluster.sent.clear()
    cluster.join(3)
    cluster.world.run(10_000)
    assert not any(links_usable_with(cluster, 3).values())
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    assert not any(3 in (source, target) and isinstance(m, (Read, Write)) for source, target, m in cluster.sent)
    cluster.transmit = transmit  # type: ignore[method-assign]
    cluster.world.run(10_000)
    assert all(links_usable_with(cluster, 3).values())
    assert cluster.values(3, b"k", r=3) == [b"v"]


def test_peers_exchange_their_store_state_again_on_each_new_connection() -> None:
    cluster = SmallCluster()
    cluster.cut(1, 3)
    assert not cluster.nodes[1].peers.usable(3) and not cluster.nodes[3].peers.usable(1)
    cluster.sent.clear()
    cluster.heal()
    assert not cluster.nodes[1].peers.usable(3)
    cluster.world.run(5)
    assert cluster.nodes[1].peers.usable(3) and cluster.nodes[3].peers.usable(1)
    asked = sorted((source, target) for source, target, message in cluster.sent if isinstance(message, Introduction))
    assert asked == [(1, 3), (3, 1)]
