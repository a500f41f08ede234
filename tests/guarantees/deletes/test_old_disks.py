"""A node that returns with an old disk, or old memory, brings no deleted value back."""

from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.quorum.messages import Read, ReadReply
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.versions.record import Context
from quorate.interface.membership import Join, Leave, Replace
from quorate.metadata.current_ring import RESTORED_HOST_WAIT_MS
from quorate.metadata.paxos.protocol import Announcement
from quorate.net.handshake import NONCE_BYTES, Handshake, HandshakeRefused, Identity, RefusalCode, Role
from quorate.net.messages import PeerMessage
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.clusters.virtual_machines import Snapshot
from tests.support.protocols.peer_cluster import credentials
from tests.support.scenarios.collecting import GRACE_HOURS, QUIET_MS, collect_tombstones, sweep
from tests.support.scenarios.steps import add_members, configure_bucket, read_and_delete

# --- A restored store looks for the other replicas in the newest ring.


QUICK_COLLECTION = NodeOptions(collect_quiet_ms=QUIET_MS)
KEY = b"k"


def delete_and_collect(cluster: MembershipCluster) -> None:
    assert isinstance(cluster.delete(2, KEY, None), PutResult)
    cluster.world.run(1_000)
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert cluster.bodies(KEY) == [None] * 3


def cluster_with_restored_founder(machine_restarts: bool) -> MembershipCluster:
    """Return a cluster in which n1 is down, and restored to a snapshot from before the others joined. The snapshot has
    a value that has since been deleted, and whose tombstone was collected."""
    cluster = MembershipCluster(1, anti_entropy=True, options=QUICK_COLLECTION)
    assert isinstance(cluster.put(1, KEY, b"v"), PutResult)
    snapshot = dict(cluster.engines[1].data)
    add_members(cluster, 2, 3)
    delete_and_collect(cluster)
    cluster.kill(1)
    cluster.set_back(1, snapshot, machine_restarts)
    return cluster


def assert_key_stays_deleted(cluster: MembershipCluster) -> None:
    cluster.world.run(60_000)
    assert not any(node.storage.stamps.missed for node in cluster.nodes.values())
    assert [cluster.values(number, KEY) for number in (1, 2, 3)] == [[]] * 3


@pytest.mark.extended
@pytest.mark.parametrize("machine_restarts", [False, True])
@pytest.mark.parametrize("alone_ms", [0, RESTORED_HOST_WAIT_MS + 100])
def test_a_founder_with_an_old_disk_revives_no_deleted_value(machine_restarts: bool, alone_ms: float) -> None:
    cluster = cluster_with_restored_founder(machine_restarts)
    if alone_ms:
        cluster.cut(1, 2)
        cluster.cut(1, 3)
    cluster.join(1)
    cluster.world.run(alone_ms)
    cluster.heal()
    assert_key_stays_deleted(cluster)


@pytest.mark.extended
def test_a_restored_founder_revives_no_deleted_value_after_another_crash() -> None:
    cluster = cluster_with_restored_founder(machine_restarts=False)
    transmit = cluster.transmit

    def without_rings(sender: int, target: int, message: PeerMessage) -> None:
        if target != 1 or not isinstance(message, Announcement):
            transmit(sender, target, message)

    cluster.transmit = without_rings
    cluster.join(1)
    cluster.run_until(lambda: bool(cluster.nodes[1].storage.stamps.missed), "it hears of the collection")
    cluster.world.run(5_000)
    assert cluster.nodes[1].ring().version == 1 and cluster.bodies(KEY)[0] is not None
    cluster.kill(1)
    cluster.transmit = transmit
    cluster.cut(1, 2)
    cluster.cut(1, 3)
    cluster.join(1)
    cluster.world.run(RESTORED_HOST_WAIT_MS / 2)
    cluster.heal()
    assert_key_stays_deleted(cluster)


@pytest.mark.parametrize("alone_ms", [500, QUIET_MS + 1_000])
def test_a_restored_founder_revives_no_deleted_value_after_its_own_collection(alone_ms: float) -> None:
    """The value and its tombstone were gone before the other members joined. The founder is then restored to a snapshot
    that has the value, and runs its own collection in the same partition."""
    cluster = MembershipCluster(1, anti_entropy=True, options=QUICK_COLLECTION)
    assert isinstance(cluster.put(1, KEY, b"v"), PutResult)
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"x"), PutResult)
        assert isinstance(cluster.delete(1, key, None), PutResult)
    snapshot = dict(cluster.engines[1].data)
    assert isinstance(cluster.delete(1, KEY, None), PutResult)
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    add_members(cluster, 2, 3)
    assert isinstance(cluster.put(1, b"other", b"v", w=3), PutResult)
    cluster.kill(1)
    cluster.engines[1].data = snapshot
    cluster.cut(1, 2)
    cluster.cut(1, 3)
    cluster.join(1)
    cluster.world.run(RESTORED_HOST_WAIT_MS + 100)
    sweep(cluster, 1)
    cluster.world.run(alone_ms)
    assert partition_of_key(cluster, KEY) in cluster.nodes[1].storage.stamps.stamps
    cluster.heal()
    assert_key_stays_deleted(cluster)


def partition_of_key(cluster: MembershipCluster, key: bytes) -> int:
    partition: int = cluster.nodes[1].router.place(cluster.bucket_view(), b"b", key)[0]
    return partition


@pytest.mark.extended
def test_a_single_replica_snapshot_revives_no_deleted_value() -> None:
    cluster = MembershipCluster(3, anti_entropy=True, options=QUICK_COLLECTION)

    def set_bucket(**properties: Any) -> None:
        configure_bucket(cluster, **properties)
        cluster.until_steady()
        cluster.world.run(30_000)

    set_bucket(n="1")
    home = cluster.preference_list(KEY)[0][0]
    assert isinstance(cluster.put(1, KEY, b"v"), PutResult)
    snapshot = dict(cluster.engines[home].data)
    set_bucket(n="3", r="2", w="2")
    delete_and_collect(cluster)
    cluster.kill(home)
    cluster.engines[home].data = snapshot
    cluster.join(home)
    assert_key_stays_deleted(cluster)


# --- A machine that resumes from a snapshot does not restart, so no startup check can detect the restore.

STORED_KEYS = [b"k%d" % index for index in range(20)]
COLLECTED_KEYS = STORED_KEYS[:10]


def cluster_with_data(size: int = 3) -> SmallCluster:
    cluster = SmallCluster(size=size, options=QUICK_COLLECTION, anti_entropy=True)
    for key in STORED_KEYS:
        assert isinstance(cluster.put(1, key, b"v", w=3), PutResult)
    return cluster


def delete_half_and_collect(cluster: SmallCluster) -> None:
    for key in COLLECTED_KEYS:
        read_and_delete(cluster, 1, key, r=3)
    cluster.wait(hours=GRACE_HOURS + 1)
    cluster.world.run(5_000)
    collect_tombstones(cluster)
    assert all(cluster.bodies(key) == [None] * len(cluster.nodes) for key in COLLECTED_KEYS), (
        "nothing tells that it is old"
    )


@pytest.mark.slow
@pytest.mark.parametrize("size", [3, 5])
def test_a_machine_resumed_from_a_snapshot_revives_no_deleted_value(size: int) -> None:
    cluster = cluster_with_data(size)
    number = cluster.preference_list(COLLECTED_KEYS[0])[0][2]
    snapshot = Snapshot(cluster, number)
    cluster.world.run(20_000)
    delete_half_and_collect(cluster)
    snapshot.restore()
    assert cluster.bodies(COLLECTED_KEYS[0])[number - 1] is not None
    for _ in range(60):
        cluster.world.run(1_000)
        for other in cluster.nodes:
            for key in COLLECTED_KEYS:
                read = cluster.get(other, key, r=2)
                assert isinstance(read, Failure) or read.siblings == []
    assert all(cluster.bodies(key) == [None] * size for key in COLLECTED_KEYS)
    for key in STORED_KEYS[10:]:
        assert cluster.values(number, key, r=3) == [b"v"]
    assert cluster.nodes[number].storage.stamps.missed == {}


@pytest.mark.extended
@pytest.mark.parametrize("answer_after_ms", [0, 7_000])
def test_a_read_resumed_from_a_machine_snapshot_does_not_spread_a_deleted_value(answer_after_ms: int) -> None:
    """The snapshot holds a read in progress, which has the old local copy and is about to ask another replica."""
    cluster = cluster_with_data()
    key = COLLECTED_KEYS[0]
    cluster.muted = {1, 2}
    cluster.sent.clear()
    answers: list[object] = []
    cluster.nodes[3].get(GetRequest(b"b", key, 2, 60_000), answers.append)
    (asked,) = [target for sender, target, message in cluster.sent if sender == 3 and isinstance(message, Read)]
    snapshot = Snapshot(cluster, 3)
    cluster.muted = set()
    cluster.world.run(20_000)
    delete_half_and_collect(cluster)
    transmit = cluster.transmit

    def late(sender: int, target: int, message: PeerMessage) -> None:
        delay_ms = answer_after_ms if isinstance(message, ReadReply) and target == 3 else 0
        cluster.world.at(delay_ms, lambda: transmit(sender, target, message))

    cluster.transmit = late
    snapshot.restore(unnoticed=asked)
    cluster.world.run(answer_after_ms + 2_000)
    assert answers, "the other has answered"
    cluster.nodes[3].on_disconnected(asked)
    cluster.connect(asked, 3)
    cluster.world.run(60_000)
    assert all(cluster.bodies(one) == [None] * 3 for one in COLLECTED_KEYS)


# --- A removed node never becomes a member again, whatever store it returns with. Compare scylladb#14991, #11217,
# #5164.


SECRET = b"a secret that all of them share, the removed one too"
REMOVED_MEMBER = 2
DELETED, REWRITTEN = KEYS[:10], KEYS[10:]
WAYS_TO_REMOVE = {
    "left": Leave("n2"),
    "stopped": Leave("n2", stopped=True),
    "replaced": Replace("n2", by="n6", stopped=True),
}
Store = dict[tuple[Space, bytes], bytes]


def copy_of_store(cluster: MembershipCluster) -> Store:
    cluster.nodes[REMOVED_MEMBER].storage.commits.flush()
    return dict(cluster.engines[REMOVED_MEMBER].data)


def cluster_after_removal(way: str) -> tuple[MembershipCluster, dict[str, Store]]:
    """A cluster that has removed n2 and has since changed all keys, and the stores that n2 may return with."""
    cluster = MembershipCluster(5)
    cluster.stock()
    stores = {"a snapshot": copy_of_store(cluster)}
    cluster.wait_to_join(6)
    if WAYS_TO_REMOVE[way].stopped:
        stores["its last store"] = copy_of_store(cluster)
        cluster.kill(REMOVED_MEMBER)
    cluster.begin(1, WAYS_TO_REMOVE[way])
    if not WAYS_TO_REMOVE[way].stopped:
        cluster.run_until(lambda: cluster.ended == [REMOVED_MEMBER], "it ends")
        stores["its last store"] = dict(cluster.engines[REMOVED_MEMBER].data)
    cluster.until_steady()
    for key in KEYS:
        read = cluster.get(1, key, 2)
        assert isinstance(read, GetResult)
        if key in DELETED:
            assert isinstance(cluster.delete(3, key, read.context), PutResult)
        else:
            assert isinstance(cluster.put(3, key, b"since-" + key, read.context), PutResult)
    cluster.check_agreement()
    return cluster, stores


def attempt_handshake(cluster: MembershipCluster, host: int) -> HandshakeRefused:
    """Let the removed node dial a member from its stored ring, and return the answer."""
    sides = {}
    for number, role in ((REMOVED_MEMBER, Role.DIALER), (host, Role.ACCEPTOR)):
        ring = cluster.nodes[number].ring()
        own = cluster.own[number]
        identity = Identity(ring.cluster_id, number, own.id, own.name)
        members = {member.number: member for member in ring.members}
        expected = host if role is Role.DIALER else None
        nonce = bytes([number]) * NONCE_BYTES
        sides[number] = Handshake(role, identity, credentials(SECRET), members, nonce, expected, ring.departed)
    proof = sides[REMOVED_MEMBER].receive(sides[host].receive(sides[REMOVED_MEMBER].start() or b"") or b"")
    with pytest.raises(HandshakeRefused) as refused:
        sides[host].receive(proof or b"")
    with pytest.raises(HandshakeRefused) as told:
        sides[REMOVED_MEMBER].receive(refused.value.answer or b"")
    return told.value


def read_all_values(cluster: MembershipCluster) -> list[list[bytes]]:
    return [cluster.values(number, key, r=2) for number in cluster.running() for key in KEYS]


@pytest.mark.slow
@pytest.mark.parametrize("store", ["a snapshot", "its last store"])
def test_a_node_that_has_left_cannot_rejoin_and_does_not_change_the_ring(store: str) -> None:
    cluster, stores = cluster_after_removal("left")
    members = cluster.running()
    rings = {number: cluster.nodes[number].ring() for number in members}
    before = read_all_values(cluster)
    for number in members:
        # Simulate half an hour, which is how long a departed member may reconnect to hand over its data.
        cluster.kill(number)
        cluster.join(number)
        cluster.world.run(100)
    cluster.engines[REMOVED_MEMBER].data = dict(stores[store])
    cluster.sent.clear()
    cluster.join(REMOVED_MEMBER)
    for number in members:
        told = attempt_handshake(cluster, number)
        assert told.code == RefusalCode.REMOVED and told.proven, "it can be sure of it, and stops"
        assert "n2 (member 2, " in told.reason and "empty data directory" in told.reason
        assert not cluster.linked(REMOVED_MEMBER, number), "nobody keeps a connection with it"
        assert REMOVED_MEMBER not in (cluster.wires[number].members or [])
    cluster.world.run(30_000)
    assert [message for sender, _, message in cluster.sent if sender == REMOVED_MEMBER] == [], "nobody hears it"
    assert "was removed from the cluster" in cluster.nodes[REMOVED_MEMBER].read_only_mode.reason
    for key in KEYS[::7]:
        for answer in (
            cluster.get(REMOVED_MEMBER, key, 1),
            cluster.put(REMOVED_MEMBER, key, b"late", Context({}), w=1),
        ):
            assert isinstance(answer, Failure) and answer.kind == "unavailable", answer
    assert {number: cluster.nodes[number].ring() for number in members} == rings
    cluster.kill(REMOVED_MEMBER)
    assert read_all_values(cluster) == before
    assert before[: len(KEYS)] == [[]] * len(DELETED) + [[b"since-" + key] for key in REWRITTEN], (
        "nothing of old is back"
    )
    cluster.check_places()


@pytest.mark.extended
@pytest.mark.parametrize("store", ["a snapshot", "its last store"])
@pytest.mark.parametrize("way", list(WAYS_TO_REMOVE))
def test_a_removed_node_that_returns_hands_over_its_data_and_exits(way: str, store: str) -> None:
    """A node that left and returns soon may have been killed with hints in its store. One that was removed while it was
    down may hold more, whenever it returns. Its outdated values are recognised as outdated."""
    cluster, stores = cluster_after_removal(way)
    members = cluster.running()
    ring, before = cluster.ring_now(), read_all_values(cluster)
    cluster.ended.clear()
    cluster.engines[REMOVED_MEMBER].data = dict(stores[store])
    cluster.join(REMOVED_MEMBER)
    cluster.run_until(lambda: cluster.ended == [REMOVED_MEMBER], "it has nothing to do here")
    assert all(cluster.nodes[number].ring() == ring for number in (*members, REMOVED_MEMBER))
    assert read_all_values(cluster) == before
    cluster.check_places()


@pytest.mark.extended
def test_a_removed_node_can_join_only_with_a_new_id() -> None:
    cluster, _ = cluster_after_removal("left")
    version = cluster.ring_now().version
    old = cluster.wait_to_join(REMOVED_MEMBER)
    assert "was removed from this cluster" in cluster.refused[old.id]
    refused: object = cluster.call(lambda reply: cluster.nodes[1].admin.plans.plan(Join("n2"), reply))
    assert isinstance(refused, Failure) and "no node named 'n2' is waiting to join" in refused.message
    assert cluster.ring_now().version == version
    del cluster.waiting[old.id]
    new = cluster.wait_to_join(REMOVED_MEMBER, id="ef" * 16)
    cluster.begin(1, Join("n2"))
    cluster.until_steady()
    (joined,) = (member for member in cluster.ring_now().members if member.name == "n2")
    assert (joined.id, joined.number) == (new.id, 6), "with a number that nobody had before"
