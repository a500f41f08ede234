"""A put was acknowledged while nobody knew what it was to replace.

One replica held an acknowledged value and was out of reach, the second had lost its disk, the third had missed the
value. The outcome of a put that was to replace everything is unknown then. But it was acknowledged if the bucket's n
was being raised, since newcomers counted among those who know; and if the ring moved on during the put, which then
forgot that its own copy was being filled. What had been replaced, or deleted, came back with the replica that was away.
"""

from __future__ import annotations

import pytest

from quorate.core.store import Failure, PutRequest, PutResult
from tests.unit.small_cluster import SmallCluster

KEY = b"k"


def one_copy_out_of_reach() -> tuple[SmallCluster, list[int], list[int]]:
    """A strict bucket; the value is acknowledged by the first two of its replicas, and the first has lost its disk."""
    cluster = SmallCluster(5, anti_entropy=True)
    set_bucket(cluster, b"b", strict="true")
    replicas, others = cluster.preference_list(KEY)
    first, _, third = replicas
    cluster.kill(third)
    assert isinstance(cluster.put(first, KEY, b"first"), PutResult)
    cluster.world.run(20)
    cluster.wipe(first)
    return cluster, replicas, others


def set_bucket(cluster: SmallCluster, bucket: bytes, **changes: str) -> None:
    node = next(number for number, ports in cluster.ports.items() if ports.alive)
    cluster.call(lambda reply: cluster.nodes[node].set_bucket(bucket, changes, reply))
    cluster.world.run(300)


@pytest.mark.parametrize("delete", [False, True])
@pytest.mark.parametrize("raised_to", ["4", "5"])
def test_newcomers_do_not_know_what_there_was(raised_to: str, delete: bool) -> None:
    cluster, (first, second, third), others = one_copy_out_of_reach()
    cluster.kill(second)
    cluster.join(third)
    cluster.join(first)
    cluster.world.run(2_000)
    cluster.nodes[others[0]].set_bucket(b"b", {"n": raised_to}, lambda result: None)
    cluster.world.run(2_000)
    request = PutRequest(b"b", KEY, b"" if delete else b"second", delete=delete)
    result = cluster.call(lambda reply: cluster.nodes[third].put(request, reply))
    assert isinstance(result, Failure) and result.kind == "unknown"


@pytest.mark.parametrize("delete", [False, True])
def test_a_put_that_begins_again_remembers_whose_copy_is_being_filled(delete: bool) -> None:
    """The ring may move on at any moment of the put."""
    for quarter_ms in range(0, 40, 2):
        cluster, (first, second, third), others = one_copy_out_of_reach()
        cluster.delay_ms[second] = 400
        cluster.join(third)
        cluster.join(first)
        cluster.world.run(30)
        cluster.nodes[others[1]].set_bucket(b"other", {"ttl": "5"}, lambda result: None)
        cluster.world.run(quarter_ms / 4)
        results: list[PutResult | Failure] = []
        request = PutRequest(b"b", KEY, b"" if delete else b"second", delete=delete)
        cluster.nodes[others[0]].put(request, results.append)
        while not results:
            cluster.world.run(1)
        cluster.delay_ms.clear()
        cluster.world.run(60_000)
        left = [] if delete else [b"second"]
        if isinstance(results[0], PutResult):
            assert cluster.values(first, KEY, 3) == left, f"acknowledged, {quarter_ms / 4} ms after the change"
