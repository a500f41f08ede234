"""A new member whose plan was aborted lost acknowledged writes.

It was cut off at that time, and had taken them as a fallback.

The ring did not name it any more, not even as departed. Once its former peer had been restarted and another newcomer
had come, it was refused as a stranger, and its writes were lost.
"""

from __future__ import annotations

from quorate.core.buckets import BucketProperties
from quorate.core.ring.transition import Stage
from quorate.core.store import Failure, MembershipChange, PutResult
from tests.unit.membership_cluster import KEYS, MembershipCluster


def joining() -> MembershipCluster:
    cluster = MembershipCluster(1, defaults=BucketProperties(n=1, r=1, w=1))
    cluster.wait_to_join(2)
    cluster.begin(1, MembershipChange("join", "n2"))
    return cluster


def test_it_hands_over_what_it_has_acknowledged() -> None:
    cluster = joining()
    cluster.run_until(lambda: 2 in cluster.nodes and cluster.stage(2) == Stage.READ_OLD, "it takes writes", step_ms=1)
    cluster.cut(1, 2)
    written = {key: cluster.put(2, key, b"new", bucket=b"notes") for key in KEYS}
    assert any(isinstance(result, PutResult) for result in written.values())
    assert not isinstance(cluster.abort(1), Failure)
    cluster.kill(1)
    cluster.join(1)
    cluster.world.run(1_000)
    cluster.wait_to_join(3)
    cluster.begin(1, MembershipChange("join", "n3"))
    cluster.heal()
    cluster.run_until(lambda: 2 in cluster.ended, "the newcomer hands over and ends")
    for key, result in written.items():
        if isinstance(result, PutResult):
            assert [sibling.value for sibling in cluster.get(1, key, bucket=b"notes").siblings] == [b"new"]


def test_before_it_has_connected_it_acknowledges_nothing() -> None:
    cluster = joining()
    cluster.run_until(lambda: 2 in cluster.nodes and cluster.stage(2) == Stage.CONNECT, "it starts")
    cluster.cut(1, 2)
    for key in KEYS:
        refused = cluster.put(2, key, b"new")
        assert (
            isinstance(refused, Failure)
            and refused.kind == "unavailable"
            and "does not have the data yet" in refused.message
        )
