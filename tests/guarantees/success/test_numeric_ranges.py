"""A range of numbers on an index without a type gives the right keys, or is refused."""

import json

import pytest
from hiredis import ReplyError

from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.protocols.cluster_client import session_of


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("values", "bounds", "expected"),
    [
        ([9, 10, 25, 100], "FROM 5 TO 30", None),
        ([2, 9, 18, 101], "FROM 18", None),
        ([-5, -1, 3], "TO -2", None),
        ([1.5, 10.25], "FROM 2 REV", None),
        (range(1, 200), "FROM 95", None),
        ([1990, 2001, 2020], "FROM 2000 TO 2010", [2001]),
        ([9, 10, 25], "FROM 10 TO 30", [10, 25]),
        (["9", "10", "100"], "FROM 1 TO 2", ["10", "100"]),
        ([9, 10], "EQ 9", [9]),
    ],
)
def test_a_text_index_answers_a_numeric_range_rightly_or_names_the_remedy(values, bounds, expected):
    cluster = RedisCluster(size=1)
    client = session_of(cluster, 1)
    client.pipeline("KV.INDEX CREATE b n a.n", *[("SET", f"b:{one}", json.dumps({"a": {"n": one}})) for one in values])
    cluster.world.run(2_000)
    reply = client.call("KV.QUERY", "b", "n", *bounds.split())
    if expected is None:
        assert isinstance(reply, ReplyError) and "--type number" in str(reply)
    else:
        assert reply[1] == [str(one).encode() for one in expected]
