"""A member whose disk was restored or emptied neither forms a cluster of its own nor votes twice."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.base.limits import RECONNECT_DELAY_MAX_MS
from quorate.base.ports import Witness
from quorate.dynamo.repair.messages import TreeRoots
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.store import Admin
from quorate.metadata.current_ring import AWAITING_RING_ERROR, RESTORED_HOST_WAIT_MS, WIPED_STORE_ERROR
from quorate.node.admin.peers.known_incarnations import VOTE_DELAY_MS
from quorate.node.common.ring.voter_recovery import ABSENT_VOTER_WAIT_MS
from quorate.server.cluster.cluster_file import (
    ClusterFile,
    found_cluster,
    mark_served,
    read_cluster_file,
    write_cluster_file,
)
from quorate.server.cluster.identity import determine_identity, write_identity
from quorate.server.cluster.ring_followers import ClusterFileUpdater
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import DataDirectory, Identity
from quorate_testing.sim.base.founding import SECRET
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster, member, messages_of, no_messages
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.steps import add_members

pytestmark = pytest.mark.cheap_cases

# --- A restored member does not vote until the members that could remember its earlier votes have answered.


def change_bucket_and_wait(cluster: SmallCluster, node: int, bucket: bytes, **changes: str) -> Any:
    replies: list[Any] = []
    cluster.nodes[node].admin.set_bucket(bucket, changes, replies.append)
    for _ in range(3_000):
        if replies:
            break
        cluster.world.run(10)
    return replies[0]


@pytest.mark.extended
@pytest.mark.parametrize("copy", ["of a stopped node", "of a running node"])
def test_restoring_a_member_loses_no_decided_change_and_decides_none_twice(copy: str) -> None:
    cluster = SmallCluster(anti_entropy=True)
    if copy == "of a stopped node":
        cluster.nodes[2].stop()
        cluster.kill(2)
    snapshot = dict(cluster.engines[2].data)
    if copy == "of a stopped node":
        cluster.join(2)
        cluster.world.run(1_000)
    cluster.kill(3)
    assert isinstance(change_bucket_and_wait(cluster, 1, b"sessions", ttl="3600"), Admin), "decided by n1 and n2"
    cluster.kill(1)
    cluster.kill(2)
    cluster.engines[2].data = snapshot
    cluster.join(2)
    cluster.join(3)
    cluster.world.run(10_000)
    refused = change_bucket_and_wait(cluster, 3, b"carts", ttl="60")
    assert isinstance(refused, Failure) and refused.kind == "unavailable", "n1 alone knows what n2 has voted for"
    assert "nothing was changed: n2 cannot vote" in refused.message
    assert "Start n1" in refused.message and "quorate force --lost n1" in refused.message
    cluster.join(1)
    cluster.world.run(2_000)
    assert isinstance(change_bucket_and_wait(cluster, 3, b"carts", ttl="60"), Admin)
    cluster.world.run(2_000)
    tables = [(node.ring().version, node.buckets()) for node in cluster.nodes.values()]
    assert tables[0] == tables[1] == tables[2]
    assert set(tables[0][1]) == {b"sessions", b"carts"}


@pytest.mark.sources
def test_the_tests_catch_a_restored_voter_that_votes() -> None:
    with caught("a-voter-that-was-set-back-votes"):
        test_restoring_a_member_loses_no_decided_change_and_decides_none_twice("of a running node")


@pytest.mark.extended
def test_force_recovers_the_cluster_after_a_vote_is_lost_for_good() -> None:
    """The member that remembers the vote is n1, and it never returns."""
    cluster = SmallCluster(anti_entropy=True)
    snapshot = dict(cluster.engines[2].data)
    cluster.kill(1)
    cluster.kill(2)
    cluster.engines[2].data = snapshot
    cluster.join(2)
    cluster.world.run(10_000)
    assert isinstance(change_bucket_and_wait(cluster, 3, b"b", ttl="60"), Failure)
    forced: list[Any] = []
    cluster.nodes[3].admin.plans.force(["n1"], forced.append)
    cluster.world.run(300_000)
    assert isinstance(forced[0], Admin)
    assert isinstance(change_bucket_and_wait(cluster, 3, b"b", ttl="60"), Admin)


@pytest.mark.extended
def test_force_recovers_the_cluster_if_most_members_were_restored_from_snapshots() -> None:
    """Two of three members were restored, so no member knows what those two may have decided."""
    cluster = SmallCluster(anti_entropy=True)
    snapshots = {number: dict(cluster.engines[number].data) for number in (2, 3)}
    assert isinstance(change_bucket_and_wait(cluster, 1, b"a", ttl="60"), Admin)
    for number in (2, 3):
        cluster.kill(number)
        cluster.engines[number].data = snapshots[number]
    for number in (2, 3):
        cluster.join(number)
    cluster.world.run(10_000)
    refused = change_bucket_and_wait(cluster, 1, b"b", ttl="60")
    assert isinstance(refused, Failure) and "Stop n3, run `quorate force --lost n3`" in refused.message
    cluster.kill(3)
    forced: list[Any] = []
    cluster.nodes[1].admin.plans.force(["n3"], forced.append)
    cluster.world.run(30_000)
    assert isinstance(change_bucket_and_wait(cluster, 1, b"b", ttl="60"), Admin)
    cluster.join(3)
    cluster.world.run(30_000)
    assert cluster.ended == [3], "it has handed over what it held"


@pytest.mark.extended
def test_consensus_resumes_after_force_if_most_members_were_restored_from_snapshots() -> None:
    cluster = SmallCluster(
        anti_entropy=True, defaults=BucketProperties(conflicts="none", strict=True, read_lease=False)
    )
    assert isinstance(change_bucket_and_wait(cluster, 1, b"a", ttl="60"), Admin)
    assert isinstance(cluster.put(1, b"k", b"old"), PutResult)
    snapshots = {number: dict(cluster.engines[number].data) for number in (2, 3)}
    assert isinstance(cluster.put(1, b"k", b"new"), PutResult)
    cluster.world.run(1_000)
    for number in (2, 3):
        cluster.kill(number)
        cluster.set_back(number, snapshots[number], False)
    for number in (2, 3):
        cluster.join(number)
    cluster.world.run(10_000)
    assert isinstance(cluster.get(1, b"k"), Failure)
    cluster.kill(3)
    cluster.nodes[1].admin.plans.force(["n3"], lambda outcome: None)
    cluster.world.run(30_000)
    assert cluster.values(2, b"k") == [b"new"]


@pytest.mark.every_case
@pytest.mark.parametrize("dead", [1, 2, 3])
def test_a_voter_keeps_its_right_to_vote_after_a_crash(dead: int) -> None:
    """All processes are killed, and one never comes back."""
    cluster = SmallCluster()
    for number in (1, 2, 3):
        cluster.kill(number)
    alive = [number for number in (1, 2, 3) if number != dead]
    for number in alive:
        cluster.join(number)
    cluster.world.run(100)
    assert isinstance(change_bucket_and_wait(cluster, alive[0], b"b", ttl="60"), Admin)


@pytest.mark.parametrize("dead", [1, 2, 3])
def test_a_voter_regains_its_vote_soon_after_a_power_failure(dead: int) -> None:
    """All nodes lose power, so no survivor can vouch for their stores. The restarted nodes vouch for each other."""
    cluster = SmallCluster()
    for number in (1, 2, 3):
        cluster.kill(number)
        cluster.engines[number].lose_power()
    alive = [number for number in (1, 2, 3) if number != dead]
    for number in alive:
        cluster.join(number)
    cluster.world.run(3 * VOTE_DELAY_MS)
    assert isinstance(change_bucket_and_wait(cluster, alive[0], b"b", ttl="60"), Admin)


def stop_container(cluster: SmallCluster, number: int, is_clean: bool = True) -> None:
    """A container's shared memory ends with it, so its store cannot tell the next start from a restore."""
    if is_clean:
        cluster.nodes[number].stop()
        cluster.engines[number].close()
    cluster.kill(number)
    cluster.engines[number].lose_power()


@pytest.mark.parametrize("is_clean", [True, False])
def test_a_container_votes_soon_only_after_a_clean_stop(is_clean: bool) -> None:
    cluster = SmallCluster()
    cluster.kill(3)
    stop_container(cluster, 2, is_clean)
    cluster.join(2)
    cluster.world.run(2_000)
    assert cluster.nodes[2].rings.may_be_restored != is_clean


def test_a_copy_of_a_stopped_container_waits_for_a_running_member_that_knows_its_later_votes() -> None:
    cluster = SmallCluster()
    stop_container(cluster, 2)
    snapshot = dict(cluster.engines[2].data)
    cluster.kill(3)
    cluster.join(2)
    cluster.world.run(2_000)
    assert isinstance(change_bucket_and_wait(cluster, 1, b"sessions", ttl="60"), Admin), "decided by n1 and n2"
    cluster.kill(1)
    cluster.kill(2)
    cluster.engines[2].data = snapshot
    cluster.engines[2]._witness = Witness.SILENT
    cluster.join(2)
    cluster.join(3)
    cluster.world.run(RECONNECT_DELAY_MAX_MS)
    assert cluster.nodes[2].rings.may_be_restored
    cluster.join(1)
    cluster.world.run(2_000)
    assert cluster.nodes[2].ports.counters["former_incarnations_found"]


def test_a_metadata_change_right_after_a_power_failure_waits_until_members_can_vote() -> None:
    cluster = SmallCluster()
    for number in (1, 2, 3):
        cluster.kill(number)
        cluster.engines[number].lose_power()
    for number in (1, 2, 3):
        cluster.join(number)
    cluster.world.run(100)
    assert cluster.nodes[1].rings.may_be_restored
    assert isinstance(change_bucket_and_wait(cluster, 1, b"b", ttl="60"), Admin)


@pytest.mark.extended
def test_a_power_failure_causes_at_most_one_new_ring_version_per_member() -> None:
    cluster = SmallCluster(anti_entropy=True)
    assert isinstance(change_bucket_and_wait(cluster, 1, b"b", conflicts="none"), Admin)
    cluster.world.run(10_000)
    before = cluster.nodes[1].view.version
    for number in (1, 2, 3):
        cluster.kill(number)
        cluster.engines[number].lose_power()
    for number in (1, 2, 3):
        cluster.join(number)
    cluster.world.run(6 * VOTE_DELAY_MS)
    assert 1 <= cluster.nodes[1].view.version - before <= 3


@pytest.mark.parametrize("lost", ["its votes", "nothing"])
def test_an_outdated_member_cannot_confirm_the_state_of_a_restored_node(lost: str) -> None:
    """n2 is restored from a snapshot. The only other running member was absent ever since that snapshot."""
    cluster = SmallCluster()
    cluster.kill(3)
    cluster.world.run(60_000)
    snapshot = dict(cluster.engines[2].data)
    if lost == "its votes":
        assert isinstance(change_bucket_and_wait(cluster, 1, b"sessions", ttl="60"), Admin), "decided by n1 and n2"
    cluster.kill(1)
    cluster.kill(2)
    cluster.engines[2].data = snapshot
    cluster.engines[2]._witness = Witness.DISAGREES
    cluster.join(2)
    cluster.join(3)
    cluster.world.run(60_000)
    assert isinstance(change_bucket_and_wait(cluster, 3, b"carts", ttl="60"), Failure)
    cluster.join(1)
    cluster.world.run(3 * VOTE_DELAY_MS)
    assert isinstance(change_bucket_and_wait(cluster, 3, b"carts", ttl="60"), Admin)
    assert all((b"sessions" in node.buckets()) == (lost == "its votes") for node in cluster.nodes.values())


@pytest.mark.parametrize("ahead", ["neither", "the ring of one", "the ring of two"])
def test_two_conflicting_rings_of_the_same_version_converge(ahead: str) -> None:
    """n3 went down just after n2's snapshot, so it cannot report that n2 has voted since."""
    cluster = SmallCluster()
    snapshot = dict(cluster.engines[2].data)
    cluster.kill(3)
    assert isinstance(change_bucket_and_wait(cluster, 1, b"sessions", ttl="3600"), Admin), "decided by n1 and n2"
    version = cluster.nodes[1].ring().version
    if ahead == "the ring of one":
        assert isinstance(change_bucket_and_wait(cluster, 1, b"sessions", ttl="60"), Admin)
    cluster.kill(1)
    cluster.kill(2)
    cluster.engines[2].data = snapshot
    cluster.engines[2]._witness = Witness.SILENT
    cluster.join(2)
    cluster.join(3)
    cluster.world.run(3 * VOTE_DELAY_MS)
    assert isinstance(change_bucket_and_wait(cluster, 3, b"carts", ttl="60"), Admin), "decided by n2 and n3"
    assert cluster.nodes[3].ring().version == version, "a second ring of that version"
    if ahead == "the ring of two":
        assert isinstance(change_bucket_and_wait(cluster, 3, b"carts", ttl="90"), Admin)
    cluster.join(1)
    cluster.world.run(10_000)
    tables = [(node.ring().version, node.buckets()) for node in cluster.nodes.values()]
    assert tables[0] == tables[1] == tables[2]
    assert set(tables[0][1]) == {b"sessions", b"carts"}


def test_the_cluster_can_decide_changes_again_after_all_nodes_are_restored_from_snapshots() -> None:
    cluster = SmallCluster()
    snapshots = {number: dict(cluster.engines[number].data) for number in (1, 2, 3)}
    assert isinstance(change_bucket_and_wait(cluster, 1, b"forgotten", ttl="60"), Admin)
    for number in (1, 2, 3):
        cluster.kill(number)
        cluster.engines[number].data = snapshots[number]
    for number in (1, 2, 3):
        cluster.join(number)
    cluster.world.run(1_000)
    assert isinstance(change_bucket_and_wait(cluster, 2, b"b", ttl="60"), Admin)
    assert all(list(node.buckets()) == [b"b"] for node in cluster.nodes.values())


# --- A founder restored to a snapshot from before the others joined waits for them to connect.


KEY = b"k"


def restore_member(machine_restarts: bool) -> MembershipCluster:
    """Return a cluster in which n1 is restored to its state from before n2 and n3 joined, and is cut off from them."""
    cluster = MembershipCluster(1, anti_entropy=True)
    snapshot = dict(cluster.engines[1].data)
    add_members(cluster, 2, 3)
    assert isinstance(cluster.put(2, KEY, b"v"), PutResult)
    cluster.kill(1)
    cluster.set_back(1, snapshot, machine_restarts)
    cluster.cut(1, 2)
    cluster.cut(1, 3)
    cluster.join(1)
    assert cluster.nodes[1].ring().version == 1
    return cluster


@pytest.mark.parametrize("machine_restarts", [False, True])
def test_a_restored_founder_serves_once_the_other_members_have_connected(machine_restarts: bool) -> None:
    cluster = restore_member(machine_restarts)
    cluster.world.run(RESTORED_HOST_WAIT_MS / 2)
    for result in (cluster.get(1, KEY, 1), cluster.put(1, KEY, b"second", w=1)):
        assert isinstance(result, Failure) and (result.kind, result.message) == ("unavailable", AWAITING_RING_ERROR)
    cluster.heal()
    cluster.run_until(lambda: cluster.nodes[1].serves, "it has the newest ring", RESTORED_HOST_WAIT_MS / 4)
    assert cluster.nodes[1].ring() == cluster.nodes[2].ring()
    assert cluster.values(1, KEY) == [b"v"]


@pytest.mark.parametrize("machine_restarts", [False, True])
def test_a_restored_founder_serves_alone_after_a_wait_if_no_other_member_connects(machine_restarts: bool) -> None:
    """The node cannot tell that it once had peers, so it serves after a wait. Their data is merged when they
    connect."""
    cluster = restore_member(machine_restarts)
    cluster.run_until(lambda: cluster.nodes[1].serves, "nobody has connected", RESTORED_HOST_WAIT_MS + 100)
    assert isinstance(cluster.put(1, b"alone", b"v"), PutResult)
    cluster.heal()
    cluster.run_until(lambda: cluster.nodes[1].ring() == cluster.nodes[2].ring(), "it has the newest ring")
    cluster.world.run(60_000)
    for number in (1, 2, 3):
        assert (cluster.values(number, KEY), cluster.values(number, b"alone")) == ([b"v"], [b"v"])


# --- A founder with an empty disk waits for a member that remembers the cluster.


KEYS = [b"k%d" % index for index in range(20)]


def grown_cluster(founders: int) -> MembershipCluster:
    cluster = MembershipCluster(founders, anti_entropy=True)
    add_members(cluster, *range(founders + 1, founders + 3))
    for key in KEYS:
        assert isinstance(cluster.put(founders + 1, key, b"v"), PutResult)
    return cluster


@pytest.mark.extended
@pytest.mark.parametrize("founders", [1, 2])
def test_founders_with_new_disks_wait_for_a_member_that_remembers_the_cluster(founders: int) -> None:
    """With two founders, both are workers of one host, and lose their disk together."""
    cluster = grown_cluster(founders)
    for number in range(1, founders + 3):
        cluster.wipe(number) if number <= founders else cluster.kill(number)
    for number in range(1, founders + 1):
        cluster.join(number)
    for restarted in (False, True):
        if restarted:
            cluster.kill(1)
            cluster.join(1)
        cluster.world.run(2 * ABSENT_VOTER_WAIT_MS)
        for result in (cluster.get(1, KEYS[0], 1), cluster.put(1, KEYS[0], b"second", w=1)):
            assert isinstance(result, Failure) and (result.kind, result.message) == ("unavailable", WIPED_STORE_ERROR)
        assert not cluster.nodes[1].reachable(1), "/readyz"
        status = cluster.call(cluster.nodes[1].admin.inspection.status)
        assert isinstance(status, Admin)
        report = status.document["members"][0]["report"]
        assert (report["state"], report["reason"], status.document["warnings"]) == ("waiting", WIPED_STORE_ERROR, [])
    cluster.come_back(founders + 1, founders + 2)
    cluster.run_until(lambda: cluster.nodes[1].serves, "it is told of the newest ring")
    cluster.world.run(5_000)
    for key in KEYS:
        assert cluster.values(1, key) == [b"v"]


@pytest.mark.sources
def test_the_tests_catch_a_founder_that_starts_a_new_cluster_after_losing_its_disk() -> None:
    with caught("refilled-founders-begin-anew"):
        test_founders_with_new_disks_wait_for_a_member_that_remembers_the_cluster(1)


def test_a_founder_with_an_empty_disk_answers_no_read_before_its_peers_connect() -> None:
    cluster = grown_cluster(1)
    cluster.wipe(1)
    cluster.boot(1)
    cluster.world.run(300)
    assert isinstance(cluster.get(1, KEYS[0], 1), Failure)


@pytest.mark.parametrize("is_killed", [False, True], ids=["runs on", "killed as it stores the ring"])
@pytest.mark.parametrize("disk", ["empty", "restored", "restored with its machine"])
@pytest.mark.parametrize("workers", [1, 2])
def test_a_founder_that_has_forgotten_the_other_hosts_counts_for_no_read_until_it_has_their_data(
    workers, disk, is_killed, monkeypatch
):
    cluster = MembershipCluster(workers, anti_entropy=True, names=["a.1", "a.2"] if workers > 1 else ())
    founders = list(cluster.nodes)
    snapshots = {number: dict(cluster.engines[number].data) for number in founders}
    add_members(cluster, workers + 1, workers + 2)
    for key in KEYS:
        assert isinstance(cluster.put(workers + 1, key, b"v", w=3), PutResult)
    for number in founders:
        if disk == "empty":
            cluster.wipe(number)
        else:
            cluster.kill(number)
            cluster.set_back(number, snapshots[number], disk == "restored with its machine")
    cluster.drops = messages_of(TreeRoots)
    cluster.isolate(*founders)
    cluster.come_back(*founders)
    cluster.heal()
    if is_killed:
        monkeypatch.setattr(cluster.engines[1], "sync", lambda done: None)
        cluster.run_until(lambda: cluster.nodes[1].rings.chain.ring.version > 1, "it writes the ring")
        monkeypatch.undo()
        assert cluster.nodes[1].ring().version == 1
        cluster.kill(1)
        cluster.join(1)
    cluster.run_until(lambda: all(cluster.nodes[number].serves for number in founders), "they have the newest ring")
    cluster.world.run(1_000)
    for key in KEYS:
        assert cluster.values(1, key, r=1) == [b"v"]

    cluster.drops = no_messages
    cluster.run_until(lambda: not any(node.bootstrap.partitions for node in cluster.nodes.values()), "they catch up")


def test_a_founder_that_admits_other_hosts_needs_no_bootstrap():
    cluster = MembershipCluster(1, anti_entropy=True)
    seen = []
    cluster.nodes[1].watch_ring(lambda ring: seen.append(len(cluster.nodes[1].bootstrap.partitions)))
    add_members(cluster, 2, 3)
    assert set(seen) == {0}


# --- A cluster file can create a new cluster only until a node has served with it.


def make_cluster_file(members: int) -> ClusterFile:
    return found_cluster(
        "c" * 32,
        [member(number) for number in range(1, members + 1)],
        NodeConfiguration(partitions=16, engine="rocksdb"),
    )


def test_a_used_cluster_file_cannot_create_a_new_cluster(tmp_path: Path) -> None:
    path = tmp_path / "cluster.json"
    write_cluster_file(path, make_cluster_file(1))
    directory = DataDirectory.open(tmp_path / "n1")
    configuration = NodeConfiguration(name="n1", cluster=str(path))
    first = determine_identity(configuration, directory)
    write_identity(first, directory)
    assert first.new_cluster and determine_identity(configuration, directory).new_cluster, (
        "it was killed before it served"
    )

    async def serve() -> None:
        copy = ClusterFileUpdater(directory, first.cluster, 1)
        copy.on_ring(first.cluster.founding())
        await copy.written()

    asyncio.run(serve())
    assert not determine_identity(configuration, directory).new_cluster, "only its store is lost"
    mark_served(path)
    other = DataDirectory.open(tmp_path / "empty")
    assert not determine_identity(configuration, other).new_cluster
    directory.close()
    other.close()


def test_a_node_keeps_its_cluster_file_up_to_date(tmp_path: Path) -> None:
    """A copy of any node's file can then start any other member on an empty disk, including one that joined later."""
    cluster = grown_cluster(1)
    rings = [cluster.founding, cluster.nodes[2].rings.chain.confirmed]
    kept = make_cluster_file(1)
    directory = DataDirectory.open(tmp_path / "n1")
    write_cluster_file(directory.cluster_path, kept)

    async def follow(number: int) -> ClusterFile | None:
        copy = ClusterFileUpdater(directory, kept, number)
        for ring in rings:
            copy.on_ring(ring)
        await copy.written()
        return read_cluster_file(directory.cluster_path)

    assert asyncio.run(follow(1)) == kept, "this is no node's directory (any more)"
    directory.claim(Identity(kept.cluster_id, member(1).id, "n1", 1, "rocksdb"))
    assert asyncio.run(follow(9)) == kept, "a member that has left may still have to hand over what it holds"
    renewed = asyncio.run(follow(1))
    assert renewed is not None and renewed.founding() == rings[-1]
    assert (renewed.secret, renewed.new, renewed.member_named("n3").number) == (SECRET.secret, False, 3)
    directory.close()
