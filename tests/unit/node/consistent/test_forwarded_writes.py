"""A node retries a forwarded consensus write if the proposer fails. The write is applied once, and gets its original
reply."""

from typing import Any

import pytest
from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.store import ExpiryRequest
from quorate.values.consensus.completions import REPLIES_BYTES_MAX
from quorate.values.consensus.records import decode_consensus_record
from quorate.values.elements.changes import ADD, ADDED, ASSIGN, EXCHANGE, IF_ABSENT, Change
from quorate.values.elements.elements import COUNTER, SET
from quorate.values.flat_writes import ForwardPut
from quorate.values.requests import ChangeElements, DataWrite, Delivery, PutRequest
from tests.support.clusters.small_cluster import SmallCluster

INCREMENT_REQUEST = ChangeElements(b"b", b"k", (Change(ADD, COUNTER, 1),))


class ForwardingScenario:
    """Forwards writes from `origin` to `proposer`, the first replica. `origin` is a replica only if `size` is 3."""

    def __init__(self, size: int = 3, **more: Any) -> None:
        self.cluster = SmallCluster(size, defaults=BucketProperties(conflicts="none", strict=True), **more)
        replicas, others = self.cluster.preference_list(b"k")
        self.proposer, self.second_replica, self.origin = replicas[0], replicas[1], (others or replicas)[-1]
        self.replies: list[Any] = []

    def send(self, request: DataWrite, node: int = 0) -> None:
        self.cluster.nodes[node or self.origin].put(request, self.replies.append)

    def fail(self, how: str, after_ms: int) -> None:
        cluster = self.cluster
        cluster.world.run(after_ms)
        if how == "kill":
            cluster.kill(self.proposer)
        elif how == "pause":
            cluster.muted.add(self.proposer)
        else:
            cluster.cut(self.proposer, self.origin)
        cluster.world.run(1_100)

    def replay_first_attempt(self) -> None:
        """The proposer resumes, and finds the request in its socket buffer."""
        cluster = self.cluster
        first = next(message for _, _, message in cluster.sent if isinstance(message, ForwardPut))
        cluster.muted.clear()
        cluster.transmit(self.origin, self.proposer, first)
        cluster.world.run(1_100)

    def value(self) -> list[bytes]:
        return self.cluster.values(self.origin, b"k")


@pytest.mark.sample(1)
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("how", ["kill", "pause", "cut"])
@pytest.mark.parametrize("after_ms", range(9))
def test_each_forwarded_increment_counts_once_and_gets_its_own_reply(size: int, how: str, after_ms: int) -> None:
    scene = ForwardingScenario(size)
    for _ in range(150):
        scene.send(INCREMENT_REQUEST)
        scene.send(INCREMENT_REQUEST, scene.second_replica)
    scene.fail(how, after_ms)
    assert [reply for reply in scene.replies if isinstance(reply, Failure)] == []
    assert sorted(reply.outcomes[0] for reply in scene.replies) == list(range(1, 301))
    assert scene.value() == [b"300"]


@pytest.mark.parametrize("after_ms", range(6))
@pytest.mark.parametrize(
    ("request_", "outcomes"),
    [
        (PutRequest(b"b", b"k", b"new", condition=IF_ABSENT), ()),
        (ChangeElements(b"b", b"k", (Change(ASSIGN, SET + b"m"),)), (ADDED,)),
        (ChangeElements(b"b", b"k", (Change(EXCHANGE, b"", b"new"),)), (None,)),
    ],
)
def test_a_retried_write_does_not_see_its_own_first_attempt(request_: DataWrite, outcomes: Any, after_ms: int) -> None:
    scene = ForwardingScenario()
    scene.send(request_)
    scene.fail("kill", after_ms)
    assert [(reply.done, reply.outcomes) for reply in scene.replies] == [(True, outcomes)]


@pytest.mark.parametrize("strings_only", [False, True])
@pytest.mark.parametrize("after_ms", range(7))
def test_a_forwarded_ttl_change_reports_the_previous_ttl(after_ms: int, strings_only: bool) -> None:
    scene = ForwardingScenario()
    scene.cluster.put(scene.proposer, b"k", b"value", ttl_ms=60_000)
    request = ExpiryRequest(b"b", b"k", 0, strings_only=strings_only)
    scene.cluster.nodes[scene.origin].change_expiry(request, scene.replies.append)
    scene.fail("kill", after_ms)
    (before,) = scene.replies[0].siblings
    assert before.expiry_ms > 0
    assert before.value == b"value" or not strings_only


@pytest.mark.sample(1)
@pytest.mark.parametrize("later_writes", [0, 100])
def test_a_first_attempt_that_arrives_after_its_retry_is_not_applied(later_writes: int) -> None:
    scene = ForwardingScenario()
    scene.send(INCREMENT_REQUEST)
    scene.fail("pause", 0)
    for _ in range(later_writes):
        assert isinstance(scene.cluster.put(scene.origin, b"k", changes=INCREMENT_REQUEST.changes), PutResult)
    scene.replay_first_attempt()
    assert scene.value() == [b"%d" % (1 + later_writes)]


@pytest.mark.parametrize(("attempt", "rings_ago"), [(1, 0), (0, 1)], ids=["a repeat", "a late first attempt"])
def test_a_write_forwarded_by_a_node_that_has_left_is_not_applied_twice(attempt: int, rings_ago: int) -> None:
    """The departed node may still serve clients, but consensus keys keep no completion records for it."""
    scene = ForwardingScenario()
    version = scene.cluster.nodes[scene.proposer].view.version
    first = Delivery(member=9, incarnation=1, number=1, floor=1, ring_version=version)
    for delivery in (first, replace(first, attempt=attempt, ring_version=version - rings_ago)):
        scene.send(replace(INCREMENT_REQUEST, delivery=delivery), scene.proposer)
        scene.cluster.world.run(100)
    assert (scene.replies[0].outcomes, scene.replies[1].kind) == ((1,), "unknown")
    assert scene.value() == [b"1"]


@pytest.mark.parametrize(
    ("bucket", "settings", "restarts", "is_known"),
    [
        (b"other", [{"ttl": "60"}, {"ttl": "70"}, {"ttl": "80"}], False, True),
        (b"table", [{"conflicts": "none"}], False, True),
        (b"b", [{"conflicts": "lww"}, {"conflicts": "none"}], False, False),
        (b"b", [{"conflicts": "lww"}, {"conflicts": "none"}], True, False),
    ],
)
def test_a_retry_gets_its_original_reply_unless_its_bucket_was_converted(bucket, settings, restarts, is_known) -> None:
    scene = ForwardingScenario()
    cluster = scene.cluster

    def change(bucket: bytes, changes: dict[str, str]) -> None:
        cluster.nodes[1].admin.set_bucket(bucket, changes, lambda _: None)
        cluster.world.run(5_000)

    change(b"table", {"conflicts": "siblings"})
    version = cluster.nodes[scene.proposer].view.version
    first = Delivery(member=scene.origin, incarnation=1, number=1, floor=1, ring_version=version)
    scene.send(replace(INCREMENT_REQUEST, delivery=first), scene.proposer)
    cluster.world.run(100)
    for changes in settings:
        change(bucket, changes)
    if restarts:
        cluster.kill(scene.proposer)
        cluster.join(scene.proposer)
        cluster.world.run(5_000)
    assert cluster.nodes[scene.proposer].view.version > version + 1
    scene.send(replace(INCREMENT_REQUEST, delivery=replace(first, attempt=1)), scene.proposer)
    cluster.world.run(100)
    repeat = scene.replies[1]
    assert repeat.outcomes == (1,) if is_known else repeat.kind == "unknown"
    assert scene.value() == [b"1"]


def test_a_failed_conditional_write_is_not_applied_by_a_late_first_attempt() -> None:
    scene = ForwardingScenario()
    scene.cluster.put(scene.proposer, b"k", b"taken")
    scene.send(PutRequest(b"b", b"k", b"mine", condition=IF_ABSENT))
    scene.fail("pause", 0)
    assert not scene.replies[0].done
    assert isinstance(scene.cluster.put(scene.second_replica, b"k", delete=True, operation=7), PutResult)
    scene.replay_first_attempt()
    assert scene.value() == []


def test_a_key_keeps_one_completion_record_per_forwarding_node() -> None:
    scene = ForwardingScenario()
    for _ in range(2):
        for _ in range(20):
            assert isinstance(scene.cluster.put(scene.origin, b"k", changes=INCREMENT_REQUEST.changes), PutResult)
        scene.cluster.kill(scene.origin)
        scene.cluster.come_back(scene.origin)
        scene.cluster.world.run(3_000)
    assert scene.value() == [b"40"]
    body = scene.cluster.bodies(b"k")[scene.proposer - 1]
    assert body is not None
    assert [len(sender.results) for sender in decode_consensus_record(body).senders] == [1]


def test_a_write_from_a_non_replica_succeeds_once_when_the_leader_is_paused() -> None:
    scene = ForwardingScenario(5)
    scene.send(INCREMENT_REQUEST)
    scene.cluster.world.run(500)
    scene.send(INCREMENT_REQUEST)
    scene.fail("pause", 0)
    assert [reply.outcomes for reply in scene.replies] == [(1,), (2,)]


def test_a_retry_has_an_unknown_outcome_if_the_reply_was_too_large_to_store() -> None:
    scene = ForwardingScenario()
    scene.cluster.put(scene.proposer, b"k", bytes(REPLIES_BYTES_MAX))
    scene.cluster.world.run(2_000)  # The origin has been idle, and so gets no early reply.
    scene.send(ChangeElements(b"b", b"k", (Change(EXCHANGE, b"", b"new"),)))
    scene.fail("kill", 2)
    assert [reply.kind for reply in scene.replies] == ["unknown"]
    assert scene.value() == [b"new"]


def test_a_forwarded_write_without_a_majority_has_an_unknown_outcome() -> None:
    scene = ForwardingScenario()
    scene.send(INCREMENT_REQUEST)
    scene.cluster.kill(scene.second_replica)
    scene.fail("kill", 1)
    assert [reply.kind for reply in scene.replies] == ["unknown"]


@pytest.mark.parametrize("apart_ms", range(4))
def test_competing_proposers_both_finish_while_the_third_replica_is_paused(apart_ms: int) -> None:
    scene = ForwardingScenario()
    scene.cluster.muted.add(scene.proposer)
    for node in (scene.second_replica, scene.origin):
        scene.cluster.coordinate(node, INCREMENT_REQUEST, scene.replies.append, remaining_ms=1_000)
        scene.cluster.world.run(apart_ms)
    scene.cluster.world.run(500)
    assert sorted(reply.outcomes for reply in scene.replies) == [(1,), (2,)]


@pytest.mark.parametrize("operation", [0, 7])
def test_a_write_waits_for_a_stalled_leader_up_to_the_configured_limit(operation: int) -> None:
    scene = ForwardingScenario(options=NodeOptions(request_timeout_ms=30_000))
    scene.cluster.put(scene.proposer, b"k", b"first")
    scene.cluster.delay_ms[scene.proposer] = 1_500
    scene.send(PutRequest(b"b", b"k", b"value", operation=operation), scene.proposer)
    scene.cluster.world.run(10_000)
    assert [isinstance(reply, PutResult) for reply in scene.replies] == [True]
