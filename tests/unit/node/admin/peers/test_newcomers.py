"""A peer that is in no ring reads and writes nothing, and a ring that it brings is verified where possible."""

from msgspec.structs import replace

from quorate.dynamo.quorum.messages import ForwardGet, ForwardReply
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Join
from quorate.metadata.contents import decode_ring_value, encode_successor
from quorate.metadata.paxos.protocol import Announcement, Ballot, Prepare, RingValue
from quorate.values.flat_writes import ForwardPut
from quorate.values.requests import PutRequest
from quorate.values.write_encoding import flatten
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import member

NOBODY = 99


def connect_intruder(cluster: MembershipCluster) -> None:
    """Connect node 1 with an unknown peer that has the membership key."""
    cluster.outsiders.add(NOBODY)
    cluster.nodes[1].on_connected(NOBODY)


def send_as_intruder(cluster: MembershipCluster, message: object, number: int = 1) -> list[object]:
    """Send a message to a node, and return all that the node sends back."""
    cluster.sent.clear()
    cluster.nodes[number].on_message(NOBODY, message, 0.0)  # type: ignore[arg-type]
    cluster.world.run(2_000)
    return [sent for sender, to, sent in cluster.sent if (sender, to) == (number, NOBODY)]


def forge_ring(cluster: MembershipCluster) -> RingValue:
    """Return a ring that contains the intruder, and that was never decided."""
    base = cluster.nodes[1].rings.chain.confirmed
    metadata = decode_ring_value(base)
    members = [*metadata.ring.members, replace(member(NOBODY), number=NOBODY)]
    ring = replace(metadata.ring, version=base.version + 1, members=members)
    return encode_successor(base, replace(metadata, ring=ring), base.forced)


def test_a_peer_outside_the_ring_reads_and_writes_nothing() -> None:
    cluster = MembershipCluster()
    assert isinstance(cluster.put(1, b"alice", b"4111-1111"), PutResult)
    connect_intruder(cluster)
    for version in (1, 2):
        read = send_as_intruder(cluster, ForwardGet(1, 2_000, version, GetRequest(b"b", b"alice")))
        put = send_as_intruder(cluster, ForwardPut(2, 2_000, version, flatten(PutRequest(b"b", b"alice", b"stolen"))))
        assert [answer for answer in read + put if isinstance(answer, ForwardReply)] == []
    found = cluster.get(2, b"alice")
    assert isinstance(found, GetResult) and [one.value for one in found.siblings] == [b"4111-1111"]


def test_a_ring_from_an_unknown_peer_is_ignored_while_known_members_are_reachable() -> None:
    cluster = MembershipCluster()
    connect_intruder(cluster)
    forged = forge_ring(cluster)
    base = cluster.nodes[1].rings.chain.confirmed
    send_as_intruder(cluster, Announcement(forged))
    send_as_intruder(cluster, Prepare(forged.id, Ballot(1, NOBODY), catch_up=forged))
    assert cluster.nodes[1].rings.chain.confirmed == base
    assert NOBODY not in cluster.nodes[1].view.names


def test_an_isolated_node_trusts_a_ring_from_an_unknown_peer() -> None:
    """All members that the node knows may have left while it was away."""
    cluster = MembershipCluster()
    connect_intruder(cluster)
    cluster.kill(2)
    cluster.kill(3)
    send_as_intruder(cluster, Announcement(forge_ring(cluster)))
    assert NOBODY in cluster.nodes[1].view.names


def test_a_returning_node_answers_a_peer_whose_join_it_missed() -> None:
    """Otherwise the peer could not hand over its data, and would never exit."""
    cluster = MembershipCluster(5)
    cluster.reports_plan_progress = False
    cluster.kill(5)
    cluster.begin(1, Join(cluster.wait_to_join(6).name))
    cluster.until_stage(Stage.READ_OLD)
    cluster.abort(1)
    cluster.run_until(lambda: not cluster.nodes[6].view.is_member, "the join is taken back")
    cluster.come_back(5)
    cluster.world.run(500)
    assert cluster.linked(5, 6) and cluster.nodes[5].view.version == cluster.nodes[6].view.version
    cluster.nodes[5].on_message(6, ForwardGet(0, 2_000, cluster.nodes[6].view.version, GetRequest(b"b", b"k")), 0.0)
    cluster.world.run(100)
    assert [to for sender, to, sent in cluster.sent if sender == 5 and isinstance(sent, ForwardReply)] == [6]
