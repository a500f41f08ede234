"""A follower answers its client as soon as it and the leader have synced the write, and never sooner."""

import pytest

from quorate.base.errors import StorageError
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.dynamo.requests import PutResult
from quorate.replica.consensus.messages import Accepted, LeaderSynced
from quorate.values.requests import PutRequest
from tests.support.scenarios.planted_bugs import caught
from tests.unit.node.consistent.groups.group_cluster import GROUP, group_cluster


def cluster_with_held_syncs(**more):
    cluster = group_cluster(durability="fsync", **more)
    for engine in cluster.engines.values():
        engine.held_syncs = []
    return cluster


def put_at_follower(cluster):
    replies = []
    cluster.nodes[2].put(PutRequest(b"b", b"x", b"new"), replies.append)
    cluster.world.run(4)
    return replies


def end_syncs(cluster, number, error=None):
    engine = cluster.engines[number]
    held, engine.held_syncs = engine.held_syncs, None
    for done in held:
        done(error)
    cluster.world.run(3)


def count_sent(cluster, kind):
    return sum(type(message) is kind for _, _, message in cluster.sent)


def is_done(replies):
    return [type(reply) for reply in replies] == [PutResult]


def an_early_reply_needs_both_syncs(order=(1, 2)):
    cluster = cluster_with_held_syncs()
    cluster.drops = lambda sender, target, message: isinstance(message, Accepted)
    replies = put_at_follower(cluster)
    for number in order:
        assert not replies
        end_syncs(cluster, number)
    assert is_done(replies)


@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
def test_a_follower_replies_after_both_syncs_without_waiting_for_the_round(order):
    an_early_reply_needs_both_syncs(order)


@pytest.mark.sources
def test_a_reply_before_the_followers_sync_is_caught():
    with caught("an-early-reply-skips-the-followers-sync"):
        an_early_reply_needs_both_syncs()


def test_the_leader_sends_a_reply_once():
    cluster = cluster_with_held_syncs()
    replies = put_at_follower(cluster)
    end_syncs(cluster, 1)
    end_syncs(cluster, 2)
    assert is_done(replies)
    assert (count_sent(cluster, LeaderSynced), count_sent(cluster, ForwardReply)) == (1, 0)


@pytest.mark.parametrize("fails", [False, True])
def test_a_followers_hung_or_failed_sync_does_not_hold_up_its_client(fails):
    cluster = cluster_with_held_syncs()
    replies = put_at_follower(cluster)
    end_syncs(cluster, 1)
    if fails:
        end_syncs(cluster, 2, StorageError("EIO"))
    assert not replies
    end_syncs(cluster, 3)
    cluster.world.run(50)
    assert is_done(replies)


@pytest.mark.parametrize("after_ms", range(6))
def test_an_increment_counts_once_if_the_leader_changes_between_the_syncs(after_ms):
    cluster = cluster_with_held_syncs()
    client = cluster.client(2)
    client.send(["INCR", "b:x"])
    end_syncs(cluster, 3)
    cluster.nodes[3].consensus.groups.groups[GROUP].take_over()
    cluster.world.run(after_ms)
    end_syncs(cluster, 1)
    end_syncs(cluster, 2)
    assert client.reply() == 1
    assert cluster.client(3).call("INCR", "b:x") == 2
