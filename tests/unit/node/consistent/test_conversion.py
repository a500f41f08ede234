"""Buckets are converted to or from `conflicts=none` while they hold data and writes are under way."""

from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.requests import GetRequest, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.store import Admin
from quorate.node.available.plain.replacing import begin_second_round
from quorate.node.queries.listing.messages import ScanReply
from quorate.replica.new_versions import FirstRound
from quorate.values.consensus.records import decode_consensus_record, merge_encoded
from quorate.values.elements.changes import ADD, IF_ABSENT, Change
from quorate.values.elements.elements import COUNTER
from quorate.values.requests import ChangeElements, PutRequest
from tests.support.clusters.consensus_cluster import consensus_cluster, proposals_to, put, read_values
from tests.support.clusters.conversion_cluster import cluster_with_stalled_plan
from tests.support.clusters.exchange_cluster import stored_key
from tests.support.clusters.small_cluster import SmallCluster, messages_of
from tests.support.protocols.writes import make_write


def configure_bucket(cluster: SmallCluster, node: int, **changes: str) -> None:
    assert isinstance(cluster.call(lambda reply: cluster.nodes[node].admin.set_bucket(b"b", changes, reply)), Admin)
    cluster.world.run(50)


@pytest.mark.sample(2)
@pytest.mark.parametrize("between", ["lww", "siblings"])
@pytest.mark.parametrize("delete", [False, True])
def test_writes_made_while_a_bucket_was_temporarily_always_writable_are_not_lost(between: str, delete: bool) -> None:
    cluster = SmallCluster(3)
    first, second, third = cluster.preference_list(b"k")[0]
    configure_bucket(cluster, first, conflicts="none")
    put(cluster, first, b"1")
    cluster.world.run(50)
    configure_bucket(cluster, first, conflicts=between)
    for other in (first, second):
        cluster.cut(third, other)
    seen = cluster.get(first, b"k").context  # type: ignore[union-attr]
    assert isinstance(cluster.put(first, b"k", b"2", seen, delete=delete), PutResult)
    cluster.world.run(50)
    bodies = [body for body in cluster.bodies(b"k") if body is not None]
    assert (
        decode_consensus_record(merge_encoded(bodies)).siblings == decode_consensus_record(bodies[second - 1]).siblings
    )
    cluster.heal(introduced=True)
    configure_bucket(cluster, second, conflicts="none")
    cluster.kill(first)
    assert read_values(cluster, third) == ([] if delete else [b"2"])


def test_a_bucket_with_w_below_a_majority_is_filled_before_it_becomes_conflicts_none() -> None:
    cluster = SmallCluster(3, anti_entropy=True)
    first, second, third = cluster.preference_list(b"k")[0]
    configure_bucket(cluster, first, r="3", w="1")
    cluster.world.run(5_000)
    for other in (first, second):
        cluster.cut(third, other)
    assert isinstance(put(cluster, third, b"5"), PutResult)
    cluster.world.run(50)
    cluster.kill(third)
    cluster.heal()
    changes = {"conflicts": "none", "r": "default", "w": "default"}
    refused = cluster.call(lambda reply: cluster.nodes[first].admin.set_bucket(b"b", changes, reply))
    assert isinstance(refused, Failure), "only the third replica has the write"
    cluster.come_back(third)
    configure_bucket(cluster, first, **changes)
    assert cluster.nodes[first].view.bucket(b"b").properties == BucketProperties(
        conflicts="none", durability="fsync", strict=True, read_lease=True, undo=3_600
    )
    assert put(cluster, first, changes=(Change(ADD, COUNTER, 1),)).outcomes == (6,)


@pytest.mark.parametrize("change", [{"value": b"old"}, {"changes": (Change(ADD, COUNTER, 1),)}])
def test_a_write_delayed_past_a_conversion_to_conflicts_none_is_not_acknowledged(change: Any) -> None:
    cluster = cluster_with_stalled_plan(3)  # This makes the empty bucket convert without a plan of its own.
    first, second, _ = cluster.preference_list(b"k")[0]
    cluster.holds = messages_of(Write)
    answers: list[Any] = []
    cluster.nodes[second].admin.set_bucket(b"b", {"conflicts": "none"}, lambda result: None)
    cluster.run_until(lambda: bool(cluster.nodes[first].view.metadata.switching), "the change begins", step_ms=1)
    cluster.sent.clear()
    cluster.run_until(
        lambda: any(sender == first and isinstance(message, ScanReply) for sender, _, message in cluster.sent),
        "it reports for the last time that the bucket is empty",
        step_ms=1,
    )
    cluster.nodes[first].put(make_write(b"b", b"k", **change), answers.append)
    cluster.muted = {first}
    cluster.world.run(100)
    request = PutRequest(b"b", b"k", b"new", condition=IF_ABSENT)
    result = cluster.call(lambda reply: cluster.coordinate(second, request, reply, 1_000))
    assert result.done
    cluster.muted = set()
    cluster.release_held()
    cluster.world.run(3_000)
    assert read_values(cluster, second) == [b"new"]
    assert [answer.kind for answer in answers] == ["unknown" if "value" in change else "unavailable"]


def test_the_second_replication_round_of_a_put_writes_nothing_after_its_bucket_was_converted() -> None:
    cluster = SmallCluster(3)
    first = cluster.preference_list(b"k")[0][0]
    configure_bucket(cluster, first, conflicts="none")
    seen = put(cluster, first, b"1").context
    cluster.world.run(50)
    coordinator, body = cluster.nodes[first].router, cluster.bodies(b"k")[first - 1]
    assert body is not None
    result = cluster.call(
        lambda reply: begin_second_round(
            coordinator, stored_key(cluster, b"k"), FirstRound(body, seen, None), 2, 1_000, False, reply
        )
    )
    assert read_values(cluster, first) == [b"1"]
    assert result.kind == "unknown"


def test_requests_queued_on_a_conflicts_none_key_fail_when_its_bucket_becomes_always_writable() -> None:
    cluster = consensus_cluster(3)
    first, second, third = cluster.preference_list(b"k")[0]
    cluster.drops = proposals_to(first, second, third)
    answers: list[Any] = []
    cluster.nodes[first].put(PutRequest(b"b", b"k", b"2", timeout_ms=300), lambda result: None)
    cluster.world.run(5)
    cluster.nodes[first].put(PutRequest(b"b", b"k", b"3", timeout_ms=2_000), answers.append)
    add = (Change(ADD, COUNTER, 1),)
    cluster.nodes[first].put(ChangeElements(b"b", b"k", add, condition=IF_ABSENT, timeout_ms=2_000), answers.append)
    cluster.nodes[first].get(GetRequest(b"b", b"k", timeout_ms=2_000), answers.append)
    configure_bucket(cluster, second, conflicts="lww")
    cluster.world.run(1_000)
    assert [answer.kind for answer in answers] == ["unavailable"] * 3


@pytest.mark.sample(2)
@pytest.mark.parametrize("number", [1, 2, 3, 4])
def test_a_write_that_fails_during_a_conversion_names_the_conversion_as_the_cause(number: int) -> None:
    cluster = SmallCluster(4, anti_entropy=True)
    configure_bucket(cluster, 1, conflicts="none")
    put(cluster, 1, b"1")
    cluster.world.run(3_000)
    node, answers = cluster.nodes[number], list[Any]()
    cluster.nodes[1].admin.set_bucket(b"b", {"conflicts": "lww"}, lambda result: None)
    while node.view.bucket(b"b").uses_consensus:
        node.put(ChangeElements(b"b", b"k", (Change(ADD, COUNTER, 1),)), answers.append)
        cluster.world.run(1)
    cluster.world.run(3_000)
    causes = {answer.message for answer in answers if isinstance(answer, Failure)}
    assert causes and all("always writable" in cause for cause in causes), causes
