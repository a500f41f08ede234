"""No acknowledged write is lost while members join, leave or are removed."""

from typing import Any

import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Code, Failure
from quorate.base.keyspace import split_storage_key
from quorate.base.ports import Space
from quorate.dynamo.quorum.batch_messages import PeerWriteBatch
from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.ring.transition import Stage
from quorate.dynamo.versions.record import decode_record
from quorate.interface.membership import Join, Leave, MembershipChange, Replace
from quorate.interface.store import Admin
from quorate.metadata.current_ring import LEDGER_KEY
from quorate.storage.envelope import unpack
from quorate.values.requests import PutRequest
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster
from tests.support.clusters.small_cluster import DictEngine, Ports, SmallCluster, messages_of, messages_to, no_messages
from tests.support.scenarios.collecting import GRACE_HOURS, OPTIONS, collect_tombstones
from tests.support.scenarios.links import strict_cluster
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.steps import read_and_delete
from tests.support.scenarios.traffic import SlowNetwork, Traffic

# --- A write that was sent under an older ring is on a quorum of the new replicas. Compare scylladb#5252, #2308.


LEAVER, NEWCOMER = 5, 6
BEFORE, READ_OLD, READ_NEW, AFTER = "before", "read old", "read new", "after"
STAGES = {BEFORE: None, READ_OLD: Stage.READ_OLD, READ_NEW: Stage.READ_NEW, AFTER: None}
W = 2


def values_at(cluster: MembershipCluster, number: int) -> dict[bytes, list[bytes]]:
    """Return the values that the member's own store holds for each key."""
    cluster.nodes[number].storage.commits.flush()
    found = {}
    for (space, place), stored in cluster.engines[number].data.items():
        if space == Space.DATA:
            record = decode_record(unpack(place, stored)[2])
            found[split_storage_key(place)[2]] = [sibling.value for sibling in record.siblings]
    return found


def count_new_copies(cluster: MembershipCluster, key: bytes) -> int:
    """Count the key's replicas after the plan that hold the new value."""
    view = cluster.nodes[1].view
    assert view.ring.transition is None
    replicas = cluster.nodes[1].router.place(view.bucket(b"b"), b"b", key)[1].read_replicas
    return sum(b"new-" + key in values_at(cluster, number).get(key, []) for number in replicas)


class HeldPuts:
    """Starts a put of every key at one of its replicas, and holds back the writes to the other replicas."""

    def __init__(self, cluster: MembershipCluster, turn: int) -> None:
        self.answers: dict[bytes, Any] = {}
        view = cluster.nodes[1].view
        for key in KEYS:
            replicas = cluster.nodes[1].router.place(view.bucket(b"b"), b"b", key)[1].read_replicas
            request = PutRequest(b"b", key, b"new-" + key, w=W, timeout_ms=60_000)
            node = cluster.nodes[replicas[turn % len(replicas)]]
            node.put(request, lambda answer, key=key: self.answers.update({key: answer}))
        cluster.holds = messages_of(Write | PeerWriteBatch)
        cluster.world.run(3)
        cluster.holds = no_messages
        writes = sum(
            len(message.writes) if isinstance(message, PeerWriteBatch) else 1 for _, _, message in cluster.held_back
        )
        assert self.answers == {} and writes >= 2 * len(KEYS)

    def acknowledged(self) -> list[bytes]:
        return [key for key, answer in self.answers.items() if isinstance(answer, PutResult)]


@pytest.mark.extended
@pytest.mark.parametrize("turn", range(3))
@pytest.mark.parametrize(
    ("begun", "arriving"),
    [
        (BEFORE, READ_OLD),
        (BEFORE, READ_NEW),
        (BEFORE, AFTER),
        (READ_OLD, READ_NEW),
        (READ_OLD, AFTER),
        (READ_NEW, AFTER),
    ],
)
def test_writes_delayed_by_several_stages_reach_a_quorum_of_the_new_replicas(
    begun: str, arriving: str, turn: int
) -> None:
    cluster = strict_cluster(5)
    cluster.reports_plan_progress = False
    cluster.stock()
    cluster.wait_to_join(NEWCOMER)
    puts: HeldPuts | None = None
    if begun == BEFORE:
        puts = HeldPuts(cluster, turn)
    cluster.begin(1, Replace(f"n{LEAVER}", by=f"n{NEWCOMER}"))
    for stage in (READ_OLD, READ_NEW, AFTER):
        cluster.until_stage(STAGES[stage])
        cluster.run_until(
            lambda stage=stage: all(cluster.stage(number) == STAGES[stage] for number in cluster.running()),
            "all go by the stage",
        )
        if stage == begun:
            puts = HeldPuts(cluster, turn)
        if stage == arriving:
            assert puts is not None and puts.acknowledged() == []
            cluster.release_held(messages_to({LEAVER}))
            cluster.world.run(30)
            early = puts.acknowledged()
            if stage == AFTER:
                assert [key for key in early if count_new_copies(cluster, key) < W] == [], "when it was acknowledged"
            cluster.release_held()
    assert puts is not None
    cluster.run_until(lambda: len(puts.answers) == len(KEYS), "all are answered")
    cluster.until_steady()
    assert puts.acknowledged() == list(puts.answers), "the clients saw nothing of it"
    assert [key for key in KEYS if count_new_copies(cluster, key) < W] == [], "and when the plan is over"
    assert cluster.counter("requests_begun_again") > 0


@pytest.mark.extended
@pytest.mark.sources
def test_the_tests_catch_a_replica_that_ignores_the_ring_version_of_a_write() -> None:
    with caught("the-ring-version-is-ignored"):
        test_writes_delayed_by_several_stages_reach_a_quorum_of_the_new_replicas(BEFORE, READ_OLD, 0)


@pytest.mark.extended
@pytest.mark.sources
def test_the_tests_catch_a_plan_without_ring_versions_and_confirmations() -> None:
    with caught("neither-ring-versions-nor-confirmations"):
        test_writes_delayed_by_several_stages_reach_a_quorum_of_the_new_replicas(BEFORE, READ_OLD, 0)


# --- Clients see no error and lose no write while members come and go. Compare riak_kv#1754.


HOT_KEYS = [b"hot%d" % index for index in range(10)]
CHURN = {
    "the newcomers leave": ["n6", "n7"],
    "founders leave": ["n1", "n3"],
}


@pytest.mark.slow
@pytest.mark.parametrize("seed", (1, 2))
@pytest.mark.parametrize("leaving", list(CHURN))
def test_no_write_is_lost_when_five_nodes_grow_to_seven_and_shrink_again(leaving: str, seed: int) -> None:
    cluster = SlowNetwork(5, seed)
    cluster.stock()
    traffic = Traffic(cluster, HOT_KEYS, clients=40, seed=seed)
    for index in (6, 7):
        cluster.wait_to_join(index)
        cluster.begin(2, Join(f"n{index}"))
        cluster.until_steady()
    for name in CHURN[leaving]:
        cluster.begin(2, Leave(name))
        number = int(name[1:])
        cluster.run_until(lambda number=number: number in cluster.ended, f"{name} ends")
        cluster.until_steady()
    traffic.stop()
    assert len(cluster.ring_now().members) == 5
    assert cluster.ring_now().version == 1 + 2 * 4 + 2 * 3
    assert cluster.counter("forwards") > 100, "requests were handed on all the time"
    assert [failure.message for failure in traffic.failures] == []
    assert len(traffic.acknowledged) > 500
    traffic.check_nothing_lost()
    cluster.check_agreement()
    cluster.check_data(KEYS, lambda key: b"v-" + key)
    cluster.check_places()


# --- A power failure during a plan takes no member back to an older ring. Compare voldemort#290.


LEDGER = (Space.META, LEDGER_KEY)
PROPOSER, SOURCE, FIFTH = 2, 3, 5
VICTIMS = {"proposer": [PROPOSER], "source": [SOURCE], "newcomer": [FIFTH], "everybody": [1, 2, 3, 4, FIFTH]}
MOMENTS = [
    (Stage.READ_OLD, 0),
    (Stage.READ_OLD, 2),
    (Stage.READ_OLD, 30),
    (Stage.READ_OLD, 400),
    (Stage.READ_NEW, 0),
    (Stage.READ_NEW, 2),
    (Stage.READ_NEW, 300),
    (None, 0),
]
"""When the power fails: the stage that the first node has just adopted, and the milliseconds since then."""
DOWN_MS = 2_000


class FlushedEngine(DictEngine):
    """An engine that tracks which ledger would survive a power loss."""

    def __init__(self, ports: Ports) -> None:
        super().__init__(ports)
        self.flushed: bytes | None = None

    def sync(self, done: object) -> None:
        ledger = self.data.get(LEDGER)

        def flushed(error: StorageError | None) -> None:
            self.flushed = ledger
            done(error)

        super().sync(flushed)


def install_flushed_engine(cluster: SmallCluster, number: int) -> None:
    if not isinstance(cluster.engines.get(number), FlushedEngine):
        cluster.engines[number] = FlushedEngine(cluster.ports.get(number) or Ports(cluster.world))


def flush_first_ledger(cluster: SmallCluster, number: int) -> None:
    """Treat the first ledger as synced, because a real node stores its identity before it starts."""
    engine = cluster.engines[number]
    if engine.flushed is None:
        engine.flushed = engine.data[LEDGER]


def cut_power(cluster: SmallCluster, number: int) -> None:
    """Kill a node, which loses the unsynced part of its ledger."""
    cluster.kill(number)
    engine = cluster.engines[number]
    assert isinstance(engine, FlushedEngine) and engine.flushed is not None
    engine.data[LEDGER] = engine.flushed


@pytest.mark.extended
@pytest.mark.parametrize(("stage", "after_ms"), MOMENTS)
@pytest.mark.parametrize("victim", list(VICTIMS))
def test_a_node_that_loses_power_during_a_membership_change_resumes_the_change(
    victim: str, stage: Stage | None, after_ms: int
) -> None:
    cluster = MembershipCluster(4, before_boot=install_flushed_engine, after_boot=flush_first_ledger)
    cluster.stock()
    traffic = Traffic(cluster, [b"hot%d" % index for index in range(10)], clients=10)
    cluster.wait_to_join(FIFTH)
    cluster.begin(PROPOSER, Join(f"n{FIFTH}"))
    for passed in (Stage.READ_OLD, Stage.READ_NEW, None):
        cluster.until_stage(passed)
        if passed == stage:
            break
    if victim in ("newcomer", "everybody"):
        cluster.run_until(lambda: FIFTH in cluster.nodes, "it enters", step_ms=1)
    cluster.world.run(after_ms)
    went_by = {number: cluster.nodes[number].ring().version for number in VICTIMS[victim]}
    for number in went_by:
        cut_power(cluster, number)
    cluster.world.run(DOWN_MS)
    for number, version in went_by.items():
        cluster.join(number)
        node = cluster.nodes[number]
        assert node.ring().version >= version > 1, "it goes by no older ring than before"
        assert node.view.serves, "and needs nobody to tell it"
    cluster.until_steady()
    cluster.world.run(3_000)
    traffic.stop()
    assert cluster.ring_now().version == 1 + 4
    assert [failure for failure in traffic.failures if failure.kind == "caller"] == []
    assert len(traffic.acknowledged) > 20
    traffic.check_nothing_lost()
    cluster.check_agreement()
    cluster.check_data(KEYS, lambda key: b"v-" + key)
    cluster.check_places()


# --- A newcomer whose plan is aborted hands over its writes.


def begin_second_node_join() -> MembershipCluster:
    cluster = MembershipCluster(1, defaults=BucketProperties(n=1, r=1, w=1))
    cluster.wait_to_join(2)
    cluster.begin(1, Join("n2"))
    return cluster


def test_a_node_whose_join_was_aborted_hands_over_its_acknowledged_writes() -> None:
    cluster = begin_second_node_join()
    cluster.run_until(lambda: 2 in cluster.nodes and cluster.stage(2) == Stage.READ_OLD, "it takes writes", step_ms=1)
    cluster.cut(1, 2)
    written = {key: cluster.put(2, key, b"new", bucket=b"notes") for key in KEYS}
    assert any(isinstance(result, PutResult) for result in written.values())
    assert not isinstance(cluster.abort(1), Failure)
    cluster.kill(1)
    cluster.join(1)
    cluster.world.run(1_000)
    cluster.wait_to_join(3)
    cluster.begin(1, Join("n3"))
    cluster.heal()
    cluster.run_until(lambda: 2 in cluster.ended, "the newcomer hands over and ends")
    for key, result in written.items():
        if isinstance(result, PutResult):
            assert [sibling.value for sibling in cluster.get(1, key, bucket=b"notes").siblings] == [b"new"]


def test_a_joining_node_acknowledges_no_write_during_the_connect_stage() -> None:
    cluster = begin_second_node_join()
    cluster.run_until(lambda: 2 in cluster.nodes and cluster.stage(2) == Stage.CONNECT, "it starts")
    cluster.cut(1, 2)
    for key in KEYS:
        refused = cluster.put(2, key, b"new")
        assert (
            isinstance(refused, Failure)
            and refused.kind == "unavailable"
            and "does not have the data yet" in refused.message
        )


# --- A running member is not declared lost by mistake. If it is removed anyway, it hands over its data when it returns.
# Compare scylladb#15833.


LOST = (3, 4, 5)


def cut_off(cluster: MembershipCluster) -> None:
    """Cut n1 and n2, the only nodes that the operator can reach, off from the majority in `LOST`."""
    for one in (1, 2):
        for other in LOST:
            cluster.cut(one, other)
    cluster.world.run(2_000)


def reconnect(cluster: MembershipCluster) -> None:
    cluster.heal()
    for one in (1, 2):
        for other in LOST:
            cluster.connect(one, other)


def force_out_lost_members(cluster: MembershipCluster, **more: bool) -> Admin | Failure:
    result: Admin | Failure = cluster.call(
        lambda reply: cluster.nodes[1].admin.plans.force([f"n{number}" for number in LOST], reply, **more)
    )
    return result


def force_and_wait(cluster: MembershipCluster) -> None:
    assert isinstance(force_out_lost_members(cluster), Admin)
    rings = [cluster.nodes[number].ring for number in (1, 2)]
    cluster.run_until(lambda: all(len(ring().members) == 2 for ring in rings), "the two go on alone")


def test_members_that_still_respond_cannot_be_declared_lost() -> None:
    cluster = MembershipCluster(5)
    refused = force_out_lost_members(cluster)
    assert isinstance(refused, Failure) and refused.kind == "caller"
    assert "n3, n4, n5 are running" in refused.message and refused.code is Code.STILL_RUNNING
    assert cluster.ring_now().transition is None
    assert isinstance(force_out_lost_members(cluster, even_if_running=True), Admin)


@pytest.mark.parametrize("change", [Leave("n3", stopped=True), Replace("n3", by="n6", stopped=True)])
def test_a_member_that_answers_cannot_be_declared_stopped(change: MembershipChange) -> None:
    cluster = MembershipCluster(5)
    cluster.stock()
    cluster.wait_to_join(6)
    cluster.kill(4)  # n4 has stopped, but the operator names n3 by mistake.
    assert "still running" in cluster.plan(1, change)["warnings"][-1]
    refused = cluster.commit(1, change)
    assert isinstance(refused, Failure) and "n3 is running" in refused.message
    cluster.kill(3)
    assert isinstance(cluster.commit(1, change), Admin)


def test_one_broken_link_is_not_enough_to_declare_a_member_stopped() -> None:
    cluster = MembershipCluster(5)
    cluster.cut(1, 3)
    refused = cluster.commit(1, Leave("n3", stopped=True))
    assert isinstance(refused, Failure) and "answered n2, n4, n5" in refused.message


@pytest.mark.extended
def test_removed_members_hand_over_what_they_had_acknowledged() -> None:
    """They also hand over the partitions of which the remaining members had no replica."""
    cluster = MembershipCluster(5)
    cluster.stock()
    cut_off(cluster)
    for key in KEYS:
        assert isinstance(cluster.put(3, key, b"later", w=2), PutResult)
    force_and_wait(cluster)
    reconnect(cluster)
    cluster.run_until(lambda: sorted(cluster.ended) == list(LOST), "they have nothing left, and end")
    assert [member.number for member in cluster.ring_now().members] == [1, 2]
    for key in KEYS:
        assert cluster.read(1, key) == [b"later"]


@pytest.mark.extended
@pytest.mark.parametrize("stage", [Stage.CONNECT, Stage.READ_OLD])
def test_a_removed_member_that_returns_during_a_join_eventually_exits(stage: Stage) -> None:
    """Otherwise they would wait for that plan forever, and block the removal of tombstones."""
    cluster = MembershipCluster(5, anti_entropy=True)
    cluster.stock()
    cut_off(cluster)
    for key in KEYS:
        assert isinstance(cluster.put(3, key, b"later", w=2), PutResult)
    force_and_wait(cluster)
    cluster.run_until(lambda: all(cluster.stage(number) is None for number in (1, 2)), "the two are steady")
    cluster.wait_to_join(6)
    cluster.reports_plan_progress = False
    cluster.begin(1, Join("n6"))
    cluster.run_until(lambda: cluster.stage(1) == stage, "the plan is under way", step_ms=1)
    reconnect(cluster)
    cluster.run_until(lambda: all(cluster.stage(number) == stage for number in LOST), "they hear of it", step_ms=1)
    cluster.reports_plan_progress = True
    cluster.run_until(lambda: sorted(cluster.ended) == list(LOST), "they hand over, and end")
    assert cluster.stage(1) is None
    for key in KEYS:
        assert cluster.read(1, key) == [b"later"]


@pytest.mark.extended
def test_removed_members_do_not_hand_over_deleted_values() -> None:
    cluster = MembershipCluster(5)
    cluster.stock()
    cut_off(cluster)
    force_and_wait(cluster)
    deleted = []
    for key in KEYS:
        read = cluster.get(1, key, 2)
        assert isinstance(read, GetResult)
        if read.siblings:
            assert isinstance(cluster.delete(1, key, read.context), PutResult)
            deleted.append(key)
    assert deleted
    reconnect(cluster)
    cluster.run_until(lambda: sorted(cluster.ended) == list(LOST), "they end")
    for key in KEYS:
        assert cluster.read(1, key) == ([] if key in deleted else [b"v-" + key])


def test_a_removed_member_may_hand_over_its_writes_however_late_it_returns() -> None:
    """The removed member may hold the only copy of its last writes."""
    cluster = MembershipCluster(5)
    write_replicas, _ = cluster.preference_list(b"k")
    holder, other = write_replicas[0], write_replicas[1]
    cluster.cut(holder, other)
    cluster.cut(holder, write_replicas[2])
    assert isinstance(cluster.put(holder, b"k", b"v", w=1, strict=True), PutResult)
    cluster.kill(holder)
    cluster.begin(other, Leave(f"n{holder}", stopped=True))
    cluster.until_steady()
    for number in cluster.running():  # After the restarts, only the disks record that the member has left.
        cluster.kill(number)
        cluster.join(number)
    cluster.heal()
    cluster.join(holder)
    cluster.run_until(lambda: cluster.ended == [holder], "it hands over, and ends")
    assert cluster.read(other, b"k") == [b"v"]


def cluster_after_removing_members() -> MembershipCluster:
    """Return a cluster after three of five members were forced out. Its data is older than `grace`."""
    cluster = MembershipCluster(5, options=OPTIONS)
    cluster.stock()
    for key in KEYS[::2]:
        read_and_delete(cluster, 1, key, r=3)
    cluster.world.run(100)
    cluster.wait(hours=GRACE_HOURS + 1)
    cut_off(cluster)
    force_and_wait(cluster)
    return cluster


@pytest.mark.extended
def test_removed_members_hand_over_values_that_are_older_than_the_grace_period() -> None:
    """No tombstone is collected for `grace` after the removal. Otherwise an old value that is handed over could be
    mistaken for a deleted one."""
    cluster = cluster_after_removing_members()
    collect_tombstones(cluster, 1, 2)
    assert not cluster.counter("records_collected")
    reconnect(cluster)
    cluster.run_until(lambda: sorted(cluster.ended) == list(LOST), "they end")
    for place, key in enumerate(KEYS):
        assert cluster.read(1, key) == ([b"v-" + key] if place % 2 else [])


def test_tombstone_collection_resumes_even_if_removed_members_never_return() -> None:
    cluster = cluster_after_removing_members()
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster, 1, 2)
    assert cluster.counter("records_collected")
