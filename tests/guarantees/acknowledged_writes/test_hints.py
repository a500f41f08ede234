"""A write that only a fallback holds reaches its replicas, whatever fails in between."""

import msgspec
import pytest

from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.handoff import REDIRECT_INTERVAL_MS
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.transition import staged
from quorate.interface.membership import Leave, Replace
from quorate.metadata.contents import encode_metadata
from quorate.metadata.current_ring import LEDGER_KEY
from quorate.metadata.placement.create import create_ring
from quorate_testing.sim.base.founding import new_metadata
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster, member
from tests.support.scenarios.collecting import GRACE_HOURS

pytestmark = pytest.mark.cheap_cases

# --- Hints are delivered without traffic. Compare riak_core#154, riak_kv#847.


@pytest.mark.parametrize("while_the_holder_is_down", [True, False])
def test_a_restarted_fallback_delivers_its_hints_without_traffic(while_the_holder_is_down: bool) -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(b"k")
    home, holder = write_replicas[1], fallbacks[0]
    cluster.kill(home)
    assert isinstance(cluster.put(write_replicas[0], b"k", b"v", w=3), PutResult)
    assert cluster.hints() == {holder: {home: 1}}
    if while_the_holder_is_down:
        cluster.kill(holder)
        cluster.join(home)
        cluster.join(holder)
    else:
        cluster.cut(holder, home)
        cluster.join(home)
        cluster.kill(holder)
        cluster.heal()
        cluster.join(holder)
    cluster.world.run(3_000)
    assert cluster.hints() == {}
    bodies = cluster.bodies(b"k")
    assert len({bodies[number - 1] for number in write_replicas}) == 1, "all replicas are identical (C)"
    assert bodies[holder - 1] is None


def test_a_suspected_replica_that_never_disconnected_still_gets_its_hints() -> None:
    """No event signals that the replica is reachable again, because it was only suspected and never disconnected."""
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(b"k")
    cluster.muted = {write_replicas[1]}
    for _ in range(3):
        assert isinstance(cluster.put(write_replicas[0], b"k", b"v", w=3), PutResult)
    assert fallbacks[0] in cluster.hints()
    cluster.muted = set()
    cluster.world.run(15_000)
    assert cluster.hints() == {}
    bodies = cluster.bodies(b"k")
    assert len({bodies[number - 1] for number in write_replicas}) == 1


# --- Hints never expire.


REPLICA_AWAITED_MS = 5_000
OPTIONS = NodeOptions(hint_home_awaited_ms=REPLICA_AWAITED_MS)


@pytest.mark.extended
@pytest.mark.parametrize("w", [1, 2, 3])
def test_a_write_that_only_fallbacks_stored_outlives_any_outage(w: int) -> None:
    cluster = SmallCluster(size=6, options=OPTIONS, anti_entropy=True)
    write_replicas, fallbacks = cluster.preference_list(b"k")
    for home in write_replicas:
        cluster.kill(home)
    assert isinstance(cluster.put(fallbacks[0], b"k", b"acknowledged", w=w), PutResult)
    for _ in range(5):
        cluster.wait(hours=GRACE_HOURS)
        cluster.world.run(2 * REPLICA_AWAITED_MS)
    cluster.come_back(*write_replicas)
    cluster.world.run(20_000)
    assert cluster.values(write_replicas[0], b"k", r=3) == [b"acknowledged"]
    assert cluster.hints() == {}


@pytest.mark.extended
def test_hints_for_a_long_absent_replica_go_to_the_other_replicas() -> None:
    """This keeps hints for a dead node from filling the others. The node gets the write from a replica when it
    returns."""
    cluster = SmallCluster(size=4, options=OPTIONS)
    write_replicas, (fallback,) = cluster.preference_list(b"k")
    for other in write_replicas[:2]:
        cluster.cut(fallback, other)
    cluster.kill(write_replicas[2])
    assert isinstance(cluster.put(fallback, b"k", b"v", w=1), PutResult)
    cluster.world.run(70_000)
    assert fallback in cluster.hints(), "nobody has taken it yet"
    cluster.heal()
    cluster.world.run(70_000)
    assert cluster.hints() == {}
    assert cluster.bodies(b"k")[write_replicas[0] - 1] == cluster.bodies(b"k")[write_replicas[1] - 1] is not None
    assert cluster.bodies(b"k")[fallback - 1] is None


def test_hints_for_a_briefly_absent_replica_are_kept() -> None:
    cluster = SmallCluster(size=4, options=OPTIONS)
    write_replicas, (fallback,) = cluster.preference_list(b"k")
    cluster.kill(write_replicas[2])
    assert isinstance(cluster.put(write_replicas[0], b"k", b"v", w=3), PutResult)
    cluster.world.run(REPLICA_AWAITED_MS - 1_000)
    assert cluster.hints() == {fallback: {write_replicas[2]: 1}}
    cluster.come_back(write_replicas[2])
    cluster.world.run(1_000)
    assert cluster.counter("hints_delivered") == 1 and cluster.counter("hints_redirected") == 0


@pytest.mark.extended
def test_hints_are_kept_again_for_a_replica_that_has_returned_after_a_long_absence() -> None:
    """Each absence starts a new wait before the replica's hints go to the other replicas."""
    cluster = SmallCluster(size=4, options=OPTIONS)
    write_replicas, (fallback,) = cluster.preference_list(b"k")
    for value, expected in ((b"first", {}), (b"second", {fallback: {write_replicas[2]: 1}})):
        cluster.kill(write_replicas[2])
        assert isinstance(cluster.put(write_replicas[0], b"k", value, w=3), PutResult)
        cluster.world.run(2 * REPLICA_AWAITED_MS if value == b"first" else REPLICA_AWAITED_MS - 1_000)
        assert cluster.hints() == expected
        cluster.come_back(write_replicas[2])
        cluster.world.run(REDIRECT_INTERVAL_MS)


HOUR_MS = 3_600_000


@pytest.mark.parametrize("step_hours", [-1_000, -13, 13, 1_000])
def test_correcting_a_clock_drops_no_hint(step_hours: int) -> None:
    cluster = SmallCluster(size=6, anti_entropy=True)
    write_replicas, fallbacks = cluster.preference_list(b"k")
    for number in fallbacks:
        cluster.ports[number].skew_ms = -step_hours * HOUR_MS
    for home in write_replicas:
        cluster.kill(home)
    assert isinstance(cluster.put(fallbacks[0], b"k", b"acknowledged", w=2), PutResult)
    cluster.world.run(30_000)
    for number in fallbacks:
        cluster.ports[number].skew_ms = 0
    cluster.world.run(30_000)
    cluster.come_back(*write_replicas)
    cluster.world.run(20_000)
    assert cluster.values(write_replicas[0], b"k", r=3) == [b"acknowledged"]


# --- The hints for a member that leaves go to the key's new replicas. Compare scylladb#20558, #24980.


def ring_without(cluster: SmallCluster, gone: int) -> Ring:
    """Return the next version of the ring, without the member `gone`."""
    left = [member(number) for number in cluster.nodes if number != gone]
    ring = create_ring(cluster.ring.cluster_id, left, cluster.ring.partitions)
    return msgspec.structs.replace(ring, version=cluster.ring.version + 1)


def restart_with_ring(cluster: SmallCluster, ring: Ring, gone: int) -> None:
    """Restart all remaining members with the new ring."""
    for number in cluster.nodes:
        if cluster.ports[number].alive:
            cluster.kill(number)
    metadata = new_metadata(ring.cluster_id, tuple(ring.members), ring.partitions)
    cluster.founding = encode_metadata(msgspec.structs.replace(metadata, ring=staged(ring)), 0)
    del cluster.nodes[gone]
    for number in cluster.nodes:
        cluster.engines[number].data.pop((Space.META, LEDGER_KEY), None)
        cluster.join(number, newborn=True)


def write_while_last_member_is_down(size: int) -> tuple[SmallCluster, int, list[bytes]]:
    """Write keys while the last member is down. Returns the cluster, that member's number and the keys."""
    cluster = SmallCluster(size=size)
    gone = size
    keys = [b"k%d" % index for index in range(20)]
    cluster.kill(gone)
    for key in keys:
        write_replicas, fallbacks = cluster.preference_list(key)
        coordinator = next(number for number in (*fallbacks, *write_replicas) if number != gone)
        assert isinstance(cluster.put(coordinator, key, b"v-" + key, w=2), PutResult)
    return cluster, gone, keys


def test_hints_for_a_member_that_left_reach_the_current_replicas() -> None:
    for size in (4, 5):
        cluster, gone, keys = write_while_last_member_is_down(size)
        assert any(gone in by_replica for by_replica in cluster.hints().values())
        restart_with_ring(cluster, ring_without(cluster, gone), gone)
        cluster.world.run(10_000)
        assert cluster.hints() == {}
        for key in keys:
            replicas, _ = cluster.preference_list(key)
            for replica in replicas:
                assert cluster.values(replica, key, r=2) == [b"v-" + key], "no acknowledged write is lost (D)"


def test_a_fallback_that_becomes_a_replica_keeps_the_writes_in_its_hints() -> None:
    """With three members left, the fallback is a replica of every key, and must merge its hints into its own
    records."""
    cluster = SmallCluster(size=4)
    gone = 4
    key = next(key for key in (b"k%d" % index for index in range(100)) if gone in cluster.preference_list(key)[0])
    write_replicas, (holder,) = cluster.preference_list(key)
    for home in write_replicas:
        cluster.kill(home)
    assert isinstance(cluster.put(holder, key, b"only here", w=1), PutResult)
    assert cluster.hints()[holder][gone] == 1
    restart_with_ring(cluster, ring_without(cluster, gone), gone)
    assert cluster.preference_list(key)[0].count(holder) == 1
    cluster.world.run(10_000)
    assert cluster.hints() == {}
    for replica in cluster.preference_list(key)[0]:
        assert cluster.values(replica, key, r=1) == [b"only here"]


def test_unneeded_hints_are_dropped_after_a_member_leaves() -> None:
    cluster, gone, keys = write_while_last_member_is_down(5)
    restart_with_ring(cluster, ring_without(cluster, gone), gone)
    away = 1
    cluster.kill(away)
    cluster.world.run(5_000)
    left = {
        key
        for number in cluster.nodes
        for space, key in cluster.engines[number].data
        if space == Space.HINTS and number != away
    }
    for stored_key in left:
        key = stored_key[2 + 2 + 1 + 1 :]
        assert key in keys
        assert away in cluster.preference_list(key)[0], "only hints that a replica misses are still kept"
    cluster.join(away)
    cluster.world.run(5_000)
    assert cluster.hints() == {}


LEAVER, AWAY, HOLDER = 5, 2, 1
MEMBERSHIP_CHANGES = {"leave": Leave("n5"), "replace": Replace("n5", by="n6")}


def keys_only_in_a_hint(cluster: MembershipCluster, holder: int, home: int) -> list[bytes]:
    """Return the keys with an acknowledged write that exists only in the hint that `holder` keeps for `home`.

    It was written with W=1 when the holder could reach no other node. The hints for the other replicas were lost with
    its disk.
    """
    others = [number for number in cluster.running() if number != holder]
    keys = [
        key for key in KEYS if holder in cluster.preference_list(key)[1] and home in cluster.preference_list(key)[0]
    ]
    for number in others:
        cluster.cut(holder, number)
    for key in keys:
        assert isinstance(cluster.put(holder, key, b"hint-" + key, w=1), PutResult)
    cluster.nodes[holder].storage.commits.flush()
    hints = [place for place in cluster.engines[holder].data if place[0] == Space.HINTS]
    for place in hints:
        if int.from_bytes(place[1][:2], "big") != home:
            del cluster.engines[holder].data[place]
    cluster.kill(holder)
    cluster.cut_links.clear()
    cluster.join(holder)
    assert cluster.hints() == {holder: {home: len(keys)}} and len(keys) >= 3
    return keys


def assert_keys_survive(cluster: MembershipCluster, keys: list[bytes]) -> None:
    cluster.run_until(lambda: cluster.hints() == {}, "no hint stays", 180_000)
    cluster.check_agreement()
    for key in keys:
        for number in cluster.running():
            # All three are needed: the hint went to one replica, and these nodes run no anti-entropy.
            assert cluster.values(number, key, r=3) == [b"hint-" + key], "no acknowledged write is lost (D)"
    cluster.check_places()
    bodies = [cluster.bodies(key) for key in keys]
    members = [list(cluster.nodes).index(member.number) for member in cluster.ring_now().members]
    assert all(len({found[place] for place in members} - {None}) == 1 for found in bodies), "all alike (C)"


@pytest.mark.parametrize("change", list(MEMBERSHIP_CHANGES))
def test_hints_for_a_stopped_member_survive_its_removal(change: str) -> None:
    cluster = MembershipCluster(5)
    cluster.wait_to_join(6)
    cluster.kill(LEAVER)
    keys = keys_only_in_a_hint(cluster, HOLDER, LEAVER)
    cluster.begin(3, msgspec.structs.replace(MEMBERSHIP_CHANGES[change], stopped=True))
    cluster.until_steady()
    assert_keys_survive(cluster, keys)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("change", "returns"),
    [
        ("leave", "during the plan"),  # The absent node must receive data too, so the plan waits for it.
        ("replace", "during the plan"),
        ("replace", "never"),
        ("replace", "after it"),
    ],
)
def test_a_leaving_member_hands_over_the_hints_that_it_holds(change: str, returns: str) -> None:
    cluster = MembershipCluster(5)
    cluster.wait_to_join(6)
    cluster.kill(AWAY)
    keys = keys_only_in_a_hint(cluster, LEAVER, AWAY)
    cluster.begin(3, MEMBERSHIP_CHANGES[change])
    if returns == "during the plan":
        cluster.world.run(300)
        cluster.join(AWAY)
    cluster.run_until(lambda: cluster.ended == [LEAVER], "it ends, and not before it has handed over", 300_000)
    if returns == "after it":
        cluster.join(AWAY)
    if returns != "never":
        assert_keys_survive(cluster, keys)
    for key in keys:
        assert cluster.values(3, key, r=2) == [b"hint-" + key], "no acknowledged write is lost (D)"
