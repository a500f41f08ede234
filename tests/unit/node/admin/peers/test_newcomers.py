"""A peer that is in no ring reads and writes nothing, and a ring that it brings is verified where possible."""

from __future__ import annotations

from msgspec.structs import replace

from quorate.dynamo.quorum.messages import ForwardGet, ForwardReply
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.ring.transition import Stage
from quorate.interface.store import MembershipChange
from quorate.metadata.contents import encode_successor, of_value
from quorate.metadata.paxos.protocol import Announcement, Ballot, Prepare, RingValue
from quorate.values.requests import ForwardPut, PutRequest
from tests.unit.membership_cluster import MembershipCluster
from tests.unit.small_cluster import member

NOBODY = 99


class ClusterWithIntruder(MembershipCluster):
    """A cluster with an unknown peer that has the membership key. Messages to that peer are collected in `answers`."""

    def connect_intruder(self, number: int = 1) -> None:
        self.nodes[number].on_connected(NOBODY)

    def says(self, message: object, number: int = 1) -> list[object]:
        self.sent.clear()
        self.nodes[number].on_message(NOBODY, message, 0.0)  # type: ignore[arg-type]
        self.world.run(2_000)
        return [sent for sender, to, sent in self.sent if (sender, to) == (number, NOBODY)]

    def linked(self, one: int, other: int) -> bool:
        return NOBODY in (one, other) or super().linked(one, other)

    def transmit(self, sender: int, target: int, message: object) -> None:
        if target == NOBODY:
            self.sent.append((sender, target, message))  # type: ignore[arg-type]
        else:
            super().transmit(sender, target, message)  # type: ignore[arg-type]

    def forged(self) -> RingValue:
        """Return a ring that contains the intruder, and that was never decided."""
        base = self.nodes[1].rings.chain.confirmed
        metadata = of_value(base)
        members = [*metadata.ring.members, replace(member(NOBODY), number=NOBODY)]
        ring = replace(metadata.ring, version=base.version + 1, members=members)
        return encode_successor(base, replace(metadata, ring=ring), base.forced)


def test_a_peer_outside_the_ring_reads_and_writes_nothing() -> None:
    cluster = ClusterWithIntruder()
    assert isinstance(cluster.put(1, b"alice", b"4111-1111"), PutResult)
    cluster.connect_intruder()
    for version in (1, 2):
        read = cluster.says(ForwardGet(1, 2_000, version, GetRequest(b"b", b"alice")))
        put = cluster.says(ForwardPut(2, 2_000, version, PutRequest(b"b", b"alice", b"stolen")))
        assert [answer for answer in read + put if isinstance(answer, ForwardReply)] == []
    found = cluster.get(2, b"alice")
    assert isinstance(found, GetResult) and [one.value for one in found.siblings] == [b"4111-1111"]


def test_a_ring_from_an_unknown_peer_is_ignored_while_known_members_are_reachable() -> None:
    cluster = ClusterWithIntruder()
    cluster.connect_intruder()
    forged = cluster.forged()
    base = cluster.nodes[1].rings.chain.confirmed
    cluster.says(Announcement(forged))
    cluster.says(Prepare(forged.id, Ballot(1, NOBODY), catch_up=forged))
    assert cluster.nodes[1].rings.chain.confirmed == base
    assert NOBODY not in cluster.nodes[1].view.names


def test_a_ring_from_an_unknown_peer_is_trusted_by_a_node_that_reaches_no_member() -> None:
    """All members that the node knows may have left while it was away."""
    cluster = ClusterWithIntruder()
    cluster.connect_intruder()
    cluster.kill(2)
    cluster.kill(3)
    cluster.says(Announcement(cluster.forged()))
    assert NOBODY in cluster.nodes[1].view.names


def test_a_node_answers_a_peer_that_joined_and_left_while_the_node_was_down() -> None:
    """Otherwise the peer could not hand over its data, and would never exit."""
    cluster = MembershipCluster(5)
    cluster.in_haste = False
    cluster.kill(5)
    cluster.begin(1, MembershipChange("join", cluster.wait_to_join(6).name))
    cluster.until_stage(Stage.READ_OLD)
    cluster.abort(1)
    cluster.run_until(lambda: not cluster.nodes[6].view.is_member, "the join is taken back")
    cluster.come_back(5)
    cluster.world.run(500)
    assert cluster.linked(5, 6) and cluster.nodes[5].view.version == cluster.nodes[6].view.version
    cluster.nodes[5].on_message(6, ForwardGet(0, 2_000, cluster.nodes[6].view.version, GetRequest(b"b", b"k")), 0.0)
    cluster.world.run(100)
    assert [to for sender, to, sent in cluster.sent if sender == 5 and isinstance(sent, ForwardReply)] == [6]
