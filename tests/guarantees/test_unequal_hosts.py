"""No host is a single point of failure, even if it has most of the workers."""

import pytest

from quorate.base.failure import Failure
from quorate.base.feature_level import FEATURE_LEVEL_MIN, LEVEL_0_14
from quorate.cli.inspection.problems import problems_of
from quorate.interface.membership import Replace
from quorate.interface.reports.documents import ClusterDocument
from quorate.interface.store import Admin
from quorate.metadata.paxos.protocol import Assent
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster, candidacy
from tests.support.clusters.small_cluster import messages_of, no_messages
from tests.support.protocols.partial_replies import typed

LARGE = (3, 4, 5)


def unequal_hosts(**more) -> MembershipCluster:
    return MembershipCluster(5, names=("h1", "h2", "h3.1", "h3.2", "h3.3"), **more)


def kill(cluster, numbers):
    for number in numbers:
        cluster.kill(number)
    cluster.world.run(100)


def replace_disks(cluster):
    for number in LARGE:
        cluster.wipe(number)
    for number in LARGE:
        cluster.join(number)


def set_ttl(cluster, node):
    return cluster.call(lambda reply: cluster.nodes[node].admin.set_bucket(b"other", {"ttl": str(node)}, reply))


def return_as(cluster, name, node=1):
    return cluster.call(lambda answer: cluster.nodes[node].on_candidacy(candidacy(name=name), answer))


def test_two_small_hosts_outvote_a_large_one():
    cluster = unequal_hosts()
    cluster.isolate(*LARGE)
    assert isinstance(set_ttl(cluster, 3), Failure)
    assert isinstance(set_ttl(cluster, 1), Admin)


def test_members_keep_their_votes_until_the_migration_ends():
    cluster = unequal_hosts(level=LEVEL_0_14, drops=messages_of(Assent))
    cluster.run_until(lambda: cluster.nodes[2].rings.chain.undecided_ring is not None, step_ms=1)
    cluster.isolate(*LARGE)
    cluster.drops = no_messages
    cluster.run_until(lambda: cluster.nodes[3].level() == FEATURE_LEVEL_MIN, limit_ms=30_000)
    assert cluster.nodes[1].level() == LEVEL_0_14, "a vote for the new level does not switch the rule"
    cluster.heal()
    cluster.until_steady()
    cluster.isolate(*LARGE)
    assert isinstance(set_ttl(cluster, 1), Admin)


def test_a_migration_logs_that_the_majority_moves_to_another_region(caplog):
    caplog.set_level("INFO")
    cluster = unequal_hosts(level=LEVEL_0_14, regions=("eu", "eu", "us", "us", "us"))
    cluster.run_until(lambda: cluster.nodes[1].level() == FEATURE_LEVEL_MIN)
    change = next(line for line in caplog.messages if "moves the majority" in line)
    after, before = change.partition(" need ")[2].split("instead of")
    assert "eu" in after and "us" in before


def test_a_host_gets_its_identities_back_whatever_its_number_of_workers():
    cluster = unequal_hosts()
    assert return_as(cluster, "h2.1").refused, "h2 is running"
    kill(cluster, [2])
    assert return_as(cluster, "h2.1").returns_as == cluster.own[2].id
    assert not return_as(cluster, "h2.2").returns_as
    cluster.come_back(2)
    kill(cluster, LARGE)
    assert return_as(cluster, "h3.2").returns_as == cluster.own[4].id


@pytest.mark.extended
def test_the_large_host_is_ready_only_after_its_refill_and_votes_again():
    cluster = unequal_hosts(anti_entropy=True)
    cluster.stock()
    held = [cluster.held(number) for number in LARGE]
    replace_disks(cluster)
    for number, keys in zip(LARGE, held, strict=True):
        cluster.run_until(lambda number=number: not cluster.nodes[number].unready_reason(), step_ms=1)
        assert cluster.held(number) == keys
    cluster.world.run(1_000)
    kill(cluster, [1])
    assert isinstance(set_ttl(cluster, 3), Admin)


@pytest.mark.extended
def test_status_reports_a_host_that_cannot_vote():
    cluster = unequal_hosts()
    set_ttl(cluster, 1)
    kill(cluster, [2])
    replace_disks(cluster)
    cluster.run_until(lambda: all(cluster.nodes[number].view.serves for number in LARGE))
    status = cluster.call(cluster.nodes[1].admin.inspection.status).document
    assert any(line.startswith("h3 cannot vote") for line in problems_of(typed(ClusterDocument, status)))


@pytest.mark.extended
def test_replacing_a_dead_host_loses_no_write_and_warns_of_none():
    cluster = unequal_hosts()
    cluster.isolate(2)
    for key in KEYS:
        assert not isinstance(cluster.put(3, key, key), Failure)
    cluster.isolate(1)
    assert isinstance(cluster.put(3, b"alone", b""), Failure), "one host's workers are no quorum"
    kill(cluster, LARGE)
    cluster.heal()
    cluster.wait_to_join(6)
    change = Replace("h3", "n6", stopped=True)
    assert "losses" not in cluster.plan(1, change)
    cluster.begin(1, change)
    cluster.until_steady()
    cluster.check_data(KEYS, lambda key: key)


def test_removing_workers_of_two_hosts_warns_of_lost_writes():
    cluster = unequal_hosts()
    preview = cluster.call(lambda reply: cluster.nodes[1].admin.plans.preview_force(["h2", "h3.1"], reply))
    assert preview.document["losses"] == [{"bucket": None, "loses": "last_writes"}]


def test_reads_avoid_all_workers_of_a_silent_host():
    cluster = unequal_hosts()
    node = cluster.nodes[1]
    for silent, avoided in ((LARGE, LARGE), ((2, *LARGE), ())):
        node.peers.detector.update_silent_peers(dict.fromkeys(silent, 500.0), 0.0, node.view.other_hosts)
        assert tuple(node.peers.detector.silent) == avoided
