"""Changes of counters, hashes and sets, sent to a chosen coordinator of a small cluster."""

from typing import Any

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.record import Record, decode_record
from quorate.values.elements.changes import ADD, ASSIGN, REMOVE, Change
from quorate.values.elements.elements import COUNTER, HASH, SET, values
from quorate.values.requests import ChangeElements
from tests.support.clusters.small_cluster import SmallCluster

TIMEOUT_MS = 1_000


def change_elements(cluster: SmallCluster, node: int, *changes: Change, key: bytes = b"k", **more: Any) -> Any:
    """Send the changes as a forwarded request, so that `node` coordinates the write if it is a replica."""
    request = ChangeElements(b"b", key, changes, **more)
    remaining_ms = TIMEOUT_MS if node in cluster.preference_list(key)[0] else 0
    result = cluster.call(lambda reply: cluster.coordinate(node, request, reply, remaining_ms))
    return list(result.outcomes) if isinstance(result, PutResult) else result


def set_field(name: bytes, value: bytes) -> Change:
    return Change(ASSIGN, HASH + name, value)


def add_member(name: bytes) -> Change:
    return Change(ASSIGN, SET + name)


def remove_member(name: bytes) -> Change:
    return Change(REMOVE, SET + name)


def increment(amount: float = 1) -> Change:
    return Change(ADD, COUNTER, amount)


def read_value(cluster: SmallCluster, node: int = 1, key: bytes = b"k") -> Any:
    """Return what a reader sees: a dict, a text, or None."""
    result = cluster.get(node, key)
    assert isinstance(result, GetResult), result
    if result.collection is not None:
        assert not result.siblings
        return dict(values(result.collection.elements))
    return result.siblings[0].value if result.siblings else None


def assert_equal_copies(cluster: SmallCluster, key: bytes = b"k") -> None:
    cluster.world.run(50)
    assert len(set(cluster.bodies(key)) - {None}) == 1


def write_while_cut_off(cluster: SmallCluster, node: int, *changes: Change) -> None:
    """Have the others acknowledge `changes` while `node` is cut off."""
    others = [number for number in cluster.nodes if number != node]
    for other in others:
        cluster.cut(node, other)
    assert isinstance(change_elements(cluster, others[0], *changes), list)
    cluster.heal(introduced=True)


def stored_record(cluster: SmallCluster, node: int = 1) -> Record:
    body = cluster.bodies(b"k")[node - 1]
    assert body is not None
    return decode_record(body)


def increment_through(cluster: SmallCluster, *nodes: int) -> list[Any]:
    """Send one INCR through each of these nodes, concurrently."""
    results: list[Any] = []
    for node in nodes:
        cluster.nodes[node].put(ChangeElements(b"b", b"k", (increment(),)), results.append)
    cluster.world.run(1_500)
    assert len(results) == len(nodes)
    return [result if isinstance(result, Failure) else result.outcomes[0] for result in results]
