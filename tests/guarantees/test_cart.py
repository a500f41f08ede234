"""The small side of a partition serves a shopping cart, even if it has none of the cart's replicas."""

from itertools import product
from typing import Any

import pytest

from quorate.dynamo.versions.record import EMPTY_CONTEXT, Context
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.outcome_cluster import KEY, WRITABLE, execute, kind_of, outcome_cluster
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.collecting import GRACE_HOURS, OPTIONS, collect_tombstones

pytestmark = pytest.mark.cheap_cases


def split(cluster: MembershipCluster, replicas: int) -> list[int]:
    """Cut off two nodes, of which `replicas` are replicas of `KEY`, and return them."""
    side = [*cluster.others[: 2 - replicas], *cluster.replicas[:replicas]]
    cluster.world.run(100)
    cluster.isolate(*side)
    cluster.world.run(3_000)
    return side


def join_sides(cluster: MembershipCluster) -> None:
    cluster.heal()
    cluster.world.run(3_000)


def read_everywhere(cluster: MembershipCluster, line: str) -> Any:
    first, *others = [execute(cluster, node, line) for node in cluster.nodes]
    assert others == [first] * len(others)
    return first


def is_refused(reply: object) -> bool:
    return str(reply).startswith("UNAVAILABLE")


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", WRITABLE)
@pytest.mark.parametrize(
    ("add", "remove", "count"),
    [
        ("HSET b:k {} 1", "HDEL b:k {}", "HLEN b:k"),
        ("HINCRBY b:k {} 6", "HDEL b:k {}", "HLEN b:k"),
        ("SADD b:k {}", "SREM b:k {}", "SCARD b:k"),
        ("ZADD b:k 1 {}", "ZREM b:k {}", "ZCARD b:k"),
    ],
)
def test_fallbacks_in_a_partition_can_remove_only_their_own_additions(conflicts, add, remove, count) -> None:
    cluster = outcome_cluster(5, conflicts)
    execute(cluster, 1, add.format("milk"))
    one, other = split(cluster, 0)
    for item in ("eggs", "tea"):
        execute(cluster, one, add.format(item))
    for refused in (remove.format("milk"), remove.format("eggs milk"), "DEL b:k"):
        assert is_refused(execute(cluster, other, refused)), refused
    assert execute(cluster, other, remove.format("eggs eggs")) == 1
    assert execute(cluster, one, remove.format("tea")) == 1
    assert is_refused(execute(cluster, one, remove.format("milk"))), "the cart looks empty here"
    join_sides(cluster)
    assert read_everywhere(cluster, count) == 1
    assert execute(cluster, one, remove.format("milk")) == 1


def test_hdel_keeps_unseen_increments_from_across_a_partition() -> None:
    cluster = outcome_cluster(5, "siblings")
    execute(cluster, 1, "HINCRBY b:k eggs 2")
    side = split(cluster, 0)
    execute(cluster, side[0], "HINCRBY b:k eggs 6")
    assert execute(cluster, side[0], "HDEL b:k eggs") == 1
    join_sides(cluster)
    assert read_everywhere(cluster, "HGET b:k eggs") == b"2"


def test_a_cut_off_node_can_remove_only_the_fields_that_it_holds() -> None:
    cluster = outcome_cluster(5, "siblings")
    execute(cluster, 1, "HSET b:k milk 1")
    side = split(cluster, 0)
    lines = ["HSET b:k tea 1", "HSET b:k eggs 6", "HDEL b:k milk", "HDEL b:k eggs"]
    sessions = [session_of(cluster, side[0]) for _ in lines]
    for session, line in zip(sessions, lines, strict=True):
        session.send(line)
    cluster.world.run(500)
    tea, eggs, without_milk, without_eggs = [session.replies()[0] for session in sessions]
    assert (tea, eggs, without_eggs) == (1, 1, 1) and is_refused(without_milk)
    join_sides(cluster)
    assert read_everywhere(cluster, "HKEYS b:k") == [b"milk", b"tea"]


@pytest.mark.sample(3)
@pytest.mark.parametrize("conflicts", WRITABLE)
@pytest.mark.parametrize(
    "old",
    [
        "SET b:k old",
        "SET b:k old EX 600",
        "SET b:k old;APPEND b:k er",
        "APPEND b:k old",
        "SET b:k old;SET b:k older KEEPTTL",
        "SET b:k old;GETSET b:k older",
        "SET b:j old;COPY b:j b:k",
        "INCR b:k",
        "SET b:k 5;INCR b:k",
        "INCR b:k;EXPIRE b:k 600",
        "HSET b:k f v",
        "HSET b:k f v;EXPIRE b:k 600",
    ],
)
def test_an_overwritten_value_does_not_return_when_a_hinted_write_expires(conflicts: str, old: str) -> None:
    cluster = outcome_cluster(5, conflicts)
    for line in old.split(";"):
        execute(cluster, 1, line)
    side = split(cluster, 0)
    assert execute(cluster, side[0], "SET b:k new EX 5") == b"OK"
    join_sides(cluster)
    assert read_everywhere(cluster, "GET b:k") == b"new"
    cluster.world.run(3_000)
    # Where the older TTL is longer, the key may keep it.
    assert read_everywhere(cluster, "GET b:k") in ((None, b"new") if "600" in old else (None,))


def _put_concurrent_siblings(cluster: MembershipCluster, context: Context | None) -> None:
    cluster.put(1, KEY, b"old", context=EMPTY_CONTEXT)
    side = split(cluster, 0)
    assert kind_of(cluster.put(side[0], KEY, b"new", context=context, ttl_ms=5_000)) == "done"
    join_sides(cluster)
    assert cluster.values(1, KEY) == [b"new", b"old"]


@pytest.mark.every_case
@pytest.mark.parametrize(("context", "left"), [(None, []), (EMPTY_CONTEXT, [b"old"])], ids=["blind", "context"])
def test_only_a_put_without_a_context_applies_its_ttl_to_its_siblings(context: Context | None, left) -> None:
    cluster = outcome_cluster(5, "siblings", options=OPTIONS)
    _put_concurrent_siblings(cluster, context)
    cluster.world.run(3_000)
    assert cluster.values(1, KEY) == left
    cluster.wait(GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert cluster.values(1, KEY) == left
    assert any(cluster.bodies(KEY)) == bool(left)


def test_persist_keeps_all_siblings_of_a_put_that_only_fallbacks_stored() -> None:
    cluster = outcome_cluster(5, "siblings")
    _put_concurrent_siblings(cluster, None)
    assert execute(cluster, 1, "PERSIST b:k") == 1
    cluster.world.run(3_000)
    assert cluster.values(1, KEY) == [b"new", b"old"]


@pytest.mark.sample(2)
@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.parametrize(("replicas", "write"), [(1, "SET b:k v"), *product((0, 1), ("HSET b:k eggs 6", "INCR b:k"))])
def test_either_node_on_the_minority_side_of_a_partition_can_set_a_ttl(replicas: int, is_new: bool, write: str) -> None:
    cluster = outcome_cluster(5, "siblings")
    if not is_new:
        execute(cluster, 1, write)
    side = split(cluster, replicas)
    if is_new or not replicas:
        assert is_refused(execute(cluster, side[0], "EXPIRE b:k 50")), "this side cannot know whether the key exists"
    execute(cluster, side[1], write)
    for node, seconds in zip(reversed(side), (500, 50), strict=True):
        assert execute(cluster, node, f"EXPIRE b:k {seconds}") == 1
    join_sides(cluster)
    assert all(40 < execute(cluster, node, "TTL b:k") <= 50 for node in cluster.nodes)
