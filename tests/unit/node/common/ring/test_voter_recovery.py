"""A member that has lost its disk serves nothing until it has learned the newest ring."""

from collections import Counter
from typing import Any

import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.dynamo.quorum.messages import Read, ReadReply, Write, WriteReply
from quorate.interface.membership import Leave
from quorate.interface.store import Admin, KeysRequest
from quorate.metadata.current_ring import WIPED_STORE_ERROR as EMPTY
from quorate.metadata.paxos.ledger import Memory
from quorate.metadata.paxos.protocol import Ballot, Prepare, Promise, RecoveryQuestion, Refusal
from quorate.net.messages import Status
from quorate.node.common.ring.voter_recovery import ABSENT_VOTER_WAIT_MS, ASK_INTERVAL_MS
from quorate.replica.tombstones.messages import HoldsAsk, HoldsReply
from tests.support.clusters.exchange_cluster import stored_key
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.planted_bugs import caught

WIPED_NODE = 2


def is_serving(cluster: MembershipCluster, number: int = WIPED_NODE) -> bool:
    return cluster.nodes[number].view.serves


def voter_memory(cluster: MembershipCluster, number: int = WIPED_NODE) -> Memory:
    return cluster.nodes[number].rings.chain.memory


def cluster_with_data(size: int = 3) -> MembershipCluster:
    cluster = MembershipCluster(size)
    cluster.stock()
    return cluster


def restart_isolated(cluster: MembershipCluster) -> None:
    """Restart the wiped member while no other member is reachable."""
    cluster.wipe(WIPED_NODE)
    cluster.cut_links |= {
        pair
        for number in cluster.nodes
        if number != WIPED_NODE
        for pair in ((number, WIPED_NODE), (WIPED_NODE, number))
    }
    cluster.join(WIPED_NODE)


def set_ttl(cluster: MembershipCluster, node: int, ttl: int) -> Admin | Failure:
    result: Admin | Failure = cluster.call(
        lambda reply: cluster.nodes[node].admin.set_bucket(b"b", {"ttl": f"{ttl}"}, reply)
    )
    return result


def test_a_wiped_member_serves_nothing_until_it_gets_the_ring() -> None:
    cluster = cluster_with_data()
    restart_isolated(cluster)
    node = cluster.nodes[WIPED_NODE]
    plan = Leave("n1")
    calls: list[Any] = [
        cluster.get(WIPED_NODE, KEYS[0], 1),
        cluster.put(WIPED_NODE, KEYS[0], b"new", w=1),
        cluster.call(lambda reply: node.keys(KeysRequest(b"b"), reply)),
        set_ttl(cluster, WIPED_NODE, 9),
        cluster.call(lambda reply: node.admin.plans.commit(plan, "0" * 16, reply)),
        cluster.call(node.admin.plans.abort),
    ]
    for result in calls:
        assert isinstance(result, Failure) and result.kind == "unavailable", result
    assert sum(result.message == EMPTY for result in calls) >= 5
    cluster.cut_links.clear()
    cluster.muted = {1, 3}  # The node receives requests, but no answers.
    cluster.sent.clear()
    key = stored_key(cluster, KEYS[0])
    body = next(value for (_, place), value in cluster.engines[1].data.items() if place == key)
    node.on_message(1, Write(5, 1_000, 1, key, body, 0), 0.0)
    node.on_message(1, Read(6, 1_000, 1, key, True), 0.0)
    node.on_message(1, HoldsAsk(7, 1_000, 1, [(key, 1)]), 0.0)
    replies = [message for sender, _, message in cluster.sent if sender == WIPED_NODE]
    assert WriteReply(5, Status.FENCED) in replies
    assert ReadReply(6, Status.NOT_READY) in replies
    assert HoldsReply(7, Status.FENCED, []) in replies
    cluster.world.run(2 * ABSENT_VOTER_WAIT_MS)
    assert not is_serving(cluster)


def test_a_wiped_member_serves_under_the_newest_ring_once_all_peers_have_answered() -> None:
    cluster = cluster_with_data()
    cluster.wipe(WIPED_NODE)
    for ttl in (7, 8):
        assert isinstance(set_ttl(cluster, 1, ttl), Admin)
    cluster.join(WIPED_NODE)
    assert cluster.nodes[WIPED_NODE].ring().version == 1 and not is_serving(cluster)
    seen: list[tuple[bool, int]] = []
    for _ in range(100):
        seen.append((is_serving(cluster), cluster.nodes[WIPED_NODE].ring().version))
        cluster.world.run(1)
    assert not any(served and version < 3 for served, version in seen), "never by an older one"
    assert seen[-1] == (True, 3)
    assert cluster.nodes[WIPED_NODE].bucket_properties(b"b").ttl == 8
    assert voter_memory(cluster) is Memory.RECOVERED
    assert isinstance(set_ttl(cluster, WIPED_NODE, 9), Admin)
    cluster.world.run(20_000)
    cluster.check_agreement()


def test_a_wiped_member_eventually_serves_without_voting_if_one_member_stays_unreachable() -> None:
    cluster = cluster_with_data()
    cluster.wipe(WIPED_NODE)
    cluster.kill(3)
    cluster.join(WIPED_NODE)
    cluster.world.run(ABSENT_VOTER_WAIT_MS - 500)
    assert not is_serving(cluster)
    cluster.world.run(1_000)
    assert is_serving(cluster) and voter_memory(cluster) is Memory.LOST
    assert not isinstance(cluster.put(WIPED_NODE, b"new", b"v", w=2), Failure)
    refused = set_ttl(cluster, WIPED_NODE, 9)
    assert isinstance(refused, Failure) and "cannot vote" in refused.message
    answers: list[Admin | Failure] = []
    cluster.nodes[1].admin.set_bucket(b"b", {"ttl": "9"}, answers.append)
    cluster.run_until(lambda: bool(answers), "one vote of three decides nothing")
    assert isinstance(answers[0], Failure) and answers[0].kind == "unavailable"
    assert f"n{WIPED_NODE} cannot vote" in answers[0].message and "Start n3" in answers[0].message
    cluster.join(3)
    cluster.world.run(1_000)
    assert isinstance(set_ttl(cluster, 1, 9), Admin), "with the third one's vote"
    cluster.run_until(lambda: voter_memory(cluster) is not Memory.LOST, "and the wiped one votes again")
    assert isinstance(set_ttl(cluster, WIPED_NODE, 10), Admin)
    cluster.check_agreement()


def test_a_wiped_member_does_not_recover_from_a_minority_however_long_it_waits() -> None:
    cluster = cluster_with_data(5)
    cluster.wipe(WIPED_NODE)
    for number in (3, 4, 5):
        cluster.kill(number)
    cluster.join(WIPED_NODE)
    cluster.world.run(10 * ABSENT_VOTER_WAIT_MS)
    assert not is_serving(cluster)
    cluster.join(3)
    cluster.run_until(lambda: is_serving(cluster), "one more makes a majority")


def test_a_restart_does_not_skip_voter_recovery() -> None:
    cluster = cluster_with_data()
    restart_isolated(cluster)
    for _ in range(2):
        cluster.world.run(1_000)
        cluster.kill(WIPED_NODE)
        cluster.join(WIPED_NODE)
        assert not is_serving(cluster) and voter_memory(cluster) is Memory.LOST
    cluster.cut_links.clear()
    cluster.kill(WIPED_NODE)
    cluster.join(WIPED_NODE)
    cluster.run_until(lambda: is_serving(cluster), "it is told")


@pytest.mark.sample(1)
@pytest.mark.parametrize("where", ["write", "sync"])
def test_the_received_ring_is_durable_before_the_member_serves(where: str) -> None:
    cluster = cluster_with_data()
    cluster.wipe(WIPED_NODE)
    cluster.join(WIPED_NODE)
    engine = cluster.engines[WIPED_NODE]
    engine.held_syncs = []
    if where == "write":
        engine.failure = StorageError("EIO: input/output error")
    cluster.world.run(500)
    assert not is_serving(cluster)
    for done in engine.held_syncs:
        done(StorageError("EIO: input/output error"))
    cluster.world.run(2 * ABSENT_VOTER_WAIT_MS)
    assert not is_serving(cluster) and "EIO" in cluster.nodes[WIPED_NODE].read_only_mode.reason


def test_a_wiped_member_regains_its_vote_despite_slow_answers() -> None:
    cluster = cluster_with_data(5)
    assert isinstance(set_ttl(cluster, 1, 7), Admin), "from here on, all remember"
    cluster.delay_ms = dict.fromkeys(cluster.nodes, 2 * ASK_INTERVAL_MS)
    cluster.kill(5)
    cluster.wipe(WIPED_NODE)
    cluster.join(WIPED_NODE)
    cluster.run_until(lambda: voter_memory(cluster) is Memory.ABSTAINING, "enough can tell that it has not voted since")
    cluster.come_back(5)
    cluster.run_until(lambda: voter_memory(cluster) is Memory.RECOVERED, "all can")


def test_founding_a_cluster_takes_a_constant_number_of_requests_per_pair_of_nodes() -> None:
    questions = Counter()

    class CountingCluster(SmallCluster):
        def transmit(self, sender, target, message):
            questions[sender, target] += isinstance(message, RecoveryQuestion)
            super().transmit(sender, target, message)

    CountingCluster(size=8)
    assert 1 <= max(questions.values()) <= 2


def test_a_paxos_promise_survives_a_restart() -> None:
    cluster = cluster_with_data()
    base = cluster.nodes[2].rings.chain.ring.id
    cluster.nodes[2].on_message(3, Prepare(base, Ballot(9, 3)), 0.0)
    cluster.run_until(lambda: any(isinstance(message, Promise) for *_, message in cluster.sent), "n2 promises")
    cluster.kill(2)
    cluster.join(2)
    cluster.sent.clear()
    cluster.nodes[2].on_message(1, Prepare(base, Ballot(8, 1)), 0.0)
    cluster.world.run(50)
    assert [message.promised for *_, message in cluster.sent if isinstance(message, Refusal)] == [Ballot(9, 3)]


@pytest.mark.sources
def test_the_tests_catch_a_voter_that_forgets_its_promise() -> None:
    with caught("a-voter-forgets-at-a-restart"):
        test_a_paxos_promise_survives_a_restart()


@pytest.mark.sources
def test_the_tests_catch_a_wiped_voter_that_votes() -> None:
    with caught("a-voter-without-memory-votes"):
        test_a_wiped_member_eventually_serves_without_voting_if_one_member_stays_unreachable()
