"""A listing of all buckets returns each key's own value, wherever its bucket is stored."""

import pytest

from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import session_of
from tests.support.protocols.resp_session import command

PROPERTIES = {"one": ["n=1", "r=1", "w=1"], "agreed": ["conflicts=none"], "pinned": ["placement=together"]}


@pytest.mark.extended
def test_the_rows_of_all_buckets_have_the_latest_values():
    cluster = SmallCluster(5)

    def call(node, *words, wait_ms=20):
        session = session_of(cluster, node)
        session.connection.data_received(command(*words))
        cluster.world.run(wait_ms)
        [reply] = session.replies()
        assert not isinstance(reply, Exception), reply
        return reply

    for bucket, properties in PROPERTIES.items():
        call(1, "KV.BUCKET", bucket, *properties, wait_ms=5_000)
    names = [f"{bucket}:{number}".encode() for bucket in (*PROPERTIES, "plain") for number in range(4)]
    for name in names:
        call(1, "SET", name, "old")
        call(2, "SET", name, name)
    for node in (1, 4):
        found = {}
        cursor = None
        while cursor != b"":
            cursor, rows = call(node, "KV.SNAPSHOT", "", "ROWS", cursor or "", wait_ms=200)
            found |= {name: values[-1][0] for name, values in rows}
        assert found == {name: name for name in names}
