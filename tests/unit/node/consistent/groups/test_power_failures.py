"""A majority of intact stores serves after a power failure."""

import pytest
from hiredis import ReplyError

from quorate.base.failure import Failure
from quorate.interface.membership import Join
from quorate.replica.consensus.messages import Accept, GroupMessage
from tests.support.scenarios.planted_bugs import caught
from tests.unit.node.consistent.groups.group_cluster import GROUP, group_cluster, read_both_keys

pytestmark = pytest.mark.extended
RECOVERY_MS = 20_000


def cut_power(cluster, *numbers):
    for number in numbers:
        cluster.kill(number)
        cluster.engines[number].lose_power()


def with_a_write_that_only_node_1_keeps(applies_ms=0):
    """Return a cluster in which nodes 1 and 2 acknowledged `b:x` = 1, and node 2 then lost it in a power failure."""
    cluster = group_cluster()
    synced, cluster.engines[2].held_syncs = dict(cluster.engines[2].data), []
    cluster.drops = lambda sender, target, message: target == 3
    assert cluster.client(1).call("INCR", "b:x") == 1
    cluster.world.run(applies_ms)
    cluster.kill(2)
    cluster.set_back(2, synced, machine_restarts=True)
    cluster.engines[2].held_syncs = None
    cluster.drops = lambda sender, target, message: 1 in (sender, target) and isinstance(message, GroupMessage)
    return cluster


@pytest.mark.parametrize("rebooted", [(2, 3), (2,)])
def test_two_of_three_nodes_serve_after_a_power_failure(rebooted):
    cluster = group_cluster()
    assert cluster.client(1).call("MSET", "b:x", 7, "c:y", 3) == b"OK"
    cut_power(cluster, 1, *rebooted)
    cluster.come_back(*rebooted)
    assert not cluster.nodes[2].consensus.groups.can_vote()
    cluster.world.run(RECOVERY_MS)
    assert read_both_keys(cluster, 2) == [b"7", b"3"] and cluster.client(3).call("INCR", "b:x") == 8
    assert cluster.nodes[2].consensus.groups.can_vote()


def test_two_nodes_serve_after_separate_power_failures_and_repeated_reboots():
    cluster = group_cluster()
    cut_power(cluster, 3)
    cluster.world.run(20_000)
    assert cluster.client(1).call("MSET", "b:x", 7, "c:y", 3) == b"OK"
    cut_power(cluster, 1, 2)
    cluster.come_back(2, 3)
    cluster.world.run(1_000)
    cut_power(cluster, 3)
    cluster.come_back(3)
    cluster.world.run(RECOVERY_MS + 10_000)
    assert read_both_keys(cluster, 3) == [b"7", b"3"]


def test_a_rebooted_voter_waits_for_the_answer_of_a_connected_voter():
    cluster = with_a_write_that_only_node_1_keeps()
    cluster.come_back(2)
    cluster.world.run(RECOVERY_MS)
    cluster.client(3).call("INCR", "c:y")
    cluster.drops = lambda sender, target, message: False
    cluster.world.run(3_000)
    assert cluster.client(3).call("GET", "b:x") == b"1"


def test_a_lost_write_does_not_return_with_the_third_node():
    """Once a majority has served without the write, it must not reappear when its last holder restarts."""
    cluster = with_a_write_that_only_node_1_keeps(applies_ms=250)
    cut_power(cluster, 1)
    cluster.drops = lambda sender, target, message: False
    cluster.come_back(2)
    cluster.world.run(RECOVERY_MS)
    assert cluster.client(3).call("GET", "b:x") == b"0"
    cluster.come_back(1)
    cluster.world.run(RECOVERY_MS)
    assert [cluster.client(node).call("GET", "b:x") for node in GROUP] == [b"0"] * 3


def test_a_voter_that_has_lost_its_disk_keeps_waiting_after_a_reboot():
    """The reboot must not hide the lost disk: the voter still may not vote, so reads fail."""
    cluster = group_cluster()
    cluster.drops = lambda sender, target, message: target == 3 and isinstance(message, Accept)
    assert cluster.client(1).call("MSET", "b:x", 7, "c:y", 3) == b"OK"
    cluster.drops = lambda sender, target, message: 1 in (sender, target) and isinstance(message, GroupMessage)
    cluster.nodes[1].consensus.groups.groups[GROUP].step_down()  # The leader has not applied the entry yet.
    cluster.wipe(2)
    cluster.come_back(2)
    cluster.world.run(10_000)
    cut_power(cluster, 1, 2)
    cluster.come_back(2)
    cluster.world.run(RECOVERY_MS)
    assert isinstance(read_both_keys(cluster, 3), ReplyError)


def test_a_bucket_delete_right_after_a_reboot_does_not_advise_forcing_out_a_live_node():
    cluster = group_cluster()
    cut_power(cluster, 2, 3)
    cluster.come_back(2, 3)
    replies = []
    cluster.nodes[1].admin.delete_buckets([b"b"], replies.append, 0)
    cluster.world.run(RECOVERY_MS)
    (result,) = replies
    assert not isinstance(result, Failure) or "--lost" not in result.message


def test_a_join_finishes_with_one_member_lost_and_another_rebooted():
    """Past its second stage a join cannot be aborted, and each former group needs a majority to hand over."""
    cluster = group_cluster(size=5)
    cluster.kill(2)
    cut_power(cluster, 3)
    cluster.come_back(3)
    cluster.world.run(3_000)
    cluster.begin(1, Join(cluster.wait_to_join(6).name))
    cluster.run_until(cluster.steady, 90_000)
    assert read_both_keys(cluster, 6) == [b"0", b"0"]


@pytest.mark.sources
def test_each_power_failure_scenario_catches_its_planted_bug():
    with caught("a-rebooted-voter-waits-for-ever"):
        test_two_of_three_nodes_serve_after_a_power_failure((2, 3))
    with caught("a-rebooted-voter-waits-for-ever"):
        test_a_join_finishes_with_one_member_lost_and_another_rebooted()
    with caught("a-rebooted-voter-does-not-wait"):
        test_a_rebooted_voter_waits_for_the_answer_of_a_connected_voter()
    with caught("unsynced-entries-are-applied"):
        test_a_lost_write_does_not_return_with_the_third_node()
    with caught("a-reboot-hides-a-lost-disk"):
        test_a_voter_that_has_lost_its_disk_keeps_waiting_after_a_reboot()


def test_failing_ring_renewals_do_not_delay_the_advice_to_use_force():
    cluster = group_cluster()
    cut_power(cluster, 1, 3)
    cluster.wipe(2)
    cluster.come_back(1, 2)
    cluster.world.run(60_000)
    replies = []
    cluster.nodes[1].admin.set_bucket(b"b", {"ttl": "9"}, replies.append)
    cluster.world.run(30_000)
    (result,) = replies
    assert "`quorate force --lost n3`" in result.message
