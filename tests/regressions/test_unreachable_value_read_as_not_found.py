"""Fallbacks without a value answered "not found" while all replicas of the key were unreachable.

The same kind of fault as riak_cs#170. `update` built its new value upon nothing, and in a bucket
with conflicts=lww the acknowledged value was gone for good. Now "not found" takes R answers of home replicas; a value
that is found is answered with the help of fallbacks, as before.
"""

from __future__ import annotations

import pytest

from quorate.core.messages import HintedRead, Read
from quorate.core.record import EMPTY_CONTEXT
from quorate.core.store import Failure, GetResult, KeysPage, KeysRequest, PutResult
from tests.unit.small_cluster import SmallCluster

KEY = b"cart"


def with_homes_down(down: int, size: int = 6) -> tuple[SmallCluster, list[int], list[int]]:
    """(cluster, home replicas, fallbacks) of a key that all three home replicas have acknowledged."""
    cluster = SmallCluster(size=size)
    homes, fallbacks = cluster.preference_list(KEY)
    assert isinstance(cluster.put(homes[0], KEY, b"100 things", w=3), PutResult)
    for home in homes[:down]:
        cluster.kill(home)
    return cluster, homes, fallbacks


def is_unavailable(answer: GetResult | Failure) -> bool:
    return isinstance(answer, Failure) and answer.kind == "unavailable"


def absent_key(cluster: SmallCluster, homes: list[int]) -> bytes:
    """A key that nobody has written, with these home replicas."""
    return next(b"k%d" % i for i in range(999) if set(cluster.preference_list(b"k%d" % i)[0]) == set(homes))


@pytest.mark.parametrize("r", [1, 2, 3])
def test_without_a_home_replica_a_read_is_unavailable(r: int) -> None:
    cluster, homes, fallbacks = with_homes_down(3)
    for number in fallbacks:
        failure = cluster.get(number, KEY, r)
        assert is_unavailable(failure) and isinstance(failure, Failure)
        assert failure.missing == [f"n{home}" for home in sorted(homes)]


def test_a_value_is_found_as_long_as_one_home_replica_is_there() -> None:
    cluster, homes, fallbacks = with_homes_down(2)
    for number in (homes[2], *fallbacks):
        assert cluster.values(number, KEY, r=3) == [b"100 things"]


@pytest.mark.parametrize("down", [0, 1, 2])
def test_not_found_takes_r_home_replicas(down: int) -> None:
    cluster, homes, fallbacks = with_homes_down(3)
    for home in homes[down:]:
        cluster.join(home)
    cluster.world.run(10)
    never = absent_key(cluster, homes)
    for number in (homes[2], *fallbacks):
        for r in (1, 2, 3):
            answer = cluster.get(number, never, r)
            assert is_unavailable(answer) if r > 3 - down else answer == GetResult(answer.context, []), (number, r)


def test_a_delete_that_only_fallbacks_know_proves_nothing() -> None:
    """Its coordinator may not have seen the value that it was to delete."""
    cluster, _, fallbacks = with_homes_down(3)
    assert isinstance(cluster.delete(fallbacks[0], KEY, EMPTY_CONTEXT), PutResult)
    for number in fallbacks:
        assert is_unavailable(cluster.get(number, KEY, r=1))
        assert is_unavailable(cluster.get(number, KEY, r=3))


def test_what_one_fallback_holds_is_found_through_the_others() -> None:
    cluster, _, fallbacks = with_homes_down(3)
    for other in fallbacks[1:]:
        cluster.cut(fallbacks[0], other)
    assert isinstance(cluster.put(fallbacks[0], KEY, b"new", w=1), PutResult)
    cluster.heal()
    cluster.world.run(10)
    for number in fallbacks:
        assert cluster.values(number, KEY, r=1) == [b"new"]


def test_a_bounded_number_of_fallbacks_is_asked() -> None:
    """With two home replicas down each read of an absent key comes this way."""
    cluster, homes, _ = with_homes_down(2, size=12)
    never = absent_key(cluster, homes)
    cluster.sent.clear()
    assert is_unavailable(cluster.get(homes[2], never, r=2))
    assert sum(isinstance(message, HintedRead | Read) for _, _, message in cluster.sent) == 3


def test_a_listing_names_no_key_as_gone() -> None:
    cluster, _, fallbacks = with_homes_down(2)
    listed, cursor = [], ""
    while True:
        request = KeysRequest(b"b", cursor=cursor)
        page = cluster.call(lambda reply, request=request: cluster.nodes[fallbacks[0]].keys(request, reply))
        if isinstance(page, Failure):
            return
        assert isinstance(page, KeysPage)
        listed, cursor = listed + page.keys, page.cursor
        if not cursor:
            break
    assert listed == [KEY]
