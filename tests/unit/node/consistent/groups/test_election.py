"""A group keeps a leader that works, and replaces one that does not."""

import pytest

from quorate.dynamo.quorum.messages import ForwardReply
from quorate.replica.consensus.messages import Accept, Accepted, Hurry, LoadAsk
from tests.support.scenarios.planted_bugs import caught
from tests.unit.node.consistent.groups.group_cluster import GROUP, group_cluster, leaders_of

pytestmark = pytest.mark.extended


def write_for(cluster, duration_ms, nodes=GROUP):
    """Write through each node five times a second, without awaiting replies. Returns the number of takeovers."""
    before = cluster.counter("group_takeovers")
    for _ in range(duration_ms // 200):
        for node in nodes:
            cluster.client(node).send(["INCR", f"b:{node}"])
        cluster.world.run(200)
    return cluster.counter("group_takeovers") - before


def test_a_busy_leader_is_not_replaced():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: isinstance(message, ForwardReply)
    cluster.nodes[1].consensus.groups.groups[GROUP].leader.answers_early = False
    assert write_for(cluster, 4_000) == 0
    cluster.drops = lambda sender, target, message: False
    assert cluster.client(2).call("INCR", "b:x") == 1


def test_a_request_with_a_short_time_limit_does_not_depose_the_leader_of_an_idle_group():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: isinstance(message, (Accept, ForwardReply))
    cluster.talking.add(1)
    cluster.client(2).send(["KV.PUT", "b:x", 1, "TIMEOUT", 150])
    cluster.world.run(200)
    assert leaders_of(cluster) == [1]


def test_the_idle_time_before_a_write_does_not_count_as_a_lack_of_progress():
    cluster = group_cluster()
    cluster.nodes[1].consensus.groups.groups[GROUP].leader.answers_early = False
    cluster.drops = lambda sender, target, message: isinstance(message, Accepted)
    cluster.client(2).send(["KV.PUT", "b:x", 1, "TIMEOUT", 450])
    cluster.world.run(500)
    assert leaders_of(cluster) == [1]


def test_an_overloaded_leader_gets_a_longer_timeout_before_a_takeover():
    cluster = group_cluster()
    cluster.client(2).call("INCR", "b:x")
    for _ in range(50):
        cluster.nodes[2].peers.detector.on_answer(1, 240)
    cluster.delay_ms[1] = 400
    assert write_for(cluster, 200, (2,) * 40) + write_for(cluster, 400, ()) == 0


def test_a_follower_sheds_load_if_the_leader_is_slow():
    cluster = group_cluster()
    cluster.client(2).call("INCR", "b:x")
    cluster.delay_ms[1] = 120
    write_for(cluster, 1_000, (2,) * 100)
    assert cluster.server(2).queue.window < 120


def test_a_leader_that_keeps_stalling_is_replaced_only_once():
    cluster, takeovers = group_cluster(), 0
    for _ in range(15):
        cluster.ports[1].pause(cluster.world.loop.now_us + 800_000)
        cluster.muted.add(1)
        takeovers += write_for(cluster, 800, (2, 3))
        cluster.muted.clear()
        cluster.world.run(5)
        takeovers += write_for(cluster, 200)
    assert takeovers <= 2 and leaders_of(cluster) != [1], "both healthy voters may have tried at the same moment"


def test_a_takeover_request_from_an_earlier_term_does_not_depose_the_leader():
    """A stalled node may learn the new term from the third voter before it reads the new leader's old messages."""
    cluster = group_cluster()
    old_term = cluster.nodes[2].consensus.groups.groups[GROUP].tail.promised
    cluster.nodes[2].consensus.groups.groups[GROUP].take_over()
    write_for(cluster, 200, (2,))
    cluster.nodes[2].peers.send(1, Hurry(old_term.ring_version, GROUP, old_term))
    cluster.world.run(100)
    assert leaders_of(cluster) == [2]


def test_the_preferred_leader_takes_over_again_only_after_its_stalls_have_ended():
    cluster = group_cluster()
    cluster.nodes[2].consensus.groups.groups[GROUP].take_over()
    for _ in range(8):
        cluster.nodes[1].peers.on_stall(cluster.ports[1].monotonic_ms())
        assert write_for(cluster, 1_000, (1,)) == 0
    write_for(cluster, 6_000, (1,))
    assert leaders_of(cluster) == [1]


@pytest.mark.parametrize("was_far", [False, True])
def test_a_voter_that_was_far_does_not_blame_the_leader_for_late_answers(was_far):
    cluster = group_cluster()
    peers = cluster.nodes[2].peers
    peers.set_demoted(2, was_far)
    peers.set_demoted(2, False)
    cluster.talking.add(1)
    cluster.drops = lambda sender, target, message: (sender, target) == (1, 2)
    write_for(cluster, 1_000, (2,))
    assert leaders_of(cluster) == ([1] if was_far else [2])


def test_voters_that_all_fail_as_leaders_back_off():
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: isinstance(message, LoadAsk)
    for node in cluster.nodes.values():
        node.router.abstention.covers = lambda key: True
    write_for(cluster, 12_000)
    assert write_for(cluster, 8_000) <= 2 * len(GROUP)


def test_a_voter_in_election_backoff_still_replaces_a_silent_leader_within_a_second():
    cluster = group_cluster()
    for node in (2, 1) * 4:
        cluster.nodes[node].consensus.groups.groups[GROUP].take_over()
        cluster.world.run(50)
    cluster.drops = lambda sender, target, message: 1 in (sender, target)
    assert cluster.client(2).call("INCR", "b:x") == 1


def test_a_stopping_node_hands_over_leadership_and_does_not_take_it_back():
    cluster = group_cluster()
    cluster.kill(3)
    client = cluster.client(1)
    client.send(["INCR", "b:x"])
    assert not cluster.nodes[1].consensus.groups.hand_over()
    assert client.reply() == 1
    cluster.come_back(3)
    write_for(cluster, 7_000, (1,))
    assert cluster.nodes[1].consensus.groups.hand_over() and leaders_of(cluster) == [2]


def test_nodes_that_stop_together_hand_over_leadership_once():
    cluster = group_cluster()
    write_for(cluster, 100, (1,))
    assert [node.consensus.groups.hand_over() for node in cluster.nodes.values()] == [False, True, True]
    cluster.world.run(200)
    assert leaders_of(cluster) in ([2], [3]) and all(
        node.consensus.groups.hand_over() for node in cluster.nodes.values()
    )


@pytest.mark.sources
def test_each_election_scenario_catches_its_planted_bug():
    with caught("a-late-reply-causes-a-takeover"):
        test_a_busy_leader_is_not_replaced()
    with caught("load-is-taken-for-silence"):
        test_an_overloaded_leader_gets_a_longer_timeout_before_a_takeover()
    with caught("a-stalling-voter-takes-the-lead"):
        test_the_preferred_leader_takes_over_again_only_after_its_stalls_have_ended()
    with caught("a-deposed-leader-does-not-back-off"):
        test_voters_that_all_fail_as_leaders_back_off()
    with caught("followers-shed-no-load"):
        test_a_follower_sheds_load_if_the_leader_is_slow()
    with caught("a-stopping-node-keeps-the-lead"):
        test_a_stopping_node_hands_over_leadership_and_does_not_take_it_back()
