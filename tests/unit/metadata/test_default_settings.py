"""New clusters have the safe defaults, and old ones get them when they migrate."""

import pytest
from msgspec.structs import replace

from quorate.base.feature_level import FEATURE_LEVEL_MIN, LEVEL_0_16, LEVEL_0_17
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.interface.store import Admin
from quorate.metadata.contents import decode_ring_value, encode_metadata
from quorate.metadata.default_settings import raised_to, safer_defaults
from quorate_testing.sim.base.founding import new_metadata, with_defaults
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import ClusterClient
from tests.unit.server.cluster_files import member

SAFE = {"durability": "fsync", "read_lease": False, "undo": 3_600}


def founded(level, as_redis=False):
    return new_metadata("c" * 32, (member(1), member(2), member(3)), 16, as_redis, level)


def safety_of(properties):
    return {"durability": properties.durability, "read_lease": properties.read_lease is True, "undo": properties.undo}


def safety_on_all_nodes(cluster, bucket):
    first, *others = (safety_of(node.bucket_properties(bucket)) for node in cluster.nodes.values())
    assert all(other == first for other in others)
    return first


def set_bucket(cluster, bucket, **changes):
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(bucket, changes, reply)), Admin)


@pytest.mark.parametrize("as_redis", [False, True])
@pytest.mark.parametrize("changes", [{}, {"conflicts": "none"}, {"max_size": "1GB"}], ids=str)
def test_a_new_cluster_has_the_safe_defaults(as_redis, changes):
    buckets = founded(LEVEL_0_17, as_redis).buckets.changed(b"b", changes)
    assert safety_of(buckets.properties(b"b")) == SAFE


@pytest.mark.parametrize("limit", [("maxmemory", "1gb"), ("maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")])
def test_a_redis_cluster_with_a_memory_limit_acknowledges_a_write_only_after_a_sync(limit):
    cluster = MembershipCluster(as_redis=True)
    client = ClusterClient(cluster, cluster.server(1))
    assert client.call("CONFIG", "SET", *limit) == b"OK" and client.call("SET", "k", 1) == b"OK"
    cluster.world.run(500)
    for engine in cluster.engines.values():
        engine.held_syncs = []
    client.send(["SET", "k", 2])
    cluster.world.run(50)
    assert not client.has_reply()


@pytest.mark.parametrize(
    ("level", "as_redis", "digest"),
    [
        (LEVEL_0_16, False, 9096895682607474288),
        (LEVEL_0_16, True, 2841072712587101421),
        (LEVEL_0_17, False, 15906814335095930040),
        (LEVEL_0_17, True, 16349488692482140237),
    ],
)
def test_the_first_ring_of_an_older_cluster_keeps_its_bytes(level, as_redis, digest):
    """The digests are those that the level's release computes. Each founder encodes this ring from its cluster file."""
    assert encode_metadata(founded(level, as_redis), 0).id.digest == digest


@pytest.mark.parametrize(
    "origin",
    [
        {"level": LEVEL_0_16, "as_redis": True},
        {"level": LEVEL_0_16, "read_lease": False},
        {"level": LEVEL_0_16, "read_lease": False, "is_upgraded": True},
    ],
    ids=str,
)
def test_a_migration_sets_the_safe_defaults(origin):
    cluster = MembershipCluster(**origin)
    assert decode_ring_value(cluster.founding).buckets.properties(DEFAULTS).durability == "os"
    cluster.run_until(lambda: all(node.level() == FEATURE_LEVEL_MIN for node in cluster.nodes.values()))
    assert safety_on_all_nodes(cluster, b"new") == SAFE


def test_the_safe_defaults_leave_the_settings_of_buckets():
    old = founded(LEVEL_0_16, as_redis=True)
    buckets = old.buckets.changed(b"own", {"durability": "os", "read_lease": "true", "undo": "5"})
    raised = raised_to(replace(old, buckets=buckets.changed(b"other", {"ttl": "60"})), FEATURE_LEVEL_MIN).buckets
    assert safety_of(raised.properties(b"other")) == SAFE
    assert safety_of(raised.properties(b"own")) == {"durability": "os", "read_lease": True, "undo": 5}


def test_raising_the_level_keeps_the_defaults_that_an_operator_chose():
    old = with_defaults(founded(LEVEL_0_16), durability="os", conflicts="none", read_lease=True, undo=0)
    assert not safer_defaults(old) and raised_to(old, LEVEL_0_17).buckets == old.buckets


def test_the_lease_of_a_former_redis_cluster_is_turned_off_too():
    old = founded(LEVEL_0_16, as_redis=True)
    old = replace(old, used_redis=replace(old.redis, as_redis=False))
    assert safety_of(raised_to(old, LEVEL_0_17).buckets.properties(DEFAULTS)) == SAFE


def test_a_lease_that_is_chosen_after_the_upgrade_stays():
    chosen = with_defaults(raised_to(founded(LEVEL_0_16, as_redis=True), LEVEL_0_17), read_lease=True)
    assert raised_to(chosen, LEVEL_0_17).buckets == chosen.buckets


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_resetting_a_default_gives_the_safe_value(is_upgraded):
    cluster = MembershipCluster(is_upgraded=is_upgraded)
    set_bucket(cluster, DEFAULTS, durability="os", read_lease="true", undo="0")
    set_bucket(cluster, DEFAULTS, durability="default", read_lease="default", undo="default")
    assert safety_on_all_nodes(cluster, b"b") == SAFE
