"""Heartbeats between nodes in virtual time: idle connections are quiet, and dead ones are still found quickly."""

from itertools import product

import pytest

from quorate.base.limits import PEER_PING_INTERVAL_MS, PEER_SILENCE_TIMEOUT_MS
from quorate.net.codec import PING
from quorate.net.heartbeats import IDLE_MS, SIGNALS, Heartbeats, Pulse
from quorate.node.consistent.groups.election import LEADER_SILENCE_MS
from tests.support.clusters.small_machine import Ports, World

DATA = b"data"
DETECTION_MS = PEER_SILENCE_TIMEOUT_MS + PEER_PING_INTERVAL_MS
"""The longest that pings between all pairs take to close a dead connection."""


class Link:
    def __init__(self, mesh: Mesh, own: int, member: int) -> None:
        self.mesh = mesh
        self.own = own
        self.member = member
        self.pulse = Pulse()
        self.received_ms = 0.0
        self.sent = 0
        self.received = 0

    def frame_counts(self) -> tuple[int, int]:
        return self.sent, self.received

    def signal(self, body: bytes) -> None:
        self.sent += 1
        other = self.mesh.links[self.member].get(self.own)
        if other is not None and (self.own, self.member) not in self.mesh.cut:
            self.mesh.ports[self.member].call_later(self.mesh.one_way_ms, lambda: other.receive(body))

    def receive(self, body: bytes) -> None:
        self.received += 1
        self.received_ms = self.mesh.world.now_ms
        if body in SIGNALS:
            self.mesh.nodes[self.own].on_signal(self, body)

    def end(self, cause: Exception | None) -> None:
        del self.mesh.links[self.own][self.member]
        self.mesh.closed.add((self.own, self.member))


class Mesh:
    def __init__(self, size: int = 9, one_way_ms: float = 0.2) -> None:
        self.world = World()
        self.one_way_ms = one_way_ms
        self.cut: set[tuple[int, int]] = set()
        self.closed: set[tuple[int, int]] = set()
        self.ports = {own: Ports(self.world) for own in range(1, size + 1)}
        self.links = {own: {one: Link(self, own, one) for one in self.ports if one != own} for own in self.ports}
        self.nodes = {own: Heartbeats(own, ports, ports, self.links[own]) for own, ports in self.ports.items()}
        for node in self.nodes.values():
            node.configure(size - 1)
            self.world.run(7)
        self.world.run(4_000)

    def pause(self, member: int, duration_ms: float) -> None:
        self.ports[member].pause(int(1_000 * (self.world.now_ms + duration_ms)))

    def silence_ms(self, own: int, member: int) -> float:
        return self.world.now_ms - self.nodes[own].heard_ms(self.links[own][member])

    def frames_a_second(self, duration_ms: float) -> float:
        links = [link for some in self.links.values() for link in some.values()]
        before = sum(link.sent for link in links)
        self.world.run(duration_ms)
        return 1_000 * (sum(link.sent for link in links) - before) / duration_ms / len(self.nodes)


@pytest.mark.parametrize(
    ("size", "one_way_ms"), [(9, 0.2), (9, 150), pytest.param(48, 0.2, marks=pytest.mark.extended)]
)
def test_an_idle_node_sends_few_frames(size: int, one_way_ms: float) -> None:
    mesh = Mesh(size, one_way_ms)
    assert mesh.frames_a_second(IDLE_MS) < 12
    assert not mesh.closed


@pytest.mark.parametrize("after_ms", range(0, 250, 35))
@pytest.mark.parametrize("side", [{5}, {7, 8, 9}])
def test_both_sides_of_an_idle_partition_close_its_connections_in_time(side: set[int], after_ms: int) -> None:
    mesh = Mesh()
    mesh.world.run(after_ms)
    mesh.cut = {(one, other) for one, other in product(mesh.nodes, repeat=2) if (one in side) != (other in side)}
    mesh.world.run(DETECTION_MS)
    assert mesh.closed == mesh.cut
    mesh.world.run(3_000)
    assert mesh.frames_a_second(2_000) < 12


@pytest.mark.parametrize("is_used", [True, False])
def test_a_single_dead_connection_is_closed(is_used: bool) -> None:
    mesh = Mesh()
    mesh.cut = {(2, 6), (6, 2)}
    if is_used:
        mesh.links[2][6].signal(DATA)
    mesh.world.run(DETECTION_MS + (0 if is_used else IDLE_MS))
    assert (2, 6) in mesh.closed and mesh.closed <= mesh.cut


@pytest.mark.parametrize("after_ms", range(0, 250, 50))
def test_a_short_pause_closes_nothing(after_ms: int) -> None:
    mesh = Mesh()
    mesh.world.run(after_ms)
    mesh.pause(4, PEER_SILENCE_TIMEOUT_MS - PEER_PING_INTERVAL_MS - 10)
    mesh.world.run(4_000)
    assert not mesh.closed


def test_nodes_that_all_pause_together_close_nothing() -> None:
    mesh = Mesh()
    for member in mesh.nodes:
        mesh.silence_ms(member, member % 5 + 1)
        mesh.pause(member, 5_000 + 10 * member)
    mesh.world.run(8_000)
    assert not mesh.closed


def test_a_live_idle_peer_never_seems_silent_to_an_election() -> None:
    mesh = Mesh()
    for wait_ms in [10] * 60 + [900, 3_000, 10]:
        assert mesh.silence_ms(2, 6) < LEADER_SILENCE_MS
        mesh.world.run(wait_ms)


@pytest.mark.parametrize("after_ms", range(0, 250, 35))
def test_a_follower_knows_that_its_idle_leader_is_silent_when_a_request_turns_to_it(after_ms: int) -> None:
    mesh = Mesh()
    mesh.world.run(after_ms)
    mesh.pause(6, 5_000)
    mesh.links[1][6].signal(DATA)
    mesh.world.run(LEADER_SILENCE_MS + 50)
    assert mesh.silence_ms(3, 6) >= LEADER_SILENCE_MS


def test_the_silence_of_a_busy_connection_counts_from_its_last_frame() -> None:
    mesh = Mesh()
    for _ in range(20):
        mesh.links[6][3].signal(DATA)
    mesh.pause(6, 5_000)
    mesh.world.run(LEADER_SILENCE_MS + 1)
    assert mesh.silence_ms(3, 6) >= LEADER_SILENCE_MS


def test_a_peer_that_still_pings_gets_frames_in_return() -> None:
    mesh = Mesh()
    mesh.nodes[2].configure(2)  # Its ring is older, and small.
    assert not mesh.nodes[2].is_on
    for _ in range(10):
        mesh.links[2][6].signal(PING)
        mesh.world.run(PEER_PING_INTERVAL_MS)
        assert mesh.world.now_ms - mesh.links[2][6].received_ms <= PEER_PING_INTERVAL_MS
