"""An APPEND or SETRANGE that changed no byte depended on the kind of bucket.

With `conflicts=none` it did not renew the bucket's `ttl`. In the other kinds it turned JSON into plain bytes.
"""

from __future__ import annotations

import pytest

from tests.unit.transaction_cluster import TransactionCluster


@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
@pytest.mark.parametrize("edit", [("APPEND", "b:k", ""), ("SETRANGE", "b:k", 0, "1")], ids=["APPEND", "SETRANGE"])
def test_it_keeps_the_content_type_and_counts_as_a_write(conflicts: str, edit: tuple[object, ...]) -> None:
    cluster = TransactionCluster()
    cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", {"conflicts": conflicts, "ttl": "50"}, reply))
    cluster.world.run(2_000)
    client = cluster.client(1)
    client.call("KV.PUT", "b:k", "12", "TYPE", "application/json")
    cluster.world.run(3_000)
    assert client.call(*edit) == 2
    assert client.call("TTL", "b:k") == 50
    assert [row[:2] for row in client.call("KV.GET", "b:k")[1]] == [[b"12", b"application/json"]]
