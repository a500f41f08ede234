"""Buckets without conflicts on a small cluster: a majority of each key's replicas decides its writes."""

from functools import partial
from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.base.limits import CONSENSUS_OPERATIONS_MAX
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.versions.record_types import Context
from quorate.interface.store import Admin, KeysRequest
from quorate.replica.consensus.messages import Prepare
from quorate.values.consensus import records
from quorate.values.elements.changes import ADD, ASSIGN, IF_ABSENT, IF_PRESENT, IF_UNCHANGED, Change
from quorate.values.elements.elements import COUNTER, HASH
from quorate.values.requests import PutRequest
from tests.support.clusters.consensus_cluster import put, read_values
from tests.support.clusters.exchange_cluster import damage_record
from tests.support.clusters.small_cluster import SmallCluster

CONFLICTS_NONE = BucketProperties(conflicts="none", strict=True)


def new_cluster(size: int = 3, **more: Any) -> SmallCluster:
    return SmallCluster(size, defaults=CONFLICTS_NONE, **more)


def test_each_put_replaces_the_previous_one_whichever_node_coordinates() -> None:
    cluster = new_cluster()
    for number, node in enumerate([1, 2, 3, 1, 2, 3]):
        assert isinstance(put(cluster, node, b"%d" % number), PutResult)
        for reader in (1, 2, 3):
            assert read_values(cluster, reader) == [b"%d" % number]


def test_a_conflicts_none_put_and_get_each_take_one_round_trip() -> None:
    cluster = new_cluster()
    first = cluster.preference_list(b"k")[0][0]
    put(cluster, first, b"1")
    cluster.world.run(50)
    cluster.sent.clear()
    put(cluster, first, b"2")
    assert [type(message).__name__ for _, _, message in cluster.sent] == ["Accept", "Accepted"]
    cluster.apply_tails()
    cluster.sent.clear()
    assert read_values(cluster, first) == read_values(cluster, first % 3 + 1) == [b"2"]
    assert [type(message).__name__ for _, _, message in cluster.sent] == ["Accept", "Accepted", "Read", "ReadReply"]


def test_a_conflicts_none_read_asks_a_majority_even_if_it_requests_r_1() -> None:
    cluster = new_cluster()
    first, _, third = cluster.preference_list(b"k")[0]
    put(cluster, first, b"1")
    cluster.cut(first, third)
    put(cluster, first, b"2")
    result = cluster.call(lambda reply: cluster.nodes[third].get(GetRequest(b"b", b"k", 1), reply))
    assert [sibling.value for sibling in result.siblings] == [b"2"]


def test_conditional_writes_apply_only_if_the_condition_holds() -> None:
    cluster = new_cluster()
    refused = put(cluster, 1, b"x", condition=IF_PRESENT)
    assert not refused.done and not refused.before.found
    assert put(cluster, 2, b"1", condition=IF_ABSENT).done
    refused = put(cluster, 3, b"2", condition=IF_ABSENT)
    assert not refused.done and refused.before.siblings[0].value == b"1"
    seen = put(cluster, 1, b"3").context
    assert put(cluster, 2, b"4", context=seen, condition=IF_UNCHANGED).done
    assert not put(cluster, 2, b"5", context=seen, condition=IF_UNCHANGED).done
    assert read_values(cluster, 3) == [b"4"]


def test_a_retried_write_is_applied_once_whatever_was_written_since() -> None:
    cluster = new_cluster()
    seen = put(cluster, 1, b"5").context
    first = {"context": seen, "condition": IF_UNCHANGED, "operation": 7}
    assert put(cluster, 2, b"6", **first).done
    assert put(cluster, 3, b"7", operation=8).done
    for again in ({**first}, {"operation": 7}, {"operation": 7, "condition": IF_ABSENT}):
        result = put(cluster, 1, b"6", **again, repeated=True)
        assert result.done and read_values(cluster, 2) == [b"7"] and not result.context.time
        assert not put(cluster, 1, b"8", context=result.context, condition=IF_UNCHANGED).done, "it has not seen the 7"
    put(cluster, 2, changes=(Change(ADD, COUNTER, 1),))
    put(cluster, 3, delete=True, operation=9)
    assert put(cluster, 1, b"7", operation=8, repeated=True).done
    assert read_values(cluster, 1) == []


def test_a_conditional_write_that_failed_once_is_not_applied_by_a_later_attempt() -> None:
    cluster = new_cluster()
    late = {"condition": IF_PRESENT, "operation": 7}
    assert not put(cluster, 1, b"1", **late, repeated=True).done
    put(cluster, 2, b"2")
    for repeated in (False, True):
        assert not put(cluster, 3, b"1", **late, repeated=repeated).done
        assert read_values(cluster, 1) == [b"2"]
    assert not put(cluster, 3, b"4", condition=IF_ABSENT, operation=8, repeated=True).done
    put(cluster, 2, delete=True)
    assert not put(cluster, 1, b"4", condition=IF_ABSENT, operation=8).done
    assert put(cluster, 1, b"4", condition=IF_ABSENT, operation=9).done


def test_a_retried_delete_of_an_absent_key_does_not_delete_a_later_value() -> None:
    cluster = new_cluster()
    assert put(cluster, 1, delete=True, operation=7, repeated=True).done
    put(cluster, 2, b"2")
    put(cluster, 3, delete=True, operation=7)
    assert read_values(cluster, 1) == [b"2"]


def test_a_retried_write_keeps_elements_that_were_added_since() -> None:
    cluster = new_cluster()
    put(cluster, 1, b"5", operation=7)
    put(cluster, 2, changes=(Change(ADD, COUNTER, 1),))
    seen = put(cluster, 3, b"5", operation=7, repeated=True).context
    assert not put(cluster, 1, b"8", context=seen, condition=IF_UNCHANGED).done
    assert read_values(cluster, 1) == [b"6"]


def test_a_retry_has_an_unknown_outcome_once_later_writes_have_evicted_its_operation_id() -> None:
    cluster = new_cluster()
    seen = put(cluster, 1, b"5").context
    for number in range(CONSENSUS_OPERATIONS_MAX):
        put(cluster, 1 + number % 3, b"6", operation=1 + number)
    again = {"context": seen, "condition": IF_UNCHANGED, "repeated": True}
    assert put(cluster, 1, b"6", **again, operation=1).done
    assert not put(cluster, 1, b"6", **again, operation=1000).done
    latest = put(cluster, 2, b"7", operation=2000).context
    assert put(cluster, 1, b"6", **again, operation=1).kind == "unknown"
    assert put(cluster, 1, b"8", context=latest, condition=IF_UNCHANGED, operation=3000, repeated=True).done


def test_element_writes_report_exact_counts() -> None:
    cluster = new_cluster()
    increment = Change(ADD, COUNTER, 1)
    assert [put(cluster, node, changes=(increment,)).outcomes for node in (1, 2, 3)] == [(1,), (2,), (3,)]
    assert read_values(cluster, 2) == [b"3"]
    wrong = put(cluster, 2, changes=(Change(ASSIGN, HASH + b"f", b"v"),))
    assert isinstance(wrong, Failure) and wrong.kind == "wrong type"


def test_siblings_from_before_a_conversion_are_read_as_the_latest_value() -> None:
    cluster = SmallCluster(3)
    for text in (b"1", b"2"):
        put(cluster, 1, text, context=Context({}, 0))
    assert read_values(cluster, 1) == [b"1", b"2"]
    changes = {"conflicts": "none", "drop_siblings": "true"}
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", changes, reply))
    cluster.world.run(50)
    for node in (1, 2, 3):
        assert read_values(cluster, node) == [b"2"]
        listed = cluster.call(partial(cluster.nodes[node].keys, KeysRequest(b"b", values=True)))
        assert [sibling.value for sibling in listed.results[0].siblings] == [b"2"]
    seen = cluster.get(2, b"k")
    assert isinstance(seen, GetResult)
    assert put(cluster, 3, b"3", context=seen.context, condition=IF_UNCHANGED).done


def test_a_write_succeeds_if_a_replica_is_lost_just_before_the_proposal_is_sent() -> None:
    cluster = new_cluster()
    first, other = cluster.preference_list(b"k")[0][:2]
    put(cluster, first, b"1")

    def put_and_lose(reply: Any) -> None:
        cluster.nodes[first].put(PutRequest(b"b", b"k", b"2"), reply)
        cluster.cut(first, other)

    assert cluster.call(put_and_lose).done
    assert read_values(cluster, first) == [b"2"]


def test_without_a_majority_both_writes_and_reads_fail() -> None:
    cluster = new_cluster()
    put(cluster, 1, b"1")
    for other in (2, 3):
        cluster.cut(1, other)
    assert put(cluster, 1, b"2").kind == "unavailable"
    assert read_values(cluster, 1).kind == "unavailable"
    assert put(cluster, 2, b"3").done and read_values(cluster, 3) == [b"3"]
    cluster.heal(introduced=True)
    cluster.world.run(1_000)
    assert read_values(cluster, 1) == [b"3"]


@pytest.mark.parametrize("nodes", [3, 5])
def test_another_replica_takes_over_when_the_leader_fails(nodes: int) -> None:
    cluster = new_cluster(nodes)
    first, second, third = cluster.preference_list(b"k")[0]
    put(cluster, first, b"1")
    cluster.kill(first)
    assert read_values(cluster, second) == [b"1"]
    assert put(cluster, third, b"2").done
    cluster.come_back(first)
    cluster.world.run(1_000)
    assert read_values(cluster, first) == [b"2"]
    assert put(cluster, first, b"3", condition=IF_PRESENT).before is None


def put_on_two_replicas(cluster: SmallCluster) -> list[int]:
    """Put a value that the last of the three replicas does not get. Returns the replicas in preference order."""
    replicas = list(cluster.preference_list(b"k")[0])
    put(cluster, replicas[0], b"old")
    cluster.world.run(50)
    for other in replicas[:2]:
        cluster.cut(other, replicas[2])
    assert put(cluster, replicas[0], b"new").done
    cluster.world.run(50)
    return replicas


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("loss", "durability"),
    [("disk", "os"), ("snapshot", "os"), ("snapshot", "fsync"), ("damage", "os")],
)
def test_a_replica_that_has_lost_its_votes_abstains_until_it_has_recovered_from_its_peers(
    loss: str, durability: Any
) -> None:
    defaults = BucketProperties(conflicts="none", strict=True, durability=durability)
    cluster = SmallCluster(3, defaults=defaults, anti_entropy=True)
    snapshot = dict(cluster.engines[cluster.preference_list(b"k")[0][0]].data)
    first, second, third = put_on_two_replicas(cluster)
    version = cluster.nodes[second].view.version
    if loss == "damage":
        cluster.apply_tails()
        damage_record(cluster, first, b"k")
    cluster.kill(first)
    if loss == "disk":
        cluster.wipe(first)
    elif loss == "snapshot":
        cluster.set_back(first, snapshot, machine_restarts=False)
    cluster.kill(second)
    cluster.heal()
    cluster.come_back(first)
    cluster.world.run(20_000)
    assert read_values(cluster, third).kind == "unavailable", "the old value has a majority that does not remember"
    assert put(cluster, third, b"lost").kind in ("unavailable", "unknown"), "it may wait at another replica"
    cluster.world.run(200)
    cluster.come_back(second)
    cluster.world.run(20_000)
    assert read_values(cluster, first) == [b"new"]
    assert cluster.nodes[first].view.version > version
    cluster.kill(second)
    assert read_values(cluster, first) == [b"new"] and put(cluster, first, b"newer").done


def test_a_leaders_term_ends_when_the_ring_version_changes() -> None:
    cluster = new_cluster()
    first = cluster.preference_list(b"k")[0][0]
    put(cluster, first, b"1")
    cluster.apply_tails()
    assert isinstance(
        cluster.call(lambda reply: cluster.nodes[first].admin.set_bucket(b"x", {"ttl": "5"}, reply)), Admin
    )
    cluster.world.run(1_000)
    cluster.sent.clear()
    put(cluster, first, b"2")
    assert any(isinstance(message, Prepare) for _, _, message in cluster.sent)


def test_a_write_during_a_plan_needs_a_majority_of_both_old_and_new_replicas() -> None:
    before, after = (1, 2, 3), (3, 4, 5)
    assert records.is_majority((before, after), (2, 3, 4))
    assert not records.is_majority((before, after), before)
    assert not records.is_majority((before, after), after)


@pytest.mark.parametrize("age_ms", [0, 50, 200])
def test_a_new_cluster_supports_conflicts_none_buckets_immediately(age_ms: int) -> None:
    cluster = SmallCluster(3, anti_entropy=True)
    cluster.world.run(age_ms)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"conflicts": "none"}, reply))
    assert isinstance(put(cluster, 1, b"1"), PutResult)
