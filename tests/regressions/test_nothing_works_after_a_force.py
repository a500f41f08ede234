"""One of two nodes was lost, and no command named a way out.

`bucket set` waited for 20 s without a majority and then reported a lost connection. After
`force`, every read and write was refused for good, since r and w asked for two nodes, while `status` reported a healthy
cluster. Commands that need a majority now name `force` immediately, and its answer and `status` name the next step.
"""

from __future__ import annotations

from quorate.core.buckets import DEFAULTS
from quorate.core.store import Admin, Failure, MembershipChange, PutResult
from quorate.node.ring.obstacles import CONNECTING_MS
from tests.unit.membership_cluster import MembershipCluster


def half_lost() -> MembershipCluster:
    cluster = MembershipCluster(1, anti_entropy=True)
    cluster.wait_to_join(2)
    cluster.begin(1, MembershipChange("join", "n2"))
    cluster.until_steady()
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    cluster.wipe(2)
    return cluster


def test_without_a_majority_commands_name_the_way_out_immediately() -> None:
    cluster = half_lost()
    node, leave = cluster.nodes[1], MembershipChange("leave", "n2", stopped=True)
    for command in (
        lambda reply: node.set_bucket(DEFAULTS, {"n": "1"}, reply),
        lambda reply: node.plan(leave, reply),
        lambda reply: node.commit(leave, "0" * 16, reply),
    ):
        began_ms = cluster.world.now_ms
        refused = cluster.call(command)
        assert isinstance(refused, Failure) and refused.kind == "unavailable"
        assert "n2: not answering" in refused.message and "`quorate force --lost n2`" in refused.message
        assert cluster.world.now_ms - began_ms <= CONNECTING_MS + 100


def test_force_and_status_name_the_next_step_until_it_is_done() -> None:
    cluster = half_lost()
    forced = cluster.call(lambda reply: cluster.nodes[1].force(["n2"], reply))
    assert isinstance(forced, Admin)
    assert "quorate bucket set --defaults n=default" in forced.document["warnings"][0]
    cluster.until_steady()
    assert isinstance(cluster.put(1, b"k", b"second"), Failure), "w=2"
    status = cluster.call(cluster.nodes[1].status)
    assert isinstance(status, Admin)
    (warning,) = status.document["warnings"]
    assert warning["refused"] and "quorate bucket set --defaults n=default" in warning["remedy"]
    lowered = cluster.call(lambda reply: cluster.nodes[1].set_bucket(DEFAULTS, {"n": "default"}, reply))
    assert isinstance(lowered, Admin) and lowered.document["n"] == 1
    cluster.until_steady()
    assert cluster.values(1, b"k") == [b"v"]
    assert isinstance(cluster.put(1, b"k", b"second"), PutResult)
    status = cluster.call(cluster.nodes[1].status)
    assert isinstance(status, Admin) and not any(one["refused"] for one in status.document["warnings"])
    cluster.wait_to_join(3)
    cluster.begin(1, MembershipChange("join", "n3"))
    cluster.until_steady()
    assert cluster.nodes[1].bucket_properties(DEFAULTS).n == 2, "and it follows the number of hosts again"


def test_adding_a_node_helps_as_well() -> None:
    cluster = half_lost()
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].force(["n2"], reply)), Admin)
    cluster.until_steady()
    cluster.wait_to_join(3)
    cluster.begin(1, MembershipChange("join", "n3"))
    cluster.until_steady()
    assert cluster.values(3, b"k") == [b"v"]
    assert isinstance(cluster.put(3, b"k", b"second"), PutResult)
