"""With `when_alone=accept`, the last host serves a bucket, and connected hosts keep the default's guarantees."""

from collections import Counter

import pytest

from quorate.base.failure import Failure
from quorate.base.feature_level import LEVEL_0_17
from quorate.dynamo.requests import GetResult, PutResult
from quorate.interface.membership import Leave
from quorate.node.admin.replacement.decision import guard_buckets
from quorate.values.requests import PutRequest
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import session_of

pytestmark = pytest.mark.extended

WORKERS = [f"h{host}.{worker}" for host in (1, 2, 3) for worker in (1, 2)]
SHAPES = {
    "three hosts": ({"size": 3}, [1]),
    "five hosts": ({"size": 5}, [1]),
    "workers": ({"size": 6, "names": WORKERS}, [1, 2]),
    "regions": ({"size": 6, "regions": ("eu", "us")}, [1]),
}
KEYS = [f"b:{{{number}}}" for number in range(6)]


def start(*properties, **shape):
    cluster = MembershipCluster(anti_entropy=True, **shape)
    cluster.world.run(1_000)
    assert not isinstance(configure(cluster, *properties or ["when_alone=accept"]), Exception)
    cluster.world.run(6_000)
    return cluster


def configure(cluster, *properties, bucket="b"):
    return session_of(cluster, 1).pipeline(" ".join(["KV.BUCKET", bucket, *properties]))[0]


def shown(reply):
    if isinstance(reply, list):
        return list(map(shown, reply))
    return str(reply).split()[0] if isinstance(reply, Exception) else reply


def run(client, line):
    return shown(client.pipeline(line)[0])


def heal(cluster):
    cluster.heal()
    cluster.run_until(lambda: not cluster.hints())
    cluster.world.run(6_000)


def single_copies(cluster):
    return sum(node.router.lone_copies.count for node in cluster.nodes.values())


@pytest.mark.parametrize("shape", SHAPES)
def test_the_last_host_serves_every_path_and_its_writes_survive_the_heal(shape):
    settings, host = SHAPES[shape]
    cluster = start(**settings)
    here, there = session_of(cluster, 1), session_of(cluster, 3)
    there.pipeline(*[f"SADD {key}cart tea" for key in KEYS])
    cluster.world.run(100)
    cluster.isolate(*host)
    there.pipeline(*[f"SADD {key}cart eggs" for key in KEYS])
    for key in KEYS:
        lines = [f"SET {key}a 1 EX 900", f"GET {key}a", f"SADD {key}cart milk", f"INCR {key}n", f"EXPIRE {key}n 900"]
        assert [run(here, line) for line in lines] == [b"OK", b"1", 1, 1, 1]
        assert shown(here.pipeline(f"INCR {key}n", f"EXPIRE {key}n 800", f"GET {key}n")) == [2, 1, b"2"]
        assert shown(here.multi([f"INCR {key}n", f"EXPIRE {key}n 700"])) == [3, 1]
        assert shown(here.pipeline(f"SADD {key}cart jam", f"SREM {key}cart jam")) == [1, 1]
        assert shown(here.pipeline(*[f"SET {key}run{number} v" for number in range(8)])) == [b"OK"] * 8
    assert run(here, "MSET " + " ".join(f"{key}m v" for key in KEYS)) == b"OK"
    assert run(here, "MGET " + " ".join(f"{key}m" for key in KEYS)) == [b"v"] * len(KEYS)
    assert run(here, "WAIT 1 50") == 0 and single_copies(cluster) > 0
    assert run(here, "SET other:k v") == "UNAVAILABLE"

    heal(cluster)
    assert run(here, "WAIT 1 1000") >= 1 and single_copies(cluster) == 0
    for key in KEYS:
        assert sorted(run(there, f"SMEMBERS {key}cart")) == [b"eggs", b"milk", b"tea"]
        assert run(there, f"MGET {key}a {key}n {key}m {key}run7") == [b"1", b"3", b"v", b"v"]
        assert 600 < run(there, f"TTL {key}n") <= 700


@pytest.mark.parametrize("shape", ["three hosts", "workers"])
def test_the_last_host_deletes_and_expires_the_keys_of_its_replicas(shape):
    settings, host = SHAPES[shape]
    cluster = start(**settings)
    here = session_of(cluster, 1)
    here.pipeline(*[f"SET {key}{name} v" for key in KEYS for name in "ab"])
    cluster.world.run(100)
    cluster.isolate(*host)
    for key in KEYS:
        assert [run(here, f"DEL {key}a"), run(here, f"EXPIRE {key}b 900")] == [1, 1]
    heal(cluster)
    there = session_of(cluster, 3)
    assert all(run(there, f"GET {key}a") is None and run(there, f"TTL {key}b") > 800 for key in KEYS)


@pytest.mark.parametrize(
    "line",
    [
        "GET b:absent",
        "SPOP b:set",
        "GETDEL b:k",
        "ZADD b:z NX 1 m",
        "EVAL return(redis.call('INCR',KEYS[1])) 1 b:n",
        "KV.PUT b:k other W 2",
        "KV.PUT b:k other STRICT",
        "KV.GET b:k R 2",
        "SET b:k other XX",
        "SET b:lock v NX",
        "SET strict:k v",
    ],
)
def test_what_needs_a_majority_is_refused(line):
    cluster = start()
    configure(cluster, "when_alone=accept", "strict=true", bucket="strict")
    here = session_of(cluster, 1)
    here.pipeline("SET b:k v", "SADD b:set m", "INCR b:n", "ZADD b:z 1 old")
    cluster.isolate(1)
    assert "UNAVAILABLE" in str(here.pipeline(line)[0])
    assert run(here, "MGET b:k b:n") == [b"v", b"1"]


def test_requests_in_flight_finish_once_the_node_has_given_up_on_silent_hosts():
    cluster = start()
    cluster.put(1, b"old", b"v")
    cluster.world.run(100)
    for call in (lambda: cluster.put(1, b"k", b"v"), lambda: cluster.get(1, b"old")):
        assert not call().is_alone
        cluster.muted = {2, 3}
        began_ms = cluster.ports[1].monotonic_ms()
        assert call().is_alone and cluster.ports[1].monotonic_ms() - began_ms > 700
        cluster.muted = set()
        cluster.isolate(1)
        heal(cluster)


def test_a_slow_host_is_not_a_lost_one():
    cluster = start()
    cluster.put(1, b"k", b"v")
    cluster.kill(3)
    cluster.muted, cluster.talking = {2}, {2}
    assert isinstance(cluster.get(1, b"k"), Failure)
    assert isinstance(cluster.put(1, b"k", b"new", timeout_ms=1_000), Failure)


def test_a_node_that_starts_alone_waits_for_its_peers_and_keeps_its_count():
    cluster = start()
    cluster.isolate(1)
    assert cluster.put(1, b"k", b"v").is_alone
    cluster.kill(1)
    cluster.join(1)
    cluster.world.run(3_000)
    assert isinstance(cluster.put(1, b"other", b"v"), Failure) and single_copies(cluster) == 1
    cluster.world.run(3_000)
    assert isinstance(cluster.put(1, b"other", b"v"), PutResult) and isinstance(cluster.get(1, b"k"), GetResult)
    assert single_copies(cluster) == 2


def test_a_write_has_a_second_copy_once_any_replica_is_back():
    cluster = start()
    cluster.kill(3)
    cluster.isolate(1)
    cluster.put(1, b"k", b"v")
    cluster.world.run(3_000)
    assert single_copies(cluster) == 1
    cluster.heal()
    cluster.run_until(lambda: not single_copies(cluster))
    assert cluster.bodies(b"k")[1]


def test_a_flush_during_the_cut_spares_the_later_writes_of_the_last_host():
    cluster = start()
    cluster.put(1, b"early", b"v")
    cluster.isolate(1)
    cluster.world.run(2_000)
    assert not isinstance(session_of(cluster, 2).pipeline("KV.DROP b")[0], Exception)
    assert cluster.put(1, b"late", b"v").is_alone
    heal(cluster)
    assert (cluster.values(2, b"early"), cluster.values(2, b"late")) == ([], [b"v"])


def test_connected_hosts_send_the_same_messages_as_by_default():
    def messages(when_alone):
        cluster = start(f"when_alone={when_alone}")
        client = session_of(cluster, 1)
        cluster.sent.clear()
        for line in ("SET b:k v", "GET b:k", "INCR b:n", "EXPIRE b:k 90", "SADD b:s m", "MSET b:x 1 b:y 2", "DEL b:k"):
            client.pipeline(line)
        client.pipeline(*[f"SET b:{number} v" for number in range(32)], *[f"GET b:{number}" for number in range(32)])
        assert run(client, "WAIT 1 0") >= 1
        return Counter((sender, target, type(message)) for sender, target, message in cluster.sent)

    assert messages("accept") == messages("refuse")


@pytest.mark.parametrize("unsynced", [1, 2])
def test_two_connected_hosts_both_sync_a_write_before_its_reply(unsynced):
    """So neither a power cut nor the loss of one of them loses it."""
    cluster, replies = start(), []
    cluster.kill(3)
    cluster.talking = {1, 2}
    cluster.engines[unsynced].held_syncs = syncs = []
    cluster.nodes[1].put(PutRequest(b"b", b"k", b"v"), replies.append)
    cluster.world.run(900)
    assert not replies
    cluster.engines[unsynced].held_syncs = None
    for done in syncs:
        done(None)
    cluster.run_until(lambda: replies)
    assert not replies[0].is_alone and single_copies(cluster) == 0


@pytest.mark.parametrize("command", ["SET b:k v", "SADD b:k tea"])
def test_a_write_that_begins_alone_succeeds_although_a_host_returns_during_its_sync(command):
    cluster = start()
    cluster.isolate(1)
    cluster.world.run(3_000)
    cluster.engines[1].held_syncs = syncs = []

    def end_syncs():
        cluster.engines[1].held_syncs = None
        for done in syncs:
            done(None)

    cluster.world.at(20, cluster.heal)
    cluster.world.at(100, end_syncs)
    assert run(session_of(cluster, 1), command) in (b"OK", 1)


def test_the_last_host_syncs_a_write_before_its_reply():
    cluster, replies = start(), []
    cluster.isolate(1)
    cluster.engines[1].held_syncs = []
    cluster.nodes[1].put(PutRequest(b"b", b"k", b"v", timeout_ms=500), replies.append)
    cluster.run_until(lambda: replies)
    assert replies[0].kind == "unknown"


def test_a_host_that_was_replaced_while_alone_hands_over_its_writes():
    cluster = start(size=4)
    cluster.isolate(1)
    keys = [b"k%d" % number for number in range(8)]
    assert all(cluster.put(1, key, b"v").is_alone for key in keys)
    cluster.world.run(10_000)
    removal = Leave("n1", stopped=True)
    assert "accepted alone" in " ".join(cluster.plan(2, removal)["warnings"])
    assert not guard_buckets(cluster.nodes[2].view.metadata, [cluster.own[1]]), "auto-replace stays on"
    cluster.begin(2, removal)
    cluster.run_until(lambda: cluster.stage(2) is None, limit_ms=90_000)
    cluster.heal()
    cluster.run_until(lambda: cluster.ended == [1], limit_ms=90_000)
    assert all(cluster.read(2, key) == [b"v"] for key in keys)


def test_the_property_is_refused_where_it_cannot_work():
    cluster = start()
    assert "when_alone=default" in str(configure(cluster, "conflicts=none"))
    assert "majority" in str(configure(cluster, "conflicts=none", "when_alone=accept", bucket="locks"))
    assert not isinstance(session_of(cluster, 1).pipeline("KV.DEFAULTS when_alone=accept")[0], Exception)
    assert b"when_alone" not in configure(cluster, "conflicts=none", bucket="locks")
    old = MembershipCluster(level=LEVEL_0_17)
    old.world.run(1_000)
    assert "level" in str(configure(old, "when_alone=accept"))
