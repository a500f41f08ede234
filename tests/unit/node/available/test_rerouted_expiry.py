"""EXPIRE of a key whose replicas are out of reach, or whose bucket is deleted meanwhile."""

import pytest

from tests.support.clusters.redis_cluster import RedisCluster, Regions, send


@pytest.mark.extended
def test_expire_is_refused_while_the_only_region_of_its_bucket_is_cut_off():
    cluster = Regions("regions=eu", nodes_per_region=1)
    assert cluster.call(2, "SET b:k v") == b"OK"
    cluster.part(1)
    assert str(cluster.call(2, "EXPIRE b:k 100")).startswith("UNAVAILABLE")
    cluster.heal()
    assert cluster.call(2, "wait 3000; TTL b:k") == -1


def test_an_expire_during_the_deletion_of_its_bucket_revives_no_key():
    cluster = RedisCluster(size=3)
    replies = set()
    for delay_ms in range(16):
        cluster.call(1, "SET b:k v")
        deletion = send(cluster, 1, "KV.DROP b")
        cluster.world.run(delay_ms)
        replies.add(str(cluster.call(2, "EXPIRE b:k 100")).split()[0])
        cluster.world.run(500)
        assert not isinstance(deletion.reply(), Exception)
        assert cluster.call(3, "EXISTS b:k") == 0
    assert {"0"} < replies <= {"0", "1", "UNKNOWN"}
