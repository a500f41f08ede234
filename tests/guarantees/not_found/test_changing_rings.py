"""No read misses an acknowledged write while the members, `n`, `r` or `w` change."""

from itertools import combinations
from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.repair.messages import TreeRoots
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.ring.preference import PreferenceLists
from quorate.dynamo.ring.transition import Stage
from quorate.dynamo.versions.record import EMPTY_CONTEXT
from quorate.dynamo.versions.version_vectors import descends, end_of_block
from quorate.interface.membership import Replace
from quorate.interface.store import Admin
from quorate.values.requests import PutRequest
from tests.support.clusters.membership_cluster import KEYS as ALL_KEYS
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import no_messages
from tests.support.scenarios.collecting import lose_hints
from tests.support.scenarios.commands import each_always_writable_kind
from tests.support.scenarios.links import ring_messages_of, strict_cluster
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.steps import configure_bucket

# --- Some members learn of a new ring late. They read what the others write, and write what the others read. Compare
# scylladb#6128.


GONE, NEWCOMER = 5, 6
BEFORE, CONNECT, READ_OLD, READ_NEW, AFTER = "before", "connect", "read old", "read new", "after"
PLAN_PHASES = [BEFORE, CONNECT, READ_OLD, READ_NEW, AFTER]
STAGE_BY_PHASE = {BEFORE: None, READ_OLD: Stage.READ_OLD, READ_NEW: Stage.READ_NEW, AFTER: None}
PHASE_PAIRS = list(combinations([BEFORE, READ_OLD, READ_NEW, AFTER], 2))
"""Pairs of plan phases. `CONNECT` is left out, because the placement does not change while the joining node
connects."""
TIMEOUT_MS = 50_000
KEYS = ALL_KEYS[:16]
R = W = 2


def operator_node(deaf: tuple[int, ...]) -> int:
    """Return the node that receives the operator's commands."""
    return next(number for number in (2, 3, 4) if number not in deaf)


def is_plan_blocked(cluster: MembershipCluster, deaf: tuple[int, ...]) -> bool:
    """Return whether two replicas of a moving partition receive no messages, which blocks the plan for all
    nodes."""
    before = PreferenceLists(cluster.ring)
    replicas = [before.replicas(partition, 3) for partition in range(cluster.ring.partitions)]
    return any(GONE in places and sum(number in places for number in deaf) >= R for places in replicas)


def advance_plan(cluster: MembershipCluster, deaf: tuple[int, ...], begin: str, end: str, limit_ms: float) -> bool:
    """Advance all nodes that receive messages to the next stage. Returns False if they do not get there in time."""
    if begin == BEFORE:
        cluster.begin(operator_node(deaf), Replace(f"n{GONE}", by=f"n{NEWCOMER}"))
    version = 1 + PLAN_PHASES.index(end)
    until_ms = cluster.world.now_ms + limit_ms
    while cluster.world.now_ms < until_ms:
        hearing = [number for number in cluster.running() if number not in deaf]
        if NEWCOMER in hearing and all(cluster.nodes[number].ring().version == version for number in hearing):
            return True
        cluster.world.run(1)
    return False


def cluster_with_mixed_stages(older: str, newer: str, deaf: tuple[int, ...]) -> tuple[MembershipCluster, bool]:
    """Return a cluster in which the `deaf` nodes, which get no ring messages, are at plan stage `older` and the others
    at `newer`. Also returns whether that state was reached."""
    cluster = strict_cluster(5)
    cluster.stock()
    cluster.wait_to_join(NEWCOMER)
    if older != BEFORE:
        assert advance_plan(cluster, (), BEFORE, older, 60_000)
    for number in deaf if older == BEFORE else ():
        # Cut these nodes off: a joining node syncs with all reachable members, and would wait for those with the old
        # ring.
        for other in set(cluster.running()) - set(deaf):
            cluster.cut(number, other)
        cluster.cut_links |= {(number, NEWCOMER), (NEWCOMER, number)}
    cluster.drops = ring_messages_of(deaf)
    reached = advance_plan(cluster, deaf, older, newer, 20_000)
    cluster.heal()
    cluster.world.run(10)
    for number in deaf:
        assert cluster.nodes[number].ring().version == 1 + PLAN_PHASES.index(older)
    return cluster, reached


def put_all(cluster: MembershipCluster, node: int, prefix: bytes) -> dict[bytes, Any]:
    answers: dict[bytes, Any] = {}
    for key in KEYS:
        request = PutRequest(b"b", key, prefix + key, context=EMPTY_CONTEXT, w=W, timeout_ms=TIMEOUT_MS)
        cluster.nodes[node].put(request, lambda answer, key=key: answers.update({key: answer}))
    cluster.world.run(100)
    return answers


def get_all(cluster: MembershipCluster, node: int, keys: list[bytes]) -> dict[bytes, Any]:
    answers: dict[bytes, Any] = {}
    for key in keys:
        request = GetRequest(b"b", key, R, TIMEOUT_MS)
        cluster.nodes[node].get(request, lambda answer, key=key: answers.update({key: answer}))
    cluster.world.run(100)
    return answers


def acknowledged_keys(answers: dict[bytes, Any]) -> list[bytes]:
    return [key for key, answer in answers.items() if isinstance(answer, PutResult)]


def check_read(answers: dict[bytes, Any], prefix: bytes) -> None:
    for key, answer in answers.items():
        assert isinstance(answer, GetResult), (key, answer)
        assert prefix + key in [sibling.value for sibling in answer.siblings], f"a read of {key!r} missed {prefix!r}"


@pytest.mark.extended
@pytest.mark.parametrize("deaf", [(1,), (3,), (4,), (1, 2), (1, 3), (1, 4), (3, 4), (1, 5), (4, 5)])
@pytest.mark.parametrize(("older", "newer"), PHASE_PAIRS)
def test_no_read_misses_a_write_made_under_another_ring_version(older: str, newer: str, deaf: tuple[int, ...]) -> None:
    cluster, reached = cluster_with_mixed_stages(older, newer, deaf)
    if not reached:
        assert is_plan_blocked(cluster, deaf), "only too many replicas that hear nothing hold up a plan"
        return
    behind, ahead = deaf[0], operator_node(deaf)
    first = put_all(cluster, ahead, b"1-")
    written = acknowledged_keys(first)
    reads = get_all(cluster, behind, written)
    check_read(reads, b"1-")
    second = put_all(cluster, behind, b"2-")
    rewritten = acknowledged_keys(second)
    reads_ahead = get_all(cluster, ahead, rewritten)
    check_read(reads_ahead, b"2-")
    assert written and len(reads) < len(written), "some were answered by the newer ring alone, others wait"
    # Writes under the older ring reach the leaving member first.
    cluster.holds = lambda sender, target, message: isinstance(message, Write) and target not in (*deaf, GONE)
    third = put_all(cluster, behind, b"3-")
    cluster.holds = no_messages
    check_read(get_all(cluster, ahead, acknowledged_keys(third)), b"3-")
    cluster.release_held()
    cluster.drops = no_messages
    cluster.run_until(
        lambda: (
            (len(reads), len(reads_ahead)) == (len(written), len(rewritten)) and len(first) == len(second) == len(KEYS)
        ),
        "whoever waits goes on as soon as it hears of the newer ring",
    )
    assert all(acknowledged_keys(answers) == list(answers) for answers in (first, second, third))
    check_read(reads, b"1-")
    check_read(reads_ahead, b"2-")
    cluster.until_steady()
    for number in cluster.running():
        for key in KEYS:
            answer = cluster.get(number, key, R)
            check_read({key: answer}, b"1-")
            check_read({key: answer}, b"2-")
            check_read({key: answer}, b"3-")


@pytest.mark.extended
@pytest.mark.sources
def test_the_tests_catch_a_plan_that_advances_without_confirmations() -> None:
    with caught("stages-do-not-wait-for-confirmations"):
        test_no_read_misses_a_write_made_under_another_ring_version(READ_OLD, AFTER, (1, 5))


# --- Some members learn of a bucket's new quorums late.


QUORUM_KEYS = [b"k%d" % index for index in range(24)]
QUORUM_CHANGES = [
    ("3 1 3", "3 2 2"),
    ("3 3 1", "3 2 2"),
    ("3 1 1", "3 2 2"),
    ("3 2 2", "3 1 3"),
    ("3 2 2", "3 3 1"),
    ("1 1 1", "3 2 2"),
    ("3 2 2", "1 1 1"),
    ("3 2 2", "2 1 2"),
    ("5 3 3", "2 2 1"),
]
"""Pairs of "n r w" settings: before and after the change."""


def parse_quorums(text: str) -> dict[str, str]:
    return dict(zip(("n", "r", "w"), text.split(), strict=True))


def set_quorums(cluster: MembershipCluster, text: str) -> None:
    configure_bucket(cluster, **parse_quorums(text))


def write_all(cluster: MembershipCluster, node: int, prefix: bytes) -> dict[bytes, Any]:
    answers: dict[bytes, Any] = {}
    for key in QUORUM_KEYS:
        request = PutRequest(b"b", key, prefix + key, timeout_ms=TIMEOUT_MS)
        cluster.nodes[node].put(request, lambda answer, key=key: answers.update({key: answer}))
    cluster.world.run(60)
    return answers


def count_reads(cluster: MembershipCluster, node: int, written: dict[bytes, Any], prefix: bytes) -> int:
    """Count the answered reads. The context of each must cover the acknowledged write of its key."""
    answers: dict[bytes, Any] = {}
    keys = [key for key, answer in written.items() if isinstance(answer, PutResult)]
    for key in keys:
        request = GetRequest(b"b", key, timeout_ms=TIMEOUT_MS)
        cluster.nodes[node].get(request, lambda answer, key=key: answers.update({key: answer}))
    cluster.world.run(60)
    for key, answer in answers.items():
        assert isinstance(answer, GetResult), (key, answer)
        knows = {actor: end_of_block(counter) for actor, counter in answer.context.clock.items()}
        known = descends(knows, written[key].context.clock)
        assert known, f"{node} missed {prefix!r} of {key!r}: {answer}"
    return len(answers)


@pytest.mark.extended
@pytest.mark.parametrize(("before", "after"), QUORUM_CHANGES)
@pytest.mark.parametrize("deaf", [(2,), (), (4,), (3, 5)])
def test_no_read_misses_a_write_while_quorums_change(before: str, after: str, deaf: tuple[int, ...]) -> None:
    cluster = strict_cluster(5)
    set_quorums(cluster, before)
    promised = sum(int(number) for number in before.split()[1:]) > int(before.split(maxsplit=1)[0])
    written, prefix = write_all(cluster, 3, b"0-"), b"0-"
    assert all(isinstance(answer, PutResult) for answer in written.values())
    cluster.reports_plan_progress = False
    cluster.drops = ring_messages_of(deaf)
    results: list[Admin | Failure] = []
    cluster.nodes[1].admin.set_bucket(b"b", parse_quorums(after), results.append)
    behind = deaf[0] if deaf else 2
    answered, turns = 0, 0
    while not (results and cluster.steady()):
        if turns == 12:
            cluster.drops = no_messages  # From now on, the new ring reaches all members.
        turns += 1
        assert turns < 200, "the change comes to its end"
        for writer, reader in ((1, behind), (behind, 1)):
            if promised or cluster.stage(1) is not None:
                prefix = b"%03d-%d-" % (turns, writer)
                answered += count_reads(cluster, reader, write_all(cluster, writer, prefix), prefix) if promised else 0
        cluster.world.run(200)
    assert answered or not promised
    for number in cluster.running():
        if promised:
            assert count_reads(cluster, number, write_all(cluster, 1, b"9-"), b"9-") == len(QUORUM_KEYS)
        assert count_reads(cluster, number, written, b"0-") == len(QUORUM_KEYS), "what was there before is still there"


# --- New replicas are filled before they are read.


RAISED_KEYS = [b"k%d" % index for index in range(50)]


@pytest.mark.extended
@pytest.mark.parametrize(
    ("before", "after"), [({"n": "1"}, {"n": "3"}), ({"n": "2"}, {"n": "5"}), ({"n": "4"}, {"n": "5"})]
)
@each_always_writable_kind
def test_every_value_stays_readable_while_the_replica_count_is_raised(
    before: dict[str, str], after: dict[str, str], conflicts: str
) -> None:
    cluster = MembershipCluster(5, anti_entropy=True)

    def set_bucket(**changes: str) -> None:
        configure_bucket(cluster, **changes)

    set_bucket(conflicts=conflicts, **before)
    for key in RAISED_KEYS:
        assert isinstance(cluster.put(1, key, b"old"), PutResult)
    cluster.world.run(30_000)
    answers: list[object] = []
    cluster.nodes[1].admin.set_bucket(b"b", after, answers.append)
    stages: dict[Stage | None, bool] = {}
    turn = 0
    while not (answers and cluster.steady()):
        stages[cluster.stage(1)] = True
        turn += 1
        key, number = RAISED_KEYS[turn % len(RAISED_KEYS)], 1 + turn % 5
        found = cluster.get(number, key)
        assert isinstance(found, GetResult) and found.siblings, (key, number, cluster.stage(number))
        if turn % 3 == 0:
            assert isinstance(cluster.put(number, key, b"new", found.context), PutResult)
    assert list(stages) == [None, Stage.READ_OLD, Stage.READ_NEW] or set(stages) == {None, *Stage}
    for key in RAISED_KEYS:
        assert cluster.values(1, key, r=int(after["n"])) in ([b"old"], [b"new"])
    cluster.check_places()


def test_the_quorums_of_an_empty_bucket_change_quickly() -> None:
    """Changing an empty bucket is often a user's first command, so it must be quick."""
    cluster = MembershipCluster(3, anti_entropy=True)
    for key in RAISED_KEYS:
        cluster.put(1, key, b"of another bucket", bucket=b"full")
    cluster.run_until(
        lambda: not any(node.upkeep.anti_entropy.is_exchanging for node in cluster.nodes.values()), "repair rests"
    )
    began_ms = cluster.world.now_ms
    done = cluster.call(lambda reply: cluster.nodes[2].admin.set_bucket(b"new", {"n": "2", "conflicts": "lww"}, reply))
    assert isinstance(done, Admin) and done.document["n"] == 2 and "becomes" not in done.document
    assert cluster.world.now_ms - began_ms < 100, "a message takes a millisecond here"


def test_changing_a_large_bucket_replies_quickly_with_the_pending_properties() -> None:
    cluster = MembershipCluster(3, anti_entropy=True)
    configure_bucket(cluster, n="1")
    for key in RAISED_KEYS:
        assert isinstance(cluster.put(1, key, b"old"), PutResult)
    cluster.muted.add(3)  # Slows the change down, as a large bucket would.
    done = cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"n": "3"}, reply))
    assert isinstance(done, Admin)
    assert (done.document["n"], done.document["becomes"]) == (1, {"n": 3, "r": 2, "w": 2})
    told = cluster.call(cluster.nodes[1].admin.progress.transfers)
    assert isinstance(told, Admin) and told.document["buckets"] == [
        {"bucket": "b", "before": {"n": 1, "r": 1, "w": 1}, "after": {"n": 3, "r": 2, "w": 2}}
    ]
    aborted = cluster.abort(1)
    assert isinstance(aborted, Admin)
    assert cluster.nodes[2].bucket_properties(b"b").n == 1


def test_a_replica_that_has_missed_a_write_gets_it_before_r_is_lowered() -> None:
    cluster = MembershipCluster()
    cluster.kill(3)
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    cluster.world.run(100)
    lose_hints(cluster, 1)
    cluster.come_back(3)
    cluster.world.run(5_000)
    cluster.postpones = lambda sender, target, message: 200 * isinstance(message, TreeRoots)
    cluster.nodes[1].admin.set_bucket(b"b", {"r": "1", "w": "3"}, lambda reply: None)
    cluster.run_until(lambda: cluster.nodes[3].view.bucket(b"b").r == 1)
    assert cluster.values(3, b"k") == [b"v"]


@pytest.mark.sources
def test_the_tests_catch_a_change_of_quorums_that_fills_only_new_replicas() -> None:
    with caught("replicas-that-stay-are-not-filled"):
        test_a_replica_that_has_missed_a_write_gets_it_before_r_is_lowered()


def test_a_write_needs_the_raised_w_once_reads_use_the_lowered_r() -> None:
    cluster = strict_cluster(3)
    assert isinstance(cluster.put(1, b"k", b"old", w=3), PutResult)
    cluster.nodes[1].admin.set_bucket(b"b", {"r": "1", "w": "3"}, lambda reply: None)
    cluster.run_until(lambda: cluster.nodes[3].view.bucket(b"b").r == 1, step_ms=0.5)
    keeps_the_stage = ring_messages_of([1])
    cluster.drops = lambda sender, target, message: (
        keeps_the_stage(sender, target, message) or (target == 3 and isinstance(message, Write))
    )
    written = cluster.put(1, b"k", b"new", timeout_ms=500)
    assert cluster.stage(1) is not None, "the coordinator still uses a ring of the plan"
    assert isinstance(written, Failure) or cluster.values(3, b"k") == [b"new"]


@pytest.mark.sources
def test_the_tests_catch_a_write_that_waits_only_for_the_old_w() -> None:
    with caught("writes-go-by-the-w-before"):
        test_a_write_needs_the_raised_w_once_reads_use_the_lowered_r()
