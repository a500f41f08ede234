"""A cluster that grew from one node kept a single copy of everything.

The same kind of fault as Cassandra's `system_auth`, which has one replica until an operator
changes it. The defaults had been worked out when there was one node, and stored as if somebody had wished for them.
One lost node took a third of the data with it, without a warning. Now only what was set is stored, and the rest
follows the number of hosts; a join brings the copies with it, and `status` warns until they are there.
"""

from __future__ import annotations

import pytest

from quorate.core.buckets import DEFAULTS
from quorate.core.store import Admin, Failure, GetResult, MembershipChange, PutResult
from tests.unit.membership_cluster import MembershipCluster

KEYS = [b"k%d" % index for index in range(40)]
LASTING = b"lasting"
"""A bucket for which another property was set."""


def quorum(cluster: MembershipCluster, bucket: bytes = b"b") -> tuple[int, int, int]:
    found = cluster.nodes[1].bucket_properties(bucket)
    return found.n, found.r, found.w


def set_bucket(cluster: MembershipCluster, bucket: bytes, **changes: str) -> Admin | Failure:
    result: Admin | Failure = cluster.call(lambda reply: cluster.nodes[1].set_bucket(bucket, changes, reply))
    return result


def warnings(cluster: MembershipCluster) -> list[str]:
    answer = cluster.call(cluster.nodes[1].status)
    assert isinstance(answer, Admin)
    return [warning["text"] for warning in answer.document["warnings"]]


def join(cluster: MembershipCluster, number: int, host: str = "") -> None:
    cluster.wait_to_join(number, host=host or f"h{number}")
    cluster.begin(1, MembershipChange("join", f"n{number}"))
    cluster.until_steady()


def grown() -> MembershipCluster:
    """Three nodes on three hosts. Half of the keys were written when there was one."""
    cluster = MembershipCluster(1, anti_entropy=True)
    set_bucket(cluster, LASTING, ttl="100000")
    for key in KEYS[::2]:
        for bucket in (b"b", LASTING):
            assert isinstance(cluster.put(1, key, b"v", bucket=bucket), PutResult)
    assert warnings(cluster) == ["a single copy"]
    join(cluster, 2)
    assert (quorum(cluster), quorum(cluster, LASTING)) == ((2, 2, 2), (2, 2, 2))
    join(cluster, 3)
    assert (quorum(cluster), quorum(cluster, LASTING)) == ((3, 2, 2), (3, 2, 2))
    assert warnings(cluster) == []
    for key in KEYS[1::2]:
        for bucket in (b"b", LASTING):
            assert isinstance(cluster.put(2, key, b"v", bucket=bucket), PutResult)
    return cluster


@pytest.mark.parametrize("lost", [1, 2, 3])
def test_any_node_may_be_lost(lost: int) -> None:
    cluster = grown()
    cluster.kill(lost)
    for number in cluster.running():
        for key in KEYS:
            for bucket in (b"b", LASTING):
                found = cluster.get(number, key, bucket=bucket)
                assert isinstance(found, GetResult) and [one.value for one in found.siblings] == [b"v"], (key, number)


def test_a_fourth_host_changes_nothing() -> None:
    cluster = grown()
    join(cluster, 4)
    assert quorum(cluster) == (3, 2, 2)


def test_what_an_operator_has_chosen_stays_until_it_is_taken_back() -> None:
    cluster = MembershipCluster(1, anti_entropy=True)
    set_bucket(cluster, b"cache", n="1")
    join(cluster, 2)
    join(cluster, 3)
    assert quorum(cluster, b"cache") == (1, 1, 1)
    assert set_bucket(cluster, DEFAULTS, n="2").document["n"] == 2  # type: ignore[union-attr]
    join(cluster, 4)
    assert quorum(cluster) == (2, 2, 2)
    assert isinstance(set_bucket(cluster, DEFAULTS, n="default"), Admin)
    assert isinstance(set_bucket(cluster, b"cache", n="default"), Admin)
    assert (quorum(cluster), quorum(cluster, b"cache")) == ((3, 2, 2), (3, 2, 2))


def test_copies_do_not_become_fewer_when_a_host_leaves() -> None:
    cluster = grown()
    refused = cluster.call(lambda reply: cluster.nodes[1].plan(MembershipChange("leave", "n3"), reply))
    assert isinstance(refused, Failure) and "lower n with `quorate bucket set`" in refused.message
    assert isinstance(set_bucket(cluster, DEFAULTS, n="2"), Admin)
    cluster.until_steady()
    cluster.begin(1, MembershipChange("leave", "n3"))
    cluster.run_until(lambda: cluster.ended == [3], "it leaves")
    assert quorum(cluster) == (2, 2, 2) and warnings(cluster) == []
    for key in KEYS:
        assert cluster.values(2, key) == [b"v"]
