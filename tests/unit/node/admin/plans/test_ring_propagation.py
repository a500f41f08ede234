"""How a decided ring reaches the members that missed it, and what background work must not do during a plan."""

import pytest

from quorate.base.errors import PeerError
from quorate.base.limits import HOLDS_ENTRIES_MAX
from quorate.base.ports import Space
from quorate.dynamo.gossip.gossip import ROUND_INTERVAL_MS
from quorate.dynamo.repair.messages import TreeRoots
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Join, Leave, SetWeight
from quorate.interface.store import Admin
from quorate.metadata.paxos.protocol import Accept, Announcement, Prepare
from quorate.net.messages import PeerMessage, Status
from quorate.net.waits import run
from quorate.replica.tombstones.messages import HoldsAsk, HoldsReply, HoldsTreesAsk
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster
from tests.support.clusters.tree_model import digests_in


def test_a_node_that_missed_the_announcement_of_a_ring_learns_of_it_through_gossip() -> None:
    cluster = MembershipCluster(5)
    transmit = cluster.transmit
    asked: list[int] = []

    def lossy(sender: int, target: int, message: PeerMessage) -> None:
        if type(message).__name__ == "RingAsk":
            asked.append(sender)
        if target == 5 and (
            isinstance(message, (Prepare, Accept)) or (not asked and isinstance(message, Announcement))
        ):
            return
        transmit(sender, target, message)

    cluster.transmit = lossy  # type: ignore[method-assign]
    result = cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"ttl": "7"}, reply))
    assert isinstance(result, Admin)
    cluster.world.run(50)
    assert cluster.nodes[5].ring().version == 1 and asked == []
    cluster.run_until(lambda: cluster.nodes[5].ring().version == 2, "it hears of it", 20 * ROUND_INTERVAL_MS)
    assert asked == [5]


def test_a_connecting_member_gets_the_new_ring_immediately() -> None:
    cluster = MembershipCluster(3)
    cluster.kill(3)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"ttl": "7"}, reply))
    cluster.join(3)
    cluster.world.run(5)
    assert cluster.nodes[3].ring().version == 2


def test_a_leaving_member_promptly_receives_the_ring_that_removes_it() -> None:
    cluster = MembershipCluster(4)
    cluster.begin(1, Leave("n4"))
    cluster.until_stage(None)
    cluster.world.run(5)
    assert cluster.nodes[4].ring().version == 4


@pytest.mark.extended
def test_sweeps_remove_no_data_during_a_plan() -> None:
    """An old replica must keep its data, as it may serve reads until the plan ends (rule D of `plans.advance`)."""
    cluster = MembershipCluster(3)
    cluster.stock()
    cluster.wait_to_join(4)
    before = {number: cluster.held(number) for number in (1, 2, 3)}
    cluster.begin(1, Join("n4"))
    sweeps = 0
    for stage in (Stage.READ_OLD, Stage.READ_NEW):
        cluster.until_stage(stage)
        for number in (1, 2, 3):
            ended: list[None] = []
            run(cluster.nodes[number].upkeep.scrub.scrub_once(), ended.append)
            cluster.run_until(lambda ended=ended: bool(ended), "the pass ends", step_ms=1)  # type: ignore[misc]
            if cluster.stage(number) is not None:
                sweeps += 1
                assert cluster.held(number) == before[number]
        for key in KEYS:
            assert cluster.read(2, key) == [b"v-" + key]
    assert sweeps > 3
    cluster.check_all()


@pytest.mark.extended
def test_leftover_copies_from_one_plan_are_kept_during_the_next_plan() -> None:
    """A node that confirms holding the records might be about to give them up in the new plan."""
    cluster = MembershipCluster(3)
    cluster.stock()
    cluster.wait_to_join(4)
    transmit = cluster.transmit
    lost: list[type[PeerMessage]] = [HoldsAsk, HoldsTreesAsk]

    def losing(sender: int, target: int, message: PeerMessage) -> None:
        if type(message) not in lost:
            transmit(sender, target, message)

    cluster.transmit = losing  # type: ignore[method-assign]
    cluster.begin(1, Join("n4"))
    cluster.run_until(lambda: 4 in cluster.nodes, "it enters")
    cluster.until_steady()
    before = {number: cluster.held(number) for number in cluster.nodes}
    lost.append(TreeRoots)  # No replica can bootstrap.
    cluster.begin(1, SetWeight("n4", weight=2))
    cluster.world.run(12_000)  # Earlier requests time out.
    lost[:] = [TreeRoots]
    assert cluster.stage(1) == Stage.READ_OLD
    for number in (1, 2, 3):
        ended: list[None] = []
        run(cluster.nodes[number].upkeep.scrub.scrub_once(), ended.append)
        cluster.run_until(lambda ended=ended: bool(ended), "the pass ends")  # type: ignore[misc]
        assert cluster.held(number) == before[number]
    lost.clear()
    cluster.check_all()
    assert any(len(cluster.held(number)) < len(before[number]) for number in (1, 2, 3)), "afterwards it goes"


def test_a_node_confirms_holding_a_record_only_if_its_copy_is_intact_and_has_the_same_digest() -> None:
    cluster = MembershipCluster(4)
    cluster.stock()
    node, engine = cluster.nodes[2], cluster.engines[2]
    kept = cluster.held(2)
    assert len(kept) > 4
    digests = {key: digest for key, digest in digests_in(engine).items() if key in kept}
    foreign = next(key for key in cluster.held(1) + cluster.held(3) + cluster.held(4) if key not in kept)
    entries = [(key, digests[key]) for key in kept[:4]] + [(foreign, 7)]
    entries[1] = (entries[1][0], entries[1][1] ^ 1)
    del engine.data[Space.DATA, entries[2][0]]
    damaged = engine.data[Space.DATA, entries[3][0]]
    engine.data[Space.DATA, entries[3][0]] = damaged[:-1] + bytes([damaged[-1] ^ 1])
    node.storage.cache.clear()
    cluster.sent.clear()
    node.on_message(1, HoldsAsk(5, 1_000, 1, entries), 0.0)
    cluster.world.run(1)  # The reply waits for a disk sync.
    assert [message for _, _, message in cluster.sent] == [HoldsReply(5, Status.OK, [0])]
    with pytest.raises(PeerError):
        node.on_message(1, HoldsAsk(6, 1_000, 1, [(b"", 1)]), 0.0)
    with pytest.raises(PeerError):
        node.on_message(1, HoldsAsk(7, 1_000, 1, [(kept[0], 1)] * (HOLDS_ENTRIES_MAX + 1)), 0.0)
