"""Two clusters never merge, and a copy of a node never takes the place of its original."""

import json
import shutil

import msgspec
import pytest

from quorate.base.errors import PeerError
from quorate.metadata.contents import decode_ring_value, encode_metadata
from quorate.metadata.paxos.protocol import Accept, Announcement, Ballot, Prepare, RingValue
from quorate.net.handshake import CANDIDATE, NONCE_BYTES, Handshake, HandshakeRefused, Identity, RefusalCode, Role
from quorate.net.messages import PeerMessage
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.processes.cluster import QUORATE, NodeProcess
from tests.support.processes.cluster import Cluster as RealCluster
from tests.support.processes.free_ports import free_ports
from tests.support.protocols.peer_cluster import credentials
from tests.support.scenarios.steps import add_members

# --- The cluster's id keeps out foreign nodes and rings, even if the secret is the same. Compare scylladb#14448.


SECRET = b"one secret for both clusters, by mistake"
OTHER_CLUSTER_ID = "d" * 32


def another_ring(cluster: MembershipCluster) -> RingValue:
    """Return the ring of another cluster, with the same member numbers as ours and a much higher version."""
    ours = decode_ring_value(cluster.nodes[1].rings.chain.confirmed)
    ring = msgspec.structs.replace(ours.ring, cluster_id=OTHER_CLUSTER_ID, version=500)
    return encode_metadata(msgspec.structs.replace(ours, ring=ring), 0)


def messages_with_ring(ring: RingValue, cluster: MembershipCluster) -> list[PeerMessage]:
    ours, ballot = cluster.nodes[1].rings.chain.confirmed, Ballot(7, 2)
    next_of_ours = msgspec.structs.replace(ring, version=ours.version + 1)
    return [
        Announcement(ring),
        Prepare(ring.id, ballot, ring),
        Accept(ring.id, ballot, msgspec.structs.replace(ring, version=ring.version + 1), ring),
        Accept(ours.id, ballot, next_of_ours),
    ]


@pytest.mark.parametrize("way", range(4), ids=["told", "to catch up", "to vote upon", "to vote for"])
def test_a_ring_of_another_cluster_is_never_adopted(way: int) -> None:
    cluster = MembershipCluster(3)
    cluster.stock()
    before = cluster.nodes[1].ring()
    with pytest.raises(PeerError):
        cluster.nodes[1].on_message(2, messages_with_ring(another_ring(cluster), cluster)[way], 0.0)
    cluster.world.run(5_000)
    assert cluster.nodes[1].ring() == before
    cluster.check_all()
    add_members(cluster, 4)
    assert cluster.ring_now().version == before.version + 4, "its own decisions go on"


def attempt_handshake(cluster: MembershipCluster, stranger: Identity) -> HandshakeRefused:
    """Let the node of the other cluster dial n1, and return the answer."""
    ring = cluster.nodes[1].ring()
    members = {member.number: member for member in ring.members}
    own = Identity(ring.cluster_id, 1, cluster.own[1].id, cluster.own[1].name)
    expected = None if stranger.number == CANDIDATE else 1
    theirs = Handshake(Role.DIALER, stranger, credentials(SECRET), members, bytes(NONCE_BYTES), expected)
    ours = Handshake(Role.ACCEPTOR, own, credentials(SECRET), members, b"1" * NONCE_BYTES, None, ring.departed)
    with pytest.raises(HandshakeRefused) as refused:
        theirs.receive(ours.receive(theirs.start() or b"") or b"")
    assert ours.peer is None
    return refused.value


@pytest.mark.every_case
@pytest.mark.parametrize("number", [2, CANDIDATE], ids=["a member", "a candidate that was with the other one before"])
def test_a_node_that_dials_the_wrong_cluster_is_refused_because_the_cluster_ids_differ(number: int) -> None:
    cluster = MembershipCluster(3)
    refused = attempt_handshake(cluster, Identity(OTHER_CLUSTER_ID, number, f"{2:032x}", "n2"))
    assert refused.code == RefusalCode.WRONG_CLUSTER
    assert OTHER_CLUSTER_ID in refused.reason and cluster.ring.cluster_id in refused.reason


# --- Copies of the data directories that have run elsewhere are refused.


def start_clones(production: SmallCluster, *started: int) -> SmallCluster:
    """Copy all disks, and start the given nodes from the copies."""
    staging = SmallCluster()
    for number in (1, 2, 3):
        staging.kill(number)
        staging.engines[number].data = dict(production.engines[number].data)
    for ports in staging.ports.values():
        ports.skew_ms += int(production.world.now_ms)
    for number in started:
        staging.join(number)
    return staging


def refusal_reason(host: SmallCluster, number: int, guest: SmallCluster, member: int) -> str:
    """Return why node `number` of one cluster refuses a connection from `member` of the other."""
    node = guest.nodes[member]
    return host.nodes[number].on_greeting(member, node.incarnation, node.greet(number))


@pytest.mark.extended
@pytest.mark.parametrize("started", [(1, 2, 3), (1, 3), (1, 2), (1,)])
@pytest.mark.parametrize("away_ms", [5_000.0, 120_000.0])
def test_a_cloned_node_that_has_run_elsewhere_cannot_replace_its_original(
    started: tuple[int, ...], away_ms: float
) -> None:
    """n1 is down for maintenance when its clone connects to the production cluster."""
    production = SmallCluster()
    production.world.run(20_000)
    staging = start_clones(production, *started)
    for cluster in (production, staging):
        cluster.world.run(60_000)
    production.kill(1)
    for cluster in (production, staging):
        cluster.world.run(away_ms)
    for number in (2, 3):
        assert "belongs to a copy of the cluster" in refusal_reason(production, number, staging, 1)
        assert "`quorate detach`" in refusal_reason(production, number, staging, 1)
    production.join(1)
    production.world.run(1_000)
    assert production.linked(1, 2) and production.linked(1, 3), "the original is let in"


@pytest.mark.extended
def test_cloned_nodes_that_were_started_while_production_was_down_are_refused() -> None:
    production = SmallCluster()
    production.world.run(60_000)
    for number in (1, 2, 3):
        production.kill(number)
    staging = start_clones(production, 1, 2, 3)
    for cluster in (production, staging):
        cluster.world.run(60_000)
    for number in (2, 3):
        production.join(number)
    for cluster in (production, staging):
        cluster.world.run(20_000)
    for number in (2, 3):
        assert "belongs to a copy of the cluster" in refusal_reason(production, number, staging, 1)
    production.join(1)
    production.world.run(1_000)
    assert production.linked(1, 2) and production.linked(1, 3)


@pytest.mark.extended
def test_a_node_restored_from_a_disk_copy_is_admitted() -> None:
    """The original is gone, and no member has seen it at another address."""
    production = SmallCluster()
    production.world.run(60_000)
    copy = dict(production.engines[1].data)
    production.world.run(60_000)
    production.kill(1)
    production.world.run(60_000)
    production.engines[1].data = copy
    production.join(1)
    production.world.run(1_000)
    assert production.linked(1, 2) and production.linked(1, 3)


@pytest.mark.extended
@pytest.mark.integration
@pytest.mark.parametrize(
    "running",
    [
        pytest.param(True, id="copied while it ran"),
        pytest.param(False, id="copied while it was stopped"),
    ],
)
def test_a_cloned_real_node_is_refused_with_a_reason_and_the_original_keeps_running(
    cluster: RealCluster, running: bool
) -> None:
    directory = cluster.plan.data_path(cluster.members[1])
    copy = directory.with_name("copy")
    if running:
        cluster.node(2).stop()
        shutil.copytree(directory, copy)
        cluster.node(2).cont()
    else:
        assert cluster.node(2).terminate() == 0
        shutil.copytree(directory, copy)
        cluster.restart(2)
    client, http, peer = (f"127.0.0.1:{port}" for port in free_ports(3))
    listen = ["--client-listen", client, "--http-listen", http, "--peer-listen", peer]
    clone = NodeProcess([*QUORATE, "start", "--data", str(copy), *listen], copy.with_suffix(".log"))
    clone.start()
    try:
        assert clone.wait_until_gone() == 1, "it ends by itself"
    finally:
        clone.close()
    log = clone.log()
    assert "n2 is already running" in log and "copy of its data directory" in log
    assert "To add a node, start it with an empty directory and --join HOST:PORT" in log
    for number in (1, 2, 3):
        assert cluster.cli("put", "b", f"k{number}", "v", node=number).returncode == 0
    members = json.loads(cluster.cli("status", "--json").stdout)["members"]
    assert [member["report"]["state"] for member in members] == ["up"] * 3
    assert members[1]["peer_address"] == cluster.members[1].peer_address, "the cluster does not go to the copy"


# --- A member is identified by its id, and not by its address. Compare casskop#170.


def test_a_member_keeps_its_identity_at_a_new_address() -> None:
    cluster = MembershipCluster(3)
    cluster.stock()
    before = cluster.ring_now()
    held = cluster.held(1)
    cluster.kill(1)
    cluster.own[1] = msgspec.structs.replace(
        cluster.own[1], peer_address="10.0.0.9:1", client_address="10.0.0.9:2", http_address="10.0.0.9:3"
    )
    cluster.join(1)
    cluster.run_until(
        lambda: all(node.ring().member(1).peer_address == "10.0.0.9:1" for node in cluster.nodes.values()),
        "everybody knows where it is",
    )
    ring = cluster.ring_now()
    assert (ring.version, ring.transition, ring.departed) == (before.version + 1, None, [])
    assert ring.owners == before.owners and ring.member(1).id == before.member(1).id
    assert cluster.held(1) == held and len(held) == len(KEYS)
    cluster.check_all()
