"""A duplicate answer does not change the measured distance of its sender."""

from quorate.dynamo.quorum.messages import ReadReply
from quorate.dynamo.requests import PutResult
from quorate.net.messages import PeerMessage
from tests.support.clusters.small_cluster import SmallCluster

ONE_WAY_MS = 100


def duplicate_empty_replies(cluster: SmallCluster, sender: int, target: int, message: PeerMessage) -> None:
    cluster.send_on_link(sender, target, message)
    if isinstance(message, ReadReply) and not message.body:
        cluster.world.at(1, lambda: cluster.send_on_link(sender, target, message))


def test_a_duplicate_answer_does_not_make_a_distant_member_seem_near() -> None:
    cluster = SmallCluster(3, interceptor=duplicate_empty_replies)
    cluster.muted = {3}
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    cluster.muted = set()
    cluster.delay_ms = dict.fromkeys(cluster.nodes, ONE_WAY_MS)
    detector = cluster.nodes[3].peers.detector
    for peer in (1, 2):
        detector.on_disconnected(peer, cluster.world.now_ms)  # Reconnecting resets the measured distance.
        detector.on_connected(peer, cluster.world.now_ms)
    assert cluster.values(3, b"k", r=3) == [b"v"]
    assert [detector.distance_ms(peer) for peer in (1, 2)] == [2 * ONE_WAY_MS] * 2
