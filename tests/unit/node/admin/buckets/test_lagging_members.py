"""A change of `conflicts` beside a member that is slow to learn of it."""

import json

import pytest

from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.scenarios.links import ring_messages_of


@pytest.mark.parametrize(("old", "new"), [("none", "lww"), ("lww", "none")])
def test_a_conversion_that_waits_for_a_member_is_reported_as_pending(old, new):
    cluster = RedisCluster(f"conflicts={old}", size=3)
    cluster.postpones = lambda *sent: 20_000 * ring_messages_of([3])(*sent)
    reply = cluster.call(1, f"KV.BUCKET b conflicts={new}")
    assert json.loads(reply)["becomes"]["conflicts"] == new
