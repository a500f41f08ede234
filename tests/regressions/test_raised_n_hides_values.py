"""The `n` of a bucket was raised, and acknowledged values were "not found".

Cassandra's operators meet the same after `ALTER KEYSPACE`, until a repair has run. The
new replicas counted for reads before they held anything, so R of them agreed that there was no such key. Who then
wrote upon nothing lost the old value for good. Now a new n is a plan with two sides, as a change of the members is:
new replicas are filled before they are read.
"""

from __future__ import annotations

import pytest

from quorate.core.ring.transition import Stage
from quorate.core.store import Admin, GetResult, PutResult
from tests.unit.membership_cluster import MembershipCluster

KEYS = [b"k%d" % index for index in range(50)]


@pytest.mark.parametrize(
    ("before", "after"), [({"n": "1"}, {"n": "3"}), ({"n": "2"}, {"n": "5"}), ({"n": "4"}, {"n": "5"})]
)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_every_value_is_found_at_every_moment(before: dict[str, str], after: dict[str, str], conflicts: str) -> None:
    cluster = MembershipCluster(5, anti_entropy=True)

    def set_bucket(**changes: str) -> None:
        done = cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", changes, reply))
        assert isinstance(done, Admin), done

    set_bucket(conflicts=conflicts, **before)
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"old"), PutResult)
    cluster.world.run(30_000)
    answers: list[object] = []
    cluster.nodes[1].set_bucket(b"b", after, answers.append)
    stages: dict[Stage | None, bool] = {}
    turn = 0
    while not (answers and cluster.steady()):
        stages[cluster.stage(1)] = True
        turn += 1
        key, number = KEYS[turn % len(KEYS)], 1 + turn % 5
        found = cluster.get(number, key)
        assert isinstance(found, GetResult) and found.siblings, (key, number, cluster.stage(number))
        if turn % 3 == 0:
            assert isinstance(cluster.put(number, key, b"new", found.context), PutResult)
    assert list(stages) == [None, Stage.READ_OLD, Stage.READ_NEW] or set(stages) == {None, *Stage}
    for key in KEYS:
        assert cluster.values(1, key, r=int(after["n"])) in ([b"old"], [b"new"])
    cluster.check_places()


def test_an_empty_bucket_changes_within_a_moment() -> None:
    """It stays the first thing that people type."""
    cluster = MembershipCluster(3, anti_entropy=True)
    for key in KEYS:
        cluster.put(1, key, b"of another bucket", bucket=b"full")
    began_ms = cluster.world.now_ms
    done = cluster.call(lambda reply: cluster.nodes[2].set_bucket(b"new", {"n": "2", "conflicts": "lww"}, reply))
    assert isinstance(done, Admin) and done.document["n"] == 2 and "becomes" not in done.document
    assert cluster.world.now_ms - began_ms < 100, "a message takes a millisecond here"


def test_a_bucket_with_much_data_answers_soon_and_says_what_it_becomes() -> None:
    cluster = MembershipCluster(3, anti_entropy=True)
    cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", {"n": "1"}, reply))
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"old"), PutResult)
    cluster.muted.add(3)  # So that it takes a while.
    done = cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", {"n": "3"}, reply))
    assert isinstance(done, Admin)
    assert (done.document["n"], done.document["becomes"]) == (1, {"n": 3, "r": 2, "w": 2})
    told = cluster.call(cluster.nodes[1].transfers)
    assert isinstance(told, Admin) and told.document["buckets"] == [
        {"bucket": "b", "before": {"n": 1, "r": 1, "w": 1}, "after": {"n": 3, "r": 2, "w": 2}}
    ]
    aborted = cluster.abort(1)
    assert isinstance(aborted, Admin)
    assert cluster.nodes[2].bucket_properties(b"b").n == 1
