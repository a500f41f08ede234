"""A bucket is deleted or replaced while members are cut off: no later write is lost, and no earlier one returns."""

from __future__ import annotations

from functools import partial
from itertools import product
from typing import Any

import pytest

from quorate.api.resp.server import RespServer
from quorate.core.cells import COUNTER, SET
from quorate.core.changes import ADD, ASSIGN, Change
from quorate.core.keyspace import ALL_BUCKETS, stored_bucket
from quorate.core.store import Admin, Failure, PutResult
from tests.unit.membership_cluster import MembershipCluster
from tests.unit.node.test_bucket_generations import delete, done, step, write
from tests.unit.resp_session import Session, command
from tests.unit.test_restoring import records_of, restore


def separate(cluster: MembershipCluster, *side: int) -> None:
    for one, other in product(side, set(cluster.nodes) - set(side)):
        cluster.cut(one, other)
    cluster.world.run(10)


def reunite(cluster: MembershipCluster) -> None:
    cluster.heal()
    cluster.run_until(lambda: cluster.steady() and not cluster.hints(), "the hints are delivered", step_ms=100)
    cluster.run_until(lambda: not any(node.filling.owing for node in cluster.nodes.values()), "all replicas count")


def call(cluster: MembershipCluster, *words: str, node: int = 1) -> Any:
    session = Session(server=RespServer(cluster.nodes[node], cluster.ports[node], cluster.ports[node]))
    session.connection.data_received(command(*words))
    cluster.run_until(lambda: bool(session.transport.written), "the command is answered")
    return session.replies()[0]


def add(cluster: MembershipCluster, members: list[str], **more: Any) -> None:
    changes = tuple(Change(ASSIGN, SET + member.encode(), None) for member in members)
    assert isinstance(write(cluster, b"b", b"set", b"", 3, changes=changes, **more), PutResult)


@pytest.mark.parametrize(
    ("size", "regions", "settings", "away", "is_refused"),
    [
        (3, (), {}, (3,), False),
        (3, (), {"w": "1"}, (3,), True),
        (5, (), {}, (4, 5), True),
        (5, (), {"w": "3"}, (4, 5), False),
        (5, (), {"conflicts": "none"}, (4, 5), True),
        (7, ("eu", "us"), {}, (2, 4, 6), True),
        (7, ("eu", "us"), {}, (2, 3), False),
        (7, ("eu", "us"), {"regions": "eu"}, (2, 4, 6), False),
        (7, ("eu", "us"), {"conflicts": "none"}, (2, 4, 6), False),
    ],
)
def test_a_change_is_refused_while_the_members_that_are_away_could_acknowledge_a_write(
    size: int, regions: tuple[str, ...], settings: dict[str, str], away: tuple[int, ...], is_refused: bool
) -> None:
    cluster = MembershipCluster(size, regions=regions or ("",))
    node = cluster.nodes[1]
    done(cluster.call(partial(node.set_bucket, b"b", settings)))
    cluster.until_steady()
    done(step(cluster, "swap", done(step(cluster, "stage"))["staged"]))
    separate(cluster, *away)
    for words in (("KV.SWAP", "ROLLBACK", "b"), ("KV.DROP", "b")):
        before = node.bucket_generation(b"b")
        call(cluster, *words)
        assert (node.bucket_generation(b"b") == before) == is_refused
        if is_refused:
            assert isinstance(cluster.call(partial(node.delete_buckets, [ALL_BUCKETS])), Failure)
            call(cluster, *words, "FORCE")
            assert node.bucket_generation(b"b") != before


@pytest.mark.parametrize("change", ["delete", "delete all", "delete twice", "swap", "rollback"])
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_a_write_with_w_1_stays_only_if_it_came_after_the_change(change: str, conflicts: str) -> None:
    cluster = MembershipCluster()
    done(cluster.call(partial(cluster.nodes[1].set_bucket, b"b", {"conflicts": conflicts})))
    done(step(cluster, "swap", done(step(cluster, "stage"))["staged"]))
    staged = done(step(cluster, "stage"))["staged"]
    write(cluster, b"b", b"both", b"old", 3)
    separate(cluster, 3)
    if change == "delete twice":
        delete(cluster, b"b")
    assert isinstance(write(cluster, b"b", b"before", b"v", 3, w=1), PutResult)
    if change.startswith("delete"):
        delete(cluster, ALL_BUCKETS if change == "delete all" else b"b")
    else:
        done(step(cluster, change, staged if change == "swap" else 0))
    for key in (b"after", b"both", b"replaced"):
        assert isinstance(write(cluster, b"b", key, b"late", 3, w=1), PutResult)
    write(cluster, b"b", b"replaced", b"later")
    cluster.kill(3)
    cluster.come_back(3)
    reunite(cluster)
    assert [cluster.values(2, key) for key in (b"before", b"after", b"both")] == [[], [b"late"], [b"late"]]
    assert call(cluster, "GET", "b:replaced") == b"later"


@pytest.mark.parametrize(("count", "restores"), [(1, False), (1, True), (200, False)])
def test_of_a_collection_only_the_later_members_stay(count: int, restores: bool) -> None:
    cluster = MembershipCluster()
    backed_up, old, late = ([f"{kind}{index}" for index in range(count)] for kind in ("backed up", "old", "late"))
    add(cluster, backed_up)
    staged = done(step(cluster, "stage"))["staged"]
    if restores:
        records = [(stored_bucket(b"b", staged), key, body) for _, key, body in records_of(cluster)]
        assert isinstance(restore(cluster, records), Admin)
    add(cluster, old)
    separate(cluster, 3)
    done(step(cluster, "swap", staged))
    add(cluster, late, w=1)
    reunite(cluster)
    expected = late + backed_up * restores
    assert sorted(call(cluster, "SMEMBERS", "b:set")) == sorted(map(str.encode, expected))


def test_a_new_counter_stays_and_a_deleted_count_does_not_return() -> None:
    cluster = MembershipCluster()
    separate(cluster, 3)

    def increment(key: bytes) -> None:
        result = write(cluster, b"b", key, b"", 3, changes=(Change(ADD, COUNTER, 5),), w=1)
        assert isinstance(result, PutResult)

    increment(b"old")
    delete(cluster, b"b")
    for key in (b"old", b"new", b"new"):
        increment(key)
    reunite(cluster)
    assert call(cluster, "MGET", "b:old", "b:new") == [None, b"10"]
    assert cluster.counter("late_increments_dropped")


def test_a_row_of_a_cancelled_load_does_not_become_live() -> None:
    cluster = MembershipCluster()
    staged = done(step(cluster, "stage"))["staged"]
    separate(cluster, 3)
    delete(cluster, b"b")
    assert isinstance(write(cluster, stored_bucket(b"b", staged), b"k", b"row", 3, w=1), PutResult)
    reunite(cluster)
    assert cluster.values(1, b"k") == []


def test_level_2_rings_have_no_new_field() -> None:
    cluster = MembershipCluster(level=2)
    cluster.kill(3)
    delete(cluster, b"b")
    assert b"missed" not in cluster.nodes[1].rings.chain.confirmed.body
