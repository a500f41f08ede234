"""A cluster with transfers between accounts, of which a test can lose one half."""

from collections.abc import Sequence
from typing import Any

from quorate.base.failure import Failure
from quorate.base.ports import Space
from quorate.interface.membership import NO_REMEDY, Remedy
from quorate.node.consistent.transactions.commit_records import FORGET_AFTER_MS
from tests.support.clusters.bootstrap_cluster import set_bucket
from tests.support.clusters.consensus_cluster import cut_off, kill_and_wait
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import session_of

EU = (1, 3, 5)
ACCEPT = Remedy(accept_partial_transactions=True)


def bank_cluster(size: int = 6, regions: Sequence[str] = ("eu", "us"), **more: Any) -> MembershipCluster:
    """Return a cluster whose buckets `b`, `c` and `locks` have conflicts=none. No transaction uses `locks`."""
    cluster = MembershipCluster(size, regions=regions, **more)
    cluster.world.run(2_000)
    for name in (b"b", b"c", b"locks"):
        set_bucket(cluster, name, conflicts="none")
        cluster.until_steady()
    for key in ("b:x", "b:y", "c:y", "locks:a"):
        assert execute(cluster, 1, "SET", key, 100) == b"OK"
    cluster.world.run(500)
    return cluster


def execute(cluster: MembershipCluster, node: int, *words: Any) -> Any:
    """Run a Redis command at a node, and return its reply."""
    return session_of(cluster, node).call(*words)


def transfer(cluster: MembershipCluster, target: str = "b:y") -> None:
    """Move 30 from `b:x` to `target` in one transaction."""
    assert isinstance(session_of(cluster, 1).multi([("DECRBY", "b:x", 30), ("INCRBY", target, 30)]), list)
    cluster.world.run(FORGET_AFTER_MS + 1_000)


def tear_transfer(
    cluster: MembershipCluster, lost: Sequence[int] = EU, target: str = "b:y", arrives: str = "b:x"
) -> None:
    """Leave half of a transfer behind. Only the members in `lost` commit it. A later write then copies the key
    `arrives` to the other members, and the members in `lost` fail for good."""
    cut_off(cluster, lost)
    transfer(cluster, target)
    for number in lost:
        hints = cluster.nodes[number].storage.hints
        hints.backlog_by_replica.clear()
        data = cluster.engines[number].data
        for key in [key for key in data if key[0] == Space.HINTS]:
            del data[key]
    cluster.heal()
    cluster.world.run(10)
    assert isinstance(execute(cluster, 1, "INCRBY", arrives, 0), int)
    cluster.world.run(300)
    kill_and_wait(cluster, lost)


def force_removal(
    cluster: MembershipCluster, lost: Sequence[int] = EU, remedy: Remedy = NO_REMEDY, node: int = 2
) -> Any:
    names = [f"n{number}" for number in lost]
    return cluster.call(lambda reply: cluster.nodes[node].admin.plans.force(names, reply, remedy=remedy))


def read_balances(cluster: MembershipCluster, *keys: str) -> list[int | None]:
    cluster.until_steady()
    return [None if (value := execute(cluster, 2, "GET", key)) is None else int(value) for key in keys]


def buckets_named_in(refusal: Any) -> list[str]:
    assert isinstance(refusal, Failure) and refusal.kind == "caller", refusal
    assert "half-applied" in refusal.message
    # The dashboard shows this text too, so only the advice to restart a node may name a flag.
    assert "--" not in refusal.message.partition("restart the emptied nodes")[0]
    return [name for name in ("b", "c", "locks", "copy") if f"'{name}'" in refusal.message]
