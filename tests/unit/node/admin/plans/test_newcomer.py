"""If a newcomer dies during its join, writes continue, and the plan continues once it is back."""

from functools import partial

import pytest

from quorate.base.failure import Failure
from quorate.base.ports import Space
from quorate.dynamo.gossip.gossip import GossipDigest, GossipStates, GossipSyn
from quorate.dynamo.repair.messages import TreeRoots
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Join, Leave, SetWeight
from quorate.interface.store import Admin
from quorate.net.messages import PeerMessage
from quorate.node.upkeep.repair.bootstrap import BOOTSTRAPPED_KEY
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster

KILL_DELAYS_MS = [0, 1, 2, 5, 20, 50, 100, 300, 1_000]


def kill_newcomer_in_stage(stage: Stage, after_ms: int) -> MembershipCluster:
    """Begin a join, kill the joining node `after_ms` into `stage`, and return the cluster."""
    cluster = MembershipCluster(3)
    cluster.stock()
    cluster.wait_to_join(4)
    cluster.begin(1, Join("n4"))
    cluster.until_stage(stage)
    if stage == Stage.READ_OLD:
        cluster.run_until(lambda: 4 in cluster.nodes, "it enters", step_ms=1)
    cluster.world.run(after_ms)
    cluster.kill(4)
    return cluster


def write_all(cluster: MembershipCluster) -> None:
    for index, key in enumerate(KEYS):
        number = 1 + index % 3
        read = cluster.get(number, key, 2)
        assert isinstance(cluster.put(number, key, b"new-" + key, read.context, w=2), PutResult), key  # type: ignore[union-attr]
        assert cluster.read(1 + (index + 1) % 3, key) == [b"new-" + key]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("stage", [Stage.READ_OLD, Stage.READ_NEW])
@pytest.mark.parametrize("after_ms", KILL_DELAYS_MS)
def test_writes_succeed_without_the_newcomer_and_the_plan_finishes_when_it_returns(stage: Stage, after_ms: int) -> None:
    cluster = kill_newcomer_in_stage(stage, after_ms)
    write_all(cluster)
    cluster.world.run(20_000)
    cluster.join(4)
    cluster.until_steady()
    cluster.check_agreement()
    cluster.check_data(KEYS, lambda key: b"new-" + key)
    cluster.check_places()
    assert len(cluster.ring_now().members) == 4


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("after_ms", [0, 2, 20])
def test_a_plan_that_waits_for_a_dead_newcomer_can_be_aborted_without_losing_writes(after_ms: int) -> None:
    cluster = kill_newcomer_in_stage(Stage.READ_OLD, after_ms)
    cluster.world.run(10_000)
    assert cluster.stage(1) == Stage.READ_OLD, "it died before it was filled"
    document = cluster.call(cluster.nodes[1].admin.progress.transfers).document
    assert document["stage"] == "read old" and "n4" in document["waiting"][0]
    write_all(cluster)
    assert isinstance(cluster.abort(2), Admin)
    cluster.check_agreement()
    cluster.check_data(KEYS, lambda key: b"new-" + key)
    cluster.world.run(10_000)
    assert cluster.hints() == {}, "what was kept for it has gone to the replicas"
    cluster.check_places()


@pytest.mark.extended
def test_a_joining_node_whose_disk_was_lost_bootstraps_again() -> None:
    """The newcomer's reports from before the loss of its disk must be ignored."""
    cluster = kill_newcomer_in_stage(Stage.READ_OLD, 5)
    cluster.wipe(4)
    cluster.world.run(3_000)
    assert cluster.stage(1) == Stage.READ_OLD
    cluster.join(4)
    cluster.until_steady()
    cluster.check_all()


def cluster_during_join(defaults: BucketProperties | None = None) -> MembershipCluster:
    cluster = MembershipCluster(3, defaults=defaults)
    cluster.stock()
    cluster.wait_to_join(4)
    cluster.begin(1, Join("n4"))
    cluster.until_stage(Stage.READ_OLD)
    return cluster


def gossip_shows_bootstrapped(cluster: MembershipCluster, listener: int) -> bool:
    facts = cluster.nodes[listener].ring_service.gossip.facts_of(4)
    return facts is not None and facts.bootstrapped[1] == 3


@pytest.mark.extended
def test_reports_from_before_a_newcomer_was_wiped_do_not_advance_the_plan() -> None:
    """The node had reported a finished bootstrap, which gossip still shows, and loses its disk before the next
    stage."""
    cluster = cluster_during_join()
    cluster.reports_plan_progress = False
    cluster.run_until(
        lambda: any(gossip_shows_bootstrapped(cluster, number) for number in (1, 2, 3)), "it is filled", step_ms=1
    )
    assert cluster.stage(1) == Stage.READ_OLD
    transmit = cluster.transmit
    blocked = (GossipSyn, GossipDigest, GossipStates, TreeRoots)

    def without_news(sender: int, target: int, message: PeerMessage) -> None:
        """Keep the node from bootstrapping, and keep gossip from correcting its old report."""
        if not (4 in (sender, target) and isinstance(message, blocked)):
            transmit(sender, target, message)

    cluster.transmit = without_news  # type: ignore[method-assign]
    cluster.wipe(4)
    cluster.join(4)
    cluster.world.run(15_000)
    assert all(gossip_shows_bootstrapped(cluster, number) for number in (1, 2, 3))
    assert cluster.stage(1) == Stage.READ_OLD
    cluster.transmit = transmit  # type: ignore[method-assign]
    cluster.until_steady()
    cluster.check_all()


@pytest.mark.extended
def test_a_joining_node_counts_as_bootstrapped_only_once_its_data_is_durable() -> None:
    cluster = cluster_during_join(BucketProperties(durability="os"))  # With fsync, the transfer itself would wait.
    cluster.run_until(lambda: cluster.nodes[4].ring().version == 3, "it goes by the plan")
    engine = cluster.engines[4]
    engine.held_syncs = []
    cluster.world.run(10_000)
    assert (Space.META, BOOTSTRAPPED_KEY) in engine.data, "it is written down"
    assert not any(gossip_shows_bootstrapped(cluster, number) for number in (1, 2, 3, 4))
    assert cluster.stage(1) == Stage.READ_OLD
    held, engine.held_syncs = engine.held_syncs, None
    for done in held:
        done(None)
    cluster.check_all()


def test_a_write_during_a_plan_needs_w_of_both_the_old_and_the_new_replicas() -> None:
    """A strict write with two acknowledgements from the old side and one from the new side has not succeeded yet."""
    cluster = cluster_during_join()
    node = cluster.nodes[1]
    for key in KEYS:
        _, placement = node.router.place(node.view.bucket(b"b"), b"b", key)
        if not placement.sides or 1 not in placement.sides[1]:
            continue
        (other,) = (number for number in placement.sides[1] if number not in (1, 4))
        cluster.muted = {other, 4}
        result = cluster.put(1, key, b"new", w=2, strict=True)
        assert isinstance(result, Failure) and result.kind == "unknown", placement.sides
        cluster.muted = {4}
        assert isinstance(cluster.put(1, key, b"new", w=2, strict=True), PutResult)
        return
    raise AssertionError("some partition has another side")


@pytest.mark.slow
def test_a_node_that_bootstrapped_for_one_plan_bootstraps_again_for_the_next() -> None:
    cluster = cluster_during_join()
    cluster.until_steady()
    cluster.wait_to_join(5)
    for change in (
        Join("n5"),
        Leave("n1"),
        SetWeight("n4", weight=3),
    ):
        cluster.begin(2, change)
        cluster.run_until(lambda change=change: not isinstance(change, Join) or 5 in cluster.nodes, "it enters")  # type: ignore[misc]
        cluster.until_steady()
        cluster.world.run(15_000)
    cluster.check_all()


def is_filled_for_version(cluster: MembershipCluster, version: int) -> bool:
    return any(node.ring_service.plan_bootstrap.bootstrapped[1] == version for node in cluster.nodes.values())


@pytest.mark.extended
def test_data_copied_for_an_aborted_plan_does_not_count_for_a_later_one() -> None:
    cluster = MembershipCluster(5)
    cluster.stock()
    change = SetWeight("n2", weight=4)
    for turn in range(2):
        cluster.begin(1, change)
        version = cluster.ring_now().version
        news = [number for number in range(1, 6) if cluster.nodes[number].ring_service.plan_bootstrap.total]
        assert news
        cluster.run_until(partial(is_filled_for_version, cluster, version), "somebody is filled", step_ms=1)
        if turn == 0:
            assert isinstance(cluster.abort(1), Admin)
            cluster.until_steady()
            for key in KEYS:
                assert isinstance(cluster.put(1, key, b"new", w=2), PutResult)
    assert version == 4
    cluster.until_steady()
    cluster.check_agreement()
    cluster.check_data(KEYS, lambda key: b"new")
    cluster.check_places()
