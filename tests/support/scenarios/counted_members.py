"""A sorted set whose members several coordinators increment, on both sides of a partition."""

from collections.abc import Callable
from typing import Any

from quorate.dynamo.requests import PutResult
from quorate.net.messages import PeerMessage
from quorate.values.elements.changes import ADD, Change
from quorate.values.elements.elements import SORTED_SET, encode_score
from quorate.values.requests import ChangeElements
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.paged_cluster import client

MEMBER_COUNT = 600


def increment_scores(cluster: MembershipCluster, node: int, numbers: range, amount: int) -> None:
    """Run ZINCRBY as a forwarded request, so that `node` coordinates it."""
    changes = tuple([Change(ADD, SORTED_SET + b"m%d" % number, encode_score(amount)) for number in numbers])
    request = ChangeElements(b"b", b"k", changes)
    assert isinstance(cluster.call(lambda reply: cluster.coordinate(node, request, reply, 1_000)), PutResult)


def part(cluster: MembershipCluster, node: int) -> None:
    """Cut `node` and the first fallback of the key off from the other nodes."""
    cluster.isolate(node, cluster.preference_list(b"k")[1][0])


def heal_and_converge(cluster: MembershipCluster) -> None:
    cluster.heal()
    cluster.run_until(
        lambda: not any(cluster.hints().values()) and len({*cluster.bodies(b"k")} - {None}) == 1, "the replicas agree"
    )


def run_command(cluster: MembershipCluster, node: int, line: str) -> Any:
    redis, (name, *words) = client(cluster, node), line.split()
    context = [redis.call("KV.GET", "b:k")[0].decode()] if words == ["CTX"] else []
    reply = redis.call(name, "b:k", *words, *context)
    assert not isinstance(reply, Exception), reply
    return reply


def erase_key_at(cluster: MembershipCluster, node: int) -> None:
    """Erase the key and its hints from `node`, as if its writes had never arrived there."""
    key, engine = cluster.nodes[node].pages(b"b", b"k").key, cluster.engines[node]
    cluster.kill(node)
    engine.data = {place: value for place, value in engine.data.items() if key not in place[1]}
    cluster.come_back(node)
    assert cluster.bodies(b"k")[node - 1] is None


def filter_messages(cluster: MembershipCluster, passes: Callable[[int, PeerMessage], bool]) -> None:
    """Drop every message for which `passes(sender, message)` is false."""
    transmit = cluster.transmit
    cluster.transmit = lambda sender, target, one: transmit(sender, target, one) if passes(sender, one) else None
