"""A small cluster in which chosen messages get lost, to compare replies with what was stored."""

from typing import Any

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.versions.record import Context
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import session_of

KEY = b"k"
WRITABLE = ["siblings", "lww"]
KINDS = [*WRITABLE, "none"]


def outcome_cluster(size: int, conflicts: Any, **more: Any) -> MembershipCluster:
    """Return a settled cluster whose `replicas` and `others` are those of `KEY`."""
    defaults = BucketProperties(conflicts=conflicts, strict=conflicts == "none")
    cluster = MembershipCluster(size, defaults=defaults, anti_entropy="options" not in more, **more)
    cluster.world.run(3_000)
    cluster.follow_key(KEY)
    return cluster


def execute(cluster: MembershipCluster, node: int, line: str) -> Any:
    """Run a Redis command at a node, and return its reply."""
    session = session_of(cluster, node)
    session.send(line)
    cluster.world.run(1)
    return session.reply()


def stop_nodes(cluster: MembershipCluster, *nodes: int) -> None:
    cluster.world.run(100)
    for node in nodes:
        cluster.kill(node)
    cluster.world.run(3_000)


def resume_nodes(cluster: MembershipCluster, *nodes: int) -> None:
    cluster.come_back(*nodes)
    cluster.world.run(10_000)


def read_context(cluster: MembershipCluster, node: int) -> Context:
    result = cluster.get(node, KEY)
    assert isinstance(result, GetResult)
    return result.context


def overwrite(cluster: MembershipCluster, times: int) -> None:
    """Put `KEY` this many times, each with a new operation id."""
    for index in range(times):
        assert isinstance(cluster.put(cluster.replicas[0], KEY, b"later", operation=100 + index), PutResult)


def kind_of(result: PutResult | Failure) -> str:
    return result.kind if isinstance(result, Failure) else "done" if result.done else "refused"
