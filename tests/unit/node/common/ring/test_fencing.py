"""Requests between nodes with different ring versions: clients see no error, and no node acts on an unsaved ring."""

from typing import Any

import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.dynamo.quorum.messages import ForwardReply, ReadReply, Write, WriteReply
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Leave, MembershipChange, Replace
from quorate.interface.store import Admin
from quorate.metadata import current_ring
from quorate.metadata.paxos.protocol import Assent, Prepare, Promise
from quorate.net.messages import PeerMessage, Status
from quorate.values.requests import PutRequest
from tests.support.clusters.exchange_cluster import stored_key
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster

LAGGING_NODE = 3
N5_LEAVES = Leave("n5")
IO_ERROR = StorageError("EIO: input/output error")


def cluster_with_lagging_node(change: MembershipChange = N5_LEAVES, finished: bool = False) -> MembershipCluster:
    """Return a cluster in which `LAGGING_NODE` reconnects just now, after missing the start of a plan, or all of it."""
    cluster = MembershipCluster(5)
    cluster.stock()
    if isinstance(change, Replace):
        cluster.wait_to_join(6)
        cluster.cut_links |= {(LAGGING_NODE, 6), (6, LAGGING_NODE)}
    for number in cluster.nodes:
        if number != LAGGING_NODE:
            cluster.cut(LAGGING_NODE, number)
    cluster.begin(1, change)
    cluster.until_stage(Stage.READ_OLD)
    if finished:
        cluster.until_stage(None)
        cluster.run_until(lambda: cluster.stage(1) is None, "the others finish without it")
    cluster.world.run(20)
    cluster.sent.clear()
    cluster.heal(introduced=True)
    passed = [Stage.CONNECT] * isinstance(change, Replace) + [Stage.READ_OLD] + [Stage.READ_NEW, None] * finished
    assert [cluster.nodes[number].ring().version for number in (LAGGING_NODE, 1)] == [1, 1 + len(passed)]
    return cluster


def messages_from(cluster: MembershipCluster, number: int, kind: type[Any]) -> list[Any]:
    return [message for sender, _, message in cluster.sent if sender == number and isinstance(message, kind)]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("coordinates", [True, False])
@pytest.mark.parametrize("what", ["get", "put"])
def test_a_coordinator_with_an_old_ring_completes_the_request_without_an_error(what: str, coordinates: bool) -> None:
    cluster = cluster_with_lagging_node()
    keys = [key for key in KEYS if (LAGGING_NODE in cluster.preference_list(key)[0]) == coordinates]
    answers: list[Any] = []
    for key in keys:
        if what == "get":
            cluster.nodes[LAGGING_NODE].get(GetRequest(b"b", key, 3), answers.append)
        else:
            request = PutRequest(b"b", key, b"new", w=3)
            cluster.nodes[LAGGING_NODE].put(request, answers.append)
    cluster.world.run(1_000)
    assert len(answers) == len(keys) > 3
    for answer in answers:
        assert isinstance(answer, GetResult if what == "get" else PutResult), answer
    if coordinates:
        assert cluster.counter("requests_begun_again") > 0
        assert cluster.counter("requests_of_an_older_ring") > 0
    cluster.check_agreement()
    for key in KEYS:
        expected = [b"new"] if what == "put" and key in keys else [b"v-" + key]
        assert cluster.read(LAGGING_NODE, key, 2) == expected


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("what", ["get", "put"])
def test_a_request_forwarded_to_a_former_coordinator_is_routed_again(what: str) -> None:
    """The sender has missed a whole plan, and forwards requests to former replicas."""
    cluster = cluster_with_lagging_node(change=Replace("n5", by="n6"), finished=True)
    answers: list[Any] = []
    for key in KEYS:
        if what == "get":
            cluster.nodes[LAGGING_NODE].get(GetRequest(b"b", key, 2), answers.append)
        else:
            cluster.nodes[LAGGING_NODE].put(PutRequest(b"b", key, b"new", w=2), answers.append)
    cluster.world.run(1_000)
    replies = [message.result for _, _, message in cluster.sent if isinstance(message, ForwardReply)]
    assert any(isinstance(result, Failure) and result.kind == "stale" for result in replies)
    assert len(answers) == len(KEYS)
    for answer in answers:
        assert isinstance(answer, GetResult if what == "get" else PutResult), answer
    cluster.run_until(lambda: cluster.ended == [5], "the one that was replaced ends")
    cluster.check_agreement()
    cluster.check_data(KEYS, lambda key: b"new" if what == "put" else b"v-" + key)
    cluster.check_places()


def test_a_replica_with_an_old_ring_adopts_the_new_one_before_it_answers() -> None:
    cluster = cluster_with_lagging_node()
    key = next(key for key in KEYS if cluster.preference_list(key)[0][:2] == [1, LAGGING_NODE])
    engine = cluster.engines[LAGGING_NODE]
    engine.held_syncs = []
    answers: list[Any] = []
    cluster.nodes[1].put(PutRequest(b"b", key, b"new", w=3), answers.append)
    cluster.nodes[1].get(GetRequest(b"b", key, 3), answers.append)
    cluster.world.run(50)
    node = cluster.nodes[LAGGING_NODE]
    assert node.ring().version == 1 and engine.held_syncs, "the ring is there, and not durable"
    assert messages_from(cluster, LAGGING_NODE, WriteReply) == messages_from(cluster, LAGGING_NODE, ReadReply) == []
    assert cluster.counter("requests_parked") > 0
    held, engine.held_syncs = engine.held_syncs, None
    for done in held:
        done(None)
    cluster.world.run(50)
    assert node.ring().version == 2
    assert {type(answer) for answer in answers} == {PutResult, GetResult}
    assert all(reply.status == Status.OK for reply in messages_from(cluster, LAGGING_NODE, WriteReply))


@pytest.mark.sample(1)
@pytest.mark.parametrize("where", ["write", "sync"])
def test_a_disk_failure_while_storing_a_vote_fences_the_node(where: str) -> None:
    cluster = cluster_with_lagging_node()
    engine = cluster.engines[LAGGING_NODE]
    if where == "write":
        engine.failure = IO_ERROR
    else:
        engine.held_syncs = []
    key = next(key for key in KEYS if LAGGING_NODE in cluster.preference_list(key)[0][1:])
    answers: list[Any] = []
    cluster.nodes[1].put(PutRequest(b"b", key, b"new", w=3), answers.append)
    cluster.world.run(20)
    for done in engine.held_syncs or []:
        done(IO_ERROR)
    cluster.world.run(20)
    node = cluster.nodes[LAGGING_NODE]
    assert "EIO" in node.read_only_mode.reason
    assert node.ring().version == 1, "it goes by what it could write down"
    assert messages_from(cluster, LAGGING_NODE, WriteReply) == []
    engine.failure, engine.held_syncs = None, None
    cluster.kill(LAGGING_NODE)
    cluster.join(LAGGING_NODE)
    cluster.check_agreement()


@pytest.mark.parametrize("number", [1, 2])
def test_no_vote_leaves_a_node_before_it_is_durable(number: int) -> None:
    """This holds for the proposer's own vote and for those of others."""
    cluster = MembershipCluster(3)
    cluster.kill(3)
    engine = cluster.engines[number]
    engine.held_syncs = []
    answers: list[Admin | Failure] = []
    cluster.nodes[1].admin.set_bucket(b"b", {"ttl": "9"}, answers.append)
    cluster.world.run(50)
    assert engine.held_syncs
    assert [messages_from(cluster, number, kind) for kind in (Promise, Assent, Prepare)] == [[], [], []]
    released = 0
    while not answers:
        held, engine.held_syncs = engine.held_syncs, []
        for done in held:
            released += 1
            done(None)
        cluster.world.run(50)
    assert isinstance(answers[0], Admin) and released >= 2


def write_of(cluster: MembershipCluster, number: int, remaining_ms: int = 1_000) -> PeerMessage:
    return Write(number, remaining_ms, 99, stored_key(cluster, b"k1"), b"x" * 100, 0)


def test_requests_that_wait_for_a_ring_are_bounded_in_number_bytes_and_time(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = MembershipCluster(3)
    counters = cluster.nodes[2].ports.counters
    monkeypatch.setattr(current_ring, "PARKED_MESSAGES_MAX", 5)
    for number in range(8):
        cluster.nodes[2].on_message(1, write_of(cluster, number), 0.0)
    assert (counters["requests_parked"], counters["requests_not_parked"]) == (5, 3)
    cluster.world.run(current_ring.PARKED_MAX_MS + 10)
    monkeypatch.setattr(current_ring, "PARKED_MESSAGES_MAX", 50)
    monkeypatch.setattr(current_ring, "PARKED_BYTES_MAX", 250)
    for number in range(8):
        cluster.nodes[2].on_message(1, write_of(cluster, number), 0.0)
    assert (counters["requests_parked"], counters["requests_not_parked"]) == (7, 9), "the old ones are gone"


def test_requests_that_wait_for_a_ring_are_dropped_after_their_deadline() -> None:
    cluster = cluster_with_lagging_node()
    key = stored_key(cluster, KEYS[0])
    engine = cluster.engines[LAGGING_NODE]
    engine.held_syncs = []
    stored = cluster.engines[1].data
    body = next(value for (_, place), value in stored.items() if place == key)
    cluster.nodes[LAGGING_NODE].on_message(1, Write(5, 100, 2, key, body, 0), 0.0)
    cluster.world.run(150)
    for done in engine.held_syncs:
        done(None)
    cluster.world.run(5)
    assert cluster.nodes[LAGGING_NODE].ring().version == 2
    assert cluster.nodes[LAGGING_NODE].ports.counters["expired_requests_dropped"] == 1
    assert messages_from(cluster, LAGGING_NODE, WriteReply) == []
