"""Replicas that had been away answered "not found" for writes that they had missed.

Two of a key's three replicas were restarted together. What was written meanwhile was on the third, and in hints. As
soon as both were connected they made R by themselves, and W: acknowledged keys were "not found" for seconds, and
deletes of them were acknowledged and did nothing. A replica for which others keep hints now says that it is not ready
until it has them, and a put or delete waits for those who know what it is to replace.
"""

from __future__ import annotations

from functools import partial

import pytest

from quorate.core.store import GetResult, KeysPage, KeysRequest, PutResult
from tests.unit.small_cluster import SmallCluster


def _restarted_together(name: bytes = b"k%d") -> tuple[SmallCluster, list[bytes]]:
    """Nodes 2 and 3 are back, their hints are on the way; and the keys that they missed."""
    cluster = SmallCluster(size=5, anti_entropy=True)
    cluster.world.run(1000)
    keys = [name % number for number in range(1500)]
    keys = [key for key in keys if {2, 3} <= set(cluster.preference_list(key)[0])]
    for number in (2, 3):
        cluster.kill(number)
    cluster.world.run(3000)
    for key in keys:
        assert isinstance(cluster.put(1, key, b"value"), PutResult)
    cluster.come_back(2, 3)
    cluster.world.run(30)
    assert sum(sum(homes.values()) for homes in cluster.hints().values()) > 100, "some must be on the way still"
    cluster.delay_ms.update({1: 3, 4: 3, 5: 3})
    return cluster, keys[::-1][:60]


def test_what_was_written_meanwhile_is_found_and_can_be_deleted() -> None:
    cluster, keys = _restarted_together()
    for key in keys[:30]:
        read = cluster.get(2, key)
        assert isinstance(read, GetResult) and [sibling.value for sibling in read.siblings] == [b"value"]
    for key in keys[30:]:
        assert isinstance(cluster.delete(2, key, None), PutResult)
    cluster.delay_ms.clear()
    cluster.world.run(60_000)
    assert not any(cluster.hints().values())
    assert [cluster.values(2, key, r=3) for key in keys[30:]] == [[]] * 30
    assert not cluster.nodes[2].filling.owing, "those who had hints say when they are home"


def test_a_range_does_not_leave_out_what_they_missed() -> None:
    """Unlike a get, it has no fallbacks to ask: it fails until two replicas are ready."""
    cluster, keys = _restarted_together(b"{k%d}")
    answers = [cluster.call(partial(cluster.nodes[2].keys, KeysRequest(b"b", key))) for key in keys]
    found = [answer.keys for answer in answers if isinstance(answer, KeysPage)]
    assert found == [[key] for key, answer in zip(keys, answers, strict=True) if isinstance(answer, KeysPage)]
    cluster.delay_ms.clear()
    cluster.world.run(60_000)
    pages = [cluster.call(partial(cluster.nodes[2].keys, KeysRequest(b"b", key))) for key in keys]
    assert [page.keys for page in pages] == [[key] for key in keys]


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_a_replica_that_is_being_filled_does_not_tell_what_a_delete_replaces(conflicts: str) -> None:
    cluster = SmallCluster(anti_entropy=True)
    cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", {"conflicts": conflicts}, reply))
    cluster.world.run(1000)
    cluster.kill(3)
    cluster.world.run(2000)
    keys = [b"k%d" % number for number in range(1000)]
    for key in keys:
        assert isinstance(cluster.put(1, key, b"value"), PutResult)
    cluster.come_back(3)
    cluster.wipe(2)
    cluster.world.run(300)
    cluster.come_back(2)
    cluster.world.run(20)
    cluster.delay_ms[1] = 3
    missed = [key for key in keys[::-1] if cluster.bodies(key)[2] is None][:30]
    assert missed
    for key in missed:
        assert isinstance(cluster.delete(3, key, None), PutResult)
    cluster.world.run(60_000)
    assert [cluster.values(3, key, r=3) for key in missed] == [[]] * len(missed)


@pytest.mark.parametrize("delete", [True, False])
def test_a_strict_bucket_does_not_promise_what_nobody_in_reach_can_know(delete: bool) -> None:
    """Node 2 has lost its disk, and node 1, which holds the value, is out of reach of node 3."""
    cluster = SmallCluster(anti_entropy=True)
    cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", {"strict": "true"}, reply))
    cluster.world.run(1000)
    cluster.cut(1, 3)
    assert isinstance(cluster.put(1, b"k", b"value"), PutResult)
    cluster.wipe(2)
    cluster.world.run(300)
    cluster.come_back(2)
    cluster.world.run(20)
    result = cluster.delete(3, b"k", None) if delete else cluster.put(3, b"k", b"new")
    assert not isinstance(result, PutResult) and result.kind == "unknown"
    assert "out of reach" in result.message


def test_the_only_replica_of_a_key_has_missed_writes_as_well() -> None:
    """There is nobody else to read from; so the value is out of reach for a moment, and not absent."""
    cluster = SmallCluster(size=5, anti_entropy=True)
    cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", {"n": "1"}, reply))
    cluster.world.run(500)
    keys = [key for key in (b"k%d" % number for number in range(1_000)) if cluster.preference_list(key)[0] == [2]]
    cluster.kill(2)
    cluster.world.run(3_000)
    for key in keys:
        assert isinstance(cluster.put(1, key, b"value"), PutResult)
    cluster.come_back(2)
    for key in keys[::-1]:
        result = cluster.get(1, key)
        assert not isinstance(result, GetResult) or result.siblings, "an acknowledged value is not found"
    cluster.world.run(2_000)
    assert all(cluster.values(1, key) == [b"value"] for key in keys)
