"""A quorum of two is on two hosts, also if each host runs several workers."""

import pytest
from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.dynamo.quorum.put_tally import JointPutTally
from quorate.dynamo.requests import GetResult, PutResult
from quorate.interface.backups.coverage import replication_of, uncovered_partitions
from quorate.values.requests import PutRequest
from tests.support.clusters import small_cluster
from tests.support.scenarios.planted_bugs import caught

pytestmark = pytest.mark.cheap_cases


@pytest.fixture(autouse=True)
def two_workers_on_each_host(monkeypatch):
    member = small_cluster.member
    monkeypatch.setattr(small_cluster, "member", lambda n, region: replace(member(n, region), host=f"h{(n + 1) // 2}"))


@pytest.mark.parametrize(("down", "is_acknowledged"), [((3, 4, 5, 6), False), ((5, 6), True), ((2, 4, 5, 6), True)])
def test_a_write_needs_acknowledgements_from_workers_on_two_hosts(down, is_acknowledged):
    cluster = small_cluster.SmallCluster(size=6)
    for number in down:
        cluster.kill(number)
    cluster.world.run(2_000)  # By now, node 1 counts fallbacks.
    assert {isinstance(cluster.put(1, b"%d" % key, b"v"), PutResult) for key in range(30)} == {is_acknowledged}


def reads_at_a_side(size, side, **options):
    cluster = small_cluster.SmallCluster(size=size)
    keys = [key for key in (b"%d" % n for n in range(20)) if {1, 2} & set(cluster.preference_list(key)[0])]
    for key in keys:
        cluster.put(1, key, b"v", w=3)
    cluster.isolate(*side)
    cluster.world.run(2_000)
    return {type(cluster.get(node, key, **options)) for key in keys for node in (1, 2)}


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("size", "side", "r", "outcome"),
    [(6, (1, 2), 2, Failure), (6, (1, 2), 1, GetResult), (10, (1, 2, 9), 2, GetResult), (6, (1, 2, 3, 4), 3, Failure)],
)
def test_a_read_needs_answers_from_r_hosts(size, side, r, outcome):
    assert reads_at_a_side(size, side, r=r) == {outcome}


@pytest.mark.sources
def test_that_scenario_catches_a_host_that_is_its_own_fallback():
    with caught("a-host-is-its-own-fallback"):
        assert reads_at_a_side(6, (1, 2)) == {Failure}


def test_regions_that_reuse_host_names_have_separate_hosts_and_votes():
    cluster = small_cluster.SmallCluster(size=6, regions=("eu", "us"))  # Each name is on one member of each region.
    view = cluster.nodes[1].view
    assert len(set(view.hosts.values())) == 6
    assert view.other_hosts.is_majority([2, 3, 5]) and not view.other_hosts.is_majority([3, 4])


def test_each_of_two_hosts_serves_alone():
    cluster = small_cluster.SmallCluster(size=4)
    cluster.isolate(1, 2)
    cluster.world.run(1_000)
    for node in 1, 3:
        assert isinstance(cluster.put(node, b"k", b"v"), PutResult)
        assert cluster.get(node + 1, b"k").found


def test_two_fallbacks_on_two_hosts_accept_a_write_whichever_hosts_its_replicas_have():
    cluster = small_cluster.SmallCluster(size=8)
    for number in 2, 4, 5, 6, 7, 8:
        cluster.kill(number)
    cluster.world.run(2_000)
    assert {type(cluster.put(node, b"%d" % key, b"v")) for key in range(60) for node in (1, 3)} == {PutResult}


def test_a_batched_write_does_not_use_a_fallback_on_its_own_host():
    cluster = small_cluster.SmallCluster(size=6, options=NodeOptions(batch_requests_min=1))
    keys = [key for key in (b"%d" % n for n in range(20)) if 1 in cluster.preference_list(key)[0]]
    replies = []
    for key in keys:
        cluster.nodes[1].put(PutRequest(b"b", key, b"v", timeout_ms=1_800), replies.append)
    for number in 3, 4, 5, 6:
        cluster.kill(number)
    cluster.run_until(lambda: len(replies) == len(keys))
    assert {type(reply) for reply in replies} == {Failure}


@pytest.mark.parametrize(("hosts", "suffices"), [("abca", False), ("abcd", True), ("aaaa", True)])
def test_a_write_during_a_plan_needs_two_hosts_if_the_cluster_has_several(hosts, suffices):
    tally = JointPutTally((2, 2), [(1, 2, 3), (4, 2, 3)], {1: 1, 4: 4}, [2, 3], dict(enumerate(hosts, 1)))
    assert tally.suffice([1, 4]) == suffices


@pytest.mark.parametrize(
    ("size", "level", "missing", "is_covered"),
    [(6, 11, (1, 2), True), (6, 11, (2, 3), False), (6, 10, (1, 2), False), (4, 11, (1, 2), False)],
)
def test_a_backup_tolerates_one_missing_host_from_feature_level_11_on(size, level, missing, is_covered):
    cluster = small_cluster.SmallCluster(size=size, level=level)
    copies = {number: [] for number in cluster.nodes if number not in missing}
    assert (uncovered_partitions(replication_of(cluster.nodes[1].view.metadata), copies) == 0) == is_covered


@pytest.mark.sources
@pytest.mark.extended
def test_the_tests_catch_a_quorum_that_counts_one_host_twice():
    with caught("a-host-counts-twice"):
        test_a_batched_write_does_not_use_a_fallback_on_its_own_host()
