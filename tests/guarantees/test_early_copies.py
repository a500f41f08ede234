"""A coordinator has missed a write, and its own write reaches the replicas early, as a hint or a repair would."""

import pytest

from quorate.base.limits import PEER_SILENCE_TIMEOUT_MS
from quorate.dynamo.quorum.messages import Write
from quorate.storage.commit_queue import no_waiter
from tests.support.clusters.small_cluster import messages_to, no_messages
from tests.support.clusters.stalls import pause, start
from tests.support.protocols.cluster_client import session_of

pytestmark = [pytest.mark.cheap_cases, pytest.mark.parametrize("conflicts", ["siblings", "lww"])]

AMBIGUOUS = [
    ("ZADD b:k 1 a", "DEL b:k", "DEL b:k", 0),
    ("SET b:k 1", "DEL b:k", "DEL b:k", 0),
    ("SET b:k 1", "GETDEL b:k", "DEL b:k", 0),
    ("INCR b:k", "DEL b:k", "DEL b:k", 0),
    ("SADD b:k a", "SREM b:k a", "DEL b:k", 0),
    ("SADD b:k a b", "SREM b:k a", "DEL b:k", 1),
    ("HSET b:k f 1", "DEL b:k", "HSET b:k f 2", 1),
    ("HSET b:k f 1 g 1", "HDEL b:k f", "HSET b:k f 2", 1),
    ("HSET b:k f 1", "HSET b:k g 1", "HSET b:k f 2", 0),
    ("SADD b:k a", "SREM b:k a", "SADD b:k a", 1),
    ("ZADD b:k 1 a", "ZREM b:k a", "ZADD b:k 2 a", 1),
]
CLEAR = [
    ("SADD b:k a", "SADD b:k b", "DEL b:k", 1),
    ("HSET b:k f 1", "HSET b:k f 3", "HSET b:k f 2", 0),
    ("HSET b:k f 1", "HDEL b:k f", "HSET b:k g 2", 1),
    ("INCRBY b:k 5", "DEL b:k", "INCR b:k", 1),
    ("INCRBY b:k 5", "INCR b:k", "INCR b:k", 7),
    ("HINCRBY b:k a 4", "HDEL b:k a", "HINCRBY b:k a 2", 2),
]


def cluster_after(conflicts, *commands):
    cluster, _ = start(conflicts, 5)
    cluster.follow_key(b"k")
    client = session_of(cluster, cluster.replicas[0])
    for command in commands:  # A pipeline would join INCR and EXPIRE into one write, and the next INCR would read.
        client.pipeline(command)
    cluster.world.run(10)
    return cluster


def reply_after_a_missed_write(cluster, missed, command, early_copies):
    first, second, _ = cluster.replicas
    cluster.drops = messages_to([first])
    cluster.nodes[second].peers.detector.suspect(first, cluster.world.now_ms, "it is cut off")
    session_of(cluster, second).pipeline(missed)
    cluster.drops = no_messages
    cluster.holds = lambda sender, target, message: isinstance(message, Write)
    client = session_of(cluster, first)
    client.send(command)
    cluster.world.run(5)
    assert len(cluster.held_back) == 2, "the write did not skip its read"
    for _, target, write in cluster.held_back[:early_copies]:
        cluster.nodes[target].storage.merge(write.key, write.body, cluster.bucket_view(), no_waiter, None)
    cluster.world.run(5)
    cluster.release_held()
    return client.reply()


@pytest.mark.parametrize(("before", "missed", "command", "right"), AMBIGUOUS)
def test_a_reply_is_right_or_unknown_if_early_copies_hide_what_was_removed(conflicts, before, missed, command, right):
    assert reply_after_a_missed_write(cluster_after(conflicts, before), missed, command, early_copies=0) == right
    for early_copies in (1, 2):
        reply = reply_after_a_missed_write(cluster_after(conflicts, before), missed, command, early_copies)
        assert reply == right or str(reply).startswith("UNKNOWN")


@pytest.mark.parametrize(("before", "missed", "command", "right"), CLEAR)
def test_early_copies_change_no_other_reply(conflicts, before, missed, command, right):
    assert reply_after_a_missed_write(cluster_after(conflicts, before), missed, command, early_copies=2) == right


@pytest.mark.parametrize(
    ("write", "missed", "ttl_s"),
    [
        ("INCR b:k", "DEL b:k", 0),
        ("INCR b:k", "SET b:k 5", 0),
        ("INCR b:k", "SET b:k 5 EX 500", 500),
        ("INCR b:k", "PERSIST b:k", 0),
        ("INCR b:k", "INCR b:k", 100),
        ("HSET b:k f 1", "DEL b:k", 0),
        ("HSET b:k f 1", "HSET b:k g 1", 100),
    ],
)
def test_early_copies_bring_back_no_ttl(conflicts, write, missed, ttl_s):
    cluster = cluster_after(conflicts, write, "EXPIRE b:k 100")
    reply_after_a_missed_write(cluster, missed, write, early_copies=2)
    assert round(session_of(cluster, cluster.replicas[1]).pipeline("TTL b:k")[0], -1) == ttl_s


@pytest.mark.parametrize("reconnects_ms", [20, 200])
@pytest.mark.parametrize(
    ("before", "command", "right"), [("ZADD b:k 1 a", "DEL b:k", 0), ("HSET b:k f 1", "HSET b:k f 2", 1)]
)
def test_a_write_that_has_waited_for_a_paused_host_gets_its_reply(conflicts, before, command, right, reconnects_ms):
    """The host reads the command before it notices that its peers have closed their connections."""
    cluster = cluster_after(conflicts, before)
    paused, healthy, _ = cluster.replicas
    others = sorted(cluster.nodes.keys() - {paused})
    client = session_of(cluster, paused)
    wakes_ms = cluster.world.now_ms + 3_000
    pause(cluster, [paused], 3_000)
    cluster.talking.remove(paused)
    cluster.world.run(PEER_SILENCE_TIMEOUT_MS)
    for other in others:
        cluster.cut_links |= {(paused, other), (other, paused)}
        cluster.nodes[other].on_disconnected(paused)
    assert session_of(cluster, healthy).pipeline("DEL b:k") == [1]
    cluster.world.run(wakes_ms - cluster.world.now_ms)
    client.send(command)
    cluster.world.run(3)
    for other in others:
        cluster.nodes[paused].on_disconnected(other)
    cluster.world.run(reconnects_ms)
    cluster.talking.add(paused)
    cluster.heal()
    assert client.reply() == right
