"""Every key has as many copies as its bucket asks for, and no node drops the last one."""

import pytest

from quorate.base.failure import Failure
from quorate.base.members import Member
from quorate.base.options import NodeOptions
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.claim import claim
from quorate.dynamo.ring.preference import PreferenceLists
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.schemes import Quorum
from quorate.dynamo.ring.transition import StagedRing, staged
from quorate.dynamo.ring.validation import check_ring
from quorate.interface.membership import Leave
from quorate.interface.store import Admin
from quorate.metadata.current_ring import RESTORED_HOST_WAIT_MS
from quorate.metadata.placement.create import create_ring
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.placement.stages import next_stage
from quorate.metadata.plans.plan import Plan, plan_join, plan_leave, plan_replace, start
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.collecting import GRACE_HOURS, QUIET_MS, collect_tombstones, lose_hints
from tests.support.scenarios.steps import add_members, configure_bucket, read_and_delete

# --- The replicas of a partition are on different nodes and hosts. Compare riak_core, PR 913.


REPLICA_COUNT = 3


def make_member(number: int, members_per_host: int) -> Member:
    host = (number - 1) // members_per_host
    return Member(number, f"{number:032x}", f"n{number}", f"h{host}", f"z{host % 3}", 1, "p:1", "c:1", "h:1")


def assert_placed(owners: list[int], members: list[Member]) -> None:
    ring = Ring("c" * 32, 1, members, owners)
    check_ring(ring, REPLICA_COUNT)
    lists = PreferenceLists(ring)
    hosts = len({member.host for member in members})
    for partition in range(ring.partitions):
        replicas = lists.of(partition, REPLICA_COUNT).replicas
        assert len(set(replicas)) == min(REPLICA_COUNT, len(members)), (
            f"partition {partition} has a member twice: {replicas}"
        )
        assert len({ring.member(number).host for number in replicas}) == min(REPLICA_COUNT, hosts)


@pytest.mark.slow
@pytest.mark.parametrize(("members_per_host", "partitions"), [(1, 64), (2, 128)])
def test_no_partition_has_two_replicas_on_one_node_or_host(partitions: int, members_per_host: int) -> None:
    pool = [make_member(number, members_per_host) for number in range(1, 51)]
    owners: list[int] | None = None
    for size in range(1, 51):
        owners = claim(owners, pool[:size], partitions, REPLICA_COUNT)
        assert_placed(owners, pool[:size])
        assert_placed(create_ring("c" * 32, pool[:size], partitions, REPLICA_COUNT).owners, pool[:size])
    for leavers in range(1, 50):
        owners = claim(owners, pool[leavers:], partitions, REPLICA_COUNT)
        assert_placed(owners, pool[leavers:])


def test_no_member_appears_twice_in_a_preference_list_that_wraps_around_the_ring() -> None:
    """With 64 tokens and 7 members, round-robin would give member 1 both the last token and the first."""
    members = [make_member(number, 1) for number in range(1, 8)]
    owners = create_ring("c" * 32, members, 64, REPLICA_COUNT).owners
    assert all(
        len({owners[(place + step) % 64] for step in range(REPLICA_COUNT)}) == REPLICA_COUNT for place in range(64)
    )


def assert_joint_placed(ring: StagedRing) -> None:
    """Check that the old and the new placement each have N distinct replicas, and that every node appears exactly once
    as a replica or a fallback."""
    placements = JointPlacements(ring)
    assert ring.transition is not None
    sides = (ring.transition.before, ring.transition.after)
    everybody = sorted(member.number for member in ring.members)
    for partition in range(ring.partitions):
        placement = placements.of(partition, REPLICA_COUNT)
        for replicas in (placement.read_replicas, *placement.sides):
            assert len(set(replicas)) == len(replicas), f"partition {partition} has a member twice: {replicas}"
        assert placement.read_replicas in placement.sides
        assert sorted((*placement.write_replicas, *placement.fallbacks)) == everybody
        for side, replicas in zip(sides, placement.sides, strict=True) if placement.changing else ():
            assert len(replicas) == min(REPLICA_COUNT, len(side.members))
            assert set(replicas) <= {member.number for member in side.members}, "nobody stands for the other side"


def run_plan(ring: StagedRing, plan: Plan) -> StagedRing:
    """Return the ring after a plan, and check each of its stages."""
    ring = start(ring, plan)
    while ring.transition is not None:
        assert_joint_placed(ring)
        before, after = ring.transition.before, ring.transition.after
        assert_placed(before.owners, before.members)
        assert_placed(after.owners, after.members)
        ring = next_stage(ring)
    assert_placed(ring.owners, ring.members)
    return ring


@pytest.mark.slow
@pytest.mark.parametrize("members_per_host", [2, 1])
def test_no_partition_has_two_replicas_on_one_node_in_any_stage_of_a_plan(members_per_host: int) -> None:
    quorums = [Quorum(REPLICA_COUNT, 2, 2)]
    ring = staged(create_ring("c" * 32, [make_member(1, members_per_host)], 64, REPLICA_COUNT))
    for number in range(2, 51):
        ring = run_plan(ring, plan_join(ring, [make_member(number, members_per_host)], quorums))
    for number in range(1, 47, 2):
        ring = run_plan(ring, plan_leave(ring, [number], quorums, stopped=number % 4 == 1))
        newcomer = make_member(ring.last_number + 1, members_per_host)
        ring = run_plan(ring, plan_replace(ring, [number + 1], [newcomer], quorums))
    assert len(ring.members) == 50 - 23
    assert len(ring.departed) == 2 * 23


# --- The default number of copies follows the number of hosts.


KEYS_FOR_GROWTH = [b"k%d" % index for index in range(40)]
BUCKET_WITH_TTL = b"lasting"
"""A bucket that has a `ttl` set, but keeps the default n, r and w."""


def n_r_w_of_bucket(cluster: MembershipCluster, bucket: bytes = b"b") -> tuple[int, int, int]:
    found = cluster.nodes[1].bucket_properties(bucket)
    return found.n, found.r, found.w


def set_bucket(cluster: MembershipCluster, bucket: bytes, **changes: str) -> Admin | Failure:
    result: Admin | Failure = cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(bucket, changes, reply))
    return result


def status_warnings(cluster: MembershipCluster) -> list[str]:
    answer = cluster.call(cluster.nodes[1].admin.inspection.status)
    assert isinstance(answer, Admin)
    return [warning["text"] for warning in answer.document["warnings"]]


def grown_to_three_nodes() -> MembershipCluster:
    """Three nodes on three hosts. Half of the keys were written when there was one."""
    cluster = MembershipCluster(1, anti_entropy=True)
    set_bucket(cluster, BUCKET_WITH_TTL, ttl="100000")
    for key in KEYS_FOR_GROWTH[::2]:
        for bucket in (b"b", BUCKET_WITH_TTL):
            assert isinstance(cluster.put(1, key, b"v", bucket=bucket), PutResult)
    assert status_warnings(cluster) == ["a single copy"]
    add_members(cluster, 2)
    assert (n_r_w_of_bucket(cluster), n_r_w_of_bucket(cluster, BUCKET_WITH_TTL)) == ((2, 2, 2), (2, 2, 2))
    add_members(cluster, 3)
    assert (n_r_w_of_bucket(cluster), n_r_w_of_bucket(cluster, BUCKET_WITH_TTL)) == ((3, 2, 2), (3, 2, 2))
    assert status_warnings(cluster) == []
    for key in KEYS_FOR_GROWTH[1::2]:
        for bucket in (b"b", BUCKET_WITH_TTL):
            assert isinstance(cluster.put(2, key, b"v", bucket=bucket), PutResult)
    return cluster


@pytest.mark.parametrize("lost", [1, 2, 3])
def test_a_cluster_that_has_grown_to_three_nodes_survives_the_loss_of_any_one(lost: int) -> None:
    cluster = grown_to_three_nodes()
    cluster.kill(lost)
    for number in cluster.running():
        for key in KEYS_FOR_GROWTH:
            for bucket in (b"b", BUCKET_WITH_TTL):
                found = cluster.get(number, key, bucket=bucket)
                assert isinstance(found, GetResult) and [one.value for one in found.siblings] == [b"v"], (key, number)


def test_adding_a_fourth_host_does_not_raise_the_replica_count() -> None:
    cluster = grown_to_three_nodes()
    add_members(cluster, 4)
    assert n_r_w_of_bucket(cluster) == (3, 2, 2)


@pytest.mark.extended
def test_an_explicit_replica_count_does_not_change_when_hosts_join() -> None:
    cluster = MembershipCluster(1, anti_entropy=True)
    set_bucket(cluster, b"cache", n="1")
    add_members(cluster, 2)
    add_members(cluster, 3)
    assert n_r_w_of_bucket(cluster, b"cache") == (1, 1, 1)
    assert set_bucket(cluster, DEFAULTS, n="2").document["n"] == 2
    add_members(cluster, 4)
    assert n_r_w_of_bucket(cluster) == (2, 2, 2)
    assert isinstance(set_bucket(cluster, DEFAULTS, n="default"), Admin)
    assert isinstance(set_bucket(cluster, b"cache", n="default"), Admin)
    assert (n_r_w_of_bucket(cluster), n_r_w_of_bucket(cluster, b"cache")) == ((3, 2, 2), (3, 2, 2))


def test_one_of_three_hosts_can_leave_only_after_the_operator_lowers_n() -> None:
    cluster = grown_to_three_nodes()
    refused = cluster.call(lambda reply: cluster.nodes[1].admin.plans.plan(Leave("n3"), reply))
    assert isinstance(refused, Failure) and "lower n with `quorate bucket set`" in refused.message
    assert isinstance(set_bucket(cluster, DEFAULTS, n="2"), Admin)
    cluster.until_steady()
    cluster.begin(1, Leave("n3"))
    cluster.run_until(lambda: cluster.ended == [3], "it leaves")
    assert n_r_w_of_bucket(cluster) == (2, 2, 2) and status_warnings(cluster) == []
    for key in KEYS_FOR_GROWTH:
        assert cluster.values(2, key) == [b"v"]


# --- A node drops its copy only after a replica has confirmed that it holds the same or a newer one.


KEYS_FOR_LOWERING_N = [b"k%d" % index for index in range(60)]


@pytest.mark.extended
@pytest.mark.parametrize("n", [1, 2])
@pytest.mark.parametrize("hours", [1, 2 * GRACE_HOURS])
@pytest.mark.parametrize("absent", ["lost its disk", "was away"])
def test_values_of_any_age_survive_lowering_the_replica_count(absent: str, hours: float, n: int) -> None:
    cluster = SmallCluster(options=NodeOptions(sweep_interval_ms=10_000, scrub_interval_ms=10_000), anti_entropy=True)
    if absent == "was away":
        cluster.kill(2)
    for key in KEYS_FOR_LOWERING_N:
        assert isinstance(cluster.put(1, key, b"v"), PutResult)
    cluster.wait(hours=hours)
    if absent == "lost its disk":
        cluster.wipe(2)
    else:
        for number in (1, 3):
            lose_hints(cluster, number)
    cluster.come_back(2)
    changes = {"n": f"{n}", "r": "1", "w": f"{n}"}
    configure_bucket(cluster, **changes)
    cluster.world.run(120_000)
    for number in cluster.nodes:
        assert [key for key in KEYS_FOR_LOWERING_N if cluster.values(number, key) != [b"v"]] == []
    assert all(sum(body is not None for body in cluster.bodies(key)) == n for key in KEYS_FOR_LOWERING_N), (
        "and the others forget them"
    )


# --- Nodes that were off for longer than `grace` keep their data.


QUICK_COLLECTION = NodeOptions(collect_quiet_ms=QUIET_MS)
RACK_KEYS = [b"k%d" % index for index in range(200)]
RACK, OTHERS = (1, 2, 3), (4, 5, 6)


@pytest.mark.extended
@pytest.mark.parametrize("how", ["killed", "stopped", "cut off"])
def test_a_rack_that_returns_after_a_long_outage_keeps_all_its_data(how: str) -> None:
    cluster = SmallCluster(size=6, partitions=64, options=QUICK_COLLECTION, anti_entropy=True)
    for key in RACK_KEYS:
        assert isinstance(cluster.put(1, key, b"years old", w=3), PutResult)
    on_the_others = next(key for key in RACK_KEYS if sorted(cluster.preference_list(key)[0]) == list(OTHERS))
    assert any(sorted(cluster.preference_list(key)[0]) == list(RACK) for key in RACK_KEYS)
    for number in RACK:
        if how == "stopped":
            cluster.nodes[number].stop()
        if how == "cut off":
            for other in OTHERS:
                cluster.cut(number, other)
        else:
            cluster.kill(number)
    read_and_delete(cluster, 4, on_the_others, r=3)
    for _ in range(3):
        cluster.wait(hours=GRACE_HOURS)
        cluster.world.run(2_000)
    collect_tombstones(cluster, *OTHERS)
    assert cluster.counter("records_collected") == 0, "three members have not given their word"
    assert set(cluster.nodes[4].admin.inspection.report().document["sweep"]["waits_for"]) <= {"n1", "n2", "n3"}
    if how == "cut off":
        cluster.heal()
    else:
        cluster.come_back(*RACK)
    cluster.world.run(60_000)
    for key in RACK_KEYS:
        assert cluster.values(1, key, r=3) == ([] if key == on_the_others else [b"years old"])
    collect_tombstones(cluster)
    assert cluster.bodies(on_the_others) == [None] * 6, "now it may be forgotten"


# --- Members that joined later keep their data if a restored founder collects tombstones alone.


OLD_KEYS = [b"session%d" % index for index in range(40)]


def restore_founders(founders: tuple[int, ...], machine_restarts: bool) -> MembershipCluster:
    """Return a cluster whose founders are restored to a snapshot from before the other members joined, and are cut off
    from those members. All nodes hold old tombstones."""
    cluster = MembershipCluster(len(founders), anti_entropy=True, options=NodeOptions(collect_quiet_ms=QUIET_MS))
    for key in OLD_KEYS:
        assert isinstance(cluster.put(1, key, b"x"), PutResult)
        assert isinstance(cluster.delete(1, key, None), PutResult)
    cluster.world.run(100)
    snapshots = {number: dict(cluster.engines[number].data) for number in founders}
    others = [number for number in (1, 2, 3) if number not in founders]
    add_members(cluster, *others)
    for key in KEYS:
        assert isinstance(cluster.put(2, key, b"v", w=3), PutResult)
    cluster.wait(hours=GRACE_HOURS + 1)
    cluster.world.run(8_000)
    for number in founders:
        cluster.kill(number)
        if machine_restarts:
            cluster.engines[number].data.clear()
            cluster.engines[number].data.update(snapshots[number])
            cluster.engines[number].lose_power()
        else:
            cluster.engines[number].data = snapshots[number]
        for other in others:
            cluster.cut(number, other)
    for number in founders:
        cluster.join(number)
    cluster.world.run(RESTORED_HOST_WAIT_MS + 100)
    return cluster


def test_new_members_learn_when_the_founders_last_collected_tombstones() -> None:
    cluster = MembershipCluster(1, anti_entropy=True, options=NodeOptions(collect_quiet_ms=QUIET_MS))
    for key in OLD_KEYS:
        assert isinstance(cluster.put(1, key, b"x"), PutResult)
        assert isinstance(cluster.delete(1, key, None), PutResult)
    assert isinstance(cluster.put(1, KEYS[0], b"v"), PutResult)
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    stamps = dict(cluster.nodes[1].storage.stamps.stamps)
    add_members(cluster, 2, 3)
    cluster.kill(1)
    cluster.join(1)
    cluster.world.run(10_000)
    assert stamps and [node.storage.stamps.stamps for node in cluster.nodes.values()] == [stamps] * 3
    assert not any(node.storage.stamps.missed for node in cluster.nodes.values())


@pytest.mark.extended
@pytest.mark.parametrize("machine_restarts", [False, True])
@pytest.mark.parametrize("founders", [(1,), (1, 2)])
def test_tombstone_collection_by_a_restored_founder_loses_no_data_on_other_members(
    founders: tuple[int, ...], machine_restarts: bool
) -> None:
    cluster = restore_founders(founders, machine_restarts)
    for node in cluster.nodes.values():  # A scrub ends with a sweep, which would collect the repaired tombstones.
        node.ports.tasks["scrub"].stop()
    collect_tombstones(cluster, *founders)
    assert cluster.counter("records_collected") == len(OLD_KEYS) * len(founders), "without the others"
    cluster.heal()
    cluster.world.run(60_000)
    for number in (1, 2, 3):
        assert [cluster.read(number, key) for key in KEYS] == [[b"v"]] * len(KEYS)
    assert all(None not in cluster.bodies(key) for key in KEYS + OLD_KEYS), (
        "the founders have got back what they lacked"
    )
    collect_tombstones(cluster)
    assert all(cluster.bodies(key) == [None] * 3 for key in OLD_KEYS), "now everybody was asked"
